"""`licraft notify` asks the running server to send a test notification, and reports when it
cannot.
"""

import json

import pytest
from support.real.processes import ServerPool

pytest_plugins = ["support.external.recipients"]


@pytest.fixture
def pool(tmp_path):
    pool = ServerPool(tmp_path / "pool", servers=1)
    program = pool.directory / "tell"
    program.write_text('#!/bin/sh\necho "$SENDER" >> "$0.got"\n')
    program.chmod(0o755)
    pool.environ["SENDER"] = "the server"
    yield pool
    pool.close()


def configure(pool, **notify):
    with (pool.directory / "alpha.yaml").open("a") as config:
        config.write(f"\nnotify: {json.dumps(notify)}\n")


def start(pool):
    pool.start()
    pool.wait_ready(within_s=60.0)


def notify(pool, *arguments, **more):
    return pool.licraft("notify", *arguments, SENDER="the command", **more)


def senders(pool):
    return (pool.directory / "tell.got").read_text().splitlines()


def test_the_running_server_sends_the_test_and_names_a_refused_recipient(pool, box):
    mail = {"to": ["ann@x"], "from": "licraft@x", "server": f"127.0.0.1:{box.port}"}
    configure(pool, mail=mail, command="tell")
    box.replies["gone@x"] = "550 no such user"
    start(pool)
    assert pool.licraft("pool", "set", "--mail-to", "gone@x").returncode == 0
    done = notify(pool, "--config", "alpha.yaml", token="")
    assert done.returncode == 1
    assert done.stdout.splitlines() == [
        f"email to ann@x: 127.0.0.1:{box.port}: gone@x was refused (550 no such user)",
        "command: sent",
    ]
    assert (senders(pool), [to for to, _ in box.mails]) == (["the server"], [["ann@x"]])
    assert "gone@x was refused" in pool.get("alpha", "/v1/notices")["channels"][0]["fault"]


def test_notify_needs_the_admin_token_but_no_configuration_file(pool):
    configure(pool, command="tell")
    start(pool)
    assert "administrator" in notify(pool, token=pool.client).stderr
    done = notify(pool)
    assert (done.returncode, done.stdout, senders(pool)) == (0, "command: sent\n", ["the server"])


def test_notify_reports_when_it_sends_the_test_itself(pool):
    assert notify(pool, "--config", "alpha.yaml").returncode == 2
    start(pool)
    assert notify(pool).returncode == 2
    configure(pool, command="tell")
    outdated = notify(pool, "--config", "alpha.yaml")
    pool.stop("alpha")
    stopped = notify(pool, "--config", "alpha.yaml")
    assert "server alpha does not use the channels in alpha.yaml" in outdated.stderr
    assert "server alpha is not running" in stopped.stderr
    assert (outdated.returncode, stopped.returncode, stopped.stdout) == (0, 0, "command: sent\n")
    assert senders(pool) == ["the command"] * 2
