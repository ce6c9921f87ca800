"""A C client's checkout whose server or connection fails, against scripted servers."""

import json
import ssl
import time

import pytest
from integration.helpers.c_programs import LOAD_CURL_AT_RUNTIME, MEMORY, CProgram, build_once
from integration.helpers.client_fakes import Hang, Lose, Reply, drop_all
from integration.helpers.client_responses import BEAT, CHECKIN, GRANT, RETRY_REFUSED
from integration.helpers.client_responses import authority as authority
from integration.helpers.client_responses import pool_fixture as pool_fixture
from integration.helpers.client_responses import tls_pool as tls_pool
from support.external.tinyproxy import run_tinyproxy
from support.polling import wait_for

pytestmark = pytest.mark.gate

HEALTH = "/healthz"
WAIT = "checkout 0 cad 1 3000"
WATCH_S = 0.3


@pytest.fixture(name="begin")
def begin_fixture(pool, tmp_path_factory):
    """Starts programs whose long polls outlast a test, so that only the watch can end them."""
    begun = []

    def begin(urls=None, *flags, **settings):
        times = "-DSLICE_S=3600.0", f"-DWATCH_S={WATCH_S}"
        built = build_once(
            tmp_path_factory.getbasetemp(), "tests/commands.c", *MEMORY, *times, *flags
        )
        begun.append(CProgram(built, urls or pool.urls, "secret", **settings))
        return begun[-1]

    yield begin
    for program in begun:
        program.close()


def list_servers(pool, version, failed=(), url=None, state="down"):
    entries = [
        {"name": s.name, "url": url or s.url, "state": state if s in failed else "up"}
        for s in pool.members
    ]
    pool.servers = lambda: {"version": version, "list": entries}


def count_list_requests(server):
    """Return a list that grows with each request for the server list that `server` answers."""
    answered, write = [], server._write

    def counting_write(writer, status, body, headers):
        if isinstance(body, dict) and body.get("results") == []:
            answered.append(body)
        write(writer, status, body, headers)

    server._write = counting_write
    return answered


def freeze(server):
    """Stop responding. The kernel still accepts connections and data."""
    server._write = lambda *_: None


def cut_connections(server):
    """Make the open connections go silent, as after a change of the client's address."""

    async def cut():
        for writer in server.writers:
            drop_all(writer.get_extra_info("socket").fileno())

    server.pool.run(cut())


def start_waiting(program, server):
    """Queue a request at `server`, and return it once the client has begun to watch the server."""
    answered = count_list_requests(server)
    server.plan(GRANT, Hang())
    program.tell(WAIT)
    wait_for(lambda: server.calls(HEALTH) and len(answered) > 2)
    (request,) = server.calls(GRANT)
    return request


def test_waiter_leaves_a_frozen_server_when_the_pool_lists_it_as_down(pool, begin):
    alpha, beta, gamma = pool.members
    program = begin()
    first = start_waiting(program, alpha)
    answers = [count_list_requests(server) for server in (beta, gamma)]
    freeze(alpha)
    wait_for(lambda: sum(map(len, answers)) > 3)
    assert not beta.calls(GRANT) + gamma.calls(GRANT), "it may only be busy"
    list_servers(pool, 2, failed=[alpha])
    (second,) = wait_for(lambda: beta.calls(GRANT) + gamma.calls(GRANT))
    assert (second["id"], second["retry"]) == (first["id"], True)
    assert program.line() == "checkout 0"
    program.close()
    assert len(alpha.calls(GRANT)) == 1, "no cleanup repeats the ID that the application kept"


def test_waiter_leaves_a_server_that_only_its_peers_can_reach(pool, begin):
    alpha, beta, gamma = pool.members
    program = begin()
    first = start_waiting(program, alpha)
    alpha.vanish()
    (second,) = wait_for(lambda: beta.calls(GRANT) + gamma.calls(GRANT))
    assert (second["id"], second["retry"]) == (first["id"], True)
    assert program.line() == "checkout 0"


def test_waiter_leaves_a_server_that_its_proxy_cannot_reach(pool, begin, tmp_path, monkeypatch):
    """The proxy accepts every connection, so the server only seems silent."""
    alpha, beta, gamma = pool.members
    with run_tinyproxy(tmp_path) as proxy:
        monkeypatch.setenv("LICRAFT_PROXY", proxy.url)
        program = begin()
        first = start_waiting(program, alpha)
        freeze(alpha)
        (second,) = wait_for(lambda: beta.calls(GRANT) + gamma.calls(GRANT))
        assert (second["id"], second["retry"]) == (first["id"], True)
        assert program.line() == "checkout 0"
        program.close()


@pytest.mark.parametrize("flags", [(), (LOAD_CURL_AT_RUNTIME,)], ids=["libcurl", "sockets"])
def test_waiter_finds_the_seat_that_was_granted_to_its_dead_connection(pool, begin, flags):
    alpha = pool.members[0]
    program = begin(None, *flags)
    first = start_waiting(program, alpha)
    alpha.granted[first["id"]] = alpha.authorization(first)
    cut_connections(alpha)
    wait_for(lambda: sum(len(server.calls(GRANT)) for server in pool.members) > 1)
    assert program.line() == "checkout 0"
    assert {id for server in pool.members for id in server.granted} == {first["id"]}


def test_waiter_behind_a_load_balancer_retries_once_for_each_failed_server(pool, begin):
    gate = pool.members[0]
    list_servers(pool, 1, url=gate.url)
    gate.always["/v1/queue"] = Reply(200, {"waiting": [{"feature": "cad", "place": 1}]})
    program = begin([gate.url])
    first = start_waiting(program, gate)
    gate.plan(GRANT, Hang())
    list_servers(pool, 2, failed=pool.members[1:2], url=gate.url)
    wait_for(lambda: len(gate.calls(GRANT)) == 2)
    answered = count_list_requests(gate)
    wait_for(lambda: len(answered) > 2)
    assert len(gate.calls(GRANT)) == 2
    list_servers(pool, 3, failed=pool.members[1:], url=gate.url)
    wait_for(lambda: gate.granted)
    assert (program.line(), list(gate.granted)) == ("checkout 0", [first["id"]])


def test_seat_of_a_server_too_busy_for_its_health_check_is_freed_for_the_waiter(pool, begin):
    alpha, beta, gamma = pool.members

    def grant(body):
        return alpha.granted.setdefault(body["id"], alpha.authorization(body))

    alpha.plan(GRANT, Reply(201, grant, after_s=5))
    alpha.always[HEALTH] = beta.always[GRANT] = gamma.always[GRANT] = Hang()
    begin().tell("wait")
    wait_for(lambda: alpha.calls(CHECKIN))
    (waiting,) = wait_for(lambda: beta.calls(GRANT) + gamma.calls(GRANT))
    assert waiting["id"] != alpha.calls(GRANT)[0]["id"], "the checkin has ended that ID"
    for server in (beta, gamma):
        server.always.clear()


def test_duplicate_of_the_kept_seat_is_not_checked_in(pool, begin):
    """The checkin would mark the ID as ended, and the next failover would revoke the seat."""
    alpha, beta, _ = pool.members
    alpha.plan(GRANT, Lose(), Lose())
    program = begin()
    assert program.do("checkout 0 cad") == "checkout 0"
    assert (list(beta.granted), beta.calls(GRANT)[0]["retry"]) == (list(alpha.granted), True)
    program.close()  # This runs the pending cleanups.
    assert (len(alpha.calls(GRANT)), alpha.calls(CHECKIN)) == (2, [])


def test_server_of_the_kept_seat_is_asked_once_to_end_the_duplicate(pool, begin):
    alpha, beta, _ = pool.members
    alpha.plan(GRANT, Lose(), Lose())
    pool.ttl = 9.0
    program = begin()
    assert program.do("checkout 0 cad") == program.do("checkout 1 sim") == "checkout 0"
    wait_for(lambda: beta.reports)
    # Closing repeats a report whose response is still unread. It is read before the next heartbeat.
    beats = len(beta.calls(BEAT))
    wait_for(lambda: len(beta.calls(BEAT)) > beats)
    tokens = {each["feature"]: each["token"] for each in beta.granted.values()}
    program.close()
    (kept,), (returned,) = beta.reports, beta.calls(CHECKIN)
    assert (kept["tokens"], kept["keep"]) == ([], [tokens["cad"]])
    assert (sorted(returned["tokens"]), alpha.calls(CHECKIN)) == (sorted(tokens.values()), [])


@pytest.mark.parametrize("by_hand", [0, 1])
def test_program_that_exits_during_a_stall_reports_its_abandoned_ids(pool, begin, by_hand):
    alpha, beta, gamma = pool.members
    alpha.always[HEALTH] = alpha.always[GRANT] = Hang()
    program = begin(by_hand=by_hand)
    assert program.do("checkout 0 cad") == "checkout 0"
    program.close()
    ids = {call["id"] for server in pool.members for call in server.calls(GRANT)}
    assert len(ids) > 1
    assert ids <= set((beta.reports + gamma.reports)[0]["abandoned"])


def test_checkin_of_an_old_record_replaces_the_first_round(pool, begin, tmp_path, monkeypatch):
    """Each request that a silent server gets costs the application a timeout."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    alpha = pool.members[0]
    pool.ttl, pool.servers = 600.0, dict
    alpha.always[CHECKIN] = Reply(200, {"released": [], "unknown": ["alpha-1"]})
    program = begin([alpha.url])
    assert program.do("checkout 0 cad") == "checkout 0"
    program.close()
    (record,) = tmp_path.glob("**/*.json")
    record.write_text(json.dumps(json.loads(record.read_text()) | {"exchange_until": 0}))
    alpha.requests.clear()
    freeze(alpha)
    assert begin([alpha.url], by_hand=1).do("checkout 0 cad") != "checkout 0"
    assert len(alpha.calls(GRANT)) == 1
    assert 0 < len(alpha.calls(CHECKIN)) <= 2
    del alpha._write


@pytest.mark.soak
def test_duplicate_is_checked_in_after_a_stall_of_over_a_minute(pool, begin):
    alpha = pool.members[0]
    pool.ttl = 600.0
    alpha.always[HEALTH] = alpha.always[GRANT] = Hang()
    assert begin().do("checkout 0 cad") == "checkout 0"
    time.sleep(70)  # The stall outlasts a minute, when earlier clients gave up.
    alpha.always.clear()
    wait_for(lambda: alpha.calls(CHECKIN) and not alpha.granted)


def test_refused_retry_gets_a_new_id_so_that_the_lost_grant_can_be_checked_in(pool, begin):
    alpha, beta, _ = pool.members
    alpha.plan(GRANT, Lose(), Lose())
    beta.plan(GRANT, RETRY_REFUSED)
    assert begin().do("checkout 0 cad") == "checkout 0"
    wait_for(lambda: alpha.calls(CHECKIN) and not alpha.granted)
    assert alpha.calls(GRANT)[0]["id"] not in beta.granted


def test_single_url_that_refuses_some_connections_is_tried_again(tls_pool, authority, begin):
    """A handshake is refused, because a listening socket cannot refuse an exact number of times."""
    refusals = [ssl.ALERT_DESCRIPTION_HANDSHAKE_FAILURE] * 3
    tls_pool.tls.sni_callback = lambda *_: refusals.pop() if refusals else None
    assert begin(tls_pool.urls, ca=authority).do("checkout 0 cad") == "checkout 0"
    (request,) = tls_pool.members[0].calls(GRANT)
    assert (refusals, request.get("retry")) == ([], None)


def test_checkin_at_exit_tries_its_own_server_once_more(pool, begin):
    alpha, *others = pool.members
    for server in others:
        server.stop()
    program = begin()
    assert program.do("checkout 0 cad") == "checkout 0"
    alpha.plan(CHECKIN, Reply(502))
    program.close()
    assert alpha.granted == {}


def test_heartbeat_fails_over_to_a_drained_server_at_once(pool, begin):
    alpha, beta, _ = pool.members
    pool.ttl = 20
    list_servers(pool, 1, failed=pool.members[1:], state="draining")
    alpha.plan(GRANT, Reply(201, lambda body: alpha.authorization(body) | {"heartbeat": 1}))
    alpha.plan(BEAT, Reply(502))
    assert begin().do("checkout 0 cad") == "checkout 0"
    wait_for(lambda: beta.calls(BEAT) or len(alpha.calls(BEAT)) > 1)
    assert beta.calls(BEAT)
