"""Each alert in the manual is delivered exactly once by mail, webhook and command.

The leader is killed while the alert is active, and restarted after the alert has been delivered.
"""

import json
import re
from dataclasses import replace
from datetime import date
from itertools import takewhile

import pytest
from support.network.loopback import free_ports
from support.virtual.scenario_helpers import must_checkout

from licraft.alerts.codes import CODES
from licraft.schema.checkouts import CheckoutRequest
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.server.usage import log_files
from licraft.system.notifications import CommandChannel, MailChannel, WebhookChannel
from licraft.testing import InProcessPool

pytest_plugins = ["support.external.recipients"]

DAY_S = 86_400
FAULTY_SERVER = "epsilon"
QUERIED_SERVER = "the server that is asked"
CAUSES = {}
CHANNEL_FAILING = "notifications by ... are failing"
TESTED_ELSEWHERE = (
    *("from this machine", "is unreachable from", "old ca.crt", "notification recipients"),
    *("has a slow disk", "is out of service", "is almost full", "are running out of space"),
    *("no contact since", "and then its users lose their seats", "refuses this site"),
    *("whether the lease has ended", "sites that may hold them", "restored or replaced"),
    *("no contact with the parent", "until its parent pool", "so checkouts are denied"),
    *("was written off", "the certificate authority in", "the file was modified"),
    *("cannot write the audit log", "cannot read the audit log", "no leader"),
    *("no server can grant seats", "no seats can be granted", "a backup is being restored"),
    *("is waiting for its data", "could form a new pool", "the unreadable end of its journal"),
    *("has never started in this pool", "under the rules of an older release"),
    *("for lack of a license proof", "a backup is expected every"),
    *("a license update from", "license updates from", "company sign-in may not work"),
)
"""Alerts that other files test."""


def causes(message, topic, about="", **settings):
    """Register a function that triggers the alert with this message, topic and subject."""

    def register(cause):
        CAUSES[message] = cause, settings, (topic, about)

    return register


async def reconfigure(pool, **changes):
    server = pool.server(FAULTY_SERVER)
    object.__setattr__(server._context, "config", replace(server.config, **changes))


@causes("its seats are still held for its clients", "servers", FAULTY_SERVER)
async def down(pool, _):
    pool.crash(FAULTY_SERVER)


@causes("is recovering from an unclean shutdown", "servers", FAULTY_SERVER)
async def power_cut(pool, _):
    await must_checkout(pool, FAULTY_SERVER)
    pool.crash(FAULTY_SERVER)
    pool.start(FAULTY_SERVER, reboot=True)


@causes("no license is installed", "licenses", licensed=False)
async def unlicensed(pool, _):
    pass


@causes("is configured with ..., but the pool uses", "files", FAULTY_SERVER)
async def other_lease(pool, _):
    await reconfigure(pool, drift=0.02)


@causes("is configured with the URL ..., but the pool directs clients to", "files", FAULTY_SERVER)
async def other_url(pool, _):
    members = [
        replace(m, api="http://elsewhere:1") for m in pool.server(FAULTY_SERVER).config.members
    ]
    await reconfigure(pool, members=tuple(members))


@causes("the pool clock reads ..., ... ahead of", "clocks", FAULTY_SERVER)
async def slow_clock(pool, _):
    pool.clocks[FAULTY_SERVER].set_wall(pool.clocks[FAULTY_SERVER].wall() - 9 * DAY_S)


@causes("the pool clock reads ..., ... behind", "clocks", FAULTY_SERVER)
async def fast_clock(pool, _):
    pool.clocks[FAULTY_SERVER].set_wall(pool.clocks[FAULTY_SERVER].wall() + 9 * DAY_S)


@causes("expires on ..., at the end of the day (UTC)", "licenses", "cad")
async def ending(pool, _):
    await pool.install({"cad": 9}, expires=date(2026, 11, 30))


@causes("is retired as seats are checked in", "seats", "cad")
async def smaller(pool, _):
    await pool.checkout(FAULTY_SERVER, CheckoutRequest("cad", 9, wait=5.0))
    await pool.install({"cad": 2})


@causes("has a license file with the same number", "licenses", FAULTY_SERVER)
async def other_file(pool, _):
    pool.given_license(FAULTY_SERVER).write_text(pool.license_text({"cad": 5}, sequence=1))
    pool.server(FAULTY_SERVER).license_manager.reload()


@causes("license file ... was not installed", "files", FAULTY_SERVER)
async def faulty_file(pool, _):
    pool.given_license(FAULTY_SERVER).write_text("sequence: [")
    pool.server(FAULTY_SERVER).license_manager.reload()


@causes("have different access tokens", "files", QUERIED_SERVER)
async def other_tokens(pool, _):
    pool.server(FAULTY_SERVER).admin.health_checks.set_access_tokens(["new"])


@causes("the usage log cannot be", "files", FAULTY_SERVER)
async def full_disk(pool, patch):
    patch.setattr(log_files, "RESERVE_BYTES", 2**62)
    await pool.checkout(FAULTY_SERVER, CheckoutRequest("cad"))


@causes(
    "cannot verify the license codes with its vendor_keys",
    "files",
    FAULTY_SERVER,
    strangers=[FAULTY_SERVER],
)
async def without_key(pool, _):
    pass


@causes("the certificate in", "certificates", FAULTY_SERVER)
async def old_certificate(pool, _):
    pool.server(FAULTY_SERVER).admin.health_checks.set_certificate_expiry(
        "api.tls", pool.clocks[FAULTY_SERVER].wall() + 9 * DAY_S
    )


@causes("the license copy cannot be written", "files", FAULTY_SERVER)
async def no_copy(pool, _):
    copy = pool.data_dir(FAULTY_SERVER) / "license.yaml"
    copy.unlink()
    copy.mkdir()
    await pool.install({"cad": 10})


@causes("corrupt near its end", "files", FAULTY_SERVER)
async def altered_audit(pool, _):
    REQUESTER.set(AdminRequester("ann", "10.0.0.9"))
    await pool.server(FAULTY_SERVER).admin.change_handlers.set_leader("alpha")
    await pool.advance(1.0)
    await pool.stop(FAULTY_SERVER)
    log = pool.data_dir(FAULTY_SERVER) / "audit.log"
    log.write_text(log.read_text() + "damaged\n")
    pool.start(FAULTY_SERVER)


async def no_majority(pool, _):
    for name in ("alpha", "beta", "gamma"):
        pool.crash(name)


async def rejected_by_peers(pool, patch):
    engine = pool.engine(FAULTY_SERVER)
    status = replace(engine.status(), turned_away="it is no server", connected=frozenset())
    patch.setattr(engine, "status", lambda: status)


CUT_OFF = {
    "cannot reach a majority of the pool": no_majority,
    "is rejected by the other servers": rejected_by_peers,
}
"""Alerts that no leader can send, because the server is cut off from the pool."""


@pytest.fixture
def people(box, hook, tmp_path):
    """Three notification channels, and a function that returns each channel's lines that match a
    message.
    """
    program, told = tmp_path / "tell", tmp_path / "told"
    program.write_text(f"#!/bin/sh\ncat >> {told}\n")
    program.chmod(0o755)
    told.touch()
    mail = MailChannel(("ann@example.com",), "licraft@example.com", "127.0.0.1", box.port, "none")

    def got(message):
        mails = [line for _, mail in box.mails for line in takewhile(bool, lines_of(mail))]
        posts = [json.loads(body) for _, body in hook.got]
        posted = [
            "RESOLVED: " * (post["type"] == "trouble.over") + line
            for post in posts
            for line in post["data"]["text"].splitlines()
        ]
        every = mails, posted, told.read_text().splitlines()
        return [[line for line in lines if is_about(message, line)] for lines in every]

    return (mail, WebhookChannel(hook.url), CommandChannel(program)), got


def lines_of(mail):
    return mail.get_content().splitlines()


def is_about(message, line):
    return re.search(".*".join(map(re.escape, message.split("..."))), line)


def test_every_documented_alert_has_a_test():
    notified = (each for each in CODES.values() if each.severity != "info" and each.messages)
    entries = [", ".join(alert_type.messages) for alert_type in notified]
    assert len(entries) > len(CUT_OFF)
    for entry in entries:
        assert any(
            message in entry for message in (*CAUSES, *CUT_OFF, CHANNEL_FAILING, *TESTED_ELSEWHERE)
        )


@pytest.mark.sweep(4)
@pytest.mark.gate
@pytest.mark.parametrize("message", CAUSES)
async def test_alert_is_delivered_once_even_if_the_leader_crashes(message, people, monkeypatch):
    cause, settings, place = CAUSES[message]
    settings, (channels, got) = dict(settings), people
    licensed = settings.pop("licensed", True)
    slow = {"ttl_s": 300.0, "tick_s": 0.2, "notify_after_s": 15.0}
    async with InProcessPool(5, channels=channels, **slow, **settings) as pool:
        if licensed:
            await pool.install({"cad": 9})
        await pool.advance(3.0)
        await cause(pool, monkeypatch)
        await pool.advance(12.0)
        pool.crash("alpha")
        await pool.until(lambda: all(got(message)), message)
        pool.start("alpha")
        await pool.until(lambda: pool.server("alpha").admin.views.pool_status().leader == "alpha")
        await pool.advance(25.0)
        # The web UI uses the topic and the subject to link an alert to the view where it can be
        # fixed.
        for name in {"alpha", FAULTY_SERVER} & set(pool.running):
            seen = pool.server(name).admin.views.pool_status()
            assert [line.text for line in seen.concerns] == seen.trouble
            places = {(c.topic, c.about) for c in seen.concerns if is_about(message, c.text)}
            assert (place[0], name if place[1] == QUERIED_SERVER else place[1]) in places
    for lines in got(message):
        found = [line for line in lines if "alpha" not in line]
        assert found
        assert len(set(found)) == len(found)
        assert not any(line.startswith("RESOLVED: ") for line in found)


@pytest.mark.gate
@pytest.mark.parametrize("message", CUT_OFF)
async def test_alert_is_delivered_once_without_a_leader(message, people, monkeypatch):
    channels, got = people
    async with InProcessPool(5, channels=channels, tick_s=0.2, notify_after_s=15.0) as pool:
        await pool.install({"cad": 9})
        await CUT_OFF[message](pool, monkeypatch)
        await pool.until(lambda: all(got(message)), message, within_s=180.0)
        await pool.advance(60.0)
    assert [len(lines) for lines in got(message)] == [1, 1, 1]


@pytest.mark.gate
async def test_failing_channel_is_reported_once(people):
    channels, got = people
    dead = WebhookChannel(f"http://127.0.0.1:{free_ports(1)[0]}/")
    async with InProcessPool(3, channels=(*channels, dead), notify_after_s=15.0) as pool:
        await pool.until(lambda: all(got(CHANNEL_FAILING)), CHANNEL_FAILING, within_s=300.0)
        await pool.advance(130.0)
    assert [len(lines) for lines in got(CHANNEL_FAILING)] == [1, 1, 1]
