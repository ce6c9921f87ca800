# Container image for one license server. docs/operate/installation.rst shows how to run a pool of
# three.
#
#   podman build -t licraft .        docker build -f Containerfile -t licraft .

ARG BASE=docker.io/library/python:3.15-slim

FROM ${BASE} AS build
# Install a C compiler, so that pip compiles the modules on the request hot path.
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev
COPY . /source
ENV PIP_CONSTRAINT=/source/.ci/constraints.txt PIP_BUILD_CONSTRAINT=/source/.ci/constraints.txt
RUN python3 -m venv /opt/licraft && /opt/licraft/bin/pip install --no-cache-dir '/source[ldap,notify]'

FROM ${BASE}
COPY --from=build /opt/licraft /opt/licraft
COPY packaging/container/ready /usr/local/bin/ready
# The UID is fixed at 7700, so that the server's files on the host can be owned by it.
RUN groupadd --gid 7700 licraft \
    && useradd --uid 7700 --gid 7700 --home-dir /var/lib/licraft --shell /usr/sbin/nologin licraft \
    && install -d -o licraft -g licraft -m 700 /var/lib/licraft /var/lib/licraft-marker
ENV PATH=/opt/licraft/bin:$PATH \
    XDG_STATE_HOME=/var/lib/licraft-marker \
    LICRAFT_DATA_DIR=/var/lib/licraft \
    LICRAFT_LICENSE_FILE=/var/lib/licraft/pool.lic
USER 7700:7700
VOLUME /var/lib/licraft
ENTRYPOINT ["licraft"]
CMD ["run", "--config", "/run/secrets/server.yaml"]
