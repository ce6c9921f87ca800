"""A colleague sends a release request with `licraft ask`, and the holder's application receives
it.
"""

import logging
import subprocess
import sys

from support.real.processes import wait_for

from licraft.client import Client

pytest_plugins = ["support.real.pool_fixtures"]


def test_holder_is_notified_once_and_keeps_its_seat(enduring, caplog):
    told, urls = [], list(enduring.urls.values())
    with Client(urls, enduring.client, user="ann", host="ws1") as client:
        seat = client.checkout("sim", on_asked=lambda *about: told.append(about))
        asked = enduring.licraft(
            "ask", "sim", "--note", "at 11?", at="gamma", token=enduring.client
        )
        assert asked.stdout.startswith("asked ann on ws1 to release sim")
        wait_for(lambda: told, 30, "the holder is notified")
        heard = enduring.holders("alpha", "?feature=sim")[0]["last_heartbeat"]
        again = enduring.licraft("ask", "sim", "--user", "ann", at="beta")
        assert (again.returncode != 0, "already been asked" in again.stderr) == (True, True)
        wait_for(
            lambda: enduring.holders("alpha", "?feature=sim")[0]["last_heartbeat"] > heard,
            30,
            "another heartbeat has come",
        )
        assert seat.valid
    (ask,) = enduring.get("beta", "/v1/asks?feature=sim")["asks"]
    assert told == [(seat, ask["by"], "at 11?")]
    line = f"{ask['by']} asks for seat {seat.id} of sim: at 11?"
    assert caplog.record_tuples.count(("licraft.client", logging.WARNING, line)) == 1


def test_exec_prints_a_release_request_as_one_line(enduring, tmp_path):
    environ = enduring.environ | {
        "LICRAFT_SERVERS": enduring.urls["alpha"],
        "LICRAFT_TOKEN": enduring.client,
    }
    command, said = [sys.executable, "-m", "licraft", "exec", "cam", "--", "cat"], tmp_path / "said"
    with (
        said.open("w") as errors,
        subprocess.Popen(command, env=environ, stdin=subprocess.PIPE, stderr=errors) as job,
    ):
        (holder,) = wait_for(
            lambda: enduring.holders("beta", "?feature=cam"), 30, "it has the seat"
        )
        ask = {"checkout": holder["id"], "by": "bob", "note": "now\n\x1b[2J%s"}
        assert enduring.ask("beta", "POST", "/v1/asks", ask).status == 201
        wait_for(lambda: "is asking" in said.read_text(), 30, "exec prints the release request")
    assert job.returncode == 0
    assert said.read_text() == 'licraft: bob is asking for your 1 seat of cam: "now [2J%s"\n'


def test_why_names_the_contact(enduring):
    assert enduring.licraft("ask", "cad").stderr == "licraft: nobody else has a seat of cad\n"
    named = enduring.licraft("pool", "set", "--contact", "Bo, 4711", "--feature", "cad", at="alpha")
    assert named.stdout.endswith("contact for cad: Bo, 4711\n")
    why = enduring.licraft("why", "cad", "-n", "500", at="alpha")
    assert why.stdout.endswith("Contact:           Bo, 4711\n")
    enduring.licraft("pool", "set", "--contact", "", "--feature", "cad")
