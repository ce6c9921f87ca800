"""The steps of one-server.rst for Windows, from the ZIP file alone, with a desktop on Linux."""

import hashlib
import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from xml.etree import ElementTree

import pytest
from support.external.archives import run
from support.external.windows_machine import ADDRESS, build_windows_archive, start_windows_machine
from support.polling import wait_for
from support.real.foreign_files import add_foreign_files, list_files, list_missing

from licraft.client import Client, NoSeatsAvailable
from licraft.errors import PoolUnavailable

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

LINUX = (sys.executable, "-m", "licraft")
PATIENCE_S = 240
FIREWALL_RULE = "rule name=licraft dir=in protocol=TCP localport=7700"
SERVICE_KEY = r"HKLM\System\CurrentControlSet\Services\licraft"
AUTOMATIC, MANUAL, DISABLED = "234"
SETUP_WITHOUT_RIGHTS = """
import licraft.util.portable.accounts as accounts, sys
accounts.is_administrator = lambda: False
sys.argv[1:] = ["setup", "--yes"]
from licraft.__main__ import main
main()
"""
SETUP_THAT_SHOWS_ACCESS_LISTS = """
import os, sys
import licraft.util.portable.windows_machine as machine
create = machine.create_directory_with_access_list
def record(path, access_list):
    files = [name for _, _, names in os.walk(r"C:\\ProgramData\\licraft-server") for name in names]
    print("restricted", path.name, access_list, files)
    create(path, access_list)
machine.create_directory_with_access_list = record
sys.argv[1:] = ["setup", "--daily"]
from licraft.__main__ import main
main()
"""
SETUP_THAT_SHOWS_FILE_ACCESS = """
import sys
import licraft.util.portable.files as files, licraft.util.portable.windows_machine as machine
choose = files.choose_access_list
def record(path, sid):
    print("created", path.parent.name, choose(path, sid), file=sys.__stdout__)
    return choose(path, sid)
files.choose_access_list = record
machine.inherits_access = lambda path: False  # Wine forgets the flag.
machine.replace_access_list = lambda path, entries: print("repaired", path.name, entries)
sys.argv[1:] = ["setup", "--yes"]
from licraft.__main__ import main
main()
"""
ADMINISTRATORS_ONLY = "D:P(A;;FA;;;BA)(A;;FA;;;SY)"


class Office:
    """The server's machine, and its vendor."""

    def __init__(self, machine, vendor):
        self.machine, self.vendor = machine, vendor
        self.root = machine.drive / "ProgramData/licraft-server"
        self.program = machine.drive / "Program Files/licraft"

    def setup(self, *words, status=0):
        done = self.machine.run(self.machine.licraft, "setup", *words, status=status)
        return (done.stdout + done.stderr).decode()

    def licraft(self, *words):
        """Run the installed command in a new terminal."""
        return self.machine.run("cmd", "/c", "licraft", *words).stdout.decode()

    def run_as_second_administrator(self, command):
        """Run a command of cmd with another profile."""
        profile = r"set APPDATA=C:\users\second\AppData\Roaming"
        return self.machine.run("cmd", "/c", f"{profile}&& {command}").stdout.decode()

    def run_task(self, name):
        self.machine.run("schtasks", "/run", "/tn", name)

    def desktop(self):
        connection = self.vendor.parent / "office.licraft"
        return Client(connection=str(connection), vendor_key=str(self.vendor / "vendor.pub"))

    def list_processes(self):
        """Return the IDs of the service and of the server."""
        pattern = r"^C:.Program Files.licraft.* -m licraft"
        found = subprocess.run(["pgrep", "-af", pattern], capture_output=True, text=True).stdout
        lines = sorted(found.splitlines(), key=lambda line: "windows_service" not in line)
        return [*filter(self.machine.has_process, (int(line.split()[0]) for line in lines))]

    def assert_full(self, desktop):
        def is_denied():
            with suppress(PoolUnavailable):
                try:
                    desktop.checkout("cad")
                except NoSeatsAvailable:
                    return True
                raise AssertionError("a seat too many")

        wait_for(is_denied, PATIENCE_S, poll_s=0.5)


@pytest.fixture(scope="module")
def office(tmp_path_factory):
    place = tmp_path_factory.mktemp("office")
    run(*LINUX, "vendor", "keygen", place / "vendor")
    archive = build_windows_archive(place, "--fast", "--vendor-key", place / "vendor/vendor.pub")
    with start_windows_machine(place, archive) as machine:
        office = Office(machine, place / "vendor")
        yield office
        for log in (*office.root.glob("logs/server.log*"), *office.root.glob("daily.log")):
            print(log.read_text())


def test_the_life_of_a_server(office, tmp_path):
    check_refusals(office)
    install(office)
    with office.desktop() as desktop, desktop.checkout("cad") as seat:
        steps = repeat_setup, change_credentials, fail, miss_start, run_daily_task, upgrade
        for step in (*steps, replace_running_launcher):
            print("==", step.__name__, flush=True)
            step(office)
            office.assert_full(desktop)
            assert seat.valid
        lose_power(office, desktop)
        assert seat.valid
    move_to_linux_and_back(office, tmp_path)
    uninstall_stopped_server_and_restore(office)
    uninstall(office)


def check_refusals(office):
    machine = office.machine
    refusal = machine.run(machine.python, "-c", SETUP_WITHOUT_RIGHTS, status=2).stderr
    assert b"Run as administrator" in refusal
    assert "omit --user" in office.setup("--user", status=2)
    assert "network shares" in office.setup("--backup-dir", r"\\localhost\share", status=2)
    assert not office.root.exists()
    office.root.mkdir()
    os.chown(office.root, 4321, 4321)
    assert "belongs to an ordinary user" in office.setup("--yes", status=2)
    os.chown(office.root, 0, 0)
    office.root.chmod(0o777)
    assert "no finished pool" in office.setup("--daily", status=2)
    # The list was replaced, but Wine adds the parent's read access even to a protected one.
    assert not office.root.stat().st_mode & 0o002
    shutil.rmtree(office.root)
    lines = machine.run(machine.python, "-c", SETUP_THAT_SHOWS_ACCESS_LISTS, status=2).stdout
    restricted = [line.split()[1:] for line in lines.decode().splitlines()]
    names = ["licraft-server", "config", "data", "marker", "logs"]
    assert [(name, files) for name, _, files in restricted] == [(name, "[]") for name in names]
    assert all(access_list.startswith("O:BAD:P(") for _, access_list, _ in restricted)
    assert not office.root.stat().st_mode & 0o007  # Wine keeps the list in the mode.


def install(office):
    machine = office.machine
    output = office.setup("--yes", "--pool", "office")
    assert f"is running at https://{ADDRESS}:7700" in output
    for step in ("checking the new files", "copying licraft"):
        assert 2 <= output.count(step) <= 5
    assert_programs_are_unchanged(office)
    service = " ".join(machine.run("reg", "query", SERVICE_KEY).stdout.decode().split())
    for setting in (r"ObjectName REG_SZ NT SERVICE\licraft", "Start REG_DWORD 0x2", 'REG_SZ "C:'):
        assert setting in service
    assert any(office.program.glob("releases/*/runtime/Lib/site-packages/certifi/cacert.pem"))
    added = f"netsh.exe advfirewall firewall add {FIREWALL_RULE} action=allow"
    assert added in machine.list_recorded_commands()
    assert not (office.root / "config/ca.key").exists()
    request = machine.home / "office-request.txt"
    sale = "--feature", "cad", "--count", "1", "--pool-key", request
    code = [*LINUX, "vendor", "code", "--key", office.vendor / "vendor.key", *sale]
    (machine.home / "office.lic").write_bytes(subprocess.check_output(code))
    office.run_as_second_administrator("licraft license install office.lic")
    shutil.copy(machine.home / "office.licraft", office.vendor.parent)
    assert "Healthy" in office.licraft("status")


def assert_programs_are_unchanged(office):
    """Only then do they keep a vendor's signature."""
    installed = {path.name: path.read_bytes() for path in office.program.glob("*/*.exe")}
    assert installed == {
        "licraft.exe": (office.machine.archive / "bin/licraft.exe").read_bytes(),
        "python.exe": (office.machine.archive / "runtime/venvlauncher.exe").read_bytes(),
    }


def repeat_setup(office):
    before = office.list_processes()
    assert "The rest is unchanged" in office.setup("--yes")
    assert (office.list_processes(), len(before)) == (before, 2)
    commands = office.machine.list_recorded_commands()
    assert sum("netsh" in line and " show " not in line for line in commands) == 1


def change_credentials(office):
    before = office.list_processes()
    certificate = (office.root / "config/alpha-https.crt").read_bytes()
    assert "reloaded" in office.run_as_second_administrator("licraft renew")
    assert "reloaded" in office.licraft("token", "new", "admin")
    assert (office.root / "config/alpha-https.crt").read_bytes() != certificate
    assert office.list_processes() == before


def fail(office):
    def wait_for_new_server(old):
        wait_for(lambda: office.list_processes()[1:] not in ([], [old]), PATIENCE_S)
        with office.desktop() as desktop:
            office.assert_full(desktop)

    def request_restart():
        token = (office.root / "pool/admin.token").read_text().split()[0]
        url = f"https://{ADDRESS}:7700/v1/servers/alpha/restart?anyway=true"
        trust = "--cacert", office.root / "pool/ca.crt", "--noproxy", "*"
        run("curl", "--fail", *trust, "-X", "POST", "-H", f"Authorization: Bearer {token}", url)

    def kill_service_and_reboot():
        os.kill(office.list_processes()[0], signal.SIGKILL)  # Wine does not restart it.
        wait_for(lambda: not office.list_processes(), PATIENCE_S)
        assert (office.root / "data/journal.closed").exists()
        office.machine.reboot()

    for cause in (
        request_restart,
        lambda: os.kill(office.list_processes()[1], signal.SIGKILL),
        kill_service_and_reboot,
    ):
        _, server = office.list_processes()
        cause()
        wait_for_new_server(server)
    office.machine.run("net", "stop", "licraft")
    assert "alpha: started" in office.setup("--yes")


def miss_start(office):
    def is_started_by_task():
        office.run_task("licraft-start")
        return b"STOPPED" not in office.machine.run("sc", "query", "licraft").stdout

    def set_start_type(value):
        office.machine.run(
            "reg", "add", SERVICE_KEY, "/f", "/v", "Start", "/t", "REG_DWORD", "/d", value
        )

    task = ElementTree.parse(office.machine.drive / "licraft-start.xml")
    assert task.findtext(".//{*}BootTrigger/{*}Repetition/{*}Interval") == "PT2M"
    assert is_started_by_task()  # It is running, which is no error.
    office.machine.run("net", "stop", "licraft")
    wait_for(lambda: not office.list_processes(), PATIENCE_S)
    assert not is_started_by_task()
    set_start_type(MANUAL)
    office.machine.reboot()
    for start_type in (DISABLED, MANUAL):
        set_start_type(start_type)
        assert not is_started_by_task()
    daily = office.machine.drive / "licraft-daily.xml"
    enabled = daily.read_text("utf-16")
    disabled = enabled.replace("<Enabled>true", "<Enabled>false")
    daily.write_text(disabled, "utf-16")
    printed = office.setup("--yes")
    assert "start= auto" in printed
    assert "The task licraft-daily is disabled" in printed
    assert daily.read_text("utf-16") == disabled
    daily.write_text(enabled, "utf-16")
    office.machine.reboot()
    assert not is_started_by_task()  # Setup has kept the start type.
    set_start_type(AUTOMATIC)  # The service is now as it is after a start that has failed.
    assert is_started_by_task()


def run_daily_task(office):
    task = ElementTree.parse(office.machine.drive / "licraft-daily.xml")
    assert task.findtext(".//{*}UserId") == "S-1-5-18"
    office.run_task("licraft-daily")
    assert "backed up the pool office" in (office.root / "daily.log").read_text()


def upgrade(office):
    archive = office.machine.archive
    old = hashlib.sha256((archive / "README.txt").read_bytes()).hexdigest()
    (archive / "README.txt").write_bytes(b"another build")
    next(office.program.glob("releases/*/README.txt")).unlink()
    before = office.list_processes()
    assert "README.txt is damaged" in office.setup("--yes", status=2)
    assert office.list_processes() == before
    sums = (archive / "SHA256SUMS").read_text()
    new = hashlib.sha256(b"another build").hexdigest()
    (archive / "SHA256SUMS").write_text(sums.replace(old, new))
    launcher = office.program / "bin/licraft.exe"
    current = (office.program / "current.txt").read_text()
    in_place = f"..\\releases\\{current}\\runtime\\".encode()
    launcher.write_bytes(launcher.read_bytes().replace(b"..\\runtime\\", in_place))  # As 1.0 did.
    shutil.rmtree(office.program / "runtime")
    output = office.machine.run(office.machine.python, "-c", SETUP_THAT_SHOWS_FILE_ACCESS).stdout
    lines = output.decode().splitlines()
    assert b"restarted" in output
    backup = min((office.root / "backups").iterdir()).name
    for file in ("repaired ca.key", f"repaired {backup}", "created pool", "created backups"):
        assert {line for line in lines if line.startswith(file)} == {
            f"{file} {ADMINISTRATORS_ONLY}"
        }
    assert_programs_are_unchanged(office)
    (release,) = (office.program / "releases").iterdir()
    assert (release / "README.txt").read_bytes() == b"another build"
    assert "Healthy" in office.licraft("status")


def replace_running_launcher(office):
    launcher = office.program / "bin/licraft.exe"
    launcher.write_bytes(launcher.read_bytes() + b"another signature")
    command = "wine", launcher, "checkout", "cad", "--wait", "1h"
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, env=office.machine.environ, **pipes) as waiting:
        try:
            with office.desktop() as desktop:
                wait_for(lambda: desktop.feature("cad").waiting, PATIENCE_S, poll_s=0.5)
                office.setup("--yes")
                assert_programs_are_unchanged(office)
        finally:
            waiting.kill()


def lose_power(office, desktop):
    def has_the_holder_again():
        with suppress(PoolUnavailable, NoSeatsAvailable):
            desktop.checkout("cad")
            raise AssertionError("a seat too many")
        with suppress(PoolUnavailable):
            return desktop.feature("cad").in_use == 1

    office.machine.reboot()
    wait_for(has_the_holder_again, 2 * PATIENCE_S, poll_s=2)  # It takes a heartbeat.


def move_to_linux_and_back(office, home):
    def set_up_linux(*words):
        environ = {"HOME": str(home), "PATH": os.defpath}
        subprocess.run(
            [*LINUX, "setup", "--user", "--yes", *words], env=environ, cwd=home, check=True
        )

    def take_the_seat():
        with office.desktop() as desktop, desktop.checkout("cad", wait=60):
            office.assert_full(desktop)

    office.machine.run("net", "stop", "licraft")
    set_up_linux("--restore", office.root / "backups", "--now")
    try:
        take_the_seat()
    finally:
        set_up_linux("--uninstall")
    shutil.copytree(home / ".local/share/licraft/backups", office.machine.drive / "from Linux")
    assert "restored the pool office" in office.setup(
        "--restore", r"C:\from Linux", "--now", "--yes"
    )
    take_the_seat()


def uninstall_stopped_server_and_restore(office):
    root, program = office.root, office.program
    (release,) = program.glob("releases/*")
    places = [root / name for name in ("", "backups", "config", "data", "logs", "marker", "pool")]
    places += [program, program / "bin", program / "runtime", release.parent, release]
    foreign = add_foreign_files(*places)
    with (root / "config/server.yaml").open("a") as config:
        config.write("# edited")
    assert "copied your changes" in " ".join(office.setup("--yes").split())
    next(root.glob("pool/alpha.yaml.before-*")).unlink()
    with (root / "config/server.yaml").open("a") as config:
        config.write("# edited")
    (office.machine.home / "policy.txt").write_text("{number: 1, groups: {designers: [ann]}}")
    office.licraft("policy", "install", "policy.txt")
    office.machine.run("net", "stop", "licraft")

    printed = office.setup("--uninstall", "--yes")
    assert ".cold-backup, because the server is not running" in printed
    for listed in (r"server\notes.txt", r"data\notes.txt", r"licraft\bin\notes.txt"):
        assert listed in printed
    assert list_missing(foreign) == []
    (edited,) = list_files(*places[2:]) - foreign.keys()
    assert edited.read_text().endswith("# edited")

    backups = r"C:\ProgramData\licraft-server\backups"
    assert "restored the pool" in office.setup("--restore", backups, "--now", "--yes")
    assert "designers" in office.licraft("policy", "show")
    with office.desktop() as desktop, desktop.checkout("cad", wait=60):
        office.assert_full(desktop)
    aside = max(root.glob("pool.before-*"))
    assert (aside / "notes.txt").exists()
    assert all(root / "pool" in path.parents for path in list_missing(foreign))
    for path in (edited, *foreign):
        path.unlink(missing_ok=True)
    for place in places:
        with suppress(FileNotFoundError):
            (place / "my scripts").rmdir()


def uninstall(office):
    program = rf"{office.machine.archive.name}\bin\licraft"
    output = office.run_as_second_administrator(f"{program} setup --uninstall --yes")
    assert "The backups in" in output
    refusal = office.machine.run(office.machine.licraft, "connect", status=2).stderr
    assert b"this machine has no connection" in refusal  # The first one's link is ignored.
    assert office.list_processes() == []
    kept = {path.name.partition(".before-")[0] for path in office.root.iterdir() if path.suffix}
    assert (kept, (office.root / "backups").exists()) == ({"data", "pool"}, True)
    assert not office.program.exists()
    commands = office.machine.list_recorded_commands()
    assert f"netsh.exe advfirewall firewall delete {FIREWALL_RULE}" in commands
    assert not any(office.machine.drive.glob("licraft-*.xml"))
    registry = office.machine.run("reg", "query", r"HKLM\System\CurrentControlSet", "/s").stdout
    assert b"licraft" not in registry
