"""Offline checkouts on a real pool, through the command line and the Python client."""

import errno
import json
import os
import threading
from datetime import UTC, datetime

import msgspec
import pytest
from support.real.processes import SHORT_LEASE_S, wait_for

from licraft.client import Client, NoSeatsAvailable, NotProved, PoolUnavailable, SeatState
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate, public_text
from licraft.licensing.license_file import write_license_file
from licraft.offline import by_hand, saved_seats
from licraft.offline.text_exchange import encode_return_text, generate_offline_id

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate

DAY_S = 86_400.0


@pytest.fixture(name="pool")
def pool_fixture(enduring, tmp_path, monkeypatch):
    """A pool of three; this machine and another one have no offline seats yet."""
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "here"))
    yield enduring
    if down := [name for name in enduring.names if not enduring.running(name)]:
        enduring.start(*down)
    enduring.wait_ready()
    for seat in enduring.get(enduring.leader(), "/v1/offline")["seats"]:
        enduring.ask(enduring.leader(), "DELETE", f"/v1/offline/{seat['id']}")


@pytest.fixture(name="licraft")
def licraft_fixture(pool, tmp_path):
    """Run a command on the simulated machine named by `machine`, and return its output."""

    def run(*words, status=0, machine="here", **options):
        place = str(tmp_path / machine)
        done = pool.licraft(*words, LICRAFT_OFFLINE=place, **options)
        assert done.returncode == status, done.stderr
        return done.stderr if status else done.stdout

    return run


def client_of(pool, **options):
    return Client(list(pool.urls.values()), pool.client, **options)


def offline_count(pool, name=""):
    """How many seats are offline, without those that were written off."""
    seats = pool.get(name or pool.leader(), "/v1/offline")["seats"]
    return sum(seat["count"] for seat in seats if "written_off" not in seat)


def in_use(pool):
    return pool.feature(pool.leader())["in_use"]


def seconds_until(time):
    return (datetime.fromisoformat(time) - datetime.now(UTC)).total_seconds()


def test_offline_seat_works_without_servers_and_checks_in_at_another_server(pool, licraft):
    first, second, third = pool.names
    assert "1 seat of cad: offline on this machine until" in licraft(
        "offline", "take", "cad", "--days", "2", at=first
    )
    assert offline_count(pool) == 1
    pool.kill(*pool.names)
    assert licraft("exec", "cad", "--", "echo", "works") == "works\n"
    denied = licraft("exec", "cad", "-n", "2", "--", "echo", "works", status=3)
    assert "other programs on this machine are using too many of its 1" in denied
    kept = licraft("offline", "return", "cad", status=3)
    assert "cad was not returned: no license server could answer" in kept
    assert "good" in licraft("offline", "list")
    pool.start()
    pool.wait_ready()
    assert licraft("offline", "return", "cad", at=third) == "checked in\n"
    wait_for(lambda: offline_count(pool, second) == 0, 20, "it is back")


def test_return_all_checks_in_every_offline_seat(pool, licraft):
    for feature in ("cad", "sim"):
        licraft("offline", "take", feature)
    assert offline_count(pool) == 2
    assert licraft("offline", "return", "--all") == "2 checked in\n"
    assert offline_count(pool) == 0
    assert licraft("offline", "return", "--all") == "0 checked in\n"


def test_a_machine_with_an_offline_seat_takes_no_second_one(pool, licraft):
    licraft("offline", "take", "cad")
    with client_of(pool) as client:
        with client.checkout("cad") as seat:
            assert (seat.offline, seat.valid, seat.state) == (True, True, SeatState.HELD)
            assert 6.9 * DAY_S < seconds_until(seat.until) < 7.1 * DAY_S
            assert in_use(pool) == 0
            with client.checkout("cad") as second:
                assert (second.offline, second.until) == (False, None)
                wait_for(lambda: in_use(pool) == 1)  # Another server may have granted it.
        with client.checkout("cad") as seat:
            assert seat.offline, "it is free again"
        with client.checkout("sim") as other:
            assert not other.offline


def test_offline_seat_is_renewed_while_a_server_is_reachable(pool):
    with client_of(pool) as client:
        taken = client.take_offline("cad", days=8 / DAY_S)
        with client.checkout("cad") as seat:
            assert seat.id == taken.id
            wait_for(lambda: seat.until > taken.until, 20, "it is renewed")
            renewed = seat.until
            wait_for(lambda: seat.until > renewed, 20, "again")
            assert (seat.valid, seat.offline) == (True, True)


def test_holder_is_notified_before_and_when_an_offline_seat_expires(pool):
    told = []
    lost = threading.Event()
    with client_of(pool) as client:
        client.take_offline("cad", days=9 / DAY_S)
        pool.kill(*pool.names)
        seat = client.checkout(
            "cad",
            on_suspended=lambda seat, left_s: told.append((seat.valid, left_s)),
            on_lost=lambda seat: lost.set(),
        )
        assert seat.valid
        assert lost.wait(30)
        ((valid, left_s),) = told
        assert valid
        assert 0 < left_s <= 3
        assert (seat.valid, seat.lost_reason) == (False, "expired")
        assert "the offline seat expired on" in seat.lost_detail
        with pytest.raises(PoolUnavailable, match="cannot be used: it expired on"):
            client.checkout("cad")


def test_exec_warns_before_an_offline_seat_expires(pool, licraft):
    licraft("offline", "take", "cad", "--days", str(15 / DAY_S))
    pool.kill(*pool.names)
    said = licraft("exec", "cad", "--grace", "1", "--", "sleep", "30", status=1)
    assert "s left offline; save your work" in said
    assert "lost 1 seat of cad: the offline seat expired on" in said


def test_expired_offline_seat_is_replaced_by_a_seat_from_the_pool(pool):
    """For example, when the policy no longer allows offline seats."""
    with client_of(pool) as client:
        client.take_offline("cad", days=6 / DAY_S)
        pool.kill(*pool.names)
        with client.checkout("cad", grace=60) as seat:
            wait_for(lambda: not seat.valid, 20, "the offline seat expires")
            pool.start()
            wait_for(lambda: seat.valid, 40, "new seats")
            assert (seat.offline, seat.until) == (False, None)


def test_written_off_seat_is_revoked_if_its_machine_is_still_reachable(pool, licraft):
    lost = threading.Event()
    with client_of(pool) as client:
        taken = client.take_offline("cad", days=6 / DAY_S)
        seat = client.checkout("cad", on_lost=lambda seat: lost.set())
        assert taken.id in licraft("offline", "list", "--all-machines")
        write_off = "offline", "write-off", taken.id, "--yes"
        client_token = licraft(*write_off, token=pool.client, status=5)
        assert "needs the admin token" in client_token
        licraft(*write_off)
        assert "written off" in licraft("offline", "list", "--all-machines")
        assert "may be in use beyond the license" in licraft("status")
        assert lost.wait(20)
        assert seat.lost_reason == "removed"


def test_retry_after_a_lost_response_gets_the_same_seat(pool):
    with client_of(pool, read_timeout_s=0.3) as client:
        for name in pool.names:
            pool.pause(name)
        with pytest.raises(PoolUnavailable) as error:
            client.take_offline("cad")
        for name in pool.names:
            pool.resume(name)
        assert error.value.code == "outcome_unknown"
    pool.wait_ready()
    with client_of(pool) as client:
        client.take_offline("cad")
    assert offline_count(pool) == 1


def test_offline_seat_of_another_machine_cannot_be_used(pool, monkeypatch):
    with client_of(pool) as client:
        client.take_offline("cad")
    monkeypatch.setattr(saved_seats, "machine_fingerprint", lambda: ["000001", "000002"])
    with client_of(pool) as client:
        with client.checkout("cad") as seat:
            assert not seat.offline
        pool.kill(*pool.names)
        with pytest.raises(PoolUnavailable, match="it was checked out on another machine, "):
            client.checkout("cad")


def test_client_falls_back_to_the_pool_if_files_cannot_be_locked(pool, monkeypatch):
    """For example, in a home directory on NFS or on a full disk."""

    def refuse(*_):
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))

    with client_of(pool) as client:
        client.take_offline("cad")
    monkeypatch.setattr("fcntl.flock", refuse)
    with client_of(pool) as client:
        with client.checkout("cad") as seat:
            assert not seat.offline
        pool.kill(*pool.names)
        with pytest.raises(PoolUnavailable, match=r"cannot be used: .*No locks available"):
            client.checkout("cad")


def test_clock_that_was_set_back_is_reported(pool, licraft):
    """Simulates a clock that was three days ahead when the seat was last used."""
    licraft("offline", "take", "cad")
    files = saved_seats.SavedSeats()
    saved = files.all()[0].saved
    later = {"seen_s": saved.moment.seen_s + 3 * DAY_S}
    saved.asked_s += 3 * DAY_S
    saved.moment = msgspec.structs.replace(saved.moment, **later)
    files.save(saved)
    assert "the clock was set back, but that does not extend the seat" in licraft("offline", "list")
    assert licraft("exec", "cad", "--", "echo", "works") == "works\n"
    saved.moment = msgspec.structs.replace(saved.moment, boot="before the last restart", ahead_s=0)
    files.save(saved)
    assert "a time it showed before: correct the clock, or renew the seat" in licraft(
        "offline", "list"
    )
    with client_of(pool) as client, client.checkout("cad") as seat:
        assert not seat.offline
    licraft("offline", "renew", "cad")
    assert "good" in licraft("offline", "list")


def test_air_gapped_machine_checks_out_and_in_with_text_codes(pool, licraft):
    asked = licraft("offline", "request", "sim", "--days", "3", machine="away")
    licraft("offline", "answer", *asked.split())
    answer = licraft("offline", "answer", *asked.split())
    assert offline_count(pool) == 1, "though it was answered twice"
    accepted = licraft("offline", "accept", answer, machine="away")
    assert "1 seat of sim: offline on this machine until" in accepted
    alone = {"machine": "away", "LICRAFT_SERVERS": ""}
    assert licraft("exec", "sim", "--", "echo", "works", **alone) == "works\n"
    back = licraft("offline", "return", "sim", **alone)
    assert back == licraft("offline", "return", "sim", **alone), "it can be printed again"
    assert offline_count(pool) == 1
    licraft("exec", "sim", "--", "true", status=3, **alone)  # from then on it is not used
    mistyped = back[:3] + ("A" if back[3] != "A" else "B") + back[4:]
    assert "group 1 is mistyped" in licraft("offline", "return", "--text", mistyped, status=2)
    other = encode_return_text(generate_offline_id(), "mzxw6ytboi2dknrt")
    assert "this pool has no such" in licraft("offline", "return", "--text", other, status=1)
    licraft("offline", "return", "--text", *back.split())
    assert offline_count(pool) == 0


def test_client_with_a_vendor_key_accepts_only_proved_offline_seats(
    make_pool, tmp_path, monkeypatch
):
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "here"))
    pool = make_pool(lease_s=SHORT_LEASE_S)
    leader = pool.leader()
    request = json.loads(pool.licraft("license", "request", "--json", at=leader).stdout)
    codes = [
        make_code(pool.vendor, feature="cad", count=5, pool_key=request["pool_key"]),
        make_code(pool.vendor, feature="cam", count=5),
    ]
    read = [read_code(code, [pool.vendor.public]) for code in codes]
    pool.ask(leader, "PUT", "/v1/license", content=write_license_file(None, 1, read).encode())
    key = public_text(pool.vendor.public)
    with client_of(pool, vendor_key=key) as client:
        with pytest.raises(NotProved, match="has no license proof"):
            client.take_offline("cam")
        wait_for(lambda: offline_count(pool) == 0, 20, "it was given back")
        client.take_offline("cad")
        client.return_offline("cad")
        files = saved_seats.SavedSeats()
        by_hand.accept(files, client.answer_offline(by_hand.ask(files, "cad", 3.0)))
        by_hand.accept(files, client.answer_offline(by_hand.ask(files, "cad", 3.0), proof=True))
        pool.kill(*pool.names)
        with client.checkout("cad") as seat:
            assert files.read(seat.id).signed, "the one with the short answer proves nothing"
            with pytest.raises(PoolUnavailable, match="has no license proof"):
                client.checkout("cad")
    other = public_text(generate().public)
    with (
        client_of(pool, vendor_key=other) as client,
        pytest.raises(PoolUnavailable, match="its license code is not signed by the vendor"),
    ):
        client.checkout("cad")


def test_another_pool_neither_renews_nor_checks_in_an_offline_seat(pool, licraft, tmp_path):
    """For example, a laptop visits another site while its own pool still holds the seat."""
    licraft("offline", "take", "cad")
    (file,) = (tmp_path / "here").glob("*.seat")
    before = file.read_bytes()
    files = saved_seats.SavedSeats()
    saved = files.read(file.stem)
    saved.ticket = msgspec.structs.replace(saved.ticket, key="a" * 16)  # as another pool sees it
    files.save(saved)
    for command in ("renew", "return"):
        assert "this pool has no such" in licraft("offline", command, "cad", status=1)
    assert "good" in licraft("offline", "list")
    assert licraft("exec", "cad", "--", "echo", "works") == "works\n"
    file.write_bytes(before)
    licraft("offline", "return", "cad")


def test_every_seat_can_be_checked_out_offline(pool, licraft):
    licraft("offline", "take", "cam", "-n", "7", machine="away")
    with (
        client_of(pool) as client,
        pytest.raises(NoSeatsAvailable, match="7 of 7 seats are in use, including 7 offline"),
    ):
        client.checkout("cam")
    assert "7 offline" in licraft("features", "cam")
