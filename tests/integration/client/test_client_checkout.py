"""The Python client against a scripted pool: checkout and checkin."""

import asyncio
import os
import threading

import pytest
from integration.helpers.client_fakes import Body, Hang, Lose, Reply
from integration.helpers.client_responses import BEAT, CHECKIN, GRANT, problem, seat_status
from integration.helpers.client_responses import clock_fixture as clock_fixture
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.polling import wait_for

from licraft.client import (
    AsyncClient,
    Client,
    ClientError,
    Denied,
    InvalidRequest,
    LimitReached,
    NoSeatsAvailable,
    NotAuthorized,
    NotLicensed,
    PoolUnavailable,
    SeatLost,
    UnknownFeature,
)

# Checkout and checkin


def test_a_seat_is_held_and_checked_in(pool):
    alpha = pool.members[0]
    with Client(pool.urls, "secret", user="ann", host="ws12", app="cad.exe") as client:
        with client.checkout("cad", count=2, version="2026.1") as seat:
            assert (seat.feature, seat.count, seat.server) == ("cad", 2, "alpha")
            assert seat_status(seat) == ("held", True, False)
            assert 50 < seat.remaining <= 60
            seat.ensure()
        assert seat_status(seat) == ("returned", False, False)
        assert seat.remaining == 0
        with pytest.raises(SeatLost):
            seat.ensure()
    (asked,) = alpha.calls(GRANT)
    assert asked["client"]["user"] == "ann"
    assert asked["client"]["pid"] == os.getpid()
    assert "authorization: bearer secret" in asked["_head"].lower()
    assert [c["tokens"] for c in alpha.calls(CHECKIN)] == [[seat.token]]
    assert "secret" not in repr(client)
    assert seat.token not in repr(seat)


def test_license_expiry_warns_once_per_feature_and_day(pool, caplog):
    alpha = pool.members[0]
    ends = [("cad", "2027-06-30", 31), *[("cad", "2026-12-31", 30)] * 2, ("sim", "2026-12-31", 0)]
    with Client(pool.urls) as client:
        for feature, day, days in ends:
            told = {"expires": day, "expires_in_days": days}
            alpha.plan(GRANT, Reply(201, lambda body, t=told: {**alpha.authorization(body), **t}))
            client.checkout(feature).checkin()
    assert [(record.levelname, record.getMessage()) for record in caplog.records] == [
        ("WARNING", f"the license of {feature} expires on 2026-12-31, at the end of the day (UTC)")
        for feature in ("cad", "sim")
    ]


def test_async_seats_with_await_and_with_async_with(pool):
    async def use():
        async with AsyncClient(pool.urls) as client:
            seat = await client.checkout("cad")
            async with client.checkout("cad") as other:
                assert seat_status(other) == seat_status(seat) == ("held", True, False)
            assert seat_status(other) == ("returned", False, False)
            assert await seat.checkin()
            assert not await seat.checkin()

    asyncio.run(use())
    assert len(pool.members[0].calls(CHECKIN)) == 2


@pytest.mark.parametrize(
    ("status", "code", "kind"),
    [
        (409, "no_seats", NoSeatsAvailable),
        (404, "unknown_feature", UnknownFeature),
        (403, "not_licensed", NotLicensed),
        (403, "limit_reached", LimitReached),
        (403, "excluded", LimitReached),
        (401, "not_authorized", NotAuthorized),
        (403, "not_authorized", NotAuthorized),
        (400, "invalid_request", InvalidRequest),
        (413, "too_large", InvalidRequest),
        (409, "some_new_denial", Denied),
    ],
)
def test_final_denial_is_not_retried(pool, status, code, kind):
    pool.members[0].plan(GRANT, problem(status, code))
    with Client(pool.urls) as client, pytest.raises(kind, match=f"says {code}") as raised:
        client.checkout("cad", wait=5)
    assert type(raised.value) is kind
    assert raised.value.code == code
    assert not pool.members[1].requests


@pytest.mark.parametrize(
    "answer",
    [
        problem(503, "no_quorum"),
        problem(503, "recovering"),
        problem(503, "draining"),
        problem(429, "overloaded"),
        problem(500, "internal"),
        Reply(500, b"<html>oops"),
        Reply(404, b"<html>a web server"),
        Reply(403, {"status": 403, "code": "forbidden", "detail": "a web server's own problem"}),
        Reply(302, None, headers="location: http://127.0.0.1:1/\r\n"),
        Reply(200, b"{}"),
        Reply(200, b"\xff\xfe"),
        Reply(201, b"x", headers="content-encoding: gzip\r\n"),
        Hang(),
    ],
)
def test_checkout_fails_over_to_the_next_server(pool, answer):
    pool.members[0].always[GRANT] = answer
    with Client(pool.urls, read_timeout_s=0.2) as client, client.checkout("cad") as seat:
        assert seat.server == "beta"


def test_servers_that_are_down_are_skipped_and_tried_last(pool):
    pool.members[0].stop()
    pool.members[1].stop()
    with Client(pool.urls) as client:
        assert client.checkout("cad").server == "gamma"
        assert client.checkout("cad").server == "gamma"


def test_pool_unavailable_lists_the_error_of_each_server(pool):
    alpha, beta, gamma = pool.members
    alpha.stop()
    beta.always[GRANT] = problem(503, "no_quorum")
    gamma.always[GRANT] = problem(503, "draining")
    with Client(pool.urls) as client, pytest.raises(PoolUnavailable) as raised:
        client.checkout("cad")
    for said in (
        f"{alpha.url}: cannot connect",
        f"{beta.url}: no_quorum",
        f"{gamma.url}: draining",
    ):
        assert said in str(raised.value)
    assert raised.value.code == "no_quorum"


def test_waiting_outlasts_a_pool_without_quorum(pool):
    for server in pool.members:
        server.plan(GRANT, problem(503, "no_quorum"))
    with Client(pool.urls) as client, client.checkout("cad", wait=10) as seat:
        assert seat.server == "alpha"
    assert all(0 < body["wait"] <= 10 for body in pool.members[0].calls(GRANT))


def test_server_list_in_a_503_is_used(pool):
    alpha, beta = pool.members[:2]
    pool.version = 9
    alpha.plan(GRANT, problem(503, "draining", servers=pool.servers()))
    with Client([alpha.url]) as client, client.checkout("cad") as seat:
        assert seat.server == "beta"
    assert beta.calls(GRANT)


def test_checkout_with_a_lost_response_is_retried_with_the_same_id(pool):
    alpha = pool.members[0]
    alpha.plan(GRANT, Lose())
    with Client(pool.urls) as client, client.checkout("cad") as seat:
        assert seat.server == "alpha"
        first, second = alpha.calls(GRANT)
        assert first["id"] == second["id"] == seat.id
        assert len(alpha.granted) == 1


def test_another_server_gets_the_same_id_as_a_retry(pool):
    alpha, beta = pool.members[:2]
    alpha.plan(GRANT, Lose(), Lose())
    with Client(pool.urls) as client, client.checkout("cad"):
        (retry,) = beta.calls(GRANT)
        assert (retry["id"], retry["retry"]) == (alpha.calls(GRANT)[0]["id"], True)


def test_a_checkout_that_is_repeated_by_its_id_is_one_seat(pool, clock):
    alpha, told = pool.members[0], []
    with Client(pool.urls, clock=clock) as client:
        first = client.checkout("cad", id="job-7", on_lost=told.append)
        clock.advance(10)
        second = client.checkout("cad", id="job-7", on_lost=told.append)
        assert first.id == second.id == "job-7"
        assert first.remaining == second.remaining == 60
        assert second.checkin()
        assert seat_status(first) == seat_status(second) == ("returned", False, False)
        assert not first.checkin()
        assert len(alpha.calls(CHECKIN)) == 1

        alpha.plan(BEAT, Reply(200, {"results": [{"id": "job-7", "status": "lost"}]}))
        seats = [client.checkout("cad", id="job-7", on_lost=told.append) for _ in range(2)]
        clock.advance(20)
        wait_for(lambda: len(told) == 2)
        assert set(told) == set(seats)


def test_abandoned_duplicate_request_does_not_check_in_the_original(pool):
    """The server has one checkout for both requests, so checking in the second would end the
    first.
    """
    alpha, beta = pool.members[:2]
    with Client(pool.urls, read_timeout_s=0.3) as client:
        first = client.checkout("cad", id="job-7")
        alpha.plan(GRANT, Hang())
        second = client.checkout("cad", id="job-7")
        assert (first.server, second.server) == ("alpha", "beta")
        assert second.checkin()
        assert first.valid
        assert list(alpha.granted) == ["job-7"]
        assert not alpha.calls(CHECKIN)
        assert len(beta.calls(CHECKIN)) == 1
    assert not beta.reports, "the pool would end the first checkout as a duplicate"


@pytest.mark.parametrize("grant", [{"count": 2}, {"feature": "cam"}, {"ttl": 0.0}, {"token": ""}])
def test_grant_that_does_not_match_the_request_is_checked_in(pool, grant):
    alpha = pool.members[0]
    alpha.plan(GRANT, Reply(201, lambda body: {**alpha.authorization(body), **grant}))
    with Client(pool.urls) as client, client.checkout("cad") as seat:
        assert seat.server == "beta"
        wait_for(lambda: alpha.calls(CHECKIN))


def test_after_a_long_wait_the_grant_is_renewed_before_it_is_handed_out(pool, clock):
    alpha = pool.members[0]

    def granted_late(body: Body) -> Body:
        clock.advance(100)
        return alpha.authorization(body)

    alpha.plan(GRANT, Reply(201, granted_late))
    with Client(pool.urls, clock=clock) as client, client.checkout("cad", wait=200) as seat:
        assert seat.valid
        assert seat.remaining == 60
        assert len(alpha.calls(BEAT)) == 1


def test_a_cancelled_checkout_leaves_nothing_behind(pool):
    alpha = pool.members[0]
    alpha.plan(GRANT, Reply(201, alpha.authorization, after_s=30))

    async def give_up():
        async with AsyncClient(pool.urls) as client:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.2):
                    await client.checkout("cad", wait=60)

    asyncio.run(give_up())
    first, second = alpha.calls(GRANT)
    assert first["id"] == second["id"]
    assert not alpha.granted
    assert alpha.calls(CHECKIN)


def test_closing_ends_a_waiting_checkout(pool):
    pool.members[0].plan(GRANT, Hang())
    client = Client(pool.urls)
    failed = []

    def wait():
        try:
            client.checkout("cad", wait=60)
        except ClientError as error:
            failed.append(error)

    thread = threading.Thread(target=wait)
    thread.start()
    wait_for(lambda: pool.members[0].calls(GRANT))
    client.close()
    thread.join(20)
    assert [type(error) for error in failed] == [ClientError]
    with pytest.raises(ClientError):
        client.checkout("cad")


@pytest.mark.parametrize(
    "arguments",
    [{"count": 0}, {"wait": -1}, {"wait": float("nan")}, {"feature": ""}, {"id": "a b"}],
)
def test_invalid_arguments_are_refused_locally(pool, arguments):
    with Client(pool.urls) as client, pytest.raises(InvalidRequest):
        client.checkout(**{"feature": "cad", **arguments})
    assert not pool.members[0].requests
