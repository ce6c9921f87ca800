"""A short-lived command sends its first request itself, and imports the full client only if
needed.
"""

import os
import signal
import subprocess
import sys

import pytest
from integration.helpers.client_fakes import Hang, Lose, Reply
from integration.helpers.client_responses import BEAT, CHECKIN, GRANT, problem
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.real.short_commands import run

HEAVY = {"asyncio", "ssl", "h11", "licraft.client", "http.client", "email", "rich", "yaml"}


@pytest.mark.parametrize("wait", [(), ("--wait", "1h")])
def test_exec_loads_no_client_for_a_short_command(pool, wait):
    status, modules = run(pool, "exec", "cad", *wait, "--", "sh", "-c", "exit 3")
    assert status == 3
    assert "licraft.cli.exec.seats" in modules
    assert not modules & {*HEAVY, "msgspec"}
    alpha = pool.members[0]
    assert (len(alpha.calls(GRANT)), len(alpha.calls(CHECKIN)), alpha.granted) == (1, 1, {})


def test_the_first_request_of_exec_does_not_stay_in_the_queue_behind_a_proxy(pool):
    """Otherwise it would be listed beside the client's request, and later get an unused seat."""
    assert run(pool, "exec", "cad", "--wait", "1h", "--", "true")[0] == 0
    (first,) = pool.members[0].calls(GRANT)
    assert 0 < first["wait"] <= 2


def test_free_loads_no_client(pool):
    check = {"feature": "cad", "count": 1, "granted": True, "unused": 7, "waiting": 0}
    for server in pool.members:
        server.always["/v1/features/cad/check"] = Reply(200, check)
    status, modules = run(pool, "free", "cad")
    assert status == 0
    assert not modules & {*HEAVY, "msgspec"}


def test_short_command_sends_its_project(pool):
    for project in ("", "apollo"):
        status, modules = run(pool, "exec", "cad", "--", "true", project=project)
        assert (status, "licraft.client" in modules) == (0, False)
    without, told = (wish["client"] for wish in pool.members[0].calls(GRANT))
    assert "project" not in without
    assert told["project"] == "apollo"


def test_full_client_takes_over_for_a_long_running_command(pool):
    # The command ends between two heartbeats: a renewal that crosses the checkin is checked in too.
    pool.ttl = 36.0
    status, modules = run(pool, "exec", "cad", "--", "sleep", "17", alone_s=0.9)
    assert status == 0
    assert "licraft.client" in modules
    alpha = pool.members[0]
    assert alpha.calls(BEAT)
    assert (len(alpha.calls(GRANT)), len(alpha.calls(CHECKIN)), alpha.granted) == (1, 1, {})


@pytest.mark.parametrize("wait", [(), ("--wait", "60")])
@pytest.mark.parametrize("answer", [Lose(), Hang(), Reply(201, b"<html>")], ids=str)
def test_retry_after_a_lost_response_does_not_check_out_twice(pool, answer, wait):
    alpha = pool.members[0]
    alpha.plan(GRANT, answer)
    pool.finds_retries = True
    status, _ = run(pool, "exec", "cad", *wait, "--", "true")
    assert status == 0
    first, *more = [(wish["id"], wish["client"]) for wish in alpha.calls(GRANT)]
    assert more
    assert all(again == first for again in more)
    assert [server.granted for server in pool.members] == [{}, {}, {}]


def test_exec_abandons_the_id_that_it_sent_to_a_hung_server(pool):
    alpha, beta, _ = pool.members
    alpha.plan(GRANT, Hang(), Hang(), Hang())
    alpha.always["/healthz"] = Hang()
    assert run(pool, "exec", "cad", "--", "true")[0] == 0
    (sent,) = {wish["id"] for wish in alpha.calls(GRANT)}
    (retry,) = beta.calls(GRANT)
    # With another ID, a grant of the last seat at alpha would cause a denial at beta.
    assert (retry["id"], retry["retry"]) == (sent, True)
    assert beta.reports == [{"tokens": [], "keep": [f"{sent}|beta|1"], "abandoned": [sent]}]


def test_denied_request_is_not_retried(pool):
    alpha = pool.members[0]
    alpha.plan(GRANT, problem(409, "no_seats"))
    status, _ = run(pool, "exec", "cad", "--", "true")
    assert status == 1
    assert len(alpha.calls(GRANT)) == 1


def test_denied_request_waits_if_asked_to(pool):
    alpha = pool.members[0]
    alpha.plan(GRANT, problem(409, "no_seats"))
    assert run(pool, "exec", "cad", "--wait", "60", "--", "true")[0] == 0
    first, *more = [wish["id"] for wish in alpha.calls(GRANT)]
    assert set(more) <= {first}


def test_exec_fails_over_to_the_next_server(pool):
    alpha, beta, _ = pool.members
    alpha.plan(GRANT, *[problem(503, "no_quorum")] * 2)
    assert run(pool, "exec", "cad", "--", "true")[0] == 0
    alpha.vanish()
    assert run(pool, "exec", "cad", "--", "true")[0] == 0
    assert len(beta.calls(GRANT)) == 2


def test_checkin_fails_over_to_the_next_server(pool):
    alpha, beta, _ = pool.members
    alpha.always[CHECKIN] = problem(503, "no_quorum")
    assert run(pool, "exec", "cad", "--", "true")[0] == 0
    assert beta.calls(CHECKIN)[0]["tokens"] == alpha.calls(CHECKIN)[0]["tokens"]


CTRL_C_DURING_AN_IMPORT = """
import os, signal, sys
sys.addaudithook(
    lambda event, what: (event, *what[:1]) == ("import", "click.types")
    and os.kill(os.getpid(), signal.SIGINT)
)
from licraft.__main__ import main
main()
"""


def test_ctrl_c_while_exec_loads_the_client_ends_it_cleanly(pool):
    for server in pool.members:
        server.always[GRANT] = problem(409, "no_seats")
    command = [sys.executable, "-c", CTRL_C_DURING_AN_IMPORT, "exec", "cad", "--", "true"]
    environ = {
        "LICRAFT_SERVERS": ",".join(pool.urls),
        "XDG_CONFIG_HOME": os.environ["XDG_CONFIG_HOME"],
    }
    done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
    assert (done.returncode, "Traceback" in done.stderr) == (128 + signal.SIGINT, False)
