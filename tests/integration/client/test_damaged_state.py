"""Whatever is in the place of a file in the client's state directory, a checkout works."""

import json
import os
import shutil
import socket
import subprocess
import sys
from contextlib import closing
from hashlib import sha256

import pytest
from integration.helpers import c_event_driver as c
from integration.helpers.c_programs import MEMORY, NO_CURL, SHIFTED, build_once
from support.real.processes import ServerPool
from support.runner.connection_files import install

from licraft.client import Client, LicraftError
from licraft.offline.checkout_records import CheckoutRecord, RecordedSeat
from licraft.offline.connection_file import PoolConnection
from licraft.offline.saved_servers import save_server_urls

pytestmark = [
    pytest.mark.gate,
    pytest.mark.skipif(sys.platform != "linux", reason="it makes FIFOs"),
]

NESTED = b'{"a":' + b"[" * 200_000 + b"]" * 200_000 + b"}"


def make_huge(path):
    with path.open("wb") as file:
        file.truncate(2**40)


def write_with_hash(path, content):
    path.write_bytes(b"%s\n%s\n" % (content, sha256(content).hexdigest().encode()))


DAMAGE = {
    "empty": lambda path: path.touch(),
    "binary": lambda path: path.write_bytes(bytes(range(256))),
    "nested": lambda path: path.write_bytes(NESTED),
    "nested with a hash": lambda path: write_with_hash(path, NESTED),
    "huge": make_huge,
    "directory": lambda path: path.mkdir(),
    "FIFO": os.mkfifo,
    "endless": lambda path: path.symlink_to("/dev/zero"),
    "unreadable": lambda path: path.symlink_to(path),
}
WRONG_VALUES = [None, [[]], {"a": 1}, "", "\ud800", "\0", "x" * 5000, -1, 1e308, 1e999, 10**400]


@pytest.fixture(name="pool", scope="module")
def pool_fixture(tmp_path_factory):
    with closing(ServerPool(tmp_path_factory.mktemp("one") / "pool", 1, ttl_s=3600)) as pool:
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 500})
        yield pool


class Machine:
    """A user's state directory, and the three clients that read it."""

    def __init__(self, pool, program, root):
        self.pool, self.program, self.root = pool, program, root
        self.state = root / "state/licraft"
        self.connection = PoolConnection("acme", (pool.urls["alpha"],), pool.client)
        (root / "clocks").write_bytes(bytes(32))

    def leave_record(self, token="old"):
        urls = self.connection.servers
        CheckoutRecord(urls).leave_returned([RecordedSeat("sim", 1, urls[0], token)], 3600)

    def fill_state(self):
        """Create a file of each kind."""
        with Client() as client:
            id = client.take_offline("cad", days=1).id
        for name in ("other.asked", "other.returning", "other.returned"):
            shutil.copy(self.state / f"offline/{id}.seat", self.state / "offline" / name)
        self.leave_record()
        save_server_urls(self.connection, ["http://127.0.0.1:9"])

    def check_out_in_python(self):
        with Client() as client:
            assert client.checkout("cad").valid

    def check_out_in_c(self):
        environ = os.environ | {"TEST_CLOCKS": str(self.root / "clocks")}
        with closing(c.EventDriver([str(self.program)], environ)) as program:
            assert program.take().held

    def check_out_with_exec(self):
        command = [sys.executable, "-m", "licraft", "exec", "cad", "--", "true"]
        subprocess.run(command, check=True, timeout=60)


@pytest.fixture(name="machine")
def machine_fixture(pool, tmp_path, tmp_path_factory, monkeypatch):
    built = build_once(tmp_path_factory.getbasetemp(), "tests/claims.c", *MEMORY, NO_CURL, *SHIFTED)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    machine = Machine(pool, built, tmp_path)
    install(machine.connection)
    yield machine
    shutil.rmtree(machine.state)  # The huge files must not stay.


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("is_seat_intact", [False, True])
def test_damaged_files_stop_no_checkout(machine, damage, is_seat_intact):
    def damage_files():
        for path in paths:
            path.rmdir() if os.path.isdir(path) else path.unlink(missing_ok=True)
            DAMAGE[damage](path)

    machine.fill_state()
    paths = [
        path
        for path in machine.state.rglob("*")
        if path.is_file() and not (is_seat_intact and path.suffix == ".seat")
    ]
    assert {".json", ".held", ".lock", ".asked", ""} <= {path.suffix for path in paths}
    for check_out in (machine.check_out_in_python, machine.check_out_in_c):
        damage_files()
        check_out()


def list_variants(value):
    """Yield copies of a JSON value, each with one part of the wrong type or size."""
    yield from WRONG_VALUES
    if isinstance(value, dict):
        for name, part in value.items():
            yield from (value | {name: variant} for variant in list_variants(part))
    elif isinstance(value, list) and value:
        yield from ([variant] for variant in list_variants(value[0]))


@pytest.mark.parametrize("client", ["in_python", "in_c", "with_exec"])
def test_wrong_values_in_records_stop_neither_checkouts_nor_recovery(machine, client):
    machine.leave_record(machine.pool.grant("alpha")["token"])
    before = len(machine.pool.holders("alpha"))
    (path,) = machine.state.glob("checkouts/*/*")
    record = json.loads(path.read_text())
    record["seats"][0]["token"] = "old"
    many = record | {"seats": record["seats"] * 5000}
    for number, variant in enumerate([many, *list_variants(record | {"checked_in": 0})]):
        path.with_name(f"0-{number}.json").write_text(json.dumps(variant))
    path.with_name("0-nested.json").write_bytes(NESTED)
    path.rename(path.with_name("z.json"))
    getattr(machine, f"check_out_{client}")()
    assert len(machine.pool.holders("alpha")) == before - 1
    assert path.with_name("0-0.json").exists()


def test_wrong_values_in_seat_files_stop_no_checkout(machine):
    with Client() as client:
        id = client.take_offline("cad", days=1).id
    path = machine.state / f"offline/{id}.seat"
    for variant in list_variants(json.loads(path.read_bytes().partition(b"\n")[0])):
        print(str(variant)[:3000])
        write_with_hash(path, json.dumps(variant).encode())
        machine.check_out_in_python()


@pytest.mark.parametrize("name", ["checkouts", f"checkouts/{socket.gethostname()}", "offline"])
def test_a_file_in_the_place_of_a_directory_stops_no_checkout(machine, name):
    (machine.state / name).parent.mkdir(parents=True, exist_ok=True)
    os.mkfifo(machine.state / name)
    machine.check_out_in_python()
    machine.check_out_in_c()


@pytest.mark.parametrize("seat", ["intact", "damaged"])
def test_a_saved_seat_does_not_remove_the_advice_to_connect(machine, seat, monkeypatch):
    with Client() as client:
        id = client.take_offline("cad", days=1).id
    if seat == "damaged":
        (machine.state / f"offline/{id}.seat").write_text("?")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(machine.root / "empty"))
    monkeypatch.setenv("LICRAFT_LICENSE", "cad.lic")
    advice = r"connection file .* or set LICRAFT_SERVERS\. LICRAFT_LICENSE is used only"
    with Client() as client:
        for call in (lambda: client.checkout("sim"), client.pool):
            with pytest.raises(LicraftError, match=advice):
                call()
    environ = os.environ | {"TEST_CLOCKS": str(machine.root / "clocks")}
    with closing(c.EventDriver([str(machine.program)], environ)) as program:
        assert "connection file" in program.take("sim").text
