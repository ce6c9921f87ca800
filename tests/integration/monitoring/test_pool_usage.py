"""Usage reports of a pool of real servers, including after a server was lost."""

import csv
import io
import json
import shutil
import time

from support.real.processes import SHORT_LEASE_S, ServerPool, wait_for

from licraft.cli.backup.archive import read_usage_chunks

pytest_plugins = ["support.real.pool_fixtures"]


def report(pool: ServerPool, *options: str, **more):
    """The usage report as JSON."""
    done = pool.licraft("report", "usage", "--json", *options, **more)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def cad_usage(pool: ServerPool, *options: str, **more):
    """Return the report's entry for the feature cad."""
    (use,) = report(pool, "--feature", "cad", *options, **more)["features"]
    return use


def test_every_server_reports_the_usage_of_the_whole_pool(make_pool):
    pool = make_pool({"cad": 6, "sim": 3}, ttl_s=30.0)  # Nobody renews the seats.
    ann = {"client": {"user": "=ann", "host": "ws1"}}
    seats = [pool.grant(name, **ann).body for name in pool.names]
    time.sleep(0.1)  # The servers' timestamps cannot order events within a few milliseconds.
    pool.checkin("alpha", seats[0]["token"])
    assert pool.checkout("alpha", count=6).status == 409
    for name in pool.names:
        wait_for(lambda name=name: cad_usage(pool, at=name)["denied"], 20, "the denial is reported")
        use = cad_usage(pool, at=name)
        assert (use["requests"], use["peak"], use["seats"], use["idle"]) == (3, 3, 6, 3)
        assert use["denied"] == {"no_seats": 1}
        assert use["enough"]["100"] == 8

    shown = pool.licraft("report", "usage", "--by", "user")
    assert shown.returncode == 0, shown.stderr
    assert "sim" in shown.stdout
    (row, *_) = csv.DictReader(
        io.StringIO(pool.licraft("report", "usage", "--by", "user", "--csv").stdout)
    )
    assert (row["feature"], row["user"], row["requests"]) == ("cad", "'=ann", "3")
    assert "<svg" in pool.licraft("report", "usage", "--html").stdout

    unknown = pool.licraft("report", "usage", "--feature", "cda")
    assert (unknown.returncode, unknown.stdout) == (1, "")
    refused = pool.licraft("report", "usage", token=pool.client)
    assert refused.returncode == 5
    assert "admin.token" in refused.stderr


def test_usage_of_a_lost_server_is_in_the_logs_of_the_others(make_pool, tmp_path):
    pool = make_pool({"cad": 6}, lease_s=SHORT_LEASE_S)
    pool.grant("gamma", count=2)  # Nobody renews it.
    pool.checkin("gamma", pool.grant("gamma").body["token"])
    wait_for(lambda: cad_usage(pool, at="alpha")["requests"] == 2, 20, "alpha knows")
    pool.kill("gamma")
    shutil.rmtree(pool.directory / "data" / "gamma" / "usage")
    wait_for(lambda: "gamma is down" in usage_log_of(pool, "alpha"), 20, "gamma is down")
    use = cad_usage(pool, at="alpha")
    assert (use["requests"], use["peak"]) == (2, 3)

    wait_for(lambda: '"reclaimed"' in usage_log_of(pool, "alpha"), 40, "its seats are reclaimed")
    folders = []
    for name in ("alpha", "beta"):
        shutil.copytree(pool.directory / "data" / name / "usage", tmp_path / name)
        folders += ["--dir", str(tmp_path / name)]
    copied = cad_usage(pool, *folders)
    assert (copied["requests"], copied["peak"]) == (2, 3)
    assert copied["seats"] is None

    pool.kill("beta")  # Without quorum alpha cannot grant, but it still reports.
    assert cad_usage(pool, at="alpha")["requests"] == 2


def test_reports_and_backups_pass_over_a_server_that_has_left(make_pool, tmp_path):
    pool = make_pool({"cad": 6}, lease_s=SHORT_LEASE_S)
    assert pool.ask("alpha", "DELETE", "/v1/servers/gamma").status in (200, 204)
    wait_for(lambda: pool.get("gamma", "/v1/pool")["state"] == "removed", 60, "gamma has left")
    pool.checkin("alpha", pool.grant("alpha", id="late").body["token"])
    for name in ("alpha", "beta"):
        wait_for(lambda name=name: '"late"' in usage_log_of(pool, name), 20, f"{name} knows")
    (file,) = (pool.directory / "data/gamma/usage").glob("usage-*")
    log = file.read_text()
    first = json.loads(log.partition("\n")[0])["time"]
    file.write_text(log.replace(first, first[:11] + "00:00:00.000000Z", 1))  # It begins earliest.

    servers = ",".join(pool.urls[name] for name in ("alpha", "gamma", "beta"))
    assert cad_usage(pool, LICRAFT_SERVERS=servers)["requests"] == 1
    done = pool.licraft("pool", "save", str(tmp_path / "acme.tgz"))
    assert done.returncode == 0, done.stderr
    assert b'"late"' in b"".join(read_usage_chunks(tmp_path / "acme.tgz"))


def usage_log_of(pool: ServerPool, name: str) -> str:
    """The usage log of a server, as it is on its disk."""
    (file,) = (pool.directory / "data" / name / "usage").glob("usage-*")
    return file.read_text()


def test_after_a_restart_the_last_denials_are_still_listed(make_pool):
    pool = make_pool({"cad": 1}, servers=1)
    pool.grant("alpha", count=1)
    assert pool.checkout("alpha", count=1).status == 409
    wait_for(lambda: pool.get("alpha", "/v1/denials")["events"], 20, "the denial is reported")
    pool.stop("alpha")
    pool.start("alpha")
    pool.wait_ready()
    assert len(pool.get("alpha", "/v1/denials")["events"]) == 1
