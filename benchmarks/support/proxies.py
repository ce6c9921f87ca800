"""Run nginx or HAProxy in front of a pool, with the files that licraft ships in `config/`.

Only the addresses, the certificate and the path prefix are changed, and requests are not logged.
The proxy shares the clients' core, so the servers keep theirs.
"""

import os
import re
import socket
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from benchmarks.support.load_generator import CLIENTS_CORE
from benchmarks.support.systems import (
    Cluster,
    Endpoint,
    ServerProcess,
    TlsFiles,
    find_free_port_range,
    pin_to_core,
    poll_until,
    write_tls_files,
)

_CONFIG = Path(__file__).resolve().parents[2] / "config"
_NGINX_MAIN = """\
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{ worker_connections 8192; }}
http {{
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp;
    fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
{}
}}
"""
_HAPROXY_MAIN = "global\n    maxconn 4096\n    nbthread 1\n{}"


@contextmanager
def run_proxy(kind: str, served: Endpoint) -> Iterator[Endpoint]:
    """Run `nginx` or `haproxy` with TLS in front of a pool of three that uses plain HTTP."""
    servers = {
        f"10.0.0.{number}:7700": address
        for number, address in zip((11, 12, 13), (served.address, *served.followers), strict=True)
    }
    port = find_free_port_range(1)
    with tempfile.TemporaryDirectory(prefix="licraft-bench-") as place:
        folder = Path(place)
        tls = write_tls_files(folder)
        write = {"nginx": _write_nginx_files, "haproxy": _write_haproxy_files}[kind]
        command = pin_to_core(CLIENTS_CORE, write(folder, port, tls, servers))
        proxy = ServerProcess(command, folder / f"{kind}.log", os.environ)
        with Cluster({kind: proxy}, {}, folder).running():
            poll_until(kind, lambda: _is_listening(port))
            yield replace(served, address=f"127.0.0.1:{port}", followers=(), ca=tls.ca)


def _write_nginx_files(
    folder: Path, port: int, tls: TlsFiles, servers: Mapping[str, str]
) -> list[str]:
    local = {
        "listen 443": f"listen 127.0.0.1:{port}",
        "/etc/nginx/licenses.crt": str(tls.cert),
        "/etc/nginx/licenses.key": str(tls.key),
        "/licenses/": "/",
    }
    main = folder / "nginx.conf"
    main.write_text(_NGINX_MAIN.format(_localize("nginx/licraft.conf", {**servers, **local})))
    return ["nginx", "-e", "stderr", "-p", str(folder), "-c", str(main)]


def _write_haproxy_files(
    folder: Path, port: int, tls: TlsFiles, servers: Mapping[str, str]
) -> list[str]:
    pem = folder / "licenses.pem"
    main = folder / "haproxy.cfg"
    pem.write_text(tls.cert.read_text() + tls.key.read_text())
    local = {"bind :443": f"bind 127.0.0.1:{port}", "/etc/haproxy/licenses.pem": str(pem)}
    main.write_text(_HAPROXY_MAIN.format(_localize("haproxy/licraft.cfg", {**servers, **local})))
    return ["haproxy", "-db", "-f", str(main)]


def _localize(name: str, replacements: Mapping[str, str]) -> str:
    text = (_CONFIG / name).read_text().replace("proxy_pass https:", "proxy_pass http:")
    text = re.sub(r"(?m)^ +(proxy_ssl_|default-server ssl ).*\n", "", text)
    for shipped, local in replacements.items():
        assert shipped in text, f"{name} no longer contains {shipped}"
        text = text.replace(shipped, local)
    assert "10.0.0." not in text, f"{name} has an address that was not replaced"
    return text


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
