"""Alerts of a real pool: each is reported once when raised and once when resolved."""

import json

from support.real.processes import SHORT_LEASE_S, wait_for

pytest_plugins = ["support.real.pool_fixtures"]


def test_each_alert_is_reported_once_when_raised_and_when_resolved(make_pool, tmp_path):
    pool = make_pool({"cad": 3}, lease_s=SHORT_LEASE_S)
    seen = str(tmp_path / "told" / "check.json")

    def check(*options):
        done = pool.licraft("check", "--seen", seen, *options)
        assert done.stderr == ""
        return done.returncode, done.stdout

    wait_for(lambda: check() == (0, ""), 20, "a pool without alerts")
    pool.licraft("server", "drain", "gamma")
    assert check() == (0, ""), "planned work is no alert"
    status, told = check("--all")
    assert (status, told.partition(":")[0]) == (0, "* server gamma is being drained")
    pool.stop("gamma")
    status, told = wait_for(lambda: (found := check())[1] and found, 20, "gamma is missed")
    assert status == 1
    assert "! server gamma " in told
    wait_for(lambda: check() == (1, ""), 30, "it is known")
    reason = (
        "! server gamma is down: its host is reachable, but nothing is listening on the peer port"
    )
    wait_for(lambda: reason in check("--all")[1], 30, "the reason is known")
    pool.start("gamma")
    assert "resolved: server gamma is down" in wait_for(lambda: check()[1], 30, "gamma is back")
    pool.licraft("server", "undrain", "gamma")
    wait_for(lambda: check() == (0, ""), 30, "all is well again")
    pool.stop("beta")
    wait_for(lambda: "! server beta " in check()[1], 20, "beta is missed")
    pool.stop("alpha", "gamma")
    status, told = check()
    assert (status, told.count("\n")) == (3, 1)
    assert "no license server could answer" in told
    assert check() == (3, "")


def test_alerts_that_0_3_saved_as_text_are_reported_once_more_and_not_resolved(make_pool, tmp_path):
    pool = make_pool(servers=1)
    seen = tmp_path / "check.json"
    gone = "cad over by 2: falling as seats come back"
    advice = "* denials rise: 30 of cad in an hour; `licraft top` shows the reasons"
    seen.write_text(
        json.dumps(["no license is installed: licraft license install FILE", gone, advice])
    )
    first, second = (pool.licraft("check", "--seen", str(seen)) for _ in range(2))
    assert "no license is installed" in first.stdout
    assert "resolved" not in first.stdout
    assert (first.returncode, second.returncode, second.stdout) == (1, 1, "")


def test_pool_sends_notifications_through_a_command(make_pool):
    pool = make_pool({"cad": 3}, lease_s=SHORT_LEASE_S)
    program, told = pool.directory / "tell", pool.directory / "told"
    program.write_text(f"#!/bin/sh\ncat >> {told}\n")
    program.chmod(0o755)
    for name in pool.names:
        with (pool.directory / f"{name}.yaml").open("a") as file:
            file.write("notify: {after: 0s, command: tell}\n")
    done = pool.licraft("notify", "--config", "alpha.yaml")
    assert (done.returncode, done.stdout) == (0, "command: sent\n")
    assert "test notification" in told.read_text()
    pool.stop(*pool.names)
    pool.start()
    pool.wait_ready()
    pool.stop("gamma")
    down = "server gamma is down"
    wait_for(lambda: f"\n{down}" in told.read_text(), 60, "the notification is sent")
    pool.start("gamma")
    wait_for(lambda: f"\nRESOLVED: {down}" in told.read_text(), 60, "the all-clear is sent")
    program.unlink()
    done = pool.licraft("notify", "--config", "alpha.yaml")
    assert done.returncode == 1
    assert "No such file" in done.stdout


def test_pool_set_changes_the_ttl_display_name_and_notification_settings(make_pool):
    pool = make_pool({"cad": 3}, servers=1)
    held = pool.grant("alpha")
    done = pool.licraft("pool", "set", "--ttl", "10m", "--name", "Acme Robotics")
    assert done.stdout == "the pool acme, shown as Acme Robotics, has a ttl of 10m\n"
    renewed = pool.ask("alpha", "POST", "/v1/heartbeats", {"tokens": [held["token"]]})
    assert [(each["status"], each["ttl"]) for each in renewed["results"]] == [("renewed", 600)]
    shown = pool.licraft("status").stdout
    assert "pool Acme Robotics " in shown
    assert "configured with ttl" not in shown
    done = pool.licraft("pool", "set", "--mute", "full, clocks", "--mail-to", "ann@example.com")
    assert "muted topics: full, clocks\n" in done.stdout
    told = pool.ask("alpha", "GET", "/v1/notices")
    assert (set(told["muted"]), told["mail_to"]) == ({"full", "clocks"}, ["ann@example.com"])
    assert "unknown topic 'fool'" in pool.licraft("pool", "set", "--mute", "fool").stderr
    refused = pool.licraft("pool", "set", "--ttl", "0.3s")
    assert refused.returncode != 0
    assert "at least 4 times the lease" in refused.stderr
