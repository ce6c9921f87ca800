"""The C client (clients/c): scripted servers first, then real pools whose servers are killed.

The tests send commands to `clients/c/tests/commands.c`. That program is built with sanitizers,
which make it fail on memory leaks, invalid memory accesses and data races.
"""

import json
import os
import random
import re
import shutil
import signal
import ssl
import subprocess
import sys
import time
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from docs.page import File, steps
from integration.helpers.c_programs import (
    CAPTURE_TEXT,
    MEMORY,
    ROOT,
    SLICE_S,
    SOURCES,
    STRICT,
    THREADS,
    CProgram,
    build,
    build_once,
)
from integration.helpers.c_programs import begin_fixture as begin_fixture
from integration.helpers.c_programs import commands_fixture as commands_fixture
from integration.helpers.c_programs import reader_fixture as reader_fixture
from integration.helpers.client_fakes import FakePool, Hang, Lose, Reply
from integration.helpers.client_responses import (
    BEAT,
    CHECKIN,
    GRANT,
    heartbeat_reply,
    moved,
    problem,
)
from integration.helpers.client_responses import authority as authority
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.network.company_ca import CompanyCa
from support.polling import wait_for
from support.real.bound_licenses import bound_code, install, license_request
from support.real.processes import SHORT_LEASE_S

from licraft.licensing.keys import generate, public_text
from licraft.provisioning.certificate_authority import create_ca, issue_certificate

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate

NO_SEATS, UNKNOWN, NOT_PROVED, INVALID, UNAVAILABLE = 1, 2, 5, 6, 7


@pytest.fixture
def patient(pool, tmp_path_factory):
    """A program whose waiting requests never time out during a test."""
    built = build_once(
        tmp_path_factory.getbasetemp(), "tests/commands.c", *MEMORY, "-DSLICE_S=3600.0"
    )
    program = CProgram(built, pool.urls, "secret")
    yield program
    program.close()


def test_seat_is_checked_out_renewed_and_checked_in(pool, begin):
    pool.ttl = 1.5
    program = begin()
    assert program.do("checkout 0 cad 2 0") == "checkout 0"
    (request,) = pool.members[0].calls(GRANT)
    assert (request["feature"], request["count"], request["client"]["user"]) == ("cad", 2, "ann")
    assert "Bearer secret" in request["_head"]
    wait_for(lambda: len(pool.members[0].calls(BEAT)) > 3)
    assert program.do("valid 0").startswith("valid 1 1.")
    assert program.do("checkin 0") == "checkin 0"
    assert pool.members[0].granted == {}


def test_denial_reports_the_reason(pool, begin):
    pool.members[0].plan(GRANT, problem(409, "no_seats"), problem(404, "unknown_feature"))
    program = begin()
    assert program.do("checkout 0 cad") == f"checkout {NO_SEATS} says no_seats"
    assert program.do("checkout 0 cat") == f"checkout {UNKNOWN} says unknown_feature"
    assert program.do("checkout 0 cad 0").startswith(f"checkout {INVALID} count")
    assert program.do("valid 0").startswith("valid 0")


@pytest.mark.parametrize("wait_s", [0, 3600])
def test_another_server_grants_when_the_first_one_hangs(pool, patient, wait_s):
    """With a long wait, only the unanswered health check can make the client move on."""
    pool.members[0].always |= {GRANT: Hang(), "/healthz": Hang()}
    assert patient.do(f"checkout 0 cad 1 {wait_s}") == "checkout 0"
    wait_for(lambda: pool.members[0].calls("/healthz"))
    assert len(pool.members[1].granted) == 1


def test_a_waiter_that_changes_servers_stays_with_a_busy_one(pool, patient):
    alpha, beta, gamma = pool.members
    assert patient.do("checkout 1 cad") == "checkout 0"  # The response lists the servers.
    alpha.plan(GRANT, replace(problem(503, "draining"), after_s=2.1))
    beta.plan(GRANT, Reply(201, beta.authorization, after_s=1.5))
    beta.always["/healthz"] = Hang()
    assert patient.do("checkout 0 cad 1 3000") == "checkout 0"
    assert (len(beta.calls(GRANT)), gamma.calls(GRANT)) == (1, [])


def test_seat_ttl_starts_when_the_request_is_sent(pool, begin):
    pool.members[0].plan(GRANT, Reply(201, pool.members[0].authorization, after_s=1.1))
    program = begin()
    assert program.do("checkout 0 cad") == "checkout 0"
    assert float(program.do("valid 0").split()[2]) < pool.ttl - 1


def test_checkout_with_a_lost_response_is_retried_with_the_same_id(pool, begin):
    pool.members[0].plan(GRANT, Lose())
    program = begin()
    assert program.do("checkout 0 cad") == "checkout 0"
    first, again = pool.members[0].calls(GRANT)
    assert first["id"] == again["id"]
    assert len(pool.members[0].granted) == 1


def test_waiting_request_is_resent_and_keeps_its_queue_position(pool, begin):
    full = problem(409, "no_seats")
    full = Reply(full.status, full.body, after_s=SLICE_S)
    pool.members[0].plan(GRANT, full, full)
    program = begin()
    assert program.do("checkout 0 cad 1 9") == "checkout 0"
    asked = pool.members[0].calls(GRANT)
    assert len({request["id"] for request in asked}) == 1
    first, second, third = (request.get("waited") for request in asked)
    assert first is None
    assert SLICE_S <= second <= third - SLICE_S


def test_wait_for_a_quota_continues_after_each_slice(pool, begin):
    full = problem(403, "limit_reached")
    pool.members[0].plan(GRANT, *[Reply(full.status, full.body, after_s=SLICE_S)] * 2)
    program = begin()
    assert program.do("checkout 0 cad 1 9") == "checkout 0"
    pool.members[0].plan(GRANT, full)
    assert program.do("checkout 1 cad 1 9") != "checkout 1", "an immediate quota denial is final"


def test_closing_the_client_ends_a_wait_in_another_thread(pool, patient):
    for server in pool.members:
        server.always[GRANT] = Hang()
    patient.tell("wait")
    wait_for(lambda: pool.members[0].calls(GRANT))
    assert patient.do("close") == f"waited {UNAVAILABLE} the client is being closed"


def test_late_grant_is_renewed_before_the_application_gets_it(pool, begin):
    pool.ttl = 6
    server = pool.members[0]
    server.plan(GRANT, Reply(201, server.authorization, after_s=2.1))
    program = begin()
    assert program.do("checkout 0 cad 1 9") == "checkout 0"
    assert len(server.calls(BEAT)) == 1
    assert float(program.do("valid 0").split()[2]) > 4.5


def test_orphaned_grant_is_checked_in(pool, begin):
    pool.members[0].plan(GRANT, Lose(), Lose())
    pool.members[1].plan(GRANT, problem(409, "no_seats"))
    assert begin().do("checkout 0 cad").startswith(f"checkout {NO_SEATS}")
    wait_for(lambda: pool.members[0].calls(CHECKIN) and not pool.members[0].granted)


def test_failover_to_a_discovered_server_when_the_configured_one_is_down(pool, begin):
    pool.ttl = 3
    for other in pool.members[1:]:
        other.plan(
            BEAT, heartbeat_reply("confirm", down_index=-17), moved("adopted", other.name, 3.0)
        )
    program = begin(pool.urls[:1])
    assert program.do("checkout 0 cad") == "checkout 0"
    pool.members[0].stop()
    wait_for(lambda: len(pool.members[1].calls(BEAT)) > 3)
    asked, confirmed, renewed, *_ = pool.members[1].calls(BEAT)
    (id,) = confirmed["confirm"]
    assert (asked["confirm"], confirmed["confirm"][id]) == ({}, -17)  # Negative in a recovery.
    assert confirmed["tokens"] == asked["tokens"] != renewed["tokens"] == [f"{id}|beta|2"]
    assert program.do("valid 0").startswith("valid 1")


def test_failover_passes_over_a_server_that_accepts_no_connection(pool, begin):
    """Waiting for beta would take a quarter of the TTL. A slow response is still waited for."""
    pool.ttl = 120
    alpha, beta, gamma = pool.members
    alpha.plan(GRANT, Reply(201, lambda body: alpha.authorization(body) | {"heartbeat": 6}))
    gamma.plan(BEAT, Reply(200, moved("adopted", "gamma", 6.0).body, after_s=1.5))
    program = begin()
    assert program.do("checkout 0 cad") == "checkout 0"
    beta.vanish()
    alpha.stop()
    wait_for(lambda: len(gamma.calls(BEAT)) > 1)
    assert gamma.calls(BEAT)[1]["tokens"][0].endswith("|gamma|2")


@pytest.mark.soak
def test_failover_waits_for_a_slow_handshake_in_the_second_half_of_the_ttl(commands, tmp_path):
    files = CompanyCa(tmp_path).issue("server", "127.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    handshakes = []

    def delay_handshake(*_):
        handshakes.append(time.monotonic())
        time.sleep(3.0)  # longer than the connection timeout after one failure

    with (
        closing(FakePool(2, context)) as pool,
        closing(CProgram(commands, pool.urls[:1], ca=files.ca)) as program,
    ):
        pool.ttl = 24
        alpha, beta = pool.members
        alpha.always[BEAT] = heartbeat_reply("pending", retry_after=0.5)
        assert program.do("checkout 0 cad") == "checkout 0"
        time.sleep(pool.ttl / 2)  # The client's clock cannot be advanced.
        context.sni_callback = delay_handshake
        alpha.stop()
        wait_for(lambda: beta.calls(BEAT))
        assert len(handshakes) == 1


@pytest.mark.parametrize("lost", ["", "checkin"])
def test_lost_seat_is_reported_once(pool, begin, lost):
    pool.ttl = 1.5
    pool.members[0].always[BEAT] = heartbeat_reply("lost", code="removed")
    program = begin(lost=lost)
    assert program.do("checkout 0 cad") == "checkout 0"
    told = "lost: the seat of cad was lost: an administrator revoked the checkout"
    assert program.process.stdout.readline().strip() == told
    time.sleep(0.3)  # A second call would have come by then.
    if not lost:
        assert program.do("valid 0").startswith("valid 0")
    program.close()
    assert program.lost == []


def test_seat_lost_to_a_site_excess_names_that_cause(pool, begin):
    pool.ttl = 1.5
    pool.members[0].always[BEAT] = heartbeat_reply("lost", code="no_seats", cause="site_excess")
    program = begin()
    assert program.do("checkout 0 cad") == "checkout 0"
    assert "the site uses more seats" in program.process.stdout.readline()
    program.close()


def test_seat_expires_without_renewal_and_is_not_revived(pool, begin):
    pool.ttl = 1.5
    for server in pool.members:
        server.always[BEAT] = Hang()
    program = begin()
    began_s = time.monotonic()
    assert program.do("checkout 0 cad") == "checkout 0"
    expired_s = time.monotonic() + pool.ttl
    while True:
        # Read before the query, so that a slow response cannot fail the test.
        asked_s = time.monotonic()
        if program.do("valid 0").startswith("valid 0"):
            break
        assert asked_s < expired_s, "the seat is valid after its ttl"
        time.sleep(0.01)
    assert time.monotonic() - began_s > pool.ttl
    ended = program.do("valid 0")
    assert "no license server has renewed it" in ended
    for server in pool.members:
        server.always[BEAT] = None
    time.sleep(0.5)  # A heartbeat is due in this time, and could revive the seat.
    assert program.do("valid 0") == ended
    assert len(program.lost) == 1


def test_a_child_process_leaves_its_parent_s_seats_alone(pool, begin):
    program = begin()
    assert program.do("checkout 0 cad") == "checkout 0"
    assert program.do("fork 0") == "child 0 9 0 the seat belongs to the parent process"
    assert program.do("valid 0").startswith("valid 1")
    assert pool.members[0].calls(CHECKIN) == []


def test_subprocesses_inherit_no_connection(begin):
    program = begin()
    assert program.do("checkout 0 cad") == "checkout 0"
    assert program.do("start") == "started 0"


def test_process_suspended_past_the_ttl_loses_its_seat(pool, begin):
    pool.ttl = 1.5
    program = begin()
    assert program.do("checkout 0 cad") == "checkout 0"
    program.process.send_signal(signal.SIGSTOP)
    time.sleep(pool.ttl + 0.1)  # The seat expires while the process is stopped.
    program.process.send_signal(signal.SIGCONT)
    assert program.do("valid 0").startswith("valid 0")
    wait_for(lambda: pool.members[0].calls(CHECKIN))


def test_manual_mode_sends_heartbeats_only_on_request(pool, begin):
    pool.ttl = 1.5
    program = begin(by_hand=1)
    assert program.do("checkout 0 cad") == "checkout 0"
    time.sleep(0.6)  # A thread would have sent a heartbeat after a third of `ttl`.
    assert pool.members[0].calls(BEAT) == []
    assert float(program.do("heartbeat").split()[1]) <= 0.5
    assert len(pool.members[0].calls(BEAT)) == 1


def test_https_servers_are_verified_against_the_given_ca(commands, authority):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(authority)
    pool = FakePool(1, tls=context)
    try:
        trusting = CProgram(commands, pool.urls, ca=authority)
        assert trusting.do("checkout 0 cad") == "checkout 0"
        # Writing to a connection that has ended raises SIGPIPE with libcurl 7.65 and OpenSSL.
        pool.members[0].stop()
        time.sleep(0.2)  # Let the disconnect reach the program, which sees it on next use.
        pool.run(pool.members[0].start())
        assert trusting.do("checkout 1 cad") == "checkout 0"
        trusting.close()
        wary = CProgram(commands, pool.urls)
        assert wary.do("checkout 0 cad").startswith(f"checkout {UNAVAILABLE} no license server")
        wary.close()
    finally:
        pool.close()


def test_expired_ca_is_named_as_a_possible_cause(commands, tmp_path):
    now = datetime.now(UTC)
    old = create_ca("acme", now - timedelta(days=4000))
    shown = issue_certificate(old, "alpha", "127.0.0.1", now, https=True)
    (tmp_path / "ca.crt").write_text(old.cert)
    (tmp_path / "alpha.pem").write_text(shown.cert + shown.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "alpha.pem")
    pool = FakePool(1, tls=context)
    try:
        program = CProgram(commands, pool.urls, ca=tmp_path / "ca.crt")
        assert "certificate or this application's ca.crt has expired" in program.do(
            "checkout 0 cad"
        )
        program.close()
    finally:
        pool.close()


def test_libcurl_gets_the_right_trust_options(pool, authority, tmp_path):
    """Windows' native TLS requires a certificate revocation list, which a pool does not have. ¶
    Since version 8.21, libcurl also trusts the system's CAs unless another directory is configured.
    """
    program = build(tmp_path, "tests/options.c", "-rdynamic")
    said = subprocess.run([program, pool.urls[0], authority], **CAPTURE_TEXT)
    best_effort = 1 << 3  # CURLSSLOPT_REVOKE_BEST_EFFORT
    assert {*said.stdout.splitlines()} == {"folder /sys", f"options {best_effort}"}


@pytest.mark.parametrize("library", ["openssl", "sodium"])
def test_server_must_prove_its_license(make_pool, library, tmp_path):
    commands = build(tmp_path, "tests/commands.c", *MEMORY, proofs=library)
    pool = make_pool(servers=1, lease_s=SHORT_LEASE_S)
    (name,) = pool.names
    bound = bound_code(pool, license_request(pool, name)["pool_key"])
    install(pool, bound, bound_code(pool, None, "cam"), sequence=1, at=name)
    ours, others = tmp_path / "ours.pub", tmp_path / "others.pub"
    ours.write_text(public_text(pool.vendor.public))
    others.write_text(public_text(generate().public))
    program = CProgram(commands, list(pool.urls.values()), pool.client, key=ours)
    assert program.do("checkout 0 cad 2") == "checkout 0"
    assert program.do("checkout 1 cam").startswith(f"checkout {NOT_PROVED} no server proved")
    assert program.do("fill") == "filled 1", "it uses all descriptors"
    time.sleep(pool.ttl_s / 3)  # Only a heartbeat, which needs a proof too, now restores the time.
    wait_for(lambda: float(program.do("valid 0").split()[2]) > pool.ttl_s * 2 / 3)
    program.close()
    deceived = CProgram(commands, list(pool.urls.values()), pool.client, key=others)
    assert deceived.do("checkout 0 cad").startswith(f"checkout {NOT_PROVED}")
    deceived.close()
    assert pool.feature(name)["in_use"] == 0
    alerts = [c for c in pool.get(name, "/v1/pool")["concerns"] if c["code"] == "proof_failed"]
    assert [c["params"]["cause"] for c in alerts] == ["other_vendor", "unbound"]


def test_json_parser_agrees_with_python(reader):
    chance = random.Random(5)
    texts = ["", 'a"\\/\b\f\n\r\t\x1f', "\u00e9\u20ac\U0001f600", "\x7f\u2028"]
    texts += ["".join(chr(chance.randint(1, 0x7FF)) for _ in range(20)) for _ in range(200)]
    numbers = [0, -1, 60.0, 1e-3, 2.5e10, *(round(chance.uniform(0, 999), 3) for _ in texts)]
    sent = [
        {"more": [{}, [1]], "text": t, "number": n} for t, n in zip(texts, numbers, strict=False)
    ]
    for plain in (True, False):
        lines = "".join(json.dumps(body, ensure_ascii=plain) + "\n" for body in sent)
        said = subprocess.run([reader], input=lines, **CAPTURE_TEXT, check=True)
        read = [json.loads(line) for line in said.stdout.split("\n") if line]
        assert [text for text, _ in read] == [body["text"] for body in sent]
        assert [number for _, number in read] == pytest.approx([body["number"] for body in sent])


@pytest.mark.parametrize(
    ("result", "outcome"),
    [
        ({"status": "confirm", "down_index": 17}, "lost, not confirmed, given back"),
        ({"status": "renewed", "ttl": 60.0}, "lost, not confirmed, given back again"),
    ],
)
def test_late_heartbeat_response_does_not_revive_a_seat(reader, result, outcome):
    said = subprocess.run([reader, "answer", json.dumps(result)], **CAPTURE_TEXT, check=True)
    assert said.stdout.strip() == outcome
    said = subprocess.run([reader, "lapsed", json.dumps(result)], **CAPTURE_TEXT, check=True)
    assert said.stdout == "lapsed, not confirmed\n"


@pytest.mark.parametrize(("pool", "orders"), [("cd", "cdab abcd"), ("cba", "cba cba")])
def test_new_requests_return_to_the_first_pool_a_minute_after_its_failure(reader, pool, orders):
    servers = {"version": 1, "list": [{"name": n, "url": f"http://{n}:1"} for n in pool]}
    said = subprocess.run([reader, "return", json.dumps(servers)], **CAPTURE_TEXT)
    assert said.stdout.split() == orders.split(), said.stderr


@pytest.mark.parametrize(("shorter_s", "valid"), [(0, 1), (20, 0), (1_000_000, 0)])
def test_process_restored_from_a_checkpoint_loses_its_seat(reader, shorter_s, valid):
    """The elapsed time is unknown, so the seat may have been granted to another client."""
    said = subprocess.run([reader, "restart", str(shorter_s)], **CAPTURE_TEXT, check=True)
    assert said.stdout == f"1, then {valid}, and time goes on: 1\n"


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_fuzzed_responses_do_not_crash_the_client(reader, seed):
    read = subprocess.run([reader, str(seed), "10000"], **CAPTURE_TEXT)
    assert (read.returncode, read.stderr) == (0, ""), read.stderr[-3000:]


def test_documented_example_builds_and_runs(make_pool, commands, tmp_path):
    """The test of the docs page installs no packages, so it cannot compile the example."""
    page = (ROOT / "docs/sell/c.rst").read_text("utf-8")
    (program,) = [step for step in steps(page) if isinstance(step, File)]
    assert program.text == (SOURCES / "example.c").read_text("utf-8")
    (tmp_path / program.name).write_text(program.text, "utf-8")
    (tmp_path / "licraft").symlink_to(ROOT)
    pool = make_pool(servers=1)
    (name,) = pool.names
    install(pool, bound_code(pool, license_request(pool, name)["pool_key"]), sequence=1, at=name)
    (tmp_path / "pool").mkdir()
    (tmp_path / "pool/vendor.pub").write_text(public_text(pool.vendor.public))
    block = re.search(r"compile and run::\n\n((?:   .*\n)+)", page)
    assert block is not None
    where = f"export LICRAFT_SERVERS={pool.urls[name]} LICRAFT_TOKEN='{pool.client}\nolder-token'"
    run = ["sh", "-ec", re.sub("export .*", where, block[1])]
    done = subprocess.run(run, cwd=tmp_path, **CAPTURE_TEXT)
    assert (done.stdout, done.stderr) == ("walls\nroof\ndoor\n", "")
    assert pool.feature(name)["in_use"] == 0


@pytest.fixture(scope="module", name="library")
def library_fixture(commands, tmp_path_factory) -> Path:
    """A directory with the shared library. Skipped like `commands` if build tools are missing."""
    folder = tmp_path_factory.mktemp("library")
    command = ["cc", "-shared", "-fPIC", str(SOURCES / "licraft.c"), "-o", "liblicraft.so"]
    subprocess.run([*command, "-lcurl", "-lpthread"], cwd=folder, check=True)
    return folder


@pytest.mark.parametrize("name", ["example.cpp", "example.f90", "example.py"])
def test_other_languages_can_call_the_library(pool, library, name):
    run = [sys.executable, str(SOURCES / name)]
    if name != "example.py":
        compiler = shutil.which("c++" if name == "example.cpp" else "gfortran")
        if compiler is None:
            pytest.skip(f"there is no compiler for {name}")
        run = [f"./{name}.out"]
        sources = [str(SOURCES / name), "liblicraft.so", "-Wl,-rpath,.", "-o", *run]
        subprocess.run([compiler, "-Wall", *sources], cwd=library, check=True)
    known = os.environ | {"LICRAFT_SERVERS": ",".join(pool.urls)}
    for expected in ("working with a seat of cad\n", "no license: says no_seats\n"):
        done = subprocess.run(run, cwd=library, env=known, **CAPTURE_TEXT)
        assert done.stdout + done.stderr == expected
        pool.members[0].plan(GRANT, problem(409, "no_seats"))


@pytest.mark.soak
def test_c_client_compiles_for_windows(commands, tmp_path):
    compiler = shutil.which("x86_64-w64-mingw32-gcc")
    if compiler is None:
        pytest.skip("there is no MinGW: gcc-mingw-w64-x86-64")
    headers = subprocess.run(
        ["cc", "-E", "-"], input="#include <curl/curl.h>", **CAPTURE_TEXT
    ).stdout
    folder = re.search(r'"(/[^"]*/curl)/curl.h"', headers)
    assert folder is not None
    (tmp_path / "curl").symlink_to(folder[1])
    command = [compiler, *STRICT, f"-I{tmp_path}", "-fsyntax-only", str(SOURCES / "licraft.c")]
    assert subprocess.run(command, **CAPTURE_TEXT).stderr == ""


@pytest.mark.parametrize("sanitizers", [MEMORY, THREADS], ids=["memory", "threads"])
def test_no_seat_is_lost_or_overgranted_while_servers_are_killed(make_pool, tmp_path, sanitizers):
    """More threads than seats compete while the servers are killed one after another."""
    pool = make_pool({"cad": 12}, ttl_s=6.0, lease_s=SHORT_LEASE_S)
    crowd = build(tmp_path, "tests/crowd.c", *sanitizers)
    known = {"LICRAFT_SERVERS": ",".join(pool.urls.values()), "LICRAFT_TOKEN": pool.client}
    program = subprocess.Popen(
        [str(crowd), "20", "30", "1500"],
        env=os.environ | known,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    while program.poll() is None:
        for name in [pool.leader(), *pool.followers()]:
            pool.kill(name)
            time.sleep(3)  # Half of `ttl`, so this server's seats must fail over.
            pool.start(name)
            pool.wait_ready(name)
            time.sleep(1)  # Let clients use all servers briefly before the next kill.
    said, found = program.communicate()
    assert (program.returncode, found) == (0, ""), found[-6000:]
    assert re.fullmatch(r"\d{2,} taken, 12 at most, 0 lost, 0 failed\n", said), said
    wait_for(lambda: pool.feature(pool.leader())["in_use"] == 0)


@pytest.mark.sweep(1)
@pytest.mark.parametrize("sanitizers", [MEMORY, THREADS], ids=["memory", "threads"])
def test_no_seat_is_overgranted_when_requests_are_cancelled_at_random(
    make_pool, tmp_path, sanitizers
):
    """Twelve threads share five seats, and their process is suspended for longer than the ttl."""
    pool = make_pool({"cad": 5, "sim": 5}, ttl_s=4.0)
    hurry = build(tmp_path, "tests/hurry.c", *sanitizers)
    known = {"LICRAFT_SERVERS": ",".join(pool.urls.values()), "LICRAFT_TOKEN": pool.client}
    heard = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    program = subprocess.Popen([str(hurry), "20"], env=os.environ | known, **heard)
    for sent, seconds in (signal.SIGCONT, 6), (signal.SIGSTOP, pool.ttl_s + 1), (signal.SIGCONT, 0):
        program.send_signal(sent)
        time.sleep(seconds)  # Run for a while, then stay stopped until the seats expire.
    said, found = program.communicate()
    assert (program.returncode, found) == (0, ""), found[-6000:]
    assert re.fullmatch(r"\d{2,} granted, 5 at most\n", said), said
    wait_for(lambda: pool.feature(pool.leader())["in_use"] == 0, 30)
