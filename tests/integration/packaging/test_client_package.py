"""The `licraft-client` package: what `pip install` installs, and what works with only that
package.
"""

import ast
import json
import os
import shutil
import subprocess
import sys
import tomllib
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.real.processes import SHORT_LEASE_S

from licraft import __version__

pytestmark = pytest.mark.gate

pytest_plugins = ["support.real.pool_fixtures"]

ROOT = Path(__file__).resolve().parents[3]
SOURCE = ROOT / "clients" / "python"
OLD_FRAMEWORKS = [
    "fastapi==0.88.0",
    "uvicorn==0.18.3",
    "openai==0.27.8",
    "pyOpenSSL==22.1.0",
    "httpx==0.23.3",
]
"""Framework versions that a vendor's application may pin, older than any that licraft needs."""

SERVERLESS_TESTS = {
    "client/checkouts": "arguments booking client_checkouts holder identity",
    "client/connections": "connecting connection_errors event_reader hedging responses servers "
    "transport",
    "client/heartbeats": "heartbeat_results heartbeat_timing held_seats steady_clock validity",
    "client/interruptions": "callback_dispatcher",
    "client/offline": "offline_races restored_offline_seats returning_offline",
    "testing": "fake_client",
}
"""The unit tests of the client and its fake that do not import the server, by directory."""

FAILOVER_SCRIPT = """
import sys, time
from licraft.client import Client
with Client(sys.argv[1].split(","), sys.argv[2]) as client:
    seat = client.checkout("cad", wait=10)
    home = seat.server
    print(home, flush=True)
    while seat.valid and seat.server == home:
        time.sleep(0.05)
    print(seat.valid)
"""

OFFLINE_SCRIPT = """
from licraft.client import Client
def client(urls): return Client(urls.split(","), "{token}")
with client("{urls}") as near:
    near.take_offline("cad")
    with client("http://127.0.0.1:9") as far, far.checkout("cad") as seat:
        print(seat.offline)
    near.return_offline("cad")
"""

IMPORT_ALL_SCRIPT = """
import pkgutil, licraft
from importlib import import_module
names = [module.name for module in pkgutil.walk_packages(licraft.__path__, "licraft.")]
print(len([import_module(name) for name in names]))
"""

FAKE_CLIENT_SCRIPT = """
from licraft.testing import FakeClient, PriceCode
client = FakeClient({"units": 5}, prices=[PriceCode("cad", "units", "1:5", level="user")])
seat = client.checkout("cad")
client.lose(seat)
print(seat.lost_reason)
"""


def run(*command: object, cwd: Path = ROOT) -> str:
    # Isolate the environment: licraft must not be importable from the checkout.
    environ = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    environ["LICRAFT_COMPILE"] = "0"  # Compiling takes half a minute.
    done = subprocess.run(
        [str(word) for word in command], cwd=cwd, env=environ, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


class Environment:
    """An empty virtual environment."""

    def __init__(self, place: Path, python: str):
        self.place = place
        run(python, "-m", "venv", "--without-pip", place)

    def pip(self, *words: object) -> str:
        options = "--disable-pip-version-check", "--python", self.place
        return run(sys.executable, "-m", "pip", *options, *words)

    def add_libraries(self, *words: object) -> None:
        """Install other projects' packages with uv, which takes a fraction of pip's time."""
        options = "--system-certs", "--python", self.place
        run(sys.executable, "-m", "uv", "pip", "install", *options, *words)

    def python(self, text: str) -> str:
        return run(self.place / "bin/python", "-c", text, cwd=self.place).strip()

    def packages(self) -> set[str]:
        listed = json.loads(self.pip("list", "--format", "json"))
        return {package["name"] for package in listed}


def build_wheel(source: Path, place: Path) -> Path:
    run(sys.executable, "-m", "pip", "wheel", "--no-deps", "-w", place, source)
    (wheel,) = place.glob("*.whl")
    return wheel


@pytest.fixture(name="client_wheel", scope="module")
def client_wheel_fixture(tmp_path_factory):
    return build_wheel(SOURCE, tmp_path_factory.mktemp("wheel"))


@pytest.fixture(name="oldest_python")
def oldest_python_fixture():
    """The oldest supported Python. Skips pyenv shims that have the name but do not run."""
    for folder in ("/usr/bin", *os.get_exec_path()):
        found = shutil.which("python3.11", path=folder)
        if found and not subprocess.run([found, "--version"], capture_output=True).returncode:
            return found
    return pytest.skip("needs python3.11: .ci/install")


def test_the_oldest_python_keeps_a_seat_beside_old_frameworks(
    client_wheel, oldest_python, make_pool, tmp_path, monkeypatch
):
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "offline"))
    pool = make_pool({"cad": 5}, servers=3, ttl_s=6.0, lease_s=SHORT_LEASE_S)
    environment = Environment(tmp_path / "venv", oldest_python)
    environment.pip("install", client_wheel)
    assert environment.packages() == {"h11", "licraft-client", "msgspec"}
    environment.add_libraries(*OLD_FRAMEWORKS)
    environment.pip("check")
    assert environment.python("import fastapi, openai, OpenSSL") == ""
    assert int(environment.python(IMPORT_ALL_SCRIPT)) > 40
    assert environment.python(FAKE_CLIENT_SCRIPT) == "removed"
    urls = ",".join(pool.urls.values())
    assert environment.python(OFFLINE_SCRIPT.format(urls=urls, token=pool.client)) == "True"
    command = [environment.place / "bin/python", "-c", FAILOVER_SCRIPT, urls, pool.client]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as program:
        pool.kill(program.stdout.readline().strip())
        assert program.communicate(timeout=30)[0].strip() == "True"


@pytest.mark.soak
def test_the_unit_tests_pass_on_the_oldest_python(oldest_python, tmp_path):
    environment = Environment(tmp_path / "venv", oldest_python)
    packages = "cryptography", "h11", "hypothesis", "msgspec", "pytest"
    environment.add_libraries("-c", ROOT / ".ci/constraints.txt", *packages)
    (site,) = environment.place.glob("lib/*/site-packages")
    (site / "source.pth").write_text(f"{ROOT}\n{ROOT / 'tests'}\n")
    modules = [
        ROOT / f"tests/unit/{directory}/test_{name}.py"
        for directory, names in SERVERLESS_TESTS.items()
        for name in names.split()
    ]
    options = "-q", "-c", os.devnull, "--rootdir", tmp_path, "--noconftest"
    command = "-m", "pytest", "-p", "support.runner.client_only", *options, *modules
    assert " passed" in run(environment.place / "bin/python", *command, cwd=tmp_path)


@pytest.mark.soak
def test_full_package_takes_precedence_and_either_package_can_be_removed(client_wheel, tmp_path):
    client, whole = client_wheel, build_wheel(ROOT, tmp_path / "wheel")
    where = "import licraft.client, pathlib; print(pathlib.Path(licraft.__file__).parts[-3])"
    environment = Environment(tmp_path / "venv", sys.executable)
    environment.pip("install", client)
    assert len(environment.packages()) == 3
    assert environment.python(FAKE_CLIENT_SCRIPT) == "removed"
    # The client's packages are all that the client module of licraft needs.
    environment.pip("install", "--no-deps", whole)
    assert environment.python(where) == "site-packages"
    environment.pip("uninstall", "-y", "licraft-client")
    assert environment.python(where) == "site-packages"
    environment.pip("install", client)
    assert environment.python(where) == "site-packages"
    environment.pip("uninstall", "-y", "licraft")
    assert environment.python(where) == "licraft_client"


def test_client_wheel_contains_every_module_that_it_imports(client_wheel):
    with zipfile.ZipFile(client_wheel) as wheel:
        texts = {
            name.removeprefix("licraft_client/").removesuffix(".py").removesuffix("/__init__"): (
                wheel.read(name)
            )
            for name in wheel.namelist()
            if name.endswith(".py")
        }
    asked = {module for text in texts.values() for module in runtime_imports(ast.parse(text))}
    assert len(asked) > 20
    assert asked <= {name.replace("/", ".") for name in texts}


def runtime_imports(tree: ast.AST) -> Iterator[str]:
    """Yield the licraft modules that a module imports at run time."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            continue
        if isinstance(node, ast.ImportFrom) and node.module.startswith("licraft."):
            yield node.module
        yield from runtime_imports(node)


def test_client_wheel_has_the_version_and_license_of_licraft(client_wheel):
    project = tomllib.loads((SOURCE / "pyproject.toml").read_text())["project"]
    assert client_wheel.name.split("-")[1] == __version__
    assert project["license"]["text"] == "Apache-2.0"
