"""The Python client against scripted servers that lose power, hang or respond late."""

import asyncio
import socket
import threading
from functools import partial

import pytest
from integration.helpers.client_fakes import Body, FakePool, FakeServer, Hang, Lose, Reply, drop_all
from integration.helpers.client_responses import (
    BEAT,
    CHECKIN,
    GRANT,
    RETRY_REFUSED,
    heartbeat_reply,
    moved,
    problem,
)
from integration.helpers.client_responses import clock_fixture as clock_fixture
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.polling import wait_for

from licraft.client import (
    AsyncClient,
    Client,
    Clock,
    PoolUnavailable,
    SeatState,
    boottime,
)
from licraft.client.network.liveness import SocketRegistry
from licraft.schema.fields import MAX_TOKENS

NEVER_S = 3600.0
"""Far beyond the test timeout: a client that waits this long fails the test."""


def client_without_timeouts(pool: FakePool, clock: Clock = boottime) -> Client:
    """A client whose connect and read timeouts never expire during a test."""
    return Client(
        pool.urls,
        connect_timeout_s=NEVER_S,
        read_timeout_s=NEVER_S,
        close_timeout_s=0.5,
        clock=clock,
    )


def has_heartbeats(server: FakeServer, times: int) -> bool:
    """Return whether a server has received at least `times` heartbeats."""
    return len(server.calls(BEAT)) >= times


# Servers whose host is down


def test_first_checkout_does_not_wait_for_a_dead_host(pool):
    alpha, beta, gamma = pool.members
    alpha.vanish()
    with client_without_timeouts(pool) as client, client.checkout("cad") as seat:
        assert seat.server == "beta"
        # Only one server received the request, so only one granted it.
        assert [len(server.calls(GRANT)) for server in pool.members] == [0, 1, 0]
        assert list(beta.granted) == [seat.id]
        assert not gamma.requests


def test_keep_alive_connection_to_a_dead_host_is_abandoned(pool, clock):
    """The client abandons the connection, for all its seats, once the host fails to acknowledge a
    heartbeat.
    """
    alpha, beta, gamma = pool.members
    beta.always[BEAT] = moved("adopted", "beta")
    with client_without_timeouts(pool, clock) as client:
        seats = [client.checkout("cad") for _ in range(40)]
        alpha.vanish()
        clock.advance(20)
        wait_for(lambda: {seat.server for seat in seats} == {"beta"})
        assert len(beta.calls(BEAT)) == 1
        assert not gamma.calls(BEAT)
        client.close()
        assert len(beta.calls(CHECKIN)) == 1


def test_in_flight_request_to_a_dead_host_fails_over(pool):
    """The client does not wait on the open connection, though its timeout is long."""
    alpha, beta = pool.members[:2]
    with client_without_timeouts(pool) as client:
        client.checkout("cad").checkin()
        alpha.vanish()
        seat = client.checkout("cad")
        assert seat.server == "beta"
        assert len(alpha.calls(GRANT)) == 1
        seat.checkin()
    assert not beta.granted


def test_stopped_process_is_distinguished_from_a_dead_host():
    """The kernel of a running host acknowledges packets even if no process reads them."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        wires = SocketRegistry()
        ends = []
        for url in ("still", "gone"):
            end = socket.create_connection(listener.getsockname())
            ends += [end, listener.accept()[0]]
            wires.add(url, end)
        drop_all(ends[3].fileno())
        ends[0].sendall(b"heartbeat")
        ends[2].sendall(b"heartbeat")
        wait_for(lambda: wires.is_host_unresponsive("gone"))
        assert not wires.is_host_unresponsive("still")
        assert not wires.is_host_unresponsive("unknown")
        for end in ends:
            end.close()
        assert not wires.is_host_unresponsive("gone")


# Servers that hang or lose responses


def test_unanswered_heartbeat_fails_over(pool, clock):
    """A stopped process accepts connections but never responds. The client fails over after 1 s."""
    alpha, beta, gamma = pool.members
    alpha.always[BEAT] = Hang()
    beta.always[BEAT] = moved("adopted", "beta")
    with client_without_timeouts(pool, clock) as client:
        seats = [client.checkout("cad") for _ in range(3)]
        clock.advance(20)
        wait_for(lambda: {seat.server for seat in seats} == {"beta"})
        assert len(beta.calls(BEAT)) == 1
        assert not gamma.calls(BEAT)


def test_late_heartbeat_response_is_accepted(pool, clock):
    alpha, beta = pool.members[:2]
    alpha.plan(BEAT, Reply(200, heartbeat_reply("renewed", ttl=60.0).body, after_s=2.0))
    beta.always[BEAT] = Hang()
    with client_without_timeouts(pool, clock) as client:
        seat = client.checkout("cad")
        clock.advance(20)
        wait_for(lambda: seat.state is SeatState.SUSPENDED and beta.calls(BEAT))
        wait_for(lambda: seat.state is SeatState.HELD)
        assert (seat.server, seat.remaining) == ("alpha", 60)


def test_each_seat_in_a_heartbeat_gets_its_own_result(pool, clock):
    alpha, beta = pool.members[:2]

    def mixed(body: Body) -> Body:
        fates = [
            {"status": "adopted", "ttl": 60.0, "server": "beta"},
            {"status": "converted", "ttl": 60.0, "server": "beta"},
            {"status": "pending", "retry_after": 1.0},
            {"status": "lost", "code": "no_seats"},
            {"status": "confirm", "down_index": 9},
        ]
        results = []
        for token, fate in zip(body["tokens"], fates, strict=True):
            id = token.split("|")[0]
            if fate["status"] in ("adopted", "converted"):
                fate["token"] = f"{id}|beta|2"
            results.append({"id": id, **fate})
        return {"results": results}

    beta.plan(BEAT, Reply(200, mixed), moved("adopted", "beta"))
    beta.always[BEAT] = heartbeat_reply("pending", retry_after=1.0)
    with client_without_timeouts(pool, clock) as client:
        seats = [client.checkout("cad") for _ in range(5)]
        alpha.stop()
        clock.advance(20)
        wait_for(lambda: seats[-1].server == "beta" and seats[3].lost)
        states = [str(seat.state) for seat in seats]
        assert states == ["held", "held", "suspended", "lost", "held"]
        first, confirming = beta.calls(BEAT)[:2]
        assert first["tokens"] == [f"{seat.id}|alpha|1" for seat in seats]
        assert confirming["confirm"] == {seats[4].id: 9}
        assert len(confirming["tokens"]) == 1


@pytest.mark.gate
def test_thousand_seats_fail_over_in_a_few_requests(pool, clock):
    alpha, beta = pool.members[:2]
    beta.always[BEAT] = moved("adopted", "beta")
    with client_without_timeouts(pool, clock) as client:
        seats = [client.checkout("cad") for _ in range(MAX_TOKENS)]
        alpha.stop()
        clock.advance(20)
        wait_for(lambda: {seat.server for seat in seats} == {"beta"})
        assert len(beta.calls(BEAT)) == 2


# Checkouts whose response is lost


def reject_retries(server):
    """Imitate a server that knows the request's ID as that of an ended checkout."""
    server.plan(GRANT, RETRY_REFUSED)


def test_orphaned_grant_is_recovered_by_id_and_checked_in(pool):
    """Another server granted the request anew, so the first server's seat is checked in."""
    alpha, beta = pool.members[:2]
    reject_retries(beta)
    alpha.plan(GRANT, Lose(), Lose())
    with Client(pool.urls) as client:
        seat = client.checkout("cad")
        assert seat.server == "beta"
        wait_for(lambda: not alpha.granted)
        first, again, disowned = alpha.calls(GRANT)
        assert first["id"] == again["id"] == disowned["id"] != seat.id
        (checkin,) = alpha.calls(CHECKIN)
        assert checkin["tokens"] == [f"{first['id']}|alpha|1"]
        assert list(beta.granted) == [seat.id]
        assert seat.valid
        assert not beta.calls(CHECKIN)


def test_orphaned_grant_is_never_renewed(pool, clock):
    """A seat that cannot be checked in expires after its ttl, because the client does not renew
    it.
    """
    alpha, beta = pool.members[:2]
    alpha.plan(GRANT, Lose(), Lose(), Lose())
    reject_retries(beta)
    with Client(pool.urls, clock=clock) as client, client.checkout("cad") as seat:
        unheard = alpha.calls(GRANT)[0]["id"]
        assert unheard in alpha.granted
        for _ in range(3):
            before = len(beta.calls(BEAT))
            clock.advance(20)
            wait_for(partial(has_heartbeats, beta, before + 1))
        assert not alpha.calls(BEAT)
        assert all(unheard not in token for beat in beta.calls(BEAT) for token in beat["tokens"])
        assert seat.valid


def test_retried_request_keeps_its_id_at_each_server(pool):
    """On a later attempt, the server returns the seat that it granted earlier."""
    alpha, beta, gamma = pool.members
    alpha.plan(GRANT, Lose(), Lose())
    for server in (beta, gamma):
        server.plan(GRANT, problem(503, "no_quorum"))
        server.always[GRANT] = problem(503, "recovering")
    with Client(pool.urls) as client, client.checkout("cad", wait=30) as seat:
        assert seat.server == "alpha"
        assert {body["id"] for body in alpha.calls(GRANT)} == {seat.id}
        assert list(alpha.granted) == [seat.id]
    assert len({body["id"] for s in pool.members for body in s.calls(GRANT)}) <= 3


def test_failed_request_with_an_explicit_id_is_not_checked_in(pool):
    """A checkin would take the seat away from an application that retries the request."""
    alpha = pool.members[0]
    for server in pool.members[1:]:
        server.stop()
    alpha.always[GRANT] = Lose()
    with Client(pool.urls) as client:
        with pytest.raises(PoolUnavailable):
            client.checkout("cad", id="job-7")
        alpha.always.clear()
        assert list(alpha.granted) == ["job-7"]
        seat = client.checkout("cad", id="job-7")
        assert (seat.id, seat.server) == ("job-7", "alpha")
        assert not alpha.calls(CHECKIN)


def test_unanswered_checkout_fails_over_and_is_cleaned_up(pool):
    alpha, beta = pool.members[:2]
    alpha.plan(GRANT, Hang())
    reject_retries(beta)
    with Client(pool.urls, read_timeout_s=0.3) as client, client.checkout("cad") as seat:
        assert seat.server == "beta"
        wait_for(lambda: len(alpha.calls(GRANT)) == 2 and not alpha.granted)
        assert alpha.calls(CHECKIN)
        assert not beta.calls(CHECKIN)


def hang(server: FakeServer):
    """Make a server accept connections and requests but never respond."""
    server.always.update(dict.fromkeys((GRANT, BEAT, CHECKIN, "/healthz"), Hang()))


def test_a_first_server_that_hangs_is_not_waited_for(pool):
    hang(pool.members[0])
    with client_without_timeouts(pool) as client:
        seat = client.checkout("cad")
        assert seat.server == "beta"
        hang(pool.members[1])
        assert seat.checkin()
        assert len(pool.members[2].calls(CHECKIN)) == 1


def test_checkin_at_another_pool_is_not_a_success(pool):
    other = FakePool(1)
    other.members[0].always[CHECKIN] = Reply(200, {"released": [], "unknown": [""]})
    with Client([*pool.urls, *other.urls]) as client:
        seat = client.checkout("cad")
        for server in pool.members:
            server.stop()
        assert not seat.checkin()
    assert other.members[0].calls(CHECKIN)
    other.close()


def test_client_waits_for_a_slow_but_healthy_server(pool):
    alpha = pool.members[0]
    alpha.always[GRANT] = Reply(201, alpha.authorization, after_s=1.5)
    with client_without_timeouts(pool) as client, client.checkout("cad") as seat:
        assert seat.server == "alpha"
    assert not pool.members[1].requests


def test_late_grant_from_a_server_that_seemed_to_hang_is_accepted(pool):
    alpha, beta, gamma = pool.members
    alpha.plan(GRANT, Reply(201, alpha.authorization, after_s=1.5))
    alpha.plan("/healthz", Hang())
    for server in (beta, gamma):
        server.always[GRANT] = problem(503, "no_quorum")
    with client_without_timeouts(pool) as client, client.checkout("cad") as seat:
        assert seat.server == "alpha"
        assert {body["id"] for body in alpha.calls(GRANT)} == {seat.id}


def test_grant_lost_in_a_proxy_is_checked_in(pool):
    alpha = pool.members[0]

    def grant_and_say_nothing(body: Body) -> bytes:
        alpha.granted[body["id"]] = alpha.authorization(body)
        return b"<html>504 Gateway Time-out"

    alpha.plan(GRANT, Reply(504, grant_and_say_nothing))
    reject_retries(pool.members[1])
    with Client(pool.urls) as client, client.checkout("cad") as seat:
        assert seat.server == "beta"
        wait_for(lambda: alpha.calls(CHECKIN))
        assert not alpha.granted


def test_waiting_request_fails_over_when_its_server_hangs(pool):
    """The server has accepted the request and could otherwise hold it for the whole wait time."""
    alpha = pool.members[0]
    for path in (GRANT, "/healthz"):
        alpha.always[path] = Hang()
    with Client(pool.urls, read_timeout_s=0.5) as client, client.checkout("cad", wait=60) as seat:
        assert seat.server == "beta"


def test_waiting_request_stays_at_a_healthy_server(pool):
    alpha = pool.members[0]
    alpha.plan(GRANT, Reply(201, alpha.authorization, after_s=1.0))
    with Client(pool.urls, read_timeout_s=0.5) as client, client.checkout("cad", wait=60) as seat:
        assert seat.server == "alpha"
    assert len(alpha.calls(GRANT)) == 1
    assert alpha.calls("/healthz")


# Suspended machines


def test_heartbeat_is_sent_immediately_after_a_short_sleep(pool, clock):
    pool.ttl = NEVER_S  # The heartbeat timer, which runs in real time, cannot fire in this test.
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad")
        clock.advance(pool.ttl - 5)
        assert (seat.valid, seat.remaining) == (True, 5)
        wait_for(lambda: seat.remaining == pool.ttl)
        assert seat.state is SeatState.HELD
        assert len(pool.members[0].calls(BEAT)) == 1


def test_response_read_after_a_sleep_is_timed_from_its_request(pool, clock):
    """The machine slept between sending the heartbeat and reading the response."""
    alpha = pool.members[0]

    def slept(body: Body) -> Body:
        clock.advance(100)
        return {"results": [{"id": seat.id, "status": "renewed", "ttl": 60.0}]}

    alpha.plan(BEAT, Reply(200, slept))
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad")
        old = seat.token
        clock.advance(20)
        wait_for(lambda: alpha.calls(CHECKIN))
        assert alpha.calls(CHECKIN)[0]["tokens"] == [old]
        wait_for(lambda: seat.valid)
        assert seat.token != old


def test_an_async_program_sees_the_same_states(pool, clock, monkeypatch):
    monkeypatch.setattr("licraft.client.checkouts.absence.RECONNECT_S", 0.1)  # A jump is a sleep.

    async def live():
        lost = asyncio.Event()
        async with AsyncClient(pool.urls, clock=clock) as client:
            seat = await client.checkout("cad", on_lost=lambda _: lost.set())
            assert (seat.state, seat.remaining) == (SeatState.HELD, 60)
            for server in pool.members:
                server.stop()
            clock.advance(20)
            await asyncio.to_thread(wait_for, lambda: seat.state is SeatState.SUSPENDED)
            assert (seat.valid, seat.lost, seat.remaining) == (True, False, 40)
            clock.advance(40)
            assert (seat.valid, seat.remaining) == (False, 0)
            await lost.wait()
            assert seat.state is SeatState.LOST

    asyncio.run(asyncio.wait_for(live(), 20))


# The list of servers


def server_list(pool: FakePool, version: int, *names: str) -> Body:
    """Return a server list that contains only the named servers."""
    members = [server for server in pool.members if server.name in names]
    entries = [{"name": s.name, "url": s.url, "role": "follower", "state": "up"} for s in members]
    return {"version": version, "list": entries}


def test_an_older_list_does_not_replace_a_newer_one(pool, clock):
    alpha, beta, gamma = pool.members
    pool.version = 5

    def renewed(version: int, *names: str) -> Reply:
        def body(asked: Body) -> Body:
            results = [{"id": seat.id, "status": "renewed", "ttl": 60.0}]
            return {"results": results, "servers": server_list(pool, version, *names)}

        return Reply(200, body)

    alpha.plan(BEAT, renewed(4, "gamma"), renewed(6, "gamma"))
    gamma.always[BEAT] = moved("adopted", "gamma")
    beta.always[BEAT] = moved("adopted", "beta")
    with Client([alpha.url], clock=clock) as client:
        seat = client.checkout("cad")
        for version in (5, 6):
            clock.advance(20)
            wait_for(lambda: seat.remaining == 60)
            assert client._loop_thread is not None
            assert client._loop_thread.client._server_selector.server_list_version == version
        alpha.stop()
        clock.advance(20)
        wait_for(lambda: seat.server == "gamma")
        assert not beta.requests


def test_client_falls_back_to_configured_urls_when_all_servers_were_replaced(pool):
    """The configured URL leads to the new servers, while the cached server list leads nowhere."""
    alpha, beta, gamma = pool.members
    pool.version = 3
    old = FakePool(2)
    beta.plan(GRANT, problem(503, "draining", servers={**old.servers(), "version": 2}))
    try:
        with Client([beta.url]) as client:
            assert client.checkout("cad").server in ("alpha", "beta")
        old.version = 9
        alpha.plan(GRANT, problem(503, "draining", servers=old.servers()))
        with Client([alpha.url]) as client:
            client.checkout("cad").checkin()
            for server in old.members:
                server.stop()
            pool.version = 10
            with client.checkout("cad") as seat:
                assert seat.server == "alpha"
            assert client._loop_thread is not None
            assert client._loop_thread.client._server_selector.listed_urls == tuple(pool.urls)
        assert gamma.url in pool.urls
    finally:
        old.close()


@pytest.mark.parametrize(
    "servers",
    [
        {"version": 2**63, "list": [{"name": "x", "url": "http://x", "role": "", "state": ""}]},
        {"version": 10**400, "list": []},
        {
            "version": 9,
            "list": [
                {"name": f"s{i}", "url": f"http://s{i}:1", "role": "follower", "state": "up"}
                for i in range(10_000)
            ],
        },
        {"version": 9, "list": [{"name": "x", "url": "ftp://x", "role": "", "state": ""}]},
        {"version": -1, "list": []},
    ],
    ids=["version", "endless", "many", "nonsense", "negative"],
)
def test_invalid_server_list_is_ignored(pool, clock, servers):
    alpha = pool.members[0]

    def renewed(body: Body) -> Body:
        results = [{"id": seat.id, "status": "renewed", "ttl": 60.0}]
        return {"results": results, "servers": servers}

    alpha.plan(BEAT, Reply(200, renewed))
    with Client(pool.urls, clock=clock) as client:
        seat = client.checkout("cad")
        for times in (1, 2):
            clock.advance(20)
            wait_for(partial(has_heartbeats, alpha, times))
            wait_for(lambda: seat.remaining >= 40)
        wait_for(lambda: seat.state is SeatState.HELD)
        assert client._loop_thread is not None
        assert client._loop_thread.client._server_selector.listed_urls == tuple(pool.urls)
        assert all(beat["servers_version"] == 1 for beat in alpha.calls(BEAT))


def test_ten_threads_share_a_client_while_its_server_dies(pool, clock):
    alpha, beta = pool.members[:2]
    beta.always[BEAT] = moved("adopted", "beta")
    seats = []
    with client_without_timeouts(pool, clock) as client:
        threads = [
            threading.Thread(target=lambda: seats.append(client.checkout("cad"))) for _ in range(10)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(20)
        alpha.stop()
        clock.advance(20)
        wait_for(lambda: [seat.server for seat in seats] == ["beta"] * 10)
        assert len(beta.calls(BEAT)) == 1
