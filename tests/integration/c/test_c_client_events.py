"""The C client's requests and events, on scripted servers: with each sanitizer, and for Windows."""

import getpass
import json
import os
import pwd
import signal
import socket
import time
from dataclasses import replace

import pytest
from integration.helpers.c_event_driver import (
    ASKED,
    CLOSED,
    ENDED,
    GRANTED,
    INVALID,
    LOST,
    NO_SEATS,
    NOTHING,
    QUEUED,
    REFUSED,
    RESUMED,
    WARNING,
)
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.c_event_driver import kind_fixture as kind_fixture
from integration.helpers.c_event_driver import wine_fixture as wine_fixture
from integration.helpers.client_fakes import FakePool, Hang, Lose, Reply
from integration.helpers.client_responses import (
    BEAT,
    CHECKIN,
    GRANT,
    heartbeat_reply,
    moved,
    problem,
)
from support.polling import wait_for

pytestmark = pytest.mark.gate

SEVERAL = "/v1/checkouts"


@pytest.fixture(name="pool")
def pool_fixture(request):
    """One server unless the test requests more, because clients fail over spuriously under CPU
    load.
    """
    pool = FakePool(getattr(request, "param", 1))
    yield pool
    pool.close()


def servers(count: int):
    return pytest.mark.parametrize("pool", [count], indirect=True)


def granting(server, **more) -> Reply:
    return Reply(201, lambda body: server.authorization(body) | more)


def granting_all(server, **wrong) -> Reply:
    def answer(body):
        wanted = sorted((body["features"] | wrong).items())
        asked = [{"id": f"{body['id']}.{f}", "feature": f, "count": n} for f, n in wanted]
        return {"authorizations": [server.authorization(each) for each in asked]}

    return Reply(201, answer)


def checked_in_tokens(server) -> set[str]:
    return {token for call in server.calls(CHECKIN) for token in call["tokens"]}


def suspend_process(program, seconds):
    program.process.send_signal(signal.SIGSTOP)
    time.sleep(seconds)  # The seat expires in the meantime.
    program.process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize(("task", "booking"), [("", "fluid.7"), ("12", None)])
def test_the_command_of_salloc_uses_its_jobs_booking(pool, claims, task, booking):
    program = claims(pool.urls, SLURM_CLUSTER_NAME="fluid", SLURM_JOB_ID="7", SLURM_TASK_PID=task)
    program.request(seat=5)
    assert program.next().event == GRANTED
    assert [body.get("booking") for body in pool.members[0].calls(GRANT)] == [booking]


def test_granted_request_exposes_license_details(pool, claims):
    server, options = pool.members[0], {"edition": 'gr\u00f6\u00dfer "x"'}
    told = {"version": "2026", "expires": "2027-01-04", "expires_in_days": 9, "options": options}
    server.plan(GRANT, granting(server, **told))
    program = claims(pool.urls, token="secret", project="bridge", LICRAFT_BOOKING="job7")
    program.request(seat=5, count=2, version="2025b")
    event = program.next()
    assert event[:4] == (GRANTED, 0, 1, 5)
    assert (event.ttl_ms, event.license_days, event.server) == (60_000, 9, "alpha")
    assert 0 < event.left_ms <= 60_000
    assert program.next(0).event == NOTHING
    (asked,) = server.calls(GRANT)
    assert (asked["count"], asked["version"], asked["booking"]) == (2, "2025b", "job7")
    assert asked["client"]["project"] == "bridge"
    assert "Bearer secret" in asked["_head"]
    names = "id", "version", "expires", "option.edition", "option.none", "until"
    texts = [asked["id"], "2026", "2027-01-04", options["edition"], None, None]
    assert [program.text(name, seat=5) for name in names] == texts
    assert json.loads(program.text("options", seat=5)) == options
    assert program.do("text", 5, "option.edition", 4) == "12\tgr", "whole characters"
    assert program.report("short", 5)[:6] == (GRANTED, 0, 1, 77, 0, 0)


def test_denial_reports_the_reason(pool, claims):
    pool.members[0].plan(GRANT, problem(409, "no_seats"))
    program = claims(pool.urls)
    refused = program.take()
    assert (*refused[:3], refused.text) == (REFUSED, NO_SEATS, 0, "says no_seats")
    assert program.next() == refused
    for features, fault in {
        " ": "no feature was specified",
        "=2": "missing feature name before `=`",
        "cad=0": "cad: expected a count of 1 to 1000000",
        "cad=2x": "cad: expected a count of 1 to 1000000",
        "cad, sim ,cad": "cad is listed twice",
        ",".join(f"f{n}" for n in range(101)): "more than 100 features were requested",
    }.items():
        refused = program.take(features)
        assert (refused.code, refused.text) == (INVALID, fault)


@pytest.mark.parametrize(
    ("name", "value", "fault"),
    [
        ("vendorkey", "x", "there is no setting `vendorkey`"),
        ("vendor_key", "", "vendor_key: "),
        ("grace", "soon", "grace: expected seconds, found `soon`"),
        ("ca_file", "none.pem", "ca_file none.pem: cannot be read"),
        ("servers", "", "no license server is configured"),
    ],
)
def test_invalid_setting_fails_requests_without_contacting_a_server(
    pool, claims, name, value, fault
):
    program = claims(pool.urls)
    program.do("set", name, value)
    refused = program.take()
    assert (refused.event, refused.code) == (REFUSED, INVALID)
    assert refused.text.startswith(fault)
    assert pool.members[0].requests == []


def test_user_and_host_names_come_from_the_system(pool, claims, kind):
    nameless = dict.fromkeys(("LOGNAME", "USER", "LNAME", "USERNAME"), "")
    for variables in (
        {"LOGNAME": "J\u00fcrgen \u674e"},
        {"LOGNAME": ""} if kind == "windows" else nameless,
    ):
        assert claims(pool.urls, **variables).take().held
    named, unnamed = (call["client"] for call in pool.members[0].calls(GRANT))
    assert named["user"] == "J\u00fcrgen \u674e"
    assert unnamed["user"] == (
        getpass.getuser() if kind == "windows" else pwd.getpwuid(os.getuid()).pw_name
    )
    assert socket.gethostname().lower().startswith(named["host"].lower())
    assert named["host"]


def test_warning_event_while_no_server_renews_the_seat(pool, claims):
    (server,) = pool.members
    server.always[GRANT] = granting(server, ttl=10, heartbeat=0.5)
    program = claims(pool.urls)
    assert program.take().held
    server.always[BEAT] = problem(503, "no_quorum")
    assert program.until(WARNING) == [GRANTED, WARNING]
    assert program.held().text.startswith("no license server has renewed the seat of cad")
    server.always[BEAT] = None
    assert program.next()[:3] == (RESUMED, 0, 1)


def test_unrenewed_seat_expires_on_time(pool, claims):
    pool.ttl = 2.5
    program = claims(pool.urls)
    assert program.take().held
    pool.members[0].always[BEAT] = Hang()
    over_s = time.monotonic() + pool.ttl + 0.016  # The clock of Windows advances in such steps.
    assert program.until(WARNING) == [GRANTED, WARNING]
    assert program.held().left_ms / 1000 <= pool.ttl / 2
    time.sleep(max(0, over_s - time.monotonic()))  # The last successful renewal has now expired.
    assert program.held()[:3] == (ENDED, LOST, 0)
    assert program.until(ENDED) == [ENDED]


@servers(2)
def test_seat_reports_its_current_server(pool, claims):
    pool.members[0].always[GRANT] = granting(pool.members[0], ttl=20, heartbeat=1)
    pool.members[1].always[BEAT] = moved("adopted", "beta", 30.0)
    program = claims(pool.urls)
    assert program.take().server == "alpha"
    pool.members[0].stop()
    wait_for(lambda: program.held().server == "beta")
    assert (program.held().held, program.held().ttl_ms) == (1, 30_000)


def test_after_sleep_the_seat_is_reacquired_and_the_old_one_is_never_used(pool, claims):
    pool.ttl = 2.5
    (server,) = pool.members
    program = claims(pool.urls)
    assert program.take(count=2).held
    old = server.granted[program.text("id")]
    server.always[GRANT] = replace(granting(server, ttl=60, heartbeat=20), after_s=0.3)
    suspend_process(program, pool.ttl + 0.1)
    awake = program.held(wait_ms=0)
    assert not awake.held or awake.ttl_ms == 60_000
    anew = program.held()
    assert anew.held, "the call waits for the response"
    assert anew.left_ms <= 59_720, "the new ttl starts when the request is sent"
    assert program.until(RESUMED) == [GRANTED, WARNING, RESUMED]
    again = server.calls(GRANT)[-1]
    assert (again["instead_of"], again["count"]) == (old["token"], 2)
    assert program.text("id") == again["id"] != old["id"]
    wait_for(lambda: checked_in_tokens(server) == {old["token"]})


def test_expired_seat_is_reacquired_during_the_grace_period(pool, claims):
    pool.ttl = 1.5
    (server,) = pool.members
    program = claims(pool.urls, grace="30")
    assert program.take().held
    server.always |= {GRANT: problem(409, "no_seats"), BEAT: problem(503, "no_quorum")}
    assert program.until(ENDED) == [GRANTED, WARNING, ENDED]
    assert program.held().text.endswith(", and the seat could not be reacquired: says no_seats")
    again = server.calls(GRANT)[-1]
    assert "instead_of" in again
    assert again["wait"] > 20


def test_several_features_are_held_and_lost_together(pool, claims):
    pool.ttl = 3
    server = pool.members[0]
    server.always[SEVERAL] = granting_all(server)
    program = claims(pool.urls)
    assert program.take("sim = 3, cad", count=2).held
    (asked,) = server.calls(SEVERAL)
    assert asked["features"] == {"sim": 3, "cad": 2}
    ids = [program.text("id", feature) for feature in ("cad", "sim", "cam")]
    assert ids == [f"{asked['id']}.cad", f"{asked['id']}.sim", None]

    def answer(body):
        said = {
            ids[0]: {"status": "renewed", "ttl": 3},
            ids[1]: {"status": "lost", "code": "removed"},
        }
        return {"results": [said[token.split("|")[0]] for token in body["tokens"]]}

    server.always[BEAT] = Reply(200, answer)
    assert program.until(ENDED)[-1] == ENDED
    assert program.held().text == "the seat of sim was lost: an administrator revoked the checkout"
    wait_for(lambda: checked_in_tokens(server) == {f"{id}|alpha|1" for id in ids[:2]})


@servers(3)
def test_orphaned_multi_feature_grants_are_checked_in(pool, claims):
    lossy, wrong, good = pool.members
    lossy.plan(SEVERAL, Lose(), Lose(), granting_all(lossy))
    wrong.always[SEVERAL], good.always[SEVERAL] = granting_all(wrong, sim=1), granting_all(good)
    program = claims(pool.urls)
    assert program.take("cad,sim=2", wait_ms=20_000).server == "gamma"
    assert program.do("checkin", 0) == "0"
    wait_for(lambda: [len(checked_in_tokens(server)) for server in pool.members] == [2, 2, 2])


def test_waiting_request_reports_its_queue_position_and_can_be_cancelled(pool, claims):
    server, places = pool.members[0], [3, 5]

    def queue(_):
        return {"waiting": [{"feature": "cad", "place": place} for place in places]}

    server.always |= {GRANT: Hang(), "/v1/queue": Reply(200, queue)}
    program = claims(pool.urls)
    for seat in (0, 1):
        program.request(seat=seat, wait_ms=-1)
    events = sorted(
        (event.tag, event.event, event.place) for event in (program.next(), program.next())
    )
    assert events == [(0, QUEUED, 3), (1, QUEUED, 5)]
    assert program.held(wait_ms=0).text == "waiting for cad, at position 3 in the queue"
    assert server.calls("/v1/queue")[0]["_target"].endswith(server.calls(GRANT)[0]["client"]["id"])
    places[0] = 1
    assert (program.next().place, program.next(0).event) == (1, NOTHING)
    server.always[GRANT] = None
    program.do("release", 0)
    wait_for(lambda: len(checked_in_tokens(server)) == 1)  # It might have been granted just then.
    assert server.granted == {}


def test_idle_seat_is_reported_and_triggers_a_warning(pool, claims):
    pool.ttl = 10
    server = pool.members[0]
    server.plan(GRANT, granting(server, idle_after=50, heartbeat=0.5))
    program = claims(pool.urls)
    assert program.take().held
    assert program.take("sim", seat=1).held
    assert program.do("idle", 1, 1) == "-1"
    assert 40_000 < int(program.do("idle", 0, 1)) <= 50_000
    assert program.until(WARNING)[-1] == WARNING
    assert "is idle" in program.held().text
    assert program.do("idle", 0, 0) == "-1"
    assert program.next().event == RESUMED
    program.do("idle", 0, 1)
    wait_for(lambda: any(max(call.get("idle", [0])) > 0 for call in server.calls(BEAT)))
    told = next(call for call in reversed(server.calls(BEAT)) if "idle" in call)
    assert len(told["idle"]) == len(told["tokens"])
    server.always[BEAT] = heartbeat_reply("lost", code="idle")
    wait_for(lambda: program.held().text.endswith("the seat was idle for too long"))


def test_idle_timeout_from_a_heartbeat_applies_to_a_seat_that_is_already_idle(pool, claims):
    server = pool.members[0]
    server.plan(GRANT, granting(server, heartbeat=0.1))
    program = claims(pool.urls)
    assert program.take().held
    assert program.do("idle", 0, 1) == "-1"
    server.plan(BEAT, heartbeat_reply("renewed", idle_after=50))
    assert program.until(WARNING) == [GRANTED, WARNING]
    wait_for(lambda: sum("idle" in call for call in server.calls(BEAT)) > 1)


def test_release_request_is_reported_once_on_one_line_and_keeps_the_warning(pool, claims):
    server = pool.members[0]
    server.plan(GRANT, granting(server, idle_after=50, heartbeat=0.1))
    program = claims(pool.urls)
    assert program.take().held
    assert program.text("ask") is None
    program.do("idle", 0, 1)
    server.always[BEAT] = heartbeat_reply(
        "renewed", ask={"id": "1", "by": "yuri", "note": "a\x1b[2J\nb"}
    )
    assert program.until(WARNING) == [GRANTED, WARNING]
    asked, line = program.next(), "yuri is asking for your seat of cad: a [2J b"
    assert (asked.event, asked.held, asked.text) == (ASKED, 1, line)
    assert (program.held().event, program.text("ask")) == (WARNING, line)
    heard = len(server.calls(BEAT))
    wait_for(lambda: len(server.calls(BEAT)) > heard + 1)
    assert program.next(0).event == NOTHING
    longest = {"id": "2", "by": "\U0001f3e0" * 64, "note": "\U0001f3e0" * 200}
    server.always[BEAT] = heartbeat_reply("renewed", ask=longest)
    assert program.next().text.startswith(
        f"{longest['by']} is asking for your seat of cad: \U0001f3e0"
    )


def test_time_limit_is_announced_as_a_release_request_and_ends_the_seat(pool, claims):
    server = pool.members[0]
    server.plan(GRANT, granting(server, heartbeat=0.1))
    program = claims(pool.urls)
    assert program.take().held
    warning = {"id": "1", "by": "The license policy", "note": "5m left", "cause": "time_limit"}
    server.always[BEAT] = heartbeat_reply("renewed", ask=warning)
    assert program.until(ASKED) == [GRANTED, ASKED]
    assert program.text("ask") == "time limit for the seat of cad: 5m left"
    server.always[BEAT] = heartbeat_reply("lost", code="time_limit")
    assert program.until(ENDED) == [ENDED]
    assert "reached the time limit" in program.held().text


def test_a_loss_is_confirmed_before_the_next_checkout(pool, claims):
    server = pool.members[0]
    server.plan(GRANT, granting(server, heartbeat=0.1))
    server.plan(BEAT, heartbeat_reply("lost", code="time_limit"))
    program = claims(pool.urls)
    program.request()
    assert program.until(ENDED) == [GRANTED, ENDED]
    assert program.take(seat=1).held
    (confirmation,) = server.calls(CHECKIN)
    assert confirmation["tokens"] == server.calls(BEAT)[0]["tokens"]


def test_unread_events_are_bounded(pool, claims):
    pool.members[0].plan(GRANT, granting(pool.members[0], idle_after=50))
    program = claims(pool.urls)
    assert program.take().held
    for turn in range(41):
        program.do("idle", 0, 1 - turn % 2)
    events = list(iter(lambda: program.next(0).event, NOTHING))
    assert events == [GRANTED, *[WARNING, RESUMED] * 3, WARNING]


@pytest.mark.parametrize("kind", ["memory", "threads"])  # On Windows the program starts no threads.
def test_threads_that_wait_are_woken(pool, claims, kind):
    pool.members[0].always[GRANT] = Hang()
    program = claims(pool.urls)
    program.do("wait"), program.do("wake")
    assert program.report("join").event == NOTHING
    program.request(wait_ms=-1)
    program.do("wait", 0), program.do("checkin", 0)
    assert program.report("join")[:3] == (ENDED, INVALID, 0)
    pool.members[0].always[GRANT] = None
    program.do("wait"), program.do("close")
    assert program.report("join").event == CLOSED


def test_handles_are_freed_in_any_order(pool, claims):
    program = claims(pool.urls)
    for seat in range(20):
        program.request(seat=seat)
    assert all(program.held(seat).held for seat in range(20))
    program.do("release", 0), program.do("release", 0)
    wait_for(lambda: len(pool.members[0].granted) == 19)
    program.do("release", 1), program.do("close"), program.do("close")
    assert pool.members[0].granted == {}
    assert program.held(2)[:3] == (ENDED, INVALID, 0)
    assert (program.do("checkin", 2), program.text("id", seat=3)) == ("0", None)
    assert (program.next().event, program.do("request", 0, "cad", 1, 0)) == (CLOSED, "0")
