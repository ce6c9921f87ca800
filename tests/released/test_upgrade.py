"""Real servers and programs of each release are upgraded to today's licraft, with seats held."""

import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from support.processes import POOL, ServerPool, wait_for

from licraft.client import Client

pytestmark = pytest.mark.gate

ROOT = Path(__file__).resolve().parents[2]
SEATS, HELD = 30, 12
"""Half of the held seats belong to programs of the release, half to today's."""
PATIENCE_S = 60.0

PROGRAMS = """
import sys
from licraft.client import Client

token, *urls = sys.argv[1:]
clients = [Client([url, *urls], token) for url in urls * 2]
seats = [client.checkout("cad", wait=30) for client in clients]
for question in sys.stdin:
    print(sum(seat.valid for seat in seats), flush=True)
for client in clients:
    client.close()
"""

DROPPED_DEPENDENCIES = dict.fromkeys(("8784bca", "1d774c8"), ("uvicorn==0.54.*", "sniffio==1.3.*"))
"""What a release needs in addition to today's development environment."""


@pytest.fixture(params=["8784bca", "1d774c8", "94bd2dce", "5a956fb1"])
def python(request, tmp_path):
    """The command of a Python that has a release as its licraft."""
    source, installed = tmp_path / "source.tar", tmp_path / "release"
    archive = ["git", "-C", ROOT, "archive", "--output", source, request.param, "licraft"]
    if not shutil.which("git") or subprocess.run(archive, check=False).returncode:
        pytest.skip("needs the history of the repository")  # A source package has none.
    installed.mkdir()
    subprocess.run(["tar", "-xf", source, "-C", installed], check=True)
    if dropped := DROPPED_DEPENDENCIES.get(request.param):
        install = ["install", "--quiet", "--no-deps", "--target", installed, *dropped]
        subprocess.run([sys.executable, "-m", "pip", *install], check=True)
    python = ["env", f"PYTHONPATH={installed}", sys.executable, "-P"]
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


def has_just_the_other_seats(pool, name):
    """Check that a server can grant exactly the unused seats, including those at other servers."""

    def granted():
        answer = pool.checkout(name, "cad", SEATS - HELD, wait=2)
        return answer.status == 201 and answer

    token = wait_for(granted, PATIENCE_S, f"{name} grants the other seats")["token"]
    assert [pool.checkout(other).status for other in pool.names] == [409] * 3
    assert pool.checkin(name, token)["released"]


def test_no_seat_is_lost_and_none_is_granted_twice(python, pool):
    def released(config):
        return [*python, "-m", "licraft", "run", "--config", str(config)]

    pool.start(run=released)
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    urls = [*pool.urls.values()]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with (
        subprocess.Popen([*python, "-c", PROGRAMS, pool.client, *urls], **pipes) as programs,
        Client(urls, pool.client) as client,
    ):
        seats = [client.checkout("cad", wait=30) for _ in range(HELD // 2)]

        def valid():
            print(file=programs.stdin, flush=True)
            return int(programs.stdout.readline()) + sum(seat.valid for seat in seats)

        assert valid() == HELD
        # gamma goes back once; the leader is the last.
        steps = [("gamma", None), ("beta", None), ("gamma", released), ("gamma", None)]
        for restarted, command in [*steps, ("alpha", None)]:
            pool.stop(restarted)
            pool.start(restarted, run=command)
            pool.wait_ready(within_s=PATIENCE_S)
            for name in pool.names:
                has_just_the_other_seats(pool, name)
            wait_for(lambda: len(pool.holders("beta")) == HELD, PATIENCE_S, "all are listed")
            assert valid() == HELD

        def names_the_pool():
            return pool.licraft("pool", "set", "--name", "Acme").returncode == 0

        wait_for(names_the_pool, PATIENCE_S, "the pool commits a command of today's version")
        pool.kill(*pool.names)
        pool.start()
        pool.wait_ready(within_s=PATIENCE_S)
        has_just_the_other_seats(pool, "alpha")
        wait_for(lambda: valid() == HELD, 5, "all seats are held after a restart of all servers")
    assert programs.returncode == 0
    wait_for(lambda: not pool.holders("beta"), PATIENCE_S, "all seats are back")


@pytest.mark.soak
@pytest.mark.parametrize("python", ["94bd2dce"], indirect=True)
def test_an_alert_is_sent_once_whichever_release_leads(python, pool):
    def released(config):
        return [*python, "-m", "licraft", "run", "--config", str(config)]

    told, program = pool.directory / "told", pool.directory / "tell"
    told.touch()
    program.write_text(f'#!/bin/sh\nsed "s/^/$LICRAFT_NOTICE_STATE /" >> {told}\n')
    program.chmod(0o755)
    for name in pool.names:
        with (pool.directory / f"{name}.yaml").open("a") as config:
            config.write("\nnotify: {after: 6s, command: tell}\n")

    def sent(name):
        lines = told.read_text().splitlines()
        return [line.split()[0] for line in lines if f"{name}.key" in line and "Fix: " not in line]

    def restart_alpha(run):
        pool.stop("alpha")
        pool.start("alpha", run=run)
        pool.wait_ready(within_s=PATIENCE_S)
        wait_for(lambda: pool.get("alpha", "/v1/pool")["leader"] == "alpha", PATIENCE_S, "handback")

    def set_mode(name, mode, expected):
        """Raise or resolve an alert. The leader has then had time to send any false one."""
        (pool.directory / f"{name}.key").chmod(mode)
        pool.processes[name].process.send_signal(signal.SIGHUP)
        wait_for(lambda: sent(name) == expected, PATIENCE_S, f"{expected} for {name}")

        def is_recorded():
            notices = pool.get("alpha", "/v1/notices")["notices"]
            return all(notice["told"] for notice in notices if f"{name}.key" in notice["text"])

        wait_for(is_recorded, PATIENCE_S, "the leader has recorded it")

    pool.start("alpha", "beta", run=released)
    pool.start("gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    set_mode("beta", 0o644, ["begun"])
    restart_alpha(None)
    set_mode("gamma", 0o644, ["begun"])
    restart_alpha(released)
    set_mode("beta", 0o600, ["begun", "over"])
    pool.stop("beta")
    pool.start("beta")
    pool.wait_ready(within_s=PATIENCE_S)
    restart_alpha(None)
    set_mode("beta", 0o644, ["begun", "over", "begun"])
    assert sent("gamma") == ["begun"]
    set_mode("gamma", 0o600, ["begun", "over"])
