"""The packages, built and started: wheels without a network, containers, the Debian package.

The soak tests need root, Debian's packages podman, runc and debootstrap, podman-compose 1.1 or
newer, and packages from Debian and PyPI. Each base image is made once.
"""

import re
import shutil
import sys
from configparser import ConfigParser
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path
from zipfile import ZipFile

import pytest
import yaml
from packaging.metadata import Metadata
from packaging.requirements import Requirement
from released.setup_archives import find_debian_package
from support.external.containers import (
    ROOT,
    SYSTEM_CA_BUNDLE,
    Podman,
    bare_machine,
    base_image,
    run,
    soak,
)
from support.external.containers import podman_fixture as podman_fixture
from support.real.processes import ServerPool

from licraft import __version__
from licraft.provisioning.pool_files import PlannedPool, plan_local_servers, write_new_pool_files

WITH_PYTHON = f"--volume={sys.base_prefix}:/opt/python:ro"
"""No Debian release has a Python that is new enough."""

# --- The packaging files are consistent ---


@pytest.mark.parametrize("faulty", ["cryptography==43.0.0", "h11==0.14.0", "httptools==0.6.1"])
def test_dependency_versions_with_known_bugs_are_excluded(faulty):
    config = ConfigParser()
    config.read(ROOT / "setup.cfg")
    lines = config["options"]["install_requires"].splitlines()
    needs = map(Requirement, filter(None, lines))
    name, _, version = faulty.partition("==")
    assert {version in need.specifier for need in needs if need.name == name} == {False}


@pytest.mark.soak
@pytest.mark.parametrize(
    "platform",
    [
        "x86_64-manylinux_2_28",
        "aarch64-manylinux_2_28",
        "x86_64-pc-windows-msvc",
        "aarch64-apple-darwin",
    ],
)
def test_every_library_installs_without_a_compiler(platform, tmp_path):
    config = ConfigParser()
    config.read(ROOT / "setup.cfg")
    extras = config["options.extras_require"]
    requirements = tmp_path / "requirements.txt"
    requirements.write_text(
        config["options"]["install_requires"] + extras["ldap"] + extras["notify"]
    )
    run(
        *(sys.executable, "-m", "uv", "pip", "install", "--dry-run", "--system-certs"),
        *(f"--python-platform={platform}", f"--target={tmp_path}", "--only-binary=:all:"),
        "--no-binary=pysyncobj",  # It is pure Python.
        *("--constraints=.ci/constraints.txt", f"--requirements={requirements}"),
    )


@pytest.mark.gate
@pytest.mark.skipif(not Path("/usr/bin/python3.11").exists(), reason="needs Debian 12's Python")
def test_an_older_python_is_told_what_to_install():
    said = run("/usr/bin/python3.11", "-B", "-m", "licraft", "deploy", "--upgrade", fails=True)
    assert said.startswith("licraft: this release needs Python 3.15")


BUILD = """
import sys, tomllib
from importlib import import_module
build = tomllib.load(open("pyproject.toml", "rb"))["build-system"]
sys.path[:0] = build["backend-path"]
import_module(build["build-backend"]).get_requires_for_build_wheel()
sys.argv[1:] = ["-q", "build", "--build-lib", "built"]
exec(open("setup.py").read())
"""


@pytest.mark.gate
def test_the_files_for_a_container_are_enough_to_build_licraft(tmp_path):
    pytest.importorskip("setuptools")
    context = tmp_path / "context"
    context.mkdir()
    copied = re.findall(r"(?m)^COPY (?!--from)(\S+)", (ROOT / "Containerfile").read_text())
    ignored = (ROOT / ".dockerignore").read_text().splitlines()
    assert "*" in ignored
    for name in (line[1:] for line in ignored if line.startswith("!")):
        copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
        copy(ROOT / name, context / name)
    assert [name for name in copied if not (context / name).exists()] == []
    run(sys.executable, "-c", BUILD, cwd=context)
    said = run(sys.executable, "-m", "licraft", "--version", cwd=context / "built")
    assert f"licraft, version {__version__}" in said


def test_compose_file_refers_to_the_files_that_init_writes(tmp_path):
    write_new_pool_files(
        tmp_path / "pool", PlannedPool("acme", plan_local_servers(3, 7700)), datetime.now(UTC)
    )
    compose = yaml.safe_load((ROOT / "compose.yaml").read_text())
    files = {name: secret["file"] for name, secret in compose["secrets"].items()}
    lacking = {name for name, file in files.items() if not (tmp_path / file).exists()}
    assert lacking == {"vendor.pub"}  # The vendor sends it.
    machine = compose["services"].pop("server")
    assert machine["restart"] == "${RESTART_POLICY:-unless-stopped}"
    assert machine["profiles"], "`docker compose up` starts the pool to try, and no fourth server"
    for name, service in compose["services"].items():
        assert service["restart"] == machine["restart"], "the machine may reboot"
        first, *rest = service["secrets"]
        assert first == {"source": f"{name}.yaml", "target": "server.yaml"}
        assert {f"{name}.key", f"{name}.crt", *rest} == set(rest) <= set(files)


@pytest.mark.gate
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
def test_systemd_unit_has_a_low_exposure_level():
    judged = run("systemd-analyze", "security", "--offline=true", "config/licraft.service")
    level = re.search(r"exposure level for licraft.service: ([\d.]+)", judged)
    assert level, judged
    # PrivateUsers would lower it to 1.2, but a host without user namespaces cannot start that.
    assert float(level[1]) <= 1.4
    assert re.search(r"^\S+ PrivateUsers= +Service has access to other users", judged, re.MULTILINE)


# --- The packages install and run ---


def notification_check() -> list[Path]:
    """The script that tests a unit's notification channels, and the packages that it imports."""
    packages = [Path(import_module(name).__path__[0]) for name in ("aiosmtpd", "attr", "public")]
    return [ROOT / "tests/support/external/sandboxed_notifications.py", *packages]


def assert_the_unit_notifies(inside: Podman, python: str, unit: str, config: str) -> None:
    output = inside(python, "/srv/sandboxed_notifications.py", unit, config)
    assert "server alpha ran the test" in output


@pytest.fixture(scope="module")
def wheels(tmp_path_factory) -> Path:
    """The directory that `make wheels` fills."""
    folder = tmp_path_factory.mktemp("offline") / "wheels"
    run("make", "wheels", f"WHEELS={folder}", f"PYTHON={sys.executable}")
    return folder


@soak()
def test_wheel_metadata_is_valid_for_a_package_index(wheels):
    (wheel,) = wheels.glob(f"licraft-{__version__}-*.whl")
    with ZipFile(wheel) as files:
        text = files.read(f"licraft-{__version__}.dist-info/METADATA").decode()
    metadata = Metadata.from_email(text, validate=True)
    assert metadata.author == "The licraft maintainers"
    assert "license server" in (metadata.keywords or [])


OFFLINE = """
ip link set lo up
"$1" -m venv "$2"
"$2/bin/pip" install --no-index --find-links "$3" licraft
# The servers respond before the demo has installed its license, so wait for its first line.
mkfifo "$2/output"
"$2/bin/licraft" demo > "$2/output" &
exec < "$2/output"
read -r line
"$2/bin/licraft" exec cad --wait 30 -- echo it works
"""


@soak("unshare", "ip")
def test_a_machine_without_a_network_installs_and_runs_a_pool(wheels, tmp_path):
    alone = ("unshare", "--net", "--pid", "--fork", "--kill-child")
    done = run(*alone, "sh", "-euc", OFFLINE, "sh", sys.executable, tmp_path / "venv", wheels)
    assert "it works" in done.splitlines()


UNITS = """
cd /srv
/opt/python/bin/python3 -m venv /opt/licraft
/opt/licraft/bin/pip install --no-index --find-links wheels 'licraft[notify]'
export PATH=/opt/licraft/bin:$PATH
licraft init pool --systemd > steps
sed -n 's/^     //p' steps > pasted
. ./pasted
"""


@soak("podman", "runc", "debootstrap")
def test_systemd_steps_printed_by_init_start_a_pool(podman, wheels, tmp_path):
    with bare_machine(
        podman, tmp_path, [], wheels, *notification_check(), options=[WITH_PYTHON]
    ) as inside:
        *_, result, warning = inside("bash", "-euc", UNITS).splitlines()
        assert result == "it works"
        assert "only loopback addresses" in warning
        units = [f"licraft-{name}" for name in ("alpha", "beta", "gamma")]
        assert inside("systemctl", "is-active", *units).split() == ["active"] * 3
        found = {name for name in inside("ls", "/var/lib").split() if "licraft" in name}
        assert found == {*units, *(f"{unit}-marker" for unit in units)}
        python = "/opt/python/bin/python3"
        assert_the_unit_notifies(inside, python, "licraft-alpha", "/etc/licraft/alpha.yaml")


@soak("podman", "runc", "debootstrap", "podman-compose")
def test_three_containers_are_a_pool_that_keeps_its_data(podman, tmp_path):
    version = re.search(r"podman-compose\w* version (\d+)\.(\d+)", run("podman-compose", "version"))
    if not version or (int(version[1]), int(version[2])) < (1, 1):
        pytest.skip("needs podman-compose 1.1 or newer, as PyPI has it")
    debian, base = base_image(podman, tmp_path, "trixie", ["ca-certificates"]), "localhost/python"
    # This stands in for the official image, which has Python in /usr/local.
    (tmp_path / "Base").write_text(f"FROM {debian}\nCOPY . /usr/local\n")
    podman("build", f"--file={tmp_path}/Base", f"--tag={base}", sys.base_prefix)
    podman(
        *("build", "--network=host", f"--volume={SYSTEM_CA_BUNDLE}:{SYSTEM_CA_BUNDLE}:ro"),
        *(f"--build-arg=BASE={base}", "--tag=localhost/licraft", "."),
    )
    pool = ServerPool(tmp_path / "pool", on_disk=True)
    shutil.copy(ROOT / "compose.yaml", tmp_path)
    for file in pool.directory.iterdir():
        shutil.chown(file, group=7700)
        file.chmod(0o750 if file.is_dir() else 0o640)

    def compose(*words: str, **more: bool) -> str:
        return run("podman-compose", "-p", "licraft-test", *words, cwd=tmp_path, **more)

    try:
        compose("up", "--detach", "--no-build")
        pool.wait_ready(within_s=60)
        pool.install({"cad": 10})
        pool.grant("beta")
        assert '"ready":true' in compose("exec", "-T", "alpha", "ready")
        assert "7700" in compose("exec", "-T", "alpha", "id", "-u")
        assert "Read-only" in compose("exec", "-T", "alpha", "touch", "/etc/x", fails=True)
        compose("down")
        compose("up", "--detach", "--no-build")
        pool.wait_ready(within_s=60)
        assert pool.feature("gamma")["deployed"] == 10
    finally:
        print(compose("logs"))
        compose("down", "--volumes")
        pool.close()


INSTALL = """
cd /srv
cp /usr/share/doc/licraft/examples/single-server.yaml /etc/licraft/server.yaml
licraft vendor keygen vendor
cp vendor/vendor.pub /etc/licraft
systemctl start licraft
licraft vendor code --key vendor/vendor.key --feature cad --count 10 > cad.code
licraft vendor file --sequence 1 cad.code > cad.lic
licraft license install cad.lic
systemctl reload licraft
licraft exec cad -- echo it works
"""
START_RECEIVER = """
cd /usr/share/doc/licraft/examples/paddle
install -D -m 644 -t /opt/licraft-paddle *.py
cp licraft-paddle.service /etc/systemd/system/
printf '%s=unused\\n' SHOP_TOKEN PADDLE_SECRET PADDLE_API_KEY > /etc/licraft-paddle.env
printf '%s\\n' PADDLE_API_URL=http://localhost MAIL_FROM=shop@example.com SMTP_HOST=localhost \\
    ALERT_TO=shop@example.com SELL_SINCE=2027-01-01 >> /etc/licraft-paddle.env
systemctl enable --now licraft-paddle
timeout 60 bash -c 'until : <> /dev/tcp/127.0.0.1/7791; do sleep 0.2; done'
"""


@soak("podman", "runc", "debootstrap", "micromamba")
def test_the_debian_package_runs_a_server_and_leaves_its_data(podman, tmp_path, tmp_path_factory):
    package = find_debian_package(tmp_path_factory.getbasetemp(), __version__)
    with bare_machine(podman, tmp_path, [], package, *notification_check()) as inside:
        inside("which", "python3", fails=True)
        inside("install", "-D", "/dev/null", "/opt/licraft/bin/licraft")
        refusal = inside("dpkg", "--install", f"/srv/{package.name}", fails=True)
        assert "has another installation" in refusal
        inside("rm", "-r", "/opt/licraft")

        assert "NumPy" not in inside("dpkg", "--install", f"/srv/{package.name}")
        assert inside("systemctl", "is-active", "licraft", fails=True).strip() == "inactive"
        assert inside("systemctl", "is-enabled", "licraft").strip() == "enabled"
        inside("systemctl", "is-enabled", "licraft-slurm.timer", fails=True)
        assert inside("sh", "-euc", INSTALL).endswith("it works\n")
        python = "/opt/licraft/runtime/bin/python3"
        assert_the_unit_notifies(inside, python, "licraft", "/etc/licraft/server.yaml")
        inside("sh", "-euc", START_RECEIVER)
        inside("dpkg", "--remove", "licraft")
        assert inside("systemctl", "is-active", "licraft", fails=True).strip() == "inactive"
        inside("dpkg", "--install", f"/srv/{package.name}")
        assert "cad" in inside("licraft", "status")
        inside("dpkg", "--purge", "licraft")
        assert "journal" in inside("ls", "/var/lib/licraft")
        left = "/opt/licraft", "/etc/systemd/system/multi-user.target.wants/licraft.service"
        assert inside("ls", "-d", *left, fails=True).count("No such file") == len(left)
