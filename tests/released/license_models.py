"""What a release stores for sites, prices, named users, statements and local licenses.

These are recorded from format 4 on: a parent pool with the seats of `holdings.py`, its site, and a
machine that has a node-locked license and has used part of a trial.
"""

import contextlib
import os
import tempfile
import time
from pathlib import Path
from unittest import mock

import httpx
from support.real import site_processes
from support.real.processes import POOL, READY_S, ServerPool, wait_for

from licraft.client import Client
from licraft.core.codec import decode_entry
from licraft.core.log.commands import LogEntry
from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.offline import machine_id, trial_clock
from licraft.replication.journal import DurableJournal
from licraft.vendor import make_code, write_keys
from released import data, holdings, replicated, short_log, text

IDENTIFIERS = (("system", b"installation"), ("disk", b"disk"), ("card", b"network card"))
TRIAL_START_S = 1_800_000_000
TRIAL_DAYS, USED_DAYS = 14, 5
LISTED = {
    "/v1/authorizations": ("authorizations", "id", "feature", "count", "product"),
    "/v1/offline": ("seats", "id", "feature", "count", "until"),
    "/v1/bookings": ("bookings", "id", "features", "state", "until"),
    "/v1/features": ("features", "feature", "entitled", "in_use", "commuters"),
    "/v1/features/draw/named-users": ("users", "user"),
    "/v1/sites": ("sites", "name"),
}
"""For each endpoint, its list and the fields that say what is held."""


def list_held(get, paths=LISTED):
    """Return what a pool lists as held. `get(path)` returns the body of a response."""
    found = {}
    for path in paths:
        name, *fields = LISTED[path]
        rows = [{key: row[key] for key in fields if key in row} for row in get(path)[name]]
        found[path] = sorted(rows, key=lambda row, first=fields[0]: row[first])
    return found


@contextlib.contextmanager
def served(folder):
    """Start a server on a copy of a recorded pool, and yield an HTTP client for it."""
    with (
        data.served(folder) as (url, _),
        httpx.Client(base_url=url, trust_env=False, timeout=30) as http,
    ):
        yield http


@contextlib.contextmanager
def local_client(folder, day, boot, uptime_s=60):
    """Yield a client on the machine in `folder`, whose clock shows that day of the trial."""
    now = trial_clock.ClockReading(TRIAL_START_S + day * holdings.DAY_S, uptime_s, boot)
    here = machine_id.describe_machine(IDENTIFIERS)
    environ = {"XDG_STATE_HOME": str(folder / "state"), "XDG_CONFIG_HOME": str(folder / "config")}
    with (
        mock.patch.dict(os.environ, environ, clear=True),
        mock.patch.object(machine_id, "read_machine", return_value=here),
        mock.patch.object(trial_clock, "read_clocks", return_value=now),
        mock.patch.object(trial_clock, "_machine_record_prefix", return_value=f"{folder}/trial-"),
        Client(vendor_key=folder / "vendor.pub") as client,
    ):
        yield client


# --- Recording a new format ---


def write(folder):
    _write_local_licenses(folder / "local")
    with (
        tempfile.TemporaryDirectory() as name,
        contextlib.closing(ServerPool(Path(name, "parent"), 1, lease_s=3, ttl_s=120)) as parent,
        contextlib.closing(ServerPool(Path(name, "site"), 1, lease_s=3, ttl_s=120)) as site,
    ):
        for pool in (parent, site):
            pool.start()
            pool.wait_ready()
        held = holdings.Holdings(parent)
        held.hold_every_kind(holdings.SUITE_PRO, holdings.SUITE_BASIC)
        held.hold_renewed_edition()
        held.hold_remaining_seats()
        assert parent.ask("alpha", "PUT", "/v1/pool", {"client_names": False}).status == 200
        site_processes.join(site, site_processes.add_site(parent, "north"))
        at_site = holdings.Holdings(site, parent)
        at_site.check_out("fay", "cad", proved=True)
        _write_statement(folder / "statements", parent)
        _write_pool(folder / "site", site, at_site.seats, ["/v1/authorizations"])
        _write_pool(folder / "parent", parent, held.seats, LISTED)


def _write_pool(folder, pool, seats, paths):
    """Keep a pool's whole Raft log, and then its data directory with a snapshot."""
    pool.stop("alpha")
    directory = pool.directory / "data/alpha"
    log = list(replicated.written(_read_log(directory), LATEST_STATE_VERSION))
    pool.start(run=short_log.command_of)
    pool.wait_ready()
    wait_for((directory / "snapshot").exists, READY_S, "a snapshot")

    def check_out():
        """A restarted site grants nothing until its parent has confirmed the lease."""
        response = pool.checkout("alpha", "cad", wait=30)
        return response.code != "recovering" and response

    # The last grant dates the recording (see `data.recorded_at_s`).
    granted = wait_for(check_out, READY_S, "the server has recovered", poll_s=1.0)
    assert granted.status == 201, granted.body
    pool.checkin("alpha", granted["token"])
    listed = list_held(lambda path: pool.get("alpha", path).body, paths)
    data.keep_directory(pool, folder)
    (folder / "log.txt").write_text("\n".join(log) + "\n", "utf-8")
    (folder / "held.json").write_text(text.dump({"listed": listed, "seats": seats}) + "\n", "utf-8")


def _read_log(directory):
    """Return a stopped server's log. Raft's own entries become empty ones, to keep the indexes."""
    journal = DurableJournal(directory, POOL, "alpha")
    entries = {index: command[1:] for command, index, _ in journal[:] if command[0] == 0}
    journal.close_without_sync()
    return [
        decode_entry(entries[index]) if index in entries else LogEntry("", 0, 0, ())
        for index in range(1, max(entries) + 1)
    ]


def _write_statement(folder, pool):
    time.sleep(10)  # Events reach the usage log after a few seconds.
    month = time.strftime("%Y-%m", time.gmtime())
    written = pool.licraft("report", "statement", str(folder), "--month", month)
    assert written.returncode == 0, written
    (statement,) = folder.iterdir()
    verified = verify_statement(statement, pool.directory / "data/alpha/license.yaml")
    (folder / "verified.json").write_text(text.dump(verified) + "\n", "utf-8")


def verify_statement(statement, license):
    """Return a statement's hash and figures, as `licraft vendor verify` prints them."""
    (verified,) = data.run(f"vendor verify {statement} --license {license}", "")["statements"]
    return {key: verified[key] for key in ("hash", "statement")}


def _write_local_licenses(folder):
    key, licenses = write_keys(folder), folder / "config/licraft/licenses"
    (folder / "vendor.key").unlink()
    licenses.mkdir(parents=True)
    here = machine_id.format_machine_id(IDENTIFIERS)
    terms = {"version": "2027", "options": {"edition": "pro"}}
    (licenses / "cad.lic").write_text(make_code(key, feature="cad", machine=here, **terms) + "\n")
    (licenses / "sim.lic").write_text(make_code(key, feature="sim", trial_days=TRIAL_DAYS) + "\n")
    for day in (0, USED_DAYS):
        # Without the uptime, a clock that is later set back would count as corrected.
        with local_client(folder, day, "first", 60 + day * holdings.DAY_S) as client:
            client.checkout("sim").checkin()
