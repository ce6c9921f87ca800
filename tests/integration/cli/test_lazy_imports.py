"""A short command imports only what it runs, and a long-running one everything at its start.

Other tests run commands in a process that has imported everything, so these start new ones.
"""

import subprocess
import sys

import pytest
from click.testing import CliRunner
from support.real.processes import ServerPool

from licraft.cli.main import cli
from licraft.core.rules import RULES

pytestmark = pytest.mark.gate

HEAVY = {"pydantic", "cryptography", "yaml", "rich", "httpx", "multiprocessing", "sqlite3"}
SERVER = {"licraft.core.codec", "licraft.core.rules", "licraft.server", "licraft.notifications"}
CHECKOUTS = {"licraft.client.local.offline", "licraft.client.proofs.license_terms"}


def run(arguments, report="*sys.modules", entry="licraft.__main__"):
    """Return a command's output, and the words of the expression `report` at its exit."""
    program = (
        f"import atexit, sys\nfrom {entry} import main\n"
        f"atexit.register(lambda: print({report}, file=sys.stderr))\nmain()"
    )
    command = [sys.executable, "-c", program, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout, set(done.stderr.splitlines()[-1].split())


@pytest.fixture(scope="module")
def running_pool(tmp_path_factory):
    pool = ServerPool(tmp_path_factory.mktemp("imports") / "pool", 1)
    try:
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 5})
        yield pool
    finally:
        pool.close()


@pytest.fixture
def pool(running_pool, monkeypatch):
    monkeypatch.setenv("LICRAFT_SERVERS", running_pool.urls["alpha"])
    monkeypatch.setenv("LICRAFT_TOKEN", running_pool.admin)
    return running_pool


@pytest.mark.parametrize("line", ["server list", "holders", "pool set --contact ann", "lmstat -a"])
def test_a_request_to_the_pool_loads_neither_server_code_nor_large_libraries(pool, line):
    _, modules = run(line.split())
    assert "licraft.client.sync_client" in modules
    assert not modules & (HEAVY | SERVER | CHECKOUTS)


def test_adding_a_site_parses_neither_certificates_nor_the_policy(running_pool):
    _, modules = run(["site", "add", "lyon", "--dir", running_pool.directory])
    assert not modules & (SERVER | {"cryptography", "licraft.policies.policy"})


def test_lmutil_is_as_lazy_as_licraft(pool):
    shown, modules = run(["lmstat", "-a"], entry="licraft.cli.flexnet.entry_point")
    assert "Users of cad:" in shown
    assert not modules & (HEAVY | SERVER | CHECKOUTS)


def test_signing_a_code_loads_no_network_code(tmp_path):
    run(["vendor", "keygen", tmp_path])
    order = ["--key", tmp_path / "vendor.key", "--feature", "cad", "--count", 5]
    _, modules = run(["vendor", "code", *order])
    assert modules & (HEAVY | SERVER | {"asyncio", "ssl"}) == {"cryptography", "yaml"}


@pytest.mark.parametrize(
    ("line", "mode"),
    [
        ("holders", "all"),
        ("holders --watch=5s", "normal"),
        ("run", "normal"),
        ("exec", "normal"),
        ("vendor activation serve", "normal"),
    ],
)
def test_only_short_commands_import_lazily(line, mode):
    assert run([*line.split(), "--help"], "sys.get_lazy_imports()")[1] == {mode}


def test_the_state_machine_has_all_its_rules_in_a_short_command():
    count = "len(__import__('licraft.core.apply').core.apply.RULES)"
    assert run(["pool", "--help"], count)[1] == {str(len(RULES))}


def test_the_openapi_document_finds_all_types():
    assert run(["openapi"])[0] == CliRunner().invoke(cli, ["openapi"]).stdout
