"""Offline seat files: how applications use them, and which errors are reported."""

import errno
import os
import shutil
import stat
import subprocess
import sys

import msgspec
import pytest

from licraft.errors import InvalidRequest, TextError
from licraft.offline import by_hand, trusted_time
from licraft.offline.saved_seats import SavedSeat, SavedSeats
from licraft.offline.storage_directory import has_offline_seats, offline_directory
from licraft.offline.text_exchange import (
    ResponsePayload,
    decode_request_text,
    encode_id,
    encode_response_text,
)
from licraft.offline.ticket import Ticket
from licraft.offline.trusted_time import TrustedTime
from licraft.testing.clock import WALL_S, ManualClock

DAY_S = 86_400
MACHINE = ["aaaaaa", "bbbbbb", "cccccc"]


@pytest.fixture(name="clock")
def clock_fixture(monkeypatch):
    monkeypatch.setattr(trusted_time, "read_boot_id", lambda: "1")
    return ManualClock()


@pytest.fixture(name="files")
def files_fixture(tmp_path, monkeypatch, clock):
    """A machine's offline directory, with two seats of cad for seven days."""
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "seats"))
    files = SavedSeats(clock)
    files._machine = MACHINE
    moment = TrustedTime.from_wall_clock(clock)
    ticket = Ticket(
        "k3m97qpx", "cad", 2, "acme", "", "key", MACHINE, 50, 50 + 7 * DAY_S, "ann", "lap7"
    )
    files.save(SavedSeat(ticket, moment.seen_s, moment))
    return files


def fault(files, id="k3m97qpx"):
    return files.look(id).fault


def test_seats_last_as_long_as_their_ticket_says_whatever_the_pool_s_clock_shows(files, clock):
    (seat,) = files.all()
    assert (seat.fault, seat.saved.left_s) == ("", 7 * DAY_S)
    assert seat.saved.until == "2026-11-28T12:00:00Z"
    clock.advance(7 * DAY_S - 1)
    assert fault(files) == ""
    clock.advance(1)
    assert fault(files) == "it expired on 2026-11-28T12:00:00Z"


def test_only_their_user_can_read_them(files):
    path = files.folder / "k3m97qpx.seat"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert stat.S_IMODE(files.folder.stat().st_mode) == 0o700
    assert has_offline_seats()


def test_clock_set_back_is_reported_and_extends_nothing(files, clock):
    clock.advance(DAY_S)
    clock.set_wall(clock.wall() - 3 * DAY_S)
    seat = files.look("k3m97qpx")
    assert seat.saved.left_s == 6 * DAY_S
    assert "the clock was set back" in seat.hint
    assert seat.saved.until == "2026-11-25T12:00:00Z", "as that clock will show it"


def test_a_file_that_was_changed_or_cut_is_damaged(files):
    path = files.folder / "k3m97qpx.seat"
    whole = path.read_bytes()
    for damage in (whole.replace(b'"count":2', b'"count":9'), whole[:100], b"", b"\0" * 500):
        assert damage != whole
        path.write_bytes(damage)
        assert fault(files) == f"{path} is damaged"


def test_copied_file_is_detected_on_another_machine_and_on_the_same_machine(files):
    shutil.copy(files.folder / "k3m97qpx.seat", files.folder / "more.seat")
    assert fault(files, "more") == "its file is a copy of k3m97qpx.seat"
    files._machine = ["aaaaaa", "dddddd", "eeeeee"]
    assert fault(files) == "it was checked out on another machine, lap7"


def test_file_restored_after_checkin_is_detected(files, tmp_path):
    shutil.copy(files.folder / "k3m97qpx.seat", tmp_path)
    files.give_up(files.look("k3m97qpx").saved)
    assert files.all() == []
    shutil.copy(tmp_path / "k3m97qpx.seat", files.folder)
    assert fault(files) == "it was given back"


def test_checked_in_seat_is_forgotten_at_its_original_expiry(files, clock):
    files.give_up(files.look("k3m97qpx").saved)
    assert len(files.returned()) == 1
    clock.advance(7 * DAY_S)
    assert files.returned() == []
    assert os.listdir(files.folder) == ["files.lock"]


def test_programs_use_no_more_seats_than_there_are(files):
    seat = files.read("k3m97qpx")
    first = files.places(seat, 1)
    assert files.places(seat, 2) is None
    second = files.places(seat, 1)
    assert files.places(seat, 1) is None
    first.free()
    second.free()
    both = files.places(seat, 2)
    assert both is not None
    both.free()


@pytest.mark.parametrize(
    ("options", "programs"),
    [
        ({}, 2),
        ({"share": "User, host", "share_limit": "4"}, 8),
        ({"share": "user"}, 200),
        ({"share": "user,display"}, 2),
        ({"share": "project", "share_limit": "4"}, 2),
    ],
)
def test_programs_share_a_seat_where_the_license_says_so(files, options, programs):
    seat = files.read("k3m97qpx")
    seat.ticket = msgspec.structs.replace(seat.ticket, options=options)
    assert seat.places == programs


def test_a_program_that_is_killed_leaves_its_seat(files):
    seat = files.read("k3m97qpx")
    text = (
        "import time\nfrom licraft.offline.saved_seats import SavedSeats\n"
        "files = SavedSeats()\nplaces = files.places(files.read('k3m97qpx'), 2)\n"
        "print(places is not None, flush=True)\ntime.sleep(60)\n"
    )
    with subprocess.Popen([sys.executable, "-c", text], stdout=subprocess.PIPE, text=True) as other:
        assert other.stdout.readline() == "True\n"
        assert files.places(seat, 1) is None
        other.kill()
    place = files.places(seat, 1)
    assert place is not None
    place.free()


def test_unwritable_directory_is_reported(tmp_path, monkeypatch, clock):
    (tmp_path / "file").write_text("")
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "file" / "seats"))
    files = SavedSeats(clock)
    with pytest.raises(InvalidRequest, match="set LICRAFT_OFFLINE to use another directory"):
        by_hand.ask(files, "cad", 7.0)


def failing(number: int):
    """A call of the system that fails."""

    def fail(*_: object, **__: object):
        raise OSError(number, os.strerror(number))

    return fail


@pytest.mark.parametrize("number", [errno.EDQUOT, errno.ENOSPC, errno.EROFS, errno.EACCES])
def test_failed_file_creation_reports_the_os_error(files, monkeypatch, number):
    """Otherwise an application would wrongly report that the seats are in use."""
    seat = files.read("k3m97qpx")
    monkeypatch.setattr("licraft.offline.saved_seats._open_lock", failing(number))
    with pytest.raises(InvalidRequest, match=os.strerror(number)):
        files.places(seat, 1)


def test_seats_are_counted_in_a_read_only_directory(files, monkeypatch):
    seat = files.keep(files.read("k3m97qpx"))
    outside = files.places(seat, 1)
    monkeypatch.setattr(
        "licraft.offline.saved_seats._open_lock",
        lambda path, mode: path.open(mode) if mode == "rb" else failing(errno.EROFS)(),
    )
    inside = files.places(seat, 1)
    assert inside is not None
    assert files.places(seat, 1) is None
    inside.free()
    outside.free()
    files.remove("k3m97qpx", ".1.lock")
    with pytest.raises(InvalidRequest, match="Read-only file system; make this directory writable"):
        files.places(seat, 1)


def test_directory_without_lock_support_is_reported(files, monkeypatch):
    """For example, an NFS directory without its lock service."""
    monkeypatch.setattr("fcntl.flock", failing(errno.ENOLCK))
    with pytest.raises(InvalidRequest, match="No locks available"):
        files.places(files.read("k3m97qpx"), 1)


def test_seats_are_checked_in_although_the_disk_is_full(files, monkeypatch):
    seat = files.look("k3m97qpx").saved
    with monkeypatch.context() as patch:
        patch.setattr("builtins.open", failing(errno.ENOSPC))
        files.give_up(seat)
    assert files.all() == []
    assert [each.ticket for each in files.returned()] == [seat.ticket]


def test_missing_home_directory_is_reported(monkeypatch, clock, tmp_path):
    """As in a container whose user id has no name."""
    monkeypatch.chdir(tmp_path)
    for name in ("LICRAFT_OFFLINE", "XDG_STATE_HOME", "HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("pwd.getpwuid", lambda _: {}["nobody"])
    with pytest.raises(
        InvalidRequest, match="no home directory; set LICRAFT_OFFLINE to use another"
    ):
        by_hand.ask(SavedSeats(clock), "cad", 7.0)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("system", "variable", "place"),
    [
        ("linux", "", "/home/ann/.local/state/licraft/offline"),
        ("linux", "XDG_STATE_HOME", "/given/licraft/offline"),
        ("darwin", "", "/home/ann/Library/Application Support/licraft/offline"),
        ("win32", "LOCALAPPDATA", "/given/licraft/offline"),
    ],
)
def test_directory_follows_the_platform_convention(monkeypatch, system, variable, place):
    for name in ("LICRAFT_OFFLINE", "XDG_STATE_HOME", "LOCALAPPDATA"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", "/home/ann")
    monkeypatch.setattr("licraft.offline.storage_directory.sys.platform", system)
    if variable:
        monkeypatch.setenv(variable, "/given")
    assert offline_directory() == place


def test_the_days_of_a_seat_by_text_count_from_its_request(files, clock):
    asked = decode_request_text(by_hand.ask(files, "sim", 3.0, 1, "", "ann", "lap7"))
    assert (asked.fingerprint, asked.minutes) == (MACHINE, 3 * 1440)
    clock.advance(DAY_S)  # on which the mail was on its way
    answer = encode_response_text(encode_id(asked.id), ResponsePayload(3 * DAY_S, b"0123456789"))
    saved = by_hand.accept(files, answer)
    assert (saved.ticket.feature, saved.left_s) == ("sim", 2 * DAY_S)
    assert saved.until == "2026-11-24T12:00:00Z"
    with pytest.raises(TextError, match="has no pending request"):
        by_hand.accept(files, answer)


def test_response_to_another_request_is_refused(files):
    by_hand.ask(files, "sim", 3.0)
    with pytest.raises(TextError, match="for another request, or several"):
        by_hand.accept(
            files, encode_response_text("k3m97qpx", ResponsePayload(3 * DAY_S, b"0123456789"))
        )


def test_a_file_of_a_later_release_can_be_read(files):
    """The file has fields that this release does not know."""
    saved = files.read("k3m97qpx")
    plain = msgspec.to_builtins(saved) | {"news": 1}
    assert msgspec.convert(plain, SavedSeat) == saved
    assert saved.moment.seen_s == WALL_S
