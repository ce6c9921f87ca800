"""The Python client reacquires seats that expired during a sleep, suspension or outage."""

import signal
import subprocess
import sys
import textwrap
import time

import pytest
from integration.helpers.client_fakes import Body, FakePool, Hang, Reply
from integration.helpers.client_responses import (
    BEAT,
    CHECKIN,
    GRANT,
    ROOT,
    heartbeat_reply,
    problem,
    seat_status,
)
from integration.helpers.client_responses import clock_fixture as clock_fixture
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.polling import wait_for

from licraft.client import Client, SeatLost, SeatState
from licraft.client.checkouts.held_seats import ASK_AT_ONCE


def test_seat_is_reacquired_after_the_machine_slept(pool, clock):
    """The application keeps its `Seat` object, which then refers to a new checkout."""
    lost = []
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad", 2, on_lost=lost.append)
        before = seat.id, seat.token
        clock.advance(7200)
        assert not seat.valid
        assert seat.remaining == 0
        assert seat.state is SeatState.SUSPENDED
        with pytest.raises(SeatLost, match="trying to reacquire it"):
            seat.ensure()
        wait_for(lambda: seat.valid)
        seat.ensure()
        assert seat_status(seat) == ("held", True, False)
        assert (seat.feature, seat.count) == ("cad", 2)
        assert (seat.id, seat.token) != before
        assert seat.lost_reason is seat.lost_detail is None
        granted = [id for server in pool.members for id in server.granted]
        assert granted == [seat.id]  # the old checkout was checked in
        seat.checkin()
    assert not lost


def test_reacquired_seats_are_renewed(pool, clock):
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad")
        clock.advance(7200)
        wait_for(lambda: seat.valid)
        clock.advance(30)
        wait_for(lambda: seat.remaining > 55)
        clock.advance(30)
        wait_for(lambda: seat.remaining > 55)
        tokens = [
            token
            for server in pool.members
            for body in server.calls(BEAT)
            for token in body["tokens"]
        ]
        assert tokens[-1] == seat.token
        clock.advance(3600)
        wait_for(lambda: seat.valid)


def test_many_seats_are_reacquired_with_limited_concurrency(pool, clock):
    alpha = pool.members[0]
    connections = []

    def grant(body: Body) -> Body:
        connections.append(len(alpha.writers))
        return alpha.authorization(body)

    with Client(pool.urls, clock=clock) as client:
        seats = [client.checkout("cad") for _ in range(5 * ASK_AT_ONCE)]
        alpha.always[GRANT] = Reply(201, grant, after_s=0.05)
        clock.advance(7200)
        wait_for(lambda: all(seat.valid for seat in seats), 30)
    assert max(connections) < len(seats)


def test_seat_is_lost_if_none_is_free_after_a_sleep(pool, clock):
    lost = []
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad", on_lost=lost.append)
        pool.members[0].always[GRANT] = problem(409, "no_seats")
        clock.advance(7200)
        wait_for(lambda: lost)
        assert lost == [seat]
        assert seat_status(seat) == ("lost", False, True)
        assert seat.lost_reason == "expired"
        assert seat.lost_detail.startswith(
            "this machine slept for 2 h, and the seat could not be reacquired"
        )
        pool.members[0].always.clear()
        clock.advance(1)
        assert not seat.valid


def reject_all_requests(pool: FakePool, code: str = "no_quorum", status: int = 503):
    """Make every server reject checkouts and heartbeats from now on."""
    for server in pool.members:
        server.always.update(dict.fromkeys((BEAT, GRANT), problem(status, code)))


def count_checkout_requests(pool: FakePool) -> int:
    return sum(len(server.calls(GRANT)) for server in pool.members)


def test_running_client_without_servers_loses_its_seat_at_expiry(pool):
    """An application that relies only on `on_lost` must not keep using seats that others may
    hold.
    """
    pool.ttl = 1.2
    lost = []
    with Client(pool.urls) as client:
        seat = client.checkout("cad", on_lost=lost.append)
        reject_all_requests(pool)
        wait_for(lambda: lost)
        assert (seat.lost_reason, seat.lost_detail) == (
            "expired",
            "no license server answered for 1 s",
        )
        assert count_checkout_requests(pool) == 1


def test_client_retries_during_the_grace_period_until_it_reacquires(pool):
    pool.ttl = 1.2
    lost = []
    with Client(pool.urls) as client:
        seat = client.checkout("cad", on_lost=lost.append, grace=30)
        before = seat.id
        reject_all_requests(pool)
        wait_for(lambda: count_checkout_requests(pool) > 5)
        assert seat_status(seat) == ("suspended", False, False)
        for server in pool.members:
            server.always.clear()
        wait_for(lambda: seat.valid)
        assert seat.id != before
    assert not lost


def test_a_former_holder_stays_in_the_queue_of_one_busy_server(pool, clock, monkeypatch):
    monkeypatch.setattr("licraft.client.checkouts.checkout.HANG_S", 0.05)
    with Client(pool.urls, clock=clock, connect_timeout_s=20) as client:
        seat = client.checkout("cad", grace=36_000)
        for server in pool.members:
            server.always = {GRANT: Reply(201, server.authorization, after_s=1), "/healthz": Hang()}
        clock.advance(7200)
        wait_for(lambda: seat.valid)
        assert sum("instead_of" in sent for each in pool.members for sent in each.calls(GRANT)) == 1


def test_seat_is_lost_when_the_grace_period_ends(pool):
    pool.ttl = 1.2
    lost = []
    with Client(pool.urls) as client:
        seat = client.checkout("cad", on_lost=lost.append, grace=1.5)
        reject_all_requests(pool)
        wait_for(lambda: lost)
        assert count_checkout_requests(pool) > 3
        assert seat.lost_detail in [f"no license server answered for {s} s" for s in (2, 3)]


def test_loss_detail_names_a_rejected_access_token(pool):
    pool.ttl = 1.2
    lost = []
    with Client(pool.urls) as client:
        seat = client.checkout("cad", on_lost=lost.append)
        reject_all_requests(pool, "not_authorized", 401)
        wait_for(lambda: lost)
        assert (seat.lost_reason, seat.lost_detail) == (
            "expired",
            "the access token is refused (401)",
        )


def test_seat_checked_in_while_suspended_is_not_reacquired(pool, clock):
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad", grace=600)
        reject_all_requests(pool)
        clock.advance(7200)
        wait_for(lambda: count_checkout_requests(pool) > 3)
        assert not seat.checkin()
        assert seat_status(seat) == ("lost", False, True)
        for server in pool.members:
            server.always.clear()
        client.checkout("cad").checkin()
        wait_for(lambda: not any(server.granted for server in pool.members))


def test_late_renewal_does_not_revive_an_expired_seat(pool, clock):
    """The old checkout is checked in, even if a server has renewed it in the meantime."""
    alpha = pool.members[0]
    alpha.always[BEAT] = heartbeat_reply("renewed", ttl=60.0)
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad", grace=600)
        old = seat.token
        for server in pool.members:
            server.always[GRANT] = problem(503, "no_quorum")
        alpha.plan(BEAT, Reply(200, alpha.always[BEAT].body, after_s=0.3))
        clock.advance(20)
        wait_for(lambda: alpha.calls(BEAT))
        clock.advance(100)
        wait_for(lambda: count_checkout_requests(pool) > 5)
        assert not seat.valid
        assert [old] in [body["tokens"] for body in alpha.calls(CHECKIN)]


PROGRAM = """
    import ctypes, sys, time
    from licraft.client import Client
    with Client(sys.argv[1:]) as client:
        seat = client.checkout("cad", on_lost=lambda seat: print("lost", flush=True))
        before = seat.id
        print("held", flush=True)
        {then}
        while seat.id == before and not seat.lost:
            time.sleep(0.01)
        print(seat.valid, flush=True)
"""


def program(pool: FakePool, then: str) -> subprocess.Popen[str]:
    text = textwrap.dedent(PROGRAM).format(then=then)
    return subprocess.Popen(
        [sys.executable, "-c", text, *pool.urls], cwd=ROOT, stdout=subprocess.PIPE, text=True
    )


@pytest.mark.parametrize("how", ["a signal stops it", "it keeps the interpreter"])
def test_seat_is_reacquired_after_the_process_was_stopped_or_blocked(pool, how):
    pool.ttl = 2.0
    busy = "ctypes.PyDLL(None).sleep(4)  # PyDLL does not release the interpreter"
    with program(pool, "pass" if "signal" in how else busy) as running:
        assert running.stdout.readline() == "held\n"
        if "signal" in how:
            running.send_signal(signal.SIGSTOP)
            time.sleep(4)
            running.send_signal(signal.SIGCONT)
        assert running.communicate(timeout=30)[0] == "True\n"
