"""The code for Windows, as far as it runs on Linux. tests/integration/windows runs all of it."""

import asyncio
import os
import re
import socket
import subprocess
import sys
from pathlib import Path
from threading import Thread
from unittest.mock import Mock

import pytest
from support.polling import until, wait_for
from unit.server.server_bench import BOOT, Bench

from licraft.cli.common.connection import installed
from licraft.cli.deploy import root_shell
from licraft.cli.setup.layout import Layout
from licraft.daemon import windows_service
from licraft.provisioning import windows_layout
from licraft.server.seats import ledger_file
from licraft.system.task_error_logging import log_loop_exception
from licraft.util.portable import data_files, files, ownership
from licraft.util.portable.accepting import Acceptor

FAKE_SERVER = """
import os, sys
from pathlib import Path
starts = Path(os.environ["STARTS"])
starts.write_text(starts.read_text() + ".")
if (status := {1: 75, 2: 2, 3: 0}.get(len(starts.read_text()))) is not None:
    sys.exit(status)
for order in sys.stdin:
    print(order.strip(), flush=True)
print("stopped")
sys.exit(76)
"""


@pytest.fixture
def waited(monkeypatch):
    """Pretend to be Windows, and return the list of the pauses, which take no time."""
    pauses = []
    monkeypatch.setattr(sys, "platform", "win32")
    fake_time = type("Time", (), {"sleep": pauses.append, "monotonic": lambda: sum(pauses)})
    monkeypatch.setattr(files, "time", fake_time)
    return pauses


@pytest.mark.parametrize("held_s", [10, 40])
@pytest.mark.parametrize("call", ["open", "replace", "unlink"])
def test_a_held_data_file_is_awaited_for_30_seconds(tmp_path, monkeypatch, waited, call, held_s):
    def blocked(*arguments):
        if sum(waited) < held_s:
            raise PermissionError
        return real(*arguments)

    path = tmp_path / "journal"
    path.touch()
    real = getattr(os, call)
    operation = {
        "open": lambda: os.close(data_files.open_data_file(path, os.O_WRONLY)),
        "replace": lambda: data_files.rename_data_file(path, tmp_path / "other"),
        "unlink": lambda: data_files.remove_data_file(path),
    }[call]
    with monkeypatch.context() as patch:
        patch.setattr(os, call, blocked)
        if held_s > data_files.HELD_TIMEOUT_S:
            with pytest.raises(PermissionError):
                operation()
        else:
            operation()
    assert sum(waited) == pytest.approx(min(held_s, 30), abs=0.1)


def test_a_missing_permission_to_create_a_file_fails_at_once(tmp_path, waited):
    def denied():
        raise PermissionError

    with pytest.raises(PermissionError):
        files.retry_while_held(denied, 30, tmp_path / "missing")
    assert waited == []


@pytest.mark.parametrize("ending", ["released", "crash", "shutdown"])
def test_a_ledger_that_cannot_be_replaced_stays_complete(tmp_path, monkeypatch, ending):
    def replace(source, target):
        assert not bench.log._files, "Windows cannot rename an open file"
        if is_held:
            raise PermissionError
        real(source, target)

    bench, real, is_held = Bench(tmp_path), os.replace, True
    monkeypatch.setattr(ledger_file, "CAN_REPLACE_OPEN_FILES", False)
    monkeypatch.setattr(os, "replace", replace)
    bench.granted("A")
    bench.log.start_or_rewrite(2, bench.grants.ledger.iter_batches(), 0)
    bench.granted("B")
    bench.log.continue_rewrite()
    assert bench.log.is_rewriting
    is_held = ending != "released"
    bench.log.continue_rewrite()
    bench.granted("C")
    assert bench.log.is_rewriting is is_held is (tmp_path / "record.new").exists()
    if ending == "shutdown":
        bench.log.close_cleanly()
    assert bench.on_disk() == ["A", "B", "C"]
    saved = ledger_file.LedgerFile(tmp_path / "record.log", BOOT).load()
    assert saved.clean_shutdown is (ending == "shutdown")


def windows_error(number):
    error = OSError()
    error.winerror = number
    return error


@pytest.mark.gate
def test_the_acceptor_outlasts_errors_and_logs_only_lasting_ones_once(caplog):
    async def accept_after_errors():
        async def accept(listening):
            if errors:
                raise errors.pop()
            return await real(listening)

        loop, accepted = asyncio.get_running_loop(), []
        errors = [*map(windows_error, [64, 10054, 10055, 10055])]
        real, loop.sock_accept = loop.sock_accept, accept
        log_loop_exception(loop, {"exception": windows_error(10054), "message": "reset"})
        with socket.create_server(("127.0.0.1", 0)) as listening:
            listening.setblocking(False)
            acceptor = Acceptor(
                listening, lambda sock, caller: accepted.append(sock.close() or caller)
            )
            with socket.create_connection(listening.getsockname()):
                await until(lambda: accepted)
            acceptor.close()
        return accepted

    assert asyncio.run(accept_after_errors()) == ["127.0.0.1"]
    assert len(caplog.records) == 1


def test_an_accepted_connection_sends_small_writes_at_once():
    async def accept():
        accepted = asyncio.Future()
        with socket.create_server(("127.0.0.1", 0)) as listening:
            listening.setblocking(False)
            acceptor = Acceptor(listening, lambda sock, _: accepted.set_result(sock))
            with socket.create_connection(listening.getsockname()), await accepted as connection:
                acceptor.close()
                return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)

    assert asyncio.run(accept())


def test_the_service_loads_no_large_library_before_it_connects():
    program = "import licraft.daemon.windows_service, sys; print(*sys.modules)"
    root = Path(windows_service.__file__).parents[2]
    loaded = subprocess.check_output([sys.executable, "-ESc", program], cwd=root, text=True)
    assert not {"asyncio", "hashlib", "logging", "socket", "ssl"} & {*loaded.split()}


def test_a_missed_start_is_repeated_but_not_after_a_stop_or_during_setup(tmp_path, monkeypatch):
    def is_started():
        start = Mock()
        windows_service.start_if_missed(start)
        return start.called

    monkeypatch.setattr(windows_service, "POOL_DIR", tmp_path / "pool")
    monkeypatch.setattr(windows_service, "START_RECORD", tmp_path / "started.txt")
    monkeypatch.setattr(windows_service, "boot_id", lambda: "first")
    assert is_started()
    windows_service.record_start_and_run(Mock(), tmp_path / "started.txt")
    assert not is_started()
    monkeypatch.setattr(windows_service, "boot_id", lambda: "second")
    assert is_started()
    with Layout(tmp_path / "pool", tmp_path).lock(), pytest.raises(BlockingIOError):
        is_started()


@pytest.mark.parametrize(
    ("own", "obstacle", "expected"),
    [
        ([], "", ["pool"]),
        (["pool"], "", ["pool"]),
        (["other"], "", ["other"]),
        (["other", "pool"], "", ["other", "pool"]),
        ([], "not elevated", []),
        ([], "licraft-server", []),
        ([], "uninstalled", []),  # Only the administrator's own files are left.
        (["other", "pool"], "pool", ["other"]),
    ],
)
def test_every_elevated_administrator_gets_the_installed_pool_if_its_owner_is_trusted(
    tmp_path, monkeypatch, own, obstacle, expected
):
    root = tmp_path / "licraft-server"
    monkeypatch.setattr(windows_layout, "ROOT", root)
    monkeypatch.setattr(windows_layout, "POOL_DIR", root / "pool")
    (root / "pool").mkdir(parents=True)
    (root / "pool" / ("notes.txt" if obstacle == "uninstalled" else "setup.json")).touch()
    for name in own:
        (tmp_path / f"{name}.pool-directory").write_text(str(root / name))
    monkeypatch.setattr(installed, "admin_directory", lambda: tmp_path)
    monkeypatch.setattr(installed, "is_elevated", lambda: obstacle != "not elevated")
    monkeypatch.setattr(installed, "has_trusted_owner", lambda path: Path(path).name != obstacle)
    monkeypatch.setattr(installed, "sys", Mock(platform="win32"))
    assert [source.name for source in installed.list_admin_sources()] == expected


@pytest.mark.parametrize(
    ("name", "is_elevated", "names_user"),
    [
        ("server/pool/ca.key", True, False),
        ("backups/office.tgz", True, False),
        ("backups/office.cold-backup.licraft.new/pool/ca.key", True, False),
        ("server/data/pool.key", False, True),  # The service's own file.
        ("server-2/ca.key", True, True),
        ("backups/vendor/vendor.key", True, True),
    ],
)
def test_the_servers_secrets_do_not_admit_the_administrator_who_wrote_them(
    tmp_path, monkeypatch, name, is_elevated, names_user
):
    monkeypatch.setattr(files, "WINDOWS_SERVER_DIR", tmp_path / "server")
    monkeypatch.setattr(files, "WINDOWS_BACKUP_DIRS", {tmp_path / "backups"})
    monkeypatch.setattr(ownership, "is_elevated", lambda: is_elevated)
    access_list = files.choose_access_list(tmp_path / name, "USER")
    assert access_list == "D:P(A;;FA;;;BA)(A;;FA;;;SY)" + names_user * "(A;;FA;;;USER)"


def test_the_service_restarts_reloads_and_stops_its_server_and_rotates_the_log(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(windows_service, "_RESTART_DELAYS_S", dict.fromkeys((75, 2, 0), 0))
    monkeypatch.setattr(windows_service, "_DEFAULT_RESTART_DELAY_S", 60)  # It waits for the output.
    monkeypatch.setattr(windows_service, "MAX_LOG_BYTES", 60)
    starts, log = tmp_path / "starts", tmp_path / "server.log"
    starts.touch()
    command = [sys.executable, "-Sc", FAKE_SERVER]
    supervisor = windows_service.Supervisor(command, {"STARTS": str(starts)}, log)
    service = Thread(target=supervisor.run)
    service.start()
    try:
        wait_for(lambda: starts.read_text() == "....")
        supervisor.reload()
    finally:
        supervisor.stop()
        service.join()
    assert re.findall(r"exited with status (\d+)", (tmp_path / "server.log.1").read_text()) == [
        "2",
        "0",
    ]
    assert log.read_text().split() == ["reload", "stopped"]


def test_the_services_account_may_write_only_its_data_marker_and_log():
    trusted_installer = "S-1-5-80-956008885-3418522649-1831038044-1853292631-2271478464"
    assert windows_layout.compute_service_sid("TrustedInstaller") == trusted_installer
    service = windows_layout.compute_service_sid("licraft")
    granted = {}
    for directory, text in windows_layout.list_access_lists().items():
        assert text.startswith("O:BAD:P(")  # Nothing is inherited.
        entries = {who: rest for *rest, who in re.findall(r"\(A;(\w*);(\w+);;;([\w-]+)\)", text)}
        granted[directory.name] = entries.pop(service)
        assert entries == {"SY": ["OICI", "FA"], "BA": ["OICI", "FA"]}
    read, modify = "0x1200a9", "0x1301bf"
    assert granted == {
        "licraft-server": ["", read],
        "config": ["OICI", read],
        **{name: ["OICI", modify] for name in ("data", "marker", "logs")},
    }


@pytest.mark.parametrize(
    "error", ['"$(id was unexpected at this time.', "+ CategoryInfo : ParserError"]
)
def test_a_deployment_to_windows_is_refused_in_one_sentence(monkeypatch, error):
    shell = root_shell.RootShell("admin@desk")
    monkeypatch.setattr(
        shell, "_run_script_once", lambda *_: root_shell._ScriptResult(1, "", error, False)
    )
    with pytest.raises(root_shell.DeployError, match="cannot deploy to Windows"):
        shell.run(":")


@pytest.mark.parametrize(
    ("element", "triggers"),
    [
        ("", None),
        ("<Triggers />", ""),
        ("<Triggers>\n<BootTrigger />\n</Triggers>", "\n<BootTrigger />\n"),
    ],
)
def test_a_tasks_triggers_are_separated_from_its_settings(element, triggers):
    task = f"<Task>{element}<Settings /></Task>"
    assert windows_layout.split_task_triggers(task) == (triggers, "<Task><Settings /></Task>")
