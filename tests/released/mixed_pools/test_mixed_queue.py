"""Requests wait and programs share a seat while a pool of real servers is upgraded."""

import subprocess
from contextlib import ExitStack
from functools import partial

import pytest
from support.real.processes import wait_for

from licraft.client import Client
from released.upgrade_fixtures import PATIENCE_S, SEATS, pool, python, run

__all__ = ["pool", "python"]

RELEASES = [
    pytest.param("94bd2dce", marks=pytest.mark.gate),
    pytest.param("1d774c8", marks=pytest.mark.soak),
]
POLICY = "number: 1\nrules:\n- limit: cad\n  for: farm\n  each: 1\n"

FRAME = """
import sys
from licraft.client import Client

token, *urls = sys.argv[1:]
with Client(urls, token, host="node1") as client, client.checkout("render", wait=30) as seat:
    for question in sys.stdin:
        print(seat.valid, flush=True)
"""


@pytest.mark.parametrize("python", RELEASES, indirect=True)
def test_waiting_and_sharing_work_during_an_upgrade_and_after_it(python, pool, tmp_path):
    licraft = [*python, "-m", "licraft"]
    pool.start("alpha", "beta", run=lambda config: [*licraft, "run", "--config", str(config)])
    pool.start("gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    terms = "--feature=render", "--count=1", "--option=share=host"
    code = run(licraft, "vendor", "code", "--key", tmp_path / "vendor/vendor.key", *terms)
    assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code.strip()}).status == 200
    assert pool.ask("alpha", "PUT", "/v1/policy", {"text": POLICY}).status == 200
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/policy")["number"] == 1, 20, "policy")

    with ExitStack() as stack:

        def client(server, **names):
            return stack.enter_context(Client([pool.urls[server]], pool.client, **names))

        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        command = [*python, "-c", FRAME, pool.client, *pool.urls.values()]
        old_frame = stack.enter_context(subprocess.Popen(command, **pipes))

        def old_frame_has_its_seat():
            print(file=old_frame.stdin, flush=True)
            return old_frame.stdout.readline() == "True\n"

        assert old_frame_has_its_seat()
        frames = [client("alpha", host="node1").checkout("render")]
        _any_server_renews_and_deduplicates(pool)
        _requests_are_listed_and_served(pool, client)
        for name in ("beta", "alpha"):
            pool.stop(name)
            pool.start(name)
            pool.wait_ready(within_s=PATIENCE_S)
            assert old_frame_has_its_seat()
            assert frames[0].valid

        pool.wait_everywhere(lambda name: pool.feature(name)["pool_waiting"] == 0, 20, "counts")
        # The license has one seat, so each of them has to share it.
        frames += [client(name, host="node1").checkout("render", wait=30) for name in pool.names]
        assert pool.checkout("gamma", "render", client={"host": "node2"}).status == 409
        assert len(pool.holders("beta", "?feature=render")) == 1
        assert old_frame_has_its_seat()
        assert all(frame.valid for frame in frames)


def _any_server_renews_and_deduplicates(pool):
    """alpha is of the release, and gamma of today."""
    request = {"id": "job-1", "client": {"id": "secret"}}
    token = pool.checkout("gamma", wait=30, **request)["token"]
    repeated = pool.checkout("gamma", retry=True, **request)
    assert (repeated.status, repeated["token"]) == (200, token)
    assert pool.checkout("alpha", retry=True, **request).status == 400

    def heartbeat(server):
        (result,) = pool.heartbeat(server, token)["results"]
        return result["status"] != "pending" and result

    # A server of the release neither forwards heartbeats nor accepts forwarded ones.
    for server in ("alpha", "gamma"):
        result = wait_for(partial(heartbeat, server), PATIENCE_S, f"{server} has the seat")
        assert (result["status"], result["server"]) == ("adopted", server)
        token = result["token"]
    assert pool.ask("gamma", "POST", "/v1/checkins", {"tokens": [token]})["released"] == ["job-1"]


def _requests_are_listed_and_served(pool, client):
    """alpha is of the release, and gamma of today."""
    limited = client("alpha", user="farm").checkout("cad", wait=30)
    others = client("alpha", user="eve").checkout("cad", SEATS - 1, wait=30)
    waiting = []
    for user, server in (("ann", "alpha"), ("farm", "gamma"), ("bob", "gamma")):
        waiting.append(client(server, user=user).checkout_soon("cad", wait=PATIENCE_S))
        wait_for(lambda: pool.get("gamma", "/v1/queue")["total"] == len(waiting), 20, user)
    # A server of the release does not list the requests that wait there for a limit.
    waiting.append(client("alpha", user="farm").checkout_soon("cad", wait=PATIENCE_S))

    def listed(name, field):
        return [one.get(field) for one in pool.get(name, "/v1/queue")["waiting"]]

    servers = ["alpha", "gamma", "gamma"]
    pool.wait_everywhere(lambda name: listed(name, "server") == servers, 20, "all are listed")
    for name in ("alpha", "gamma"):
        assert [client["user"] for client in listed(name, "client")] == ["ann", "farm", "bob"]
    assert listed("gamma", "reason") == ["seats", "limit", "seats"]
    assert pool.feature("gamma")["pool_waiting"] is None

    ann, new_farm, bob, old_farm = waiting
    others.checkin()
    for request in (ann, bob):
        request.result(PATIENCE_S).checkin()
    assert [new_farm.done(), old_farm.done()] == [False, False]
    for request in (new_farm, old_farm):
        request.add_done_callback(lambda done: done.result().checkin())
    limited.checkin()
    for request in (new_farm, old_farm):
        request.result(PATIENCE_S)
