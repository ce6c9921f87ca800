"""`licraft run` from the ZIP file under Wine, with the default lease and with clients on Linux."""

import json
import os
import random
import re
import resource
import shutil
import socket
import ssl
import struct
import subprocess
import sys
import time
import urllib.error
import urllib.request
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from subprocess import DEVNULL, PIPE, STDOUT
from threading import Event, Thread

import pytest
from support.external.archives import ROOT
from support.external.recipients import box as box
from support.external.recipients import hook as hook
from support.external.slapd import BASE, READER, USERS, Slapd, group, user_dn
from support.external.windows_machine import build_windows_archive, start_windows_machine
from support.polling import wait_for

from licraft.client import Client, NoSeatsAvailable
from licraft.errors import LicraftError
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate, public_text

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

LINUX = (sys.executable, "-m", "licraft")
VENDOR = generate()
NAMES = ("alpha", "beta", "gamma")
PATIENCE_S = 120
HOLD_FILES = """
import _winapi, sys, time
def hold(path):
    # As strictly as possible: a file that the server has open must be shared with it.
    for _ in range(100):
        for share in (0, 3):
            try:
                return _winapi.CreateFile(path, _winapi.GENERIC_READ, share, 0, 3, 0, 0)
            except OSError:
                time.sleep(0.01)  # The server may be replacing the file.
    sys.exit(f"cannot open {path}")
handles = [hold(path) for path in sys.argv[1:]]
print("held", flush=True)
time.sleep(10)  # How long the files are held.
"""


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    place = tmp_path_factory.mktemp("windows")
    with start_windows_machine(place, build_windows_archive(place)) as started:
        script = shutil.copy(ROOT / "tests/support/patches/early_compaction.py", started.drive)
        started.plain = "wine", started.python, "-I", "-m", "licraft"
        started.compacting = "wine", started.python, "-I", script
        yield started


class Pool(ExitStack):
    """Servers with HTTPS, each of which runs the command in `programs`."""

    def __init__(self, machine, directory, *programs):
        super().__init__()
        self.machine, self.dir = machine, machine.drive / directory.name
        self.programs = dict(zip(NAMES, programs, strict=False))
        self.processes = {}
        init = ["init", self.dir, f"--servers={len(programs)}", "--https"]
        subprocess.run([*LINUX, *init], check=True, capture_output=True)
        (self.dir / "vendor.pub").write_text(public_text(VENDOR.public))
        self.urls = {name: f"https://127.0.0.1:{7700 + i}" for i, name in enumerate(self.programs)}
        self.token = (self.dir / "admin.token").read_text().split()[0]
        self.tls = ssl.create_default_context(cafile=self.dir / "ca.crt")
        self._serials = count()
        self.data = self.dir / "data/alpha"
        self.callback(lambda: print(*self.list_problems()[:20], sep="\n"))
        self.callback(lambda: [self.kill(name) for name in list(self.processes)])

    def configure(self, text):
        for name in self.programs:
            with (self.dir / f"{name}.yaml").open("a") as config:
                config.write(text)

    def spawn(self, name, *command, **variables):
        with (self.dir / f"{name}.log").open("ab") as log:
            # Under Wine, Python cannot use a Linux file as its output.
            copier = self.enter_context(subprocess.Popen(["cat"], stdin=PIPE, stdout=log))
        with copier.stdin as pipe:
            environ = self.machine.environ | variables
            process = subprocess.Popen(
                command, cwd=self.dir, env=environ, stdin=DEVNULL, stdout=pipe, stderr=pipe
            )
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def start(self, *names, **variables):
        for name in names or self.programs:
            command = *self.programs[name], "run", "--config", f"{name}.yaml"
            self.processes[name] = self.spawn(name, *command, **variables)
        for name in names or self.programs:
            wait_for(lambda name=name: self.is_ready(name), PATIENCE_S, poll_s=0.2)

    def is_ready(self, name="alpha"):
        assert self.processes[name].poll() is None, f"{name} has exited"
        with suppress(OSError):
            return self.call("/readyz", name=name)["ready"]

    def kill(self, name="alpha"):
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def call(self, path, body=None, name="alpha"):
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        data = json.dumps(body).encode() if body else body
        request = urllib.request.Request(self.urls[name] + path, data, headers)
        try:
            with urllib.request.urlopen(request, timeout=30, context=self.tls) as response:
                return json.loads(response.read() or "null")
        except urllib.error.HTTPError as error:
            error.close()  # It is also the open response.
            raise

    def run(self, *words, status=0):
        done = self.machine.run(self.machine.licraft, *words, status=status)
        return (done.stdout + done.stderr).decode()

    def manage(self, *words):
        return self.run(*words, "--dir", self.dir)

    def license(self, **counts):
        key = self.call("/v1/pool")["pool_key"]
        for feature, seats in counts.items():
            code = make_code(VENDOR, feature=feature, count=seats, pool_key=key)
            self.call("/v1/license/codes", {"code": code})

    def client(self, first="alpha"):
        urls = sorted(self.urls.values(), key=lambda url: url != self.urls[first])
        files = {"verify": str(self.dir / "ca.crt"), "vendor_key": str(self.dir / "vendor.pub")}
        return self.enter_context(Client(urls, token=self.token, **files))

    def list_problems(self):
        lines = [line for name in self.programs for line in self.read_log(name).splitlines()]
        return [line for line in lines if '"level": "info"' not in line]

    def read_log(self, name):
        return (self.dir / f"{name}.log").read_text(errors="replace")

    def list_offline_ids(self):
        return {seat["id"] for seat in self.call("/v1/offline")["seats"]}

    @contextmanager
    def traffic(self):
        """Take offline seats of `cam`, which are commits, and check `cam` out and in meanwhile."""
        acknowledged, stop = set(), Event()

        def work():
            with Client(
                [self.urls["alpha"]], token=self.token, verify=str(self.dir / "ca.crt")
            ) as client:
                for number in self._serials:
                    if stop.wait(0.05):
                        return
                    body = {"feature": "cam", "id": f"seat-{number}", "machine": [f"id.{number}"]}
                    with suppress(OSError, LicraftError):
                        taken = self.call("/v1/offline", {**body, "seconds": 86400})
                        acknowledged.add(taken["id"])
                        for _ in range(3):
                            client.checkout("cam").checkin()

        worker = Thread(target=work)
        worker.start()
        try:
            yield acknowledged
        finally:
            stop.set()
            worker.join()


def assert_full(client):
    with pytest.raises(NoSeatsAvailable):
        client.checkout("cad", wait=5)


def reset_connections(ports):
    for port in ports:
        with socket.create_connection(("127.0.0.1", port), 60) as connection:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def test_the_sample_configuration_serves_the_web_ui(machine):
    directory = machine.drive / "sample"
    directory.mkdir()
    shutil.copy(ROOT / "config/node.yaml", directory)
    config = r"C:\sample\node.yaml"
    command = [*machine.plain, "run", "--config", config]
    with subprocess.Popen(
        command, env=machine.environ, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT
    ) as server:
        try:
            assert any(b"alpha serves on 127.0.0.1:7700" in line for line in server.stdout)
            with urllib.request.urlopen("http://127.0.0.1:7700/") as page:
                script = re.search(r"web/\w+/[\w/-]+\.js", page.read().decode())[0]
            with urllib.request.urlopen(f"http://127.0.0.1:7700/{script}") as response:
                assert response.headers.get_content_type() == "text/javascript"
        finally:
            server.kill()
    for words in (["exec", "cad"], ["demo"], ["run", "--config", config, "--processes", "2"]):
        (sentence,) = machine.run(machine.licraft, *words, status=2).stderr.splitlines()
        assert b"Windows" in sentence


def test_one_server_keeps_its_seats_across_kills_and_linux_reads_its_data(machine, tmp_path):
    with Pool(machine, tmp_path, machine.plain) as pool:
        pool.start()
        pool.license(cad=3, cam=2)
        client = pool.client()
        seats = [client.checkout("cad", grace=600) for _ in range(3)]
        client.take_offline("cam", days=3)
        assert "in use by another server" in pool.run(
            "run", "--config", pool.dir / "alpha.yaml", status=2
        )
        for program in (machine.plain, LINUX, machine.plain):
            is_same_boot = pool.programs["alpha"] == program
            pool.kill()
            pool.programs["alpha"] = program
            pool.start()
            if is_same_boot:
                assert pool.call("/v1/features/cad")["in_use"] == 3
            assert len(pool.list_offline_ids()) == 1
            assert_full(client)
            assert all(seat.valid for seat in seats)
        assert "cad" in pool.manage("report", "usage")
        pool.manage("audit", "verify")
        pool.manage("server", "reload", "alpha")
        pool.manage("pool", "save", "saved.tgz")
        pool.call("/v1/servers/alpha/stop?anyway=true", b"")
        assert pool.processes["alpha"].wait(PATIENCE_S) == 0
        assert (pool.data / "journal.closed").exists()
        assert not [line for line in pool.list_problems() if '"level": "warning"' not in line]


@pytest.mark.parametrize("second", ["windows", "linux"])
def test_a_pool_keeps_its_seats_while_each_server_is_killed(machine, tmp_path, second):
    windows = machine.compacting
    with Pool(machine, tmp_path, windows, LINUX if second == "linux" else windows, windows) as pool:
        pool.start()
        pool.license(cad=6, cam=2)
        clients = [pool.client(name) for name in NAMES]
        seats = [client.checkout("cad", wait=60) for client in 2 * clients]
        for _ in range(60):
            clients[0].checkout("cam", wait=60).checkin()
        wait_for(lambda: len((pool.data / "record.log").read_bytes().splitlines()) < 60)
        wait_for((pool.data / "snapshot").exists)
        for name in NAMES:
            pool.kill(name)
            wait_for(lambda name=name: all(seat.server != name for seat in seats), PATIENCE_S)
            assert all(seat.valid for seat in seats)
            assert_full(clients[0])
            pool.start(name)
        assert not [line for line in pool.list_problems() if '"level": "warning"' not in line]


def test_resets_neither_close_a_listener_nor_fill_the_log(machine, tmp_path):
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    with Pool(machine, tmp_path, machine.plain, LINUX) as pool:
        pool.start()
        probe = b"GET /readyz HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"
        with ExitStack() as stack:
            held = []
            for _ in range(2000):
                plain = socket.create_connection(("127.0.0.1", 7700), 60)
                secure = pool.tls.wrap_socket(plain, server_hostname="127.0.0.1")
                held.append(stack.enter_context(secure))
                held[-1].sendall(probe)
                held[-1].recv(999)
            for connection in held:
                connection.sendall(probe)
            assert all(connection.recv(999).startswith(b"HTTP/1.1") for connection in held)
        before = pool.list_problems()
        reset_connections(300 * (7700, 7800))
        wait_for(pool.is_ready, PATIENCE_S)
        assert pool.list_problems() == before
        pool.kill("beta")
        pool.start("beta")  # It needs alpha's peer port.


def test_a_server_that_waits_for_its_data_outlasts_resets(machine, tmp_path):
    def is_alive():
        with suppress(OSError):
            return pool.call("/healthz") or True

    with Pool(machine, tmp_path, machine.plain) as pool:
        pool.start()
        pool.kill()
        away = pool.data.rename(pool.dir / "away")
        pool.processes["alpha"] = pool.spawn(
            "alpha", *machine.plain, "run", "--config", "alpha.yaml"
        )
        wait_for(is_alive, PATIENCE_S, poll_s=0.2)
        reset_connections(300 * [7700])
        wait_for(is_alive)
        assert not pool.is_ready()
        away.rename(pool.data)
        wait_for(pool.is_ready, PATIENCE_S, poll_s=0.2)


def test_no_acknowledged_offline_seat_is_lost_in_fifty_kills(machine, tmp_path):
    pause = random.Random(1)
    with Pool(machine, tmp_path, machine.compacting) as pool:
        pool.start()
        pool.license(cam=100_000)
        with pool.traffic() as acknowledged:
            for _ in range(50):
                known = len(acknowledged)
                wait_for(lambda known=known: len(acknowledged) > known, PATIENCE_S)
                time.sleep(pause.uniform(0, 0.5))  # Each kill hits another step of a write.
                pool.kill()
                pool.start()
        assert acknowledged <= pool.list_offline_ids()
        assert (pool.data / "snapshot").exists()


def test_files_that_another_program_holds_cost_no_seat(machine, tmp_path):
    def hold(*paths):
        command = ["wine", machine.python, "-I", "-c", HOLD_FILES, *paths]
        holder = subprocess.Popen(
            command, env=machine.environ, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT
        )
        assert holder.stdout.readline().strip() == b"held"
        return holder

    with Pool(machine, tmp_path, machine.compacting) as pool:
        pool.start()
        pool.license(cad=3, cam=100_000)
        client = pool.client()
        seats = [client.checkout("cad") for _ in range(3)]
        with pool.traffic() as acknowledged:
            wait_for(lambda: len(acknowledged) > 30 and any(pool.data.glob("usage/*")), PATIENCE_S)
            files = [path for path in pool.data.rglob("*") if path.is_file()]
            files = sorted(path for path in files if path.suffix != ".new")
            assert {"journal", "snapshot", "record.log"} < {path.name for path in files}
            for path in files:
                print("holding", path.name)
                hold(path).communicate()
                known = len(acknowledged)
                wait_for(lambda known=known: pool.is_ready() and len(acknowledged) > known)
                assert all(seat.valid for seat in seats)
        pool.kill()
        with hold(*filter(os.path.exists, files)):
            pool.start()
        assert pool.call("/v1/features/cad")["in_use"] == 3
        assert all(seat.valid for seat in seats)
        assert acknowledged <= pool.list_offline_ids()
        assert_full(client)
        assert "audit_unwritable" not in str(pool.call("/v1/pool")["concerns"])


@pytest.mark.parametrize("removed", ["", "file", "directory"])
def test_a_replaced_journal_is_synced_then_renamed_and_its_directory_synced(
    machine, tmp_path, removed
):
    def trace(name):
        return "strace", "-fy", "-ttt", "-o", tmp_path / name, "-e", "trace=fsync,rename"

    # A program syncs its files itself, but Wine's server renames them.
    program = *trace("syncs"), "-D", "--seccomp-bpf", *machine.compacting
    with Pool(machine, tmp_path, program) as pool:
        with subprocess.Popen([*trace("renames"), "-p", machine.server_pid], stderr=PIPE) as tracer:
            try:
                assert b"attached" in tracer.stderr.readline()
                pool.start(WITHOUT_SYNC=removed)
            finally:
                tracer.terminate()
        text = (tmp_path / "syncs").read_text() + (tmp_path / "renames").read_text()
    found = re.findall(r'(\d+\.\d+) (\w+)\(.*?/data/(alpha[/.\w]*)[">]', text)
    calls = [(call, path) for _, call, path in sorted(found)]
    at = calls.index(("rename", "alpha/journal.new"))
    in_order = [("fsync", "alpha/journal.new"), calls[at], ("fsync", "alpha")]
    assert (calls[max(0, at - 1) : at + 2] == in_order) is (removed == "")
    assert ("fsync", "alpha/journal") in calls[at:]


def test_notifications_and_ldap_groups(machine, tmp_path, box, hook):
    slapd = Slapd(tmp_path, group("Design", [user_dn(USERS[0])]))
    slapd.start()
    with Pool(machine, tmp_path, machine.plain) as pool:
        pool.callback(slapd.stop)
        (pool.dir / "alert.cmd").write_text("@echo %LICRAFT_POOL% > C:\\notified.txt\r\n")
        notify = {
            "mail": {
                "to": ["it@example.com"],
                "from": "pool@example.com",
                "server": f"127.0.0.1:{box.port}",
            },
            "webhook": {"url": hook.url},
            "mattermost": {"url": hook.url},
            "command": rf"C:\{pool.dir.name}\alert.cmd",
        }
        files = {"password_file": "ldap.password", "ca_file": "ldap-ca.crt"}
        shutil.copy(tmp_path / "ldap.password", pool.dir)
        shutil.copy(tmp_path / "ca.crt", pool.dir / "ldap-ca.crt")
        ldap = {"urls": [slapd.ldaps], "base": BASE, "bind_dn": READER, **files}
        pool.configure(f"notify: {json.dumps(notify)}\nldap: {json.dumps(ldap)}\n")
        hook.answers = 200
        pool.start()
        pool.license(cad=1)
        pool.manage("notify")
        assert (len(box.mails), len(hook.got)) == (1, 2)
        assert (machine.drive / "notified.txt").exists()
        policy = pool.dir / "policy.txt"
        policy.write_text(
            "number: 1\ngroups: {design: {ldap: design}}\n"
            "rules: [{allow: cad, for: group design}, {deny: cad, for: everyone}]\n"
        )
        pool.manage("policy", "install", policy)

        def may_use(user):
            access = (
                "--server",
                pool.urls["alpha"],
                "--ca",
                pool.dir / "ca.crt",
                "--token",
                pool.token,
            )
            why = subprocess.run(
                [*LINUX, "why", "cad", "--user", user, "--json", *access], stdout=PIPE
            )
            return json.loads(why.stdout)["granted"]

        wait_for(lambda: may_use(USERS[0]), PATIENCE_S)
        assert not may_use(USERS[1])


@contextmanager
def keep_desktop_open(machine):
    """Start Wine's desktop process, which on Windows is always running.

    Otherwise `licraft setup` starts it by announcing the new PATH. It would inherit an output pipe
    of that command, and the caller would never read to the end.
    """
    script = "import ctypes, sys; print(ctypes.windll.user32.GetDesktopWindow()); sys.stdin.read()"
    command = ["wine", machine.python, "-I", "-u", "-c", script]
    with subprocess.Popen(
        command, env=machine.environ, stdin=PIPE, stdout=PIPE, stderr=STDOUT
    ) as user:
        assert any(line.strip().isdigit() for line in user.stdout)
        yield


def test_the_workflows_smoke_tests(machine):
    checkout = machine.drive / "checkout"
    for name, file in ((".ci", ROOT / ".ci/smoke.py"), ("dist", machine.zip_file)):
        (checkout / name).mkdir(parents=True)
        shutil.copy(file, checkout / name)
    search = {"WINEPATH": "C:" + str(machine.archive / "bin").removeprefix(str(machine.drive))}
    parts = "workstation", "failover", "service"
    command = ["wine", machine.python, "-I", checkout / ".ci/smoke.py", *parts]
    with keep_desktop_open(machine):
        done = subprocess.run(command, env=machine.environ | search, input=b"", capture_output=True)
    assert b"service passed" in done.stdout, (done.stdout + done.stderr).decode(errors="replace")
