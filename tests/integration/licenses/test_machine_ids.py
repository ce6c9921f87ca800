"""Generated machines have the same IDs in Python and C, and work with the first release of IDs."""

import json
import random
import socket
import subprocess
import sys
from functools import partial
from itertools import product

import pytest
from integration.helpers.c_programs import CAPTURE_TEXT, ROOT, run_reader
from integration.helpers.c_programs import reader_fixture as reader_fixture

from licraft.errors import TextError
from licraft.offline import fingerprint
from licraft.offline.fingerprint import hash_identifiers, read_linux_identifiers
from licraft.offline.machine_id import (
    describe_machine,
    find_weakness,
    format_machine_id,
    parse_machine_id,
)
from licraft.offline.saved_seats import SavedSeat, SavedSeats
from licraft.offline.ticket import Ticket
from licraft.offline.trusted_time import TrustedTime

pytestmark = [pytest.mark.gate, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")]

NAME = "name", socket.gethostname().partition(".")[0].lower().encode()
FILES = {
    "system": "etc/machine-id",
    "board": "proc/device-tree/serial-number",
    "scsi": "sys/block/sda/device/vpd_pg80",
    "docker": ".dockerenv",
    "mounts": "proc/self/mountinfo",
    **{name: f"sys/block/{name}/serial" for name in ("vda", "vdb")},
    **{f"nvme{n}": f"sys/class/nvme/nvme{n}/serial" for n in range(3)},
    **{f"card{n}": f"sys/class/ieee80211/phy{n}/macaddress" for n in range(3)},
}
PLACEHOLDERS = (
    *("", "None", "N/A", "Default string", "To be filled by O.E.M.", "0000-0000", "FFFFFFFF"),
    *("0123456789", "QM00001", "\0\x80\0\x0bdrive-scsi0", "\0\x80\0\x30  ", "persistent-disk-0"),
)


def build(root, **parts):
    """Write a machine's files, and return its identifiers."""
    for name, value in parts.items():
        (root / FILES[name]).parent.mkdir(parents=True, exist_ok=True)
        (root / FILES[name]).write_bytes(value.encode("latin-1"))
    return [NAME, *read_linux_identifiers(root)]


@pytest.fixture(scope="module", name="machines")
def machines_fixture(tmp_path_factory):
    chance, base = random.Random(5), tmp_path_factory.mktemp("machines")
    values = [*PLACEHOLDERS, *"abcd" * 6, "nano", "uninitialized"]
    return {
        base / str(number): build(
            base / str(number),
            **{name: chance.choice(values) for name in chance.sample(list(FILES), size)},
        )
        for number, size in enumerate([0, *[1, 2, 2, 3, 5, len(FILES)] * 25])
    }


def test_c_computes_and_matches_ids_like_python(reader, machines):
    described = {root: describe_machine(found) for root, found in machines.items()}
    pairs = [(id, root) for root, each in described.items() for id in (each.id, each.legacy_id)]
    pairs += product([id for id, _ in pairs[::30]], described)
    said = run_reader(reader, "machines", "", lines=(f"{id} {root}" for id, root in pairs))
    assert said == [f"{described[at].id} {described[at].is_licensed(id):d}" for id, at in pairs]


def test_old_and_new_releases_accept_each_others_ids_and_fingerprints(machines):
    old = {}
    for module in ("fingerprint", "machine_id"):
        show = ["git", "-C", ROOT, "show", f"5a956fb1:licraft/offline/{module}.py"]
        if (shown := subprocess.run(show, **CAPTURE_TEXT)).returncode:
            pytest.skip("needs the history of the repository")  # A source package has none.
        exec(shown.stdout, old)
    for root, found in machines.items():
        found_before = [NAME, *old["read_linux_identifiers"](root)]
        new, old_id = describe_machine(found), old["format_machine_id"](found_before)
        assert old["matches_machine"](old["parse_machine_id"](new.id), old_id)
        assert (new.legacy_id, new.is_licensed(old_id), new.is_licensed(new.id)) == (old_id, 1, 1)
        assert hash_identifiers(found) == old["hash_identifiers"](found_before)


def test_a_board_without_a_serial_number_is_left_out_but_still_matches(reader, tmp_path):
    system = bytes([1, 24, *range(1, 23), 0, 0])
    for number, serial in [(2, b"PF2X9"), (2, b"None"), (0, b"PF2X9"), (9, b"PF2X9")]:
        table = system + bytes([2, 8, 0, 0, 1, 0, 0, number]) + b"Default string\0%s\0\0" % serial
        (tmp_path / "table").write_bytes(table)
        machine = describe_machine(fingerprint.parse_smbios_identifiers(table))
        assert run_reader(reader, "smbios", tmp_path / "table") == [machine.id]
        assert ("-P" in machine.id) == ((number, serial) == (2, b"PF2X9"))
        assert ("-P" in machine.legacy_id, machine.is_licensed(machine.legacy_id)) == (True, True)


def test_an_offline_seat_is_used_and_renewed_after_disks_are_added(reader, tmp_path, monkeypatch):
    taken_on = hash_identifiers(build(tmp_path, nvme0="a"))
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path))
    monkeypatch.setattr(
        fingerprint, "read_identifiers", partial(build, tmp_path, nvme1="b", nvme2="c")
    )
    files, ticket = SavedSeats(), Ticket("a", "cad", 1, "", "", "", taken_on, 0, 9999)
    moment = TrustedTime.from_wall_clock(files.clock)
    files.save(SavedSeat(ticket, moment.seen_s, moment))
    assert files.look("a").fault == ""
    fits, body = run_reader(reader, "tickets", tmp_path, lines=[json.dumps({"machine": taken_on})])
    assert (fits, json.loads(body)["machine"]) == ("1", files.fingerprint_for(ticket))


@pytest.mark.parametrize(
    ("parts", "words"),
    [
        ({}, "the host name alone"),
        *(({"scsi": serial}, "the host name alone") for serial in PLACEHOLDERS),
        ({"card0": "a"}, "a network card alone"),
        ({"vda": "a"}, "a disk alone"),
        ({"system": "a", "card0": "a"}, "installation ID"),
        ({"system": "a", "nvme0": "a", "docker": ""}, "a container's own"),
        ({"system": "a", "nvme0": "a", "docker": "", "mounts": "/x /etc/machine-id ro"}, ""),
        ({"system": "a", "nvme0": "a", "docker": "", "card0": "a"}, ""),
        ({"system": "a", "vda": "a"}, ""),
    ],
)
def test_a_weak_id_can_be_recognized_from_its_text(tmp_path, parts, words):
    warning = find_weakness(format_machine_id(build(tmp_path, **parts)))
    assert (words in warning, bool(warning)) == (True, bool(words))


def test_an_id_is_found_in_other_text_unless_there_are_several():
    one, other = (format_machine_id([("system", name)]) for name in (b"a", b"b"))
    assert parse_machine_id(f"ID: {one} (license ID: 7)\n> {one[:9]}\n> {one[9:]} Bye") == one
    with pytest.raises(TextError, match="found 2"):
        parse_machine_id(f"{one},{other}")
