"""Smoke tests for the systems that cannot run .ci/run: macOS, Windows, and Linux on ARM.

Run it with the Python in which licraft is installed, and name the parts:

    .venv/bin/python .ci/smoke.py demo readme workstation failover

`demo` and `readme` start servers on the README's ports, 7700 to 7702 and 7800 to 7802, and
need Linux or macOS. `failover` uses the same ports, and `workstation` starts no server.
Both also run on Windows.

`service` runs only on Windows, as administrator. It sets up a server from the ZIP file in `dist`
and uninstalls it again, so use a disposable machine.
"""

import ctypes
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import sysconfig
import tempfile
import time
import zipfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, chdir, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

from licraft.cli.main import COMMANDS
from licraft.cli.platforms import explain_unavailable
from licraft.client import Client, NoSeatsAvailable
from licraft.provisioning import windows_layout
from licraft.util.exit_statuses import UNAVAILABLE, USAGE

ROOT = Path(__file__).resolve().parents[1]
SCRIPTS = sysconfig.get_path("scripts")
DEMO_SERVERS = [f"http://127.0.0.1:{port}" for port in (7700, 7701, 7702)]
TIMEOUT_S = 180
"""Only guards against a hang."""
SETUP_TIMEOUT_S = 900
TASKS = ("licraft-daily", "licraft-start")
EXEC = 'licraft exec cad -- echo "working with a seat"'


def split_command(command: str) -> list[str]:
    """Split a command line, and find its program: Windows would not search the changed PATH."""
    program, *arguments = shlex.split(command)
    found = sys.executable if program == "python" else shutil.which(program)
    assert found, f"{program} is not installed"
    return [found, *arguments]


def run(
    command: str,
    expected: str = "",
    *,
    status: int = 0,
    stdin: str = "",
    timeout_s: int = TIMEOUT_S,
) -> str:
    """Run a command, check its exit status and that it prints `expected`, and return its output."""
    print(f"$ {command}", flush=True)
    done = subprocess.run(
        split_command(command), input=stdin.encode(), capture_output=True, timeout=timeout_s
    )
    output = (done.stdout + done.stderr).decode(errors="replace")
    assert done.returncode == status, f"exit status {done.returncode}, not {status}:\n{output}"
    assert expected in output, f"{expected!r} is missing:\n{output}"
    assert "Traceback" not in output, output
    return done.stdout.decode(errors="replace").replace("\r\n", "\n")


def wait_for[T](condition: Callable[[], T | None], description: str) -> T:
    """Poll until `condition` returns a true value, and return that value."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.2)
    return result


@contextmanager
def serve(command: str, ready: str) -> Iterator[re.Match[str]]:
    """Start a command, and wait until its output matches `ready`. On exit, press Ctrl-C."""
    print(f"$ {command} &", flush=True)
    log = Path("background.log").absolute()
    with log.open("wb") as output:
        process = subprocess.Popen(
            split_command(command), stdout=output, stderr=output, start_new_session=True
        )

    def find_ready_line() -> re.Match[str] | None:
        assert process.poll() is None, f"{command} has exited with status {process.returncode}"
        return re.search(ready, log.read_text("utf-8"))

    try:
        yield wait_for(find_ready_line, f"{ready!r} from {command}")
        os.killpg(process.pid, signal.SIGINT)
        process.wait(TIMEOUT_S)
        assert "Traceback" not in log.read_text("utf-8")
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGTERM)
            with suppress(subprocess.TimeoutExpired):
                process.wait(TIMEOUT_S)
        print(log.read_text("utf-8"), flush=True)


def is_first_server_ready() -> bool:
    """Return whether the server on the first port passes its readiness check."""
    with closing(HTTPConnection(DEMO_SERVERS[0].removeprefix("http://"), timeout=10)) as server:
        try:
            server.request("GET", "/readyz")
            return server.getresponse().status == 200
        except OSError:
            return False


def check_demo() -> None:
    """Run `make demo`, and keep a seat while the leader that granted it is killed."""
    os.environ["LICRAFT_SERVERS"] = ",".join(DEMO_SERVERS)
    command = f"make -C {shlex.quote(str(ROOT))} demo"
    with serve(command, r"(\w+) is the leader.*\n +kill -9 (\d+)") as match:
        leader, pid = match.groups()
        run("licraft status", "cad")
        run(EXEC, "working with a seat")
        leader_url = DEMO_SERVERS[["alpha", "beta", "gamma"].index(leader)]
        with Client([leader_url]) as client, client.checkout("cad", wait=60) as seat:
            assert seat.server == leader, f"{seat.server} granted the seat, not {leader}"
            print(f"$ kill -9 {pid}", flush=True)
            os.kill(int(pid), signal.SIGKILL)
            wait_for(lambda: seat.server != leader or not seat.valid, "the failover")
            assert seat.valid, "the seat was lost in the failover"
            run("licraft exec cad --wait 60 -- echo granted", "granted")
        run("licraft report usage", "cad")


def check_readme() -> None:
    """Run the README's application, and then its single server, with a license."""
    os.environ["LICRAFT_SERVERS"] = DEMO_SERVERS[0]
    readme = (ROOT / "README.rst").read_text("utf-8")
    program = re.search(r"code-block:: python\n\n((?:   .*\n|\n)+)", readme)
    assert program, "README.rst has no Python example"
    Path("first.py").write_text(re.sub(r"(?m)^   ", "", program[1]), "utf-8")
    with serve("licraft demo --dir pool", "Ctrl-C stops the pool"):
        run("python first.py", "working with a seat of cad")

    run("licraft vendor keygen server")
    shutil.copy(ROOT / "config/node.yaml", "server")
    with chdir("server"), serve("licraft run --config node.yaml", "alpha serves on"):
        wait_for(is_first_server_ready, "the server")
        Path("request.txt").write_text(run("licraft license request"), "utf-8")
        code = run(
            "licraft vendor code --key vendor.key --pool-key request.txt --feature cad --count 5"
        )
        run("licraft license add-code -", stdin=code)
        run(EXEC, "working with a seat")


def check_workstation() -> None:
    """Run the commands of vendors, users and administrators that need no server."""
    run("licraft --version", "licraft")
    for name in COMMANDS:
        if reason := explain_unavailable(name):
            run(f"licraft {name}", reason, status=USAGE)
        else:
            run(f"licraft {name} --help", "Usage:")  # This imports the command's modules.

    run("licraft vendor keygen vendor")
    Path("machine.txt").write_text(run("licraft machine-id"), "utf-8")
    code = run("licraft vendor code --key vendor/vendor.key --feature cad --machine machine.txt")
    os.environ["LICRAFT_LICENSE"] = code
    with Client(vendor_key="vendor/vendor.pub") as client, client.checkout("cad") as seat:
        assert seat.license_model == "node-locked"
    del os.environ["LICRAFT_LICENSE"]

    with socket.socket() as reserved:  # It does not listen, so the pool's server seems to be down.
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        run(f"licraft init pool --pool acme --https --systemd --server alpha=127.0.0.1:{port}:1")
        shutil.copy("vendor/vendor.pub", "pool")
        connection = run("licraft pool connection --admin --dir pool", "BEGIN LICRAFT CONNECTION")
        Path("acme.licraft").write_text(connection, "utf-8")
        run("licraft status --connection acme.licraft", status=UNAVAILABLE)
        run("licraft checkout cad --connection acme.licraft", status=UNAVAILABLE)
        run("licraft pool save acme.tgz --dir pool", status=UNAVAILABLE)


def check_failover() -> None:
    """Run three servers, and keep the only seat while the server that granted it is killed."""
    licraft = "python -m licraft"  # On Windows, killing licraft.exe would kill only a launcher.
    run(f"{licraft} vendor keygen vendor")
    run(f"{licraft} init pool --servers 3")
    shutil.copy("vendor/vendor.pub", "pool")
    with ExitStack() as stack:
        servers = {}
        for name in ("alpha", "beta", "gamma"):
            command = split_command(f"{licraft} run --config pool/{name}.yaml")
            servers[name] = stack.enter_context(subprocess.Popen(command))
            stack.callback(servers[name].kill)
        wait_for(is_first_server_ready, "the pool")
        code = run(f"{licraft} vendor code --key vendor/vendor.key --feature cad --count 1")
        run(f"{licraft} license add-code - --dir pool", stdin=code)
        token = Path("pool/client.token").read_text("utf-8")
        with Client(DEMO_SERVERS, token=token) as client, client.checkout("cad", wait=60) as seat:
            first = seat.server
            print(f"killing {first}", flush=True)
            servers[first].kill()
            wait_for(lambda: seat.server != first or not seat.valid, "the failover")
            assert seat.valid, "the seat was lost in the failover"
            with suppress(NoSeatsAvailable):
                client.checkout("cad", wait=5)
                raise AssertionError("a seat too many")


def check_service() -> None:
    """Set up a server from the ZIP file, use it, run its tasks, and uninstall it."""
    assert not windows_layout.POOL_DIR.exists(), "this machine already has a server"
    (download,) = (ROOT / "dist").glob("licraft-*-windows-x86_64.zip")
    with zipfile.ZipFile(download) as archive:
        archive.extractall("download")
    (program,) = Path("download").absolute().glob("*/bin/licraft.exe")
    setup = f"{shlex.quote(str(program))} setup --yes"
    licraft = shlex.quote(str(windows_layout.PROGRAM_DIR / "bin/licraft.exe"))
    run("licraft vendor keygen vendor")
    try:
        options = "--pool office --vendor-key vendor/vendor.pub"
        print(run(f"{setup} {options}", "is running at", timeout_s=SETUP_TIMEOUT_S))
        sale = "--feature cad --count 1 --pool-key office-request.txt"
        code = run(f"licraft vendor code --key vendor/vendor.key {sale}")
        Path("office.lic").write_text(code, "utf-8")
        run(f"{licraft} license install office.lic")
        client = Client(connection="office.licraft", vendor_key="vendor/vendor.pub")
        with client, client.checkout("cad", wait=60) as seat:
            check_daily_task()
            run(f"{licraft} status", "cad")
            check_boot_task()
            assert seat.valid, "the seat was lost in the restart"
        run("netsh advfirewall firewall show rule name=licraft", "7700")
        check_access()
    finally:
        for log in filter(Path.exists, (windows_layout.SERVER_LOG, windows_layout.DAILY_LOG)):
            print(log.read_bytes().decode("ascii", "backslashreplace"), flush=True)
    run(f"{setup} --uninstall", timeout_s=SETUP_TIMEOUT_S)
    assert not read_service_state(), "the service remains"
    assert not windows_layout.PROGRAM_DIR.exists(), "the program remains"
    run("netsh advfirewall firewall show rule name=licraft", status=1)
    for task in TASKS:
        run(f"schtasks /query /tn {task}", status=1)


def read_service_state() -> int:
    """Return the state of the Windows service, or 0 if there is none."""
    from licraft.util.portable import windows_services

    return windows_services.read_service_state(windows_layout.SERVICE_NAME)


def check_daily_task() -> None:
    """Have the Task Scheduler make a backup, and read it."""
    from licraft.cli.backup.contents import read_backup

    log = windows_layout.DAILY_LOG
    before = {*windows_layout.BACKUP_DIR.glob("*.tgz")}
    run("schtasks /run /tn licraft-daily")
    wait_for(lambda: log.exists() and b"backed up the pool" in log.read_bytes(), "the daily task")
    backup = max({*windows_layout.BACKUP_DIR.glob("*.tgz")} - before)
    assert read_backup(backup).license, f"{backup} has no license"


def check_boot_task() -> None:
    """Stop the service as if it had missed its start, and have the Task Scheduler start it."""
    from licraft.util.portable.windows_services import RUNNING, STOPPED

    def is_started_by_task() -> bool:
        run("schtasks /run /tn licraft-start")  # It does nothing until the daily task has exited.
        time.sleep(2)  # schtasks returns before the task has run.
        return read_service_state() == RUNNING

    run("schtasks /query /tn licraft-start /xml", "<BootTrigger>")
    run("net stop licraft")
    wait_for(lambda: read_service_state() == STOPPED, "the service to stop")
    windows_layout.START_RECORD.unlink()
    log = windows_layout.SERVER_LOG
    starts = log.read_bytes().count(b"alpha serves on")
    wait_for(is_started_by_task, "the boot task")
    wait_for(lambda: log.read_bytes().count(b"alpha serves on") > starts, "the server")


def read_security(path: Path) -> tuple[str, set[str]]:
    """Return a file's owner and the accounts in its access list, as SDDL writes them."""
    security = ctypes.WinDLL("advapi32")
    descriptor = ctypes.c_void_p()
    text = ctypes.c_wchar_p()
    owner_and_list = 1 | 4
    results = *4 * [None], ctypes.byref(descriptor)
    assert not security.GetNamedSecurityInfoW(str(path), 1, owner_and_list, *results), path
    convert = security.ConvertSecurityDescriptorToStringSecurityDescriptorW
    assert convert(descriptor, 1, owner_and_list, ctypes.byref(text), None), path
    owner, _, entries = str(text.value).removeprefix("O:").partition("D:")
    return owner, {*re.findall(r";([\w-]+)\)", entries)}


def check_access() -> None:
    """Check the service's account, and who may access the server's files."""
    service = windows_layout.compute_service_sid(windows_layout.SERVICE_NAME)
    secrets = [windows_layout.POOL_DIR / name for name in ("ca.key", "admin.token")]
    expected = {path: {"BA", "SY"} for path in (*secrets, *windows_layout.BACKUP_DIR.iterdir())}
    for path in (*windows_layout.list_access_lists(), windows_layout.CONFIG):
        expected[path] = {"BA", "SY", service}
    found = {path: read_security(path)[1] for path in expected}
    account = read_security(windows_layout.SERVER_LOG)[0]  # The service has created it.
    if hasattr(ctypes.CDLL("ntdll"), "wine_get_version"):
        return  # Wine has only one account, and keeps no access lists.
    assert found == expected, f"the access lists are {found}, not {expected}"
    assert account == service, f"the service runs as {account}, not {service}"


PARTS = {
    "demo": check_demo,
    "readme": check_readme,
    "workstation": check_workstation,
    "failover": check_failover,
    "service": check_service,
}


def main(names: list[str]) -> None:
    """Run each part in an empty directory, without the user's licraft variables."""
    if not names or not PARTS.keys() >= set(names):
        sys.exit(f"name one or more parts: {', '.join(PARTS)}")
    # A shell ignores SIGINT in background jobs, and the servers would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.environ["PATH"] = SCRIPTS + os.pathsep + os.environ["PATH"]
    for name in names:
        for variable in [each for each in os.environ if each.startswith("LICRAFT_")]:
            del os.environ[variable]
        with tempfile.TemporaryDirectory() as directory, chdir(directory):
            os.environ["LICRAFT_OFFLINE"] = str(Path(directory, "offline"))
            PARTS[name]()
        print(f"{name} passed", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
