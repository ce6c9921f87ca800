"""The C client at a URL where each request may reach another server: scripted servers first, then
a real pool behind nginx and HAProxy.
"""

import time
from asyncio import start_server
from contextlib import closing
from itertools import cycle

import pytest
from integration.helpers.c_event_driver import NO_SEATS, QUEUED, UNAVAILABLE
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.c_event_driver import wine_fixture as wine_fixture
from integration.helpers.c_programs import SLICE_S
from integration.helpers.c_programs import begin_fixture as begin_fixture
from integration.helpers.c_programs import commands_fixture as commands_fixture
from integration.helpers.client_fakes import Hang, Lose, Reply
from integration.helpers.client_responses import (
    BEAT,
    CHECKIN,
    GRANT,
    RETRY_REFUSED,
    heartbeat_reply,
    moved,
    problem,
)
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.external.proxies import PREFIX, PROXIES, LoadBalancer
from support.polling import wait_for
from support.real.processes import SHORT_LEASE_S, ServerPool

from licraft.client.network.servers import MAX_REPEATS

pytestmark = pytest.mark.gate

HEALTH, QUEUE = "/healthz", "/v1/queue"
DRAINING = problem(503, "draining")
BAD_GATEWAY = Reply(502, b"<html>Bad Gateway</html>")


@pytest.fixture(name="kind")
def kind_fixture():
    """This build uses its own sockets for HTTP and libcurl for HTTPS."""
    return "memory"


def list_only(pool, url):
    """Make the pool list `url` for every server, as with `public_url`. The last one is draining."""
    states = {"alpha": "up", "beta": "up", "gamma": "draining"}
    entries = [{"name": name, "url": url, "state": state} for name, state in states.items()]
    pool.servers = lambda: {"version": 1, "list": entries}


@pytest.fixture(name="gate")
def gate_fixture(pool):
    """One scripted server that stands for a load balancer and all servers behind it."""
    list_only(pool, pool.urls[0])
    return pool.members[0]


@pytest.fixture(name="tcp_balancer")
def tcp_balancer_fixture(pool):
    """The URL of a load balancer that passes each connection to the next server."""
    members = cycle(pool.members)
    listener = pool.run(start_server(lambda *streams: next(members)._serve(*streams), "127.0.0.1"))
    url = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
    list_only(pool, url)
    yield url
    pool.loop.call_soon_threadsafe(listener.close)


def retry_marks(server):
    return [request.get("retry", False) for request in server.calls(GRANT)]


def test_retry_is_marked_only_after_an_attempt_that_may_have_run(gate, begin):
    gate.plan(GRANT, DRAINING, BAD_GATEWAY, DRAINING, problem(409, "superseded"))
    program = begin([gate.url])
    assert program.do("checkout 0 cad") == "checkout 0"
    program.close()
    assert retry_marks(gate) == [False, False, True, True, True], "and no cleanup repeats the ID"
    assert len({request["id"] for request in gate.calls(GRANT)}) == 1


def test_repeats_are_bounded_and_direct_urls_get_none(pool, begin):
    alpha = pool.members[0]
    alpha.always[GRANT] = DRAINING
    program = begin([alpha.url])
    assert program.do("checkout 0 cad") == (
        f"checkout {UNAVAILABLE} no license server could answer ({alpha.url}: says draining)"
    )
    assert len(alpha.calls(GRANT)) == 1 + MAX_REPEATS
    for server in pool.members:
        server.requests.clear()
        server.always[GRANT] = problem(503, "draining", servers=pool.servers())
    assert program.do("checkout 0 cad").startswith(f"checkout {UNAVAILABLE}")
    assert [retry_marks(server) for server in pool.members] == [[False]] * 3


def test_refused_retry_is_repeated_without_the_mark(gate, begin):
    gate.plan(GRANT, Lose(), RETRY_REFUSED)
    assert begin([gate.url]).do("checkout 0 cad") == "checkout 0"
    assert (retry_marks(gate), len(gate.granted)) == ([False, True, False], 1)


def test_orphaned_grant_is_found_and_checked_in(gate, begin):
    gate.plan(GRANT, Lose(), *[DRAINING] * (1 + MAX_REPEATS), RETRY_REFUSED)
    program = begin([gate.url])
    assert program.do("checkout 0 cad").startswith(f"checkout {UNAVAILABLE}")
    wait_for(lambda: gate.calls(CHECKIN) and not gate.granted)
    assert retry_marks(gate)[-2:] == [True, False]


def test_ttl_of_a_found_grant_starts_at_the_first_attempt(pool, gate, begin):
    gate.plan(GRANT, Reply(502, after_s=1.1), Reply(200, gate.authorization))
    program = begin([gate.url])
    assert program.do("checkout 0 cad 1 9") == "checkout 0"
    assert float(program.do("valid 0").split()[2]) < pool.ttl - 1 or gate.calls(BEAT)


@pytest.mark.parametrize("wait_ms", [0, 3_600_000])
def test_request_at_a_hung_server_is_repeated_although_others_are_healthy(gate, claims, wait_ms):
    gate.plan(GRANT, Hang())
    gate.always[QUEUE] = Reply(200, {"waiting": []})
    assert claims([gate.url]).take(wait_ms=wait_ms).held  # The first long poll lasts longer.
    assert retry_marks(gate)[:2] == [False, True]


def test_wait_continues_after_drained_servers_and_a_gateway_timeout(gate, begin):
    full = Reply(409, problem(409, "no_seats").body, after_s=SLICE_S)
    gate.plan(GRANT, *[DRAINING] * 3, full, *[DRAINING] * 3, Reply(504, after_s=SLICE_S + 0.1))
    assert begin([gate.url]).do("checkout 0 cad 1 60") == "checkout 0"
    asked = gate.calls(GRANT)
    assert len({request["id"] for request in asked}) == 1
    assert (asked[-1]["retry"], asked[-1]["waited"] > 2 * SLICE_S) == (True, True)


def test_renewal_after_a_wait_follows_a_move(pool, gate, begin):
    pool.ttl = 20
    late = Reply(201, lambda body: gate.authorization(body) | {"heartbeat": 1}, after_s=1.1)
    gate.plan(GRANT, late)
    pending = heartbeat_reply("pending", server="beta", retry_after=0.1)
    confirm = heartbeat_reply("confirm", down_index=7)
    gate.plan(BEAT, DRAINING, pending, confirm, BAD_GATEWAY, moved("adopted", "beta"))
    program = begin([gate.url])
    assert program.do("checkout 0 cad 1 60") == "checkout 0"
    (request,) = gate.calls(GRANT)
    assert gate.calls(BEAT)[4]["confirm"] == {request["id"]: 7}
    assert program.do("checkin 0") == "checkin 0"
    assert gate.calls(CHECKIN)[0]["tokens"] == [f"{request['id']}|beta|2"]


def test_seat_that_may_have_expired_in_the_queue_is_not_confirmed(gate, begin):
    """Another client may have it by now. The new request must not get it back either."""
    gate.plan(GRANT, Reply(201, lambda body: gate.authorization(body) | {"ttl": 1}, after_s=1.1))
    gate.always[BEAT] = heartbeat_reply("confirm", down_index=7)
    assert begin([gate.url]).do("checkout 0 cad 1 60") == "checkout 0"
    assert not any(heartbeat["confirm"] for heartbeat in gate.calls(BEAT))
    assert gate.calls(GRANT)[0]["id"] != gate.calls(GRANT)[-1]["id"]


@pytest.mark.parametrize("fault", [DRAINING, Hang()], ids=["drained", "hung"])
@pytest.mark.parametrize("kind", ["memory", "threads"], ids=["sockets", "libcurl"])
def test_connection_to_a_bad_server_is_replaced(pool, tcp_balancer, claims, fault):
    program = claims([tcp_balancer])
    assert program.take().held
    bad = next(server for server in pool.members if server.granted)
    bad.always |= dict.fromkeys([GRANT, CHECKIN, HEALTH], fault)
    assert program.do("checkin", 0) == "0"
    assert program.take().held
    program.close()


def test_heartbeat_is_repeated_although_the_listed_servers_are_unreachable(pool, begin):
    """Without `public_url`, the pool lists addresses that a firewall may block."""
    gate, *inner = pool.members
    entries = [{"name": server.name, "url": server.url, "state": "up"} for server in inner]
    pool.servers, pool.ttl = lambda: {"version": 1, "list": entries}, 20
    for server in inner:
        server.always |= {BEAT: Hang(), HEALTH: Hang()}
    gate.plan(GRANT, Reply(201, lambda body: gate.authorization(body) | {"heartbeat": 1}))
    gate.plan(BEAT, Hang(), heartbeat_reply("pending", server="beta", retry_after=0.1))
    program = begin([gate.url])
    assert program.do("checkout 0 cad") == "checkout 0"
    wait_for(lambda: len(gate.calls(BEAT)) > 3)
    assert program.do("valid 0").startswith("valid 1")
    assert not any(server.calls(BEAT) for server in inner)


def test_offline_request_is_repeated(gate, claims):
    gate.plan("/v1/pool", DRAINING, BAD_GATEWAY)
    gate.always["/v1/pool"] = Reply(200, {"pool_key": "key"})
    gate.plan("/v1/offline", DRAINING, DRAINING)
    gate.always["/v1/offline"] = problem(409, "no_seats")
    assert claims([gate.url]).take_offline().code == NO_SEATS


@pytest.mark.parametrize("proxy", [PROXIES[0], pytest.param(PROXIES[1], marks=pytest.mark.soak)])
def test_real_pool_behind_a_real_load_balancer(proxy, claims, tmp_path):
    with closing(ServerPool(tmp_path / "pool", ttl_s=15, lease_s=SHORT_LEASE_S)) as pool:
        balancer = LoadBalancer(proxy, pool, tmp_path / proxy, prefix=PREFIX)
        balancer.configure_servers()
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 6, "cam": 1, "sim": 3})
        settings = {"token": pool.client, "ca_file": str(balancer.ca)}
        with balancer, closing(claims([balancer.url], **settings)) as program:
            assert program.take("cam", wait_ms=20_000).held
            waiter = claims([balancer.url], **settings)
            waiter.request("cam", wait_ms=120_000)
            assert waiter.next().event == QUEUED

            assert program.take_offline().code == program.return_offline().code == 0

            booking = {"id": "job", "features": {"sim": 3}, "wait": 20, "client": {"user": "ann"}}
            assert pool.ask(pool.leader(), "POST", "/v1/bookings", booking).status == 201
            step = claims([balancer.url], LICRAFT_BOOKING="job", user="ann", **settings)
            assert all(step.take("sim", seat, wait_ms=20_000).held for seat in range(3))
            step.close()

            drained = pool.followers()[0]
            assert pool.licraft("server", "drain", drained).returncode == 0
            assert all(program.take(seat=seat, wait_ms=20_000).held for seat in (1, 2, 3))
            assert pool.licraft("server", "undrain", drained).returncode == 0
            pool.wait_ready()

            pool.pause(hung := program.held(1).server)
            try:
                wait_until_renewed(program, pool.ttl_s, seats=range(4))
                assert program.held(1).server not in (hung, "")
                program.do("checkin", 0)
                assert waiter.held(wait_ms=60_000).held
            finally:
                pool.resume(hung)
            waiter.close()


def wait_until_renewed(program, ttl_s, seats):
    """Wait until every seat has been renewed by a heartbeat that was sent after this call."""
    began = time.monotonic()

    def is_renewed(seat):
        elapsed_s = time.monotonic() - began
        report = program.held(seat, wait_ms=0)
        assert report.held, report
        return report.left_ms / 1000 > ttl_s - elapsed_s

    wait_for(lambda: all(map(is_renewed, seats)), 60)
