"""Process setup in `licraft run`: systemd notifications, open-file limits and SIGHUP."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
import threading
from datetime import UTC, datetime
from pathlib import Path

import pytest
from support.network.loopback import free_addresses
from support.polling import until

from licraft.api.server import ApiServer
from licraft.cli import run
from licraft.config.loading import load_settings
from licraft.daemon import multiprocess
from licraft.licensing.keys import write_keys
from licraft.provisioning.pool_files import PlannedPool, plan_local_servers, write_new_pool_files
from licraft.schema.policies import PolicyInstalled, PolicyRequest
from licraft.server.checkout.eligibility import policy_evaluator
from licraft.server.lifecycle import RunningServer

NOW = datetime.now(UTC)
FILES = """
import logging, resource, sys
logging.basicConfig(format="%(levelname)s %(message)s", stream=sys.stdout)
soft, hard = map(int, sys.argv[1:])
resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
from licraft.system.file_limit import fit_connections_to_file_limit, raise_file_limit
raise_file_limit()
assert resource.getrlimit(resource.RLIMIT_NOFILE) == (hard, hard)
print(fit_connections_to_file_limit(3000))
"""


def systemd_messages(monkeypatch: pytest.MonkeyPatch, listener: Path, *states: str) -> list[str]:
    """Return the systemd notifications of a server that passes through these states, then stops."""
    monkeypatch.setattr(run, "_POLL_S", 0.001)
    monkeypatch.setenv("NOTIFY_SOCKET", str(listener))
    rest = list(states)

    async def program():
        stop = asyncio.Event()

        def state() -> str:
            if len(rest) == 1:
                stop.set()
            return rest.pop(0)

        await asyncio.wait_for(run.wait_until_stopped(state, stop), 10.0)

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(listener))
        systemd.setblocking(False)
        asyncio.run(program())
        heard = []
        while True:
            try:
                heard.append(systemd.recv(4096).decode())
            except BlockingIOError:
                return heard


@pytest.mark.parametrize(
    "word", ["starting", "joining", "no_quorum", "removing", "removed", "refused"]
)
def test_a_server_that_cannot_serve_is_not_ready(word, tmp_path, monkeypatch):
    assert systemd_messages(monkeypatch, tmp_path / "notify", word, word) == [f"STATUS={word}"]


@pytest.mark.parametrize("word", ["serving", "recovering", "draining"])
def test_a_server_that_joins_is_ready_when_it_serves(word, tmp_path, monkeypatch):
    states = ("starting", "joining", "joining", "starting", "no_quorum", word)
    assert systemd_messages(monkeypatch, tmp_path / "notify", *states) == [
        "STATUS=starting",
        "STATUS=joining",
        "STATUS=starting",
        "STATUS=no_quorum",
        f"READY=1\nSTATUS={word}",
    ]


def test_systemd_notification_does_nothing_without_systemd(monkeypatch):
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    run.notify_systemd("READY=1")


def test_a_server_may_open_as_many_files_as_its_hard_limit_allows():
    out = limited(soft=256, hard=4096)
    assert out == ["3000"]


def test_low_open_file_limit_logs_a_warning_with_the_fix():
    warning, got = limited(soft=256, hard=2000)
    assert got == "1488"
    assert warning.startswith("WARNING this process may open only 2000 files")
    assert "LimitNOFILE" in warning


def limited(soft: int, hard: int) -> list[str]:
    """Return the output lines of a process that starts with these open-file limits."""
    command = [sys.executable, "-c", FILES, str(soft), str(hard)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


async def served(config: Path) -> tuple[RunningServer, ApiServer]:
    running, api, _ = await run.start_server_and_api(config, load_settings(config, {}))
    await until(running.server.may_grant)
    return running, api


@pytest.mark.real_time
@pytest.mark.gate
async def test_clients_are_served_only_after_the_policy_is_loaded(tmp_path, monkeypatch):
    address = free_addresses(["alpha"])["alpha"]
    write_new_pool_files(
        tmp_path, PlannedPool("acme", plan_local_servers(1, int(address.rpartition(":")[2]))), NOW
    )
    write_keys(tmp_path)
    running, api = await served(tmp_path / "alpha.yaml")
    installed = await running.server.admin.change_handlers.install_policy(
        PolicyRequest("number: 1\nrules: []")
    )
    assert isinstance(installed, PolicyInstalled)
    await running.stop()
    await api.stop()

    begun, goes_on, read = threading.Event(), threading.Event(), policy_evaluator._parse_policy

    def slowly(*given):
        begun.set()
        goes_on.wait(20)
        return read(*given)

    monkeypatch.setattr(policy_evaluator, "_parse_policy", slowly)
    starting = asyncio.ensure_future(served(tmp_path / "alpha.yaml"))
    await until(begun.is_set)
    await asyncio.sleep(0.2)
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection("127.0.0.1", api.port)
    goes_on.set()
    running, api = await starting
    assert running.server.admin.views.get_policy().number == 1
    await running.stop()
    await api.stop()


def test_ctrl_c_during_server_startup_is_a_clean_exit(tmp_path):
    """The terminal signals all servers of a machine, and one may not listen yet."""
    write_new_pool_files(tmp_path, PlannedPool("acme", plan_local_servers(1, 7700)), NOW)
    settings = load_settings(tmp_path / "alpha.yaml", {})
    crew = multiprocess._ServerSupervisor(settings, 2, lambda _: None)
    pid = os.posix_spawn("/bin/sleep", ["sleep", "60"], {}, setsigdef=[signal.SIGINT])
    os.kill(pid, signal.SIGINT)
    crew._stopping = True
    crew._handle_exit(multiprocess._SupervisedServer(settings, pid))
    assert crew._status == 0


@pytest.mark.parametrize(
    ("terminal", "variables", "is_json"),
    [
        (True, {}, False),
        (False, {}, True),
        (True, {"LICRAFT_LOG_FORMAT": "json"}, True),
        (False, {"LICRAFT_LOG_FORMAT": "text"}, False),
    ],
)
def test_log_format_defaults_to_text_on_a_terminal(terminal, variables, is_json, monkeypatch):
    monkeypatch.setattr(run, "is_stderr_terminal", lambda: terminal)
    configuration = Path(__file__).parents[4] / "config" / "pool-of-three" / "alpha.yaml"
    chosen = run.create_log_formatter(load_settings(configuration, variables))
    assert isinstance(chosen, run.JsonFormatter) is is_json
