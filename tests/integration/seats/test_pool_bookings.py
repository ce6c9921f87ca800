"""Bookings for batch jobs on a real pool, through the command line and the Python client."""

import json
import sys
from datetime import datetime, timedelta

import pytest
from support.real.processes import wait_for

from licraft.client import Client, Denied, InvalidRequest, NoSeatsAvailable

pytest_plugins = ["support.real.pool_fixtures"]

SHOW_ID = 'import os; print(os.environ["LICRAFT_SEAT_ID"])'


@pytest.fixture(name="pool")
def pool_fixture(enduring):
    """A pool of three without bookings."""
    yield enduring
    if down := [name for name in enduring.names if not enduring.running(name)]:
        enduring.start(*down)
    enduring.wait_ready()
    for job in enduring.get(enduring.leader(), "/v1/bookings")["bookings"]:
        enduring.ask(enduring.leader(), "DELETE", f"/v1/bookings/{job['id']}")


def client_of(pool, **options):
    return Client(list(pool.urls.values()), pool.client, **options)


def idle_booked_seats(pool, feature="cam"):
    return pool.feature(pool.leader(), feature)["commuters"]


@pytest.mark.parametrize("job", ["4711[3].pbs01", "4711+0"])
def test_a_schedulers_job_id_names_a_booking(pool, job):
    made = pool.licraft("booking", "make", job, "cam=1", "--for", "1h")
    assert made.returncode == 0, made.stderr
    step = pool.licraft("exec", "cam", "--", sys.executable, "-c", SHOW_ID, LICRAFT_BOOKING=job)
    assert step.stdout.startswith(f"{job}@"), step.stderr
    assert pool.licraft("booking", "end", job).returncode == 0
    refused = pool.licraft("exec", "cam", "--", "true", LICRAFT_BOOKING=f"{job}@server")
    assert "only the characters A-Z a-z 0-9 . _ : + [ ] -" in refused.stderr


def test_a_job_books_seats_and_its_commands_use_them(pool):
    first, second, third = pool.names
    words = "booking", "make", "4711", "cam=6", "sim", "--for", "2h"
    made = pool.licraft(*words, at=first)
    assert "job 4711 has 6 seats of cam and 1 seat of sim until 20" in made.stdout, made.stderr
    assert pool.licraft(*words, at=second).stdout == made.stdout, "it is the same booking"
    other = pool.licraft("booking", "make", "4711", "cam=5", "sim", "--for", "2h", at=second)
    assert (other.returncode, "end that booking first" in other.stderr) == (2, True)
    denied = pool.licraft("exec", "cam", "-n", "2", "--", "true", at=third)
    assert denied.returncode == 1
    step = "exec", "cam", "-n", "2", "--", sys.executable, "-c", SHOW_ID
    assert pool.licraft(*step, at=third, LICRAFT_BOOKING="4711").stdout.startswith("4711@")
    wait_for(lambda: idle_booked_seats(pool) == 6, 20, "the seats are back")
    listed = json.loads(pool.licraft("booking", "list", "--json").stdout)
    assert [(job["id"], job["state"]) for job in listed] == [("4711", "booked")]
    assert "cam=6 sim=1" in pool.licraft("booking", "list").stdout
    assert pool.licraft("booking", "end", "4711", at=second).returncode == 0
    assert pool.licraft("booking", "end", "4711", at=third).returncode == 0
    assert idle_booked_seats(pool) == 0


def test_a_job_books_more_seats_and_for_longer(pool):
    first, second, _ = pool.names
    pool.licraft("booking", "make", "4711", "cam=2", "--for", "2h", at=first)
    more = pool.licraft("booking", "change", "4711", "cam=3", "sim=1", at=second)
    assert "job 4711 has 3 seats of cam and 1 seat of sim until 20" in more.stdout, more.stderr
    denied = pool.licraft("booking", "change", "4711", "cam=99", at=first)
    assert (denied.returncode, "99 requested, but the pool has only" in denied.stderr) == (1, True)
    for until in ("2020-12-24T09:00", "2999-12-24T09:00"):
        assert pool.licraft("booking", "change", "4711", "--until", until).returncode == 2
    assert pool.licraft("booking", "change", "4711").returncode == 2, "it says no change"
    assert pool.licraft("booking", "change", "4712", "cam=1").returncode == 1, "it has none"
    later = datetime.now().astimezone().replace(microsecond=0) + timedelta(hours=9)
    with client_of(pool) as client:
        changed = client.change_booking("4711", {"sim": 0}, later)
        assert [(each.name, each.count) for each in changed.features] == [("cam", 3)]
        assert datetime.fromisoformat(changed.until) == later
        assert client.book("4711", {"cam": 3}, 7200.0).until < changed.until, "as at first"


def test_job_steps_use_the_booked_seats(pool, monkeypatch):
    with client_of(pool) as client:
        client.book("4711", {"cam": 6})
        monkeypatch.setenv("LICRAFT_BOOKING", "4711")
        with client.checkout("cam", 6) as seat:
            assert seat.id.startswith("4711@")
            with pytest.raises(NoSeatsAvailable, match="6 of the 6 seats of job 4711 are in use"):
                client.checkout("cam")
        with client.checkout_all({"cam": 6, "sim": 1}) as seats:
            assert seats["cam"].id.startswith("4711@")
        with client.checkout("sim") as seat:
            assert "@" not in seat.id, "it is not booked"
        with client_of(pool, user="somebody else") as other, pytest.raises(Denied):
            other.book("4712", {"cam": 2})
        client.end_booking("4711")


def test_job_step_keeps_its_seats_when_its_server_is_killed(pool, monkeypatch):
    with client_of(pool) as client:
        client.book("4711", {"cam": 7})
        monkeypatch.setenv("LICRAFT_BOOKING", "4711")
        with client.checkout("cam", 5) as seat:
            before = seat.server
            pool.kill(before)
            wait_for(lambda: seat.server != before, 40, "another server has it")
            assert seat.valid
            assert client.checkout("cam", 2).checkin()
        wait_for(lambda: client.feature("cam").commuters == 7, 20, "the seats are back")


def test_booking_must_start_in_the_future(pool):
    begins = datetime.now().astimezone() - timedelta(hours=1)
    with client_of(pool) as client:
        with pytest.raises(InvalidRequest, match="must be in the future"):
            client.book("monday", {"cam": 1}, begins=begins)
        planned = client.book("monday", {"cam": 1}, begins=begins + timedelta(hours=2))
        assert (planned.state, idle_booked_seats(pool)) == ("planned", 0)
        shown = pool.licraft("booking", "list").stdout
        assert "planned" in shown
