"""The Python client against a scripted pool: heartbeats and failover."""

import asyncio
import threading
from functools import partial

import pytest
from integration.helpers.client_fakes import Body, Lose, Reply
from integration.helpers.client_responses import (
    BEAT,
    CHECKIN,
    GRANT,
    heartbeat_reply,
    moved,
    problem,
)
from integration.helpers.client_responses import clock_fixture as clock_fixture
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.polling import wait_for

from licraft.client import (
    AsyncClient,
    AsyncSeat,
    Client,
    Seat,
    SeatState,
)
from licraft.client.checkouts import heartbeats


def test_one_heartbeat_renews_everything(pool, clock):
    alpha = pool.members[0]
    with Client(pool.urls, clock=clock) as client:
        seats = [client.checkout("cad") for _ in range(5)]
        clock.advance(20)
        wait_for(lambda: all(seat.remaining == 60 for seat in seats))
        (beat,) = alpha.calls(BEAT)
        assert sorted(beat["tokens"]) == sorted(seat.token for seat in seats)
        assert beat["servers_version"] == 1


def test_many_tokens_go_in_several_requests(pool, clock):
    with Client(pool.urls, clock=clock) as client:
        seats = [client.checkout("cad") for _ in range(heartbeats.BATCH_TOKENS + 1)]
        clock.advance(20)
        wait_for(lambda: all(seat.remaining == 60 for seat in seats))
        sizes = sorted(len(beat["tokens"]) for beat in pool.members[0].calls(BEAT))
        assert sizes == [1, heartbeats.BATCH_TOKENS]


def test_heartbeat_fails_over_immediately_when_a_server_is_down(pool, clock):
    alpha, beta, gamma = pool.members
    beta.always[BEAT] = moved("adopted", "beta")
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad")
        before = seat.token
        alpha.stop()
        clock.advance(20)
        wait_for(lambda: seat.server == "beta")
        assert (seat.state, seat.remaining) == (SeatState.HELD, 60)
        assert beta.calls(BEAT)[0]["tokens"] == [before]
        clock.advance(20)
        wait_for(lambda: len(beta.calls(BEAT)) == 2)
        assert beta.calls(BEAT)[1]["tokens"] == [seat.token]
        assert seat.token.endswith("|beta|2")
        seat.checkin()
        assert beta.calls(CHECKIN)[0]["tokens"] == [seat.token]
    assert not gamma.calls(BEAT)


def test_closed_connection_is_retried_without_failover(pool, clock):
    alpha, beta = pool.members[:2]
    alpha.plan(BEAT, Lose())
    with Client(pool.urls, clock=clock) as client, client.checkout("cad") as seat:
        clock.advance(20)
        wait_for(lambda: seat.remaining == 60)
        assert len(alpha.calls(BEAT)) == 2
        assert not beta.calls(BEAT)


@pytest.mark.parametrize("code", ["no_quorum", "draining"])
def test_heartbeat_fails_over_when_a_server_refuses_to_renew(pool, clock, code):
    alpha, beta = pool.members[:2]
    alpha.always[BEAT] = problem(503, code)
    beta.always[BEAT] = moved("converted", "beta")
    with Client(pool.urls, clock=clock) as client, client.checkout("cad") as seat:
        clock.advance(20)
        wait_for(lambda: seat.server == "beta")
        assert seat.state is SeatState.HELD


def test_pending_is_tried_again_while_the_seat_is_valid(pool, clock):
    alpha, beta = pool.members[:2]
    beta.plan(
        BEAT,
        heartbeat_reply("pending", retry_after=0.5),
        heartbeat_reply("pending", retry_after=0.5),
    )
    beta.always[BEAT] = moved("adopted", "beta")

    def beta_was_asked(times: int) -> bool:
        clock.advance(0.01)  # small steps, because the retry time is internal
        return len(beta.calls(BEAT)) == times

    with Client(pool.urls, clock=clock) as client, client.checkout("cad") as seat:
        alpha.stop()
        clock.advance(20)
        wait_for(lambda: seat.state is SeatState.SUSPENDED)
        assert seat.valid
        for tries in (2, 3):
            wait_for(partial(beta_was_asked, tries))
        wait_for(lambda: seat.state is SeatState.HELD)


def test_a_valid_seat_is_confirmed_at_once(pool, clock):
    alpha, beta = pool.members[:2]
    beta.plan(BEAT, heartbeat_reply("confirm", down_index=4711), moved("adopted", "beta"))
    with Client(pool.urls, clock=clock) as client, client.checkout("cad") as seat:
        alpha.stop()
        clock.advance(20)
        wait_for(lambda: seat.server == "beta")
        assert [beat["confirm"] for beat in beta.calls(BEAT)] == [{}, {seat.id: 4711}]


def test_a_seat_that_expired_meanwhile_is_not_confirmed(pool, clock):
    alpha, beta = pool.members[:2]

    def late(body: Body) -> Body:
        clock.advance(45)
        return {"results": [{"id": seat.id, "status": "confirm", "down_index": 4711}]}

    beta.plan(BEAT, Reply(200, late))
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad")
        old = seat.id
        alpha.stop()
        clock.advance(20)
        wait_for(lambda: seat.id != old)
        wait_for(lambda: not client._loop_thread.client._checkout_manager._heartbeat_tasks)
        assert len(beta.calls(BEAT)) == 1


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_lost_seat_is_reported_once_and_no_longer_renewed(pool, clock):
    alpha = pool.members[0]
    alpha.plan(BEAT, heartbeat_reply("lost", code="no_seats"))
    told = []

    def on_lost(seat: Seat):
        told.append((seat, threading.current_thread().name))
        raise ValueError("a program's own fault")

    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad", on_lost=on_lost)
        kept = client.checkout("cam")
        alpha.plan(BEAT, None)
        clock.advance(20)
        wait_for(lambda: told)
        assert (seat.lost, seat.lost_reason) == (True, "no_seats")
        assert told == [(seat, "licraft-on-lost")]
        assert kept.lost  # it was in the same heartbeat
        clock.advance(20)
        other = client.checkout("cad")
        clock.advance(20)
        wait_for(lambda: len(alpha.calls(BEAT)) == 2)
        assert alpha.calls(BEAT)[1]["tokens"] == [other.token]
        assert len(told) == 1


def test_seat_is_lost_when_no_server_responds_within_the_ttl(pool, clock):
    told = []

    async def hold():
        async with AsyncClient(pool.urls, clock=clock) as client:

            async def on_lost(seat: AsyncSeat):
                told.append(seat)
                await client.aclose()  # a program may close its client here

            seat = await client.checkout("cad", on_lost=on_lost)
            for server in pool.members:
                server.stop()
            clock.advance(59.9)
            await asyncio.to_thread(wait_for, lambda: seat.state is SeatState.SUSPENDED)
            assert seat.valid
            clock.advance(0.1)
            assert not seat.valid
            await asyncio.to_thread(wait_for, lambda: told)
            assert (seat.lost, seat.lost_reason) == (True, "expired")

    asyncio.run(asyncio.wait_for(hold(), 20))
    assert len(told) == 1


def test_late_renewal_does_not_revive_the_seat_and_is_checked_in(pool, clock):
    alpha = pool.members[0]

    def late(body: Body) -> Body:
        clock.advance(41)
        assert not seat.valid
        alpha.always[GRANT] = problem(409, "no_seats")
        return {"results": [{"id": seat.id, "status": "renewed", "ttl": 60.0}]}

    alpha.plan(BEAT, Reply(200, late))
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad")
        clock.advance(20)
        wait_for(lambda: alpha.calls(CHECKIN))
        assert alpha.calls(CHECKIN)[0]["tokens"] == [seat.token]
        wait_for(lambda: seat.lost)
        assert not seat.valid


def test_ttl_starts_when_the_heartbeat_is_sent(pool, clock):
    def slow(body: Body) -> Body:
        clock.advance(5)
        return {"results": [{"id": seat.id, "status": "renewed", "ttl": 60.0}]}

    pool.members[0].plan(BEAT, Reply(200, slow))
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad")
        clock.advance(20)
        wait_for(lambda: pool.members[0].calls(BEAT) and seat.remaining > 40)
        assert seat.remaining == 55


@pytest.mark.parametrize(
    "answer",
    [
        Reply(200, {"results": []}),
        Reply(200, {"results": [{"id": "another", "status": "renewed", "ttl": 60.0}]}),
        Reply(200, {"results": [{"id": "another", "status": "lost", "code": "no_seats"}]}),
        Reply(200, b"[]"),
        problem(401, "not_authorized"),
    ],
)
def test_invalid_heartbeat_response_is_treated_as_no_response(pool, clock, answer):
    for server in pool.members:
        server.always[BEAT] = answer
    with Client(pool.urls, clock=clock) as client, client.checkout("cad") as seat:
        clock.advance(20)
        wait_for(lambda: seat.state is SeatState.SUSPENDED)
        assert seat.remaining == 40


def test_a_newer_server_list_is_followed(pool, clock):
    alpha, _, gamma = pool.members
    newer = {
        "version": 5,
        "list": [{"name": "gamma", "url": gamma.url, "role": "leader", "state": "up"}],
    }

    def renewed(body: Body) -> Body:
        results = [{"id": seat.id, "status": "renewed", "ttl": 60.0}]
        return {"results": results, "servers": newer}

    alpha.plan(BEAT, Reply(200, renewed))
    gamma.always[BEAT] = moved("adopted", "gamma")
    with Client([alpha.url], clock=clock) as client:
        seat = client.checkout("cad")
        clock.advance(20)
        wait_for(lambda: seat.remaining == 60)
        alpha.stop()
        clock.advance(20)
        wait_for(lambda: seat.server == "gamma")
        assert gamma.calls(BEAT)[0]["servers_version"] == 5


def test_a_heartbeat_fails_over_to_a_draining_server_with_most_of_its_ttl_left(pool, clock):
    """Clients of 1.0 tried such a server only in the last 40% of the `ttl`."""
    alpha, beta, gamma = pool.members
    servers = pool.servers() | {"version": 2}
    for entry in servers["list"][:2]:
        entry["state"] = "draining"
    alpha.always[BEAT] = problem(503, "draining", servers=servers)
    beta.always[BEAT] = moved("adopted", "beta")
    gamma.stop()
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad")
        clock.advance(20)
        wait_for(lambda: seat.server == "beta")
        # The client had the list that shows this server as draining.
        assert beta.calls(BEAT)[0]["servers_version"] == 2
