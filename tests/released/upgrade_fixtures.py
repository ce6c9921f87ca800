"""Fixtures that install an earlier release from the Git history, and run pools with it."""

import shutil
import subprocess
import sys
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from support.real.processes import POOL, ServerPool, wait_for
from support.runner.builds import build_shared

from licraft.core.state_version import LATEST_STATE_VERSION
from released import holdings

ROOT = Path(__file__).resolve().parents[2]
SEATS, HELD = 30, 12
"""Half of the held seats belong to programs of the release, half to today's."""
PATIENCE_S = 60.0

RELEASES = {
    "8784bca": "0.1",
    "1d774c8": "0.2",
    "94bd2dce": "0.3",
    "5a956fb1": "0.4",
    "de368df9": "0.5.0",
    "aa71ad0c": "0.5.1.dev0",
    "243a8e92": "0.6.0",
    "f6c723a7": "1.0.0",
    "3c3c8051": "1.1.0",
    "db725024": "1.2.0",
    "39f8bd91": "2.0.0",
}
"""The version that `licraft status` shows for each released commit.

2594e621 and 12f7ba51 are not listed, because they have the same source as 243a8e92 and f6c723a7.
"""

PREVIOUS = "db725024"
"""The only release from which a pool can be upgraded one server at a time."""

DROPPED_DEPENDENCIES = dict.fromkeys(("8784bca", "1d774c8"), ("uvicorn==0.54.*", "sniffio==1.3.*"))
"""What a release needs in addition to today's development environment."""


def install_release(commit, directory):
    source = directory / "source.tar"
    archive = ["git", "-C", ROOT, "archive", "--output", source, commit, "licraft"]
    if not shutil.which("git") or subprocess.run(archive, check=False).returncode:
        pytest.skip("needs the history of the repository")  # A source package has none.
    subprocess.run(["tar", "-xf", source, "-C", directory], check=True)
    if dropped := DROPPED_DEPENDENCIES.get(commit):
        install = ["install", "--quiet", "--no-deps", "--target", directory, *dropped]
        subprocess.run([sys.executable, "-m", "pip", *install], check=True)


@pytest.fixture
def python(request, tmp_path_factory):
    """The command of a Python that has a release as its licraft, by default the previous one."""
    return find_python(tmp_path_factory.getbasetemp(), getattr(request, "param", PREVIOUS))


def find_python(base, commit):
    def select(directory):
        return ["env", f"PYTHONPATH={directory}", sys.executable, "-P"]

    def install(directory):
        install_release(commit, directory)
        # Cache the bytecode once. The servers of a pool would all compile it at the same time.
        run(select(directory), "-m", "licraft", "run", "--help")

    installed = build_shared(base, commit, install)
    python = select(installed)
    assert run(python, "-c", "import licraft; print(licraft.__file__)").startswith(str(installed))
    return python


@pytest.fixture
def pool(python, tmp_path):
    """A pool whose files and license the release has written."""
    pool = ServerPool(tmp_path / "pool", lease_s=2.0, ttl_s=15.0, on_disk=True)
    folder, licraft = pool.directory, [*python, "-m", "licraft"]
    shutil.rmtree(folder)
    servers = [
        f"--server={s.name}=127.0.0.1:{s.api_port}:{s.peer_port}" for s in pool.planned.values()
    ]
    run(licraft, "init", folder, "--pool", POOL, *servers)
    pool.admin, pool.client = (
        (folder / f"{role}.token").read_text().strip() for role in ("admin", "client")
    )
    run(licraft, "vendor", "keygen", tmp_path / "vendor")
    shutil.copy(tmp_path / "vendor/vendor.pub", folder)
    key, code = tmp_path / "vendor/vendor.key", tmp_path / "cad.code"
    code.write_text(
        run(licraft, "vendor", "code", "--key", key, "--feature=cad", f"--count={SEATS}")
    )
    file = run(licraft, "vendor", "file", "--sequence=1", "--pool", POOL, code)
    (folder / "alpha.lic").write_text(file)
    yield pool
    print(pool.logs())
    pool.close()


def run(command, *words):
    return subprocess.run([*command, *words], check=True, stdout=subprocess.PIPE, text=True).stdout


def run_with(python):
    """Return the `run` argument of `ServerPool.start` for a release."""
    return lambda config: [*python, "-m", "licraft", "run", "--config", str(config)]


def restart_all(pool):
    """Kill all servers, and start them on today's licraft."""
    pool.kill(*pool.names)
    pool.start()
    pool.wait_ready(within_s=PATIENCE_S)
    wait_for(lambda: state_version(pool) == LATEST_STATE_VERSION, PATIENCE_S, "the new version")


def run_released_pool(python, directory, servers):
    with closing(ServerPool(directory, servers, lease_s=3.0, ttl_s=120.0)) as pool:
        pool.start(run=run_with(python))
        yield pool
        print(pool.logs())


@pytest.fixture
def site(python, tmp_path):
    yield from run_released_pool(python, tmp_path / "site", 1)


def post(pool, server, path, body):
    return pool.ask(server, "POST", path, body).body


def renew_all(pool, server, seats):
    for seat in seats:
        renew = partial(holdings.renew, partial(post, pool, server), seat)
        wait_for(renew, PATIENCE_S, f"{server} renews {seat['name']}")


def state_version(pool):
    return ord(pool.get("alpha", "/v1/saved")["state"][0])
