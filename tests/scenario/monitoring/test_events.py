"""Every server has each of the pool's events exactly once, and only final denials are counted."""

from collections import Counter

import msgspec
import pytest
from support.virtual.scenario_helpers import expect_denial, must_checkout

from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.events import EventKind, PoolEvent, SeatChange
from licraft.schema.problems import Problem
from licraft.schema.public_client_ids import with_public_id
from licraft.server.events.gossip import EVENTS_RPC
from licraft.testing import InProcessPool

ANN = ClientInfo(id="c-1", user="ann", host="ws1", pid=7, app="cad.exe")


def events_at(pool: InProcessPool, server: str, *kinds: EventKind) -> list[PoolEvent]:
    """Return a server's events of the given kinds, or all of its events."""
    events = (told.event for told in pool.server(server).events.events_after(0))
    return [event for event in events if not kinds or event.kind in kinds]


async def is_granted(pool: InProcessPool, server: str, count: int = 1, **more) -> bool:
    """Request seats as Ann, and return whether they are granted."""
    request = CheckoutRequest("cad", count, client=ANN, **more)
    return not isinstance((await pool.checkout(server, request))[1], Problem)


async def test_every_server_has_the_events_of_the_whole_pool():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "alpha")
        await must_checkout(pool, "beta", 4)  # more than its allocation
        await pool.checkin("alpha", token)
        await pool.advance(2)
        known = [Counter(event.id for event in events_at(pool, name)) for name in pool.running]
        assert set(known[0].values()) == {1}
        assert known[0] == known[1] == known[2]
        kinds = {event.kind for event in events_at(pool, "gamma")}
        assert kinds >= {"granted", "returned", "borrowed", "leader", "server", "license"}
        returned = events_at(pool, "gamma", EventKind.RETURNED)
        assert [(event.server, event.feature, event.count) for event in returned] == [
            ("alpha", "cad", 1)
        ]


async def test_reclaiming_a_crashed_server_emits_one_event():
    async with InProcessPool(3, ttl_s=6.0) as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma")
        pool.crash("gamma")
        for _ in range(60):
            await pool.advance(0.5)
            await pool.heartbeat("alpha", token, confirm={})
        kinds = Counter(event.kind for event in events_at(pool, "alpha"))
        assert kinds["reclaimed"] == 1


async def test_denial_is_counted_once_with_its_reason_and_remedy():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        await must_checkout(pool, "beta", 6)
        for server in ("alpha", "beta", "gamma"):  # one after the other, as clients do
            assert not await is_granted(pool, server, 2)
            await pool.advance(0.2)
        await pool.advance(5)
        for server in pool.running:
            (denial,) = pool.server(server).activity.denials.list_recent("cad", "ann").events
            assert (denial.reason, denial.count, denial.client) == (
                "no_seats",
                2,
                with_public_id(ANN),
            )
            assert denial.help == "2 more seats, or waiting for them"
        assert pool.server("alpha").activity.denials.list_recent("", "bob").events == []


async def test_request_rejected_by_one_server_and_granted_by_another_is_not_a_denial():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "beta", 6)
        assert not await is_granted(pool, "alpha")
        await pool.advance(0.01)
        await pool.checkin("beta", token)
        assert await is_granted(pool, "beta")
        await pool.advance(5)
        assert pool.server("alpha").activity.denials.list_recent("", "").events == []
        assert [event.server for event in events_at(pool, "gamma", EventKind.REFUSED)] == ["alpha"]


async def test_an_earlier_grant_does_not_hide_a_denial():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1})
        assert await is_granted(pool, "beta")
        assert not await is_granted(pool, "alpha")
        await pool.advance(5)
        assert len(pool.server("gamma").activity.denials.list_recent("", "").events) == 1


async def test_long_polls_of_one_wait_are_one_denial():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1})
        await must_checkout(pool, "beta")
        for waited in (0.0, 2.0, 4.0):
            assert not await is_granted(pool, "alpha", wait=2.0, waited=waited)
        await pool.advance(5)
        (denial,) = pool.server("gamma").activity.denials.list_recent("", "").events
        assert denial.seconds >= 4.0


@pytest.mark.parametrize("known", [True, False])
async def test_anonymous_requests_are_counted_separately(known):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1} if known else {"sim": 1})
        if known:
            await must_checkout(pool, "beta")
        await expect_denial(pool, "alpha")
        await expect_denial(pool, "alpha")
        await pool.advance(5)
        reason = "no_seats" if known else "unknown_feature"
        denials = pool.server("beta").activity.denials.list_recent("", "").events
        assert [event.reason for event in denials] == [reason, reason]


@pytest.mark.production_tick
async def test_burst_of_checkouts_is_reported_in_order(monkeypatch):
    monkeypatch.setattr("licraft.server.events.stream._MAX_CHUNK_SIZE", 30)
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1500})
        tokens = [await must_checkout(pool, "alpha") for _ in range(400)]
        await pool.advance(0.1)
        for token in tokens:
            await pool.checkin("alpha", token)
        await pool.advance(10)
        granted = events_at(pool, "beta", EventKind.GRANTED)
        returned = events_at(pool, "beta", EventKind.RETURNED)
        assert [event.checkout for event in granted] == [event.checkout for event in returned]
        assert len({event.checkout for event in granted}) == 400
        assert not pool.server("alpha").events.has_backlog


async def test_checkout_storm_is_reported_gradually_with_bounded_memory(monkeypatch):
    monkeypatch.setattr("licraft.server.events.stream.MAX_BACKLOG", 500)
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        for _ in range(400):
            await pool.checkin("alpha", await must_checkout(pool, "alpha"))
        await pool.advance(10)
        missed = events_at(pool, "alpha", EventKind.MISSED)
        seen = events_at(pool, "alpha", EventKind.GRANTED, EventKind.RETURNED)
        assert sum(event.count for event in missed) + len(seen) == 800
        assert len(missed) >= 1


async def test_unknown_event_kind_from_a_later_release_is_accepted():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        await pool.advance(1)
        later = PoolEvent("beta.1.1", "2026-11-21T12:00:00.000000Z", EventKind.GRANTED, "beta")
        line = msgspec.json.encode(later).replace(b"granted", b"teleported")
        question = EVENTS_RPC.encode([line])
        assert await pool.server("alpha").handle_rpc("beta", question) == b""
        assert events_at(pool, "alpha")[-1].kind is EventKind.OTHER


async def test_events_resent_after_a_lost_acknowledgment_are_deduplicated():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        await pool.advance(1)
        time, kind = "2026-11-21T12:00:00.000000Z", EventKind.GRANTED
        lines = [
            msgspec.json.encode(PoolEvent(f"beta.9.{n}", time, kind, "beta")) for n in (1, 2, 5)
        ]
        for known in (1, 2, 3):
            question = EVENTS_RPC.encode(lines[:known])
            await pool.server("alpha").handle_rpc("beta", question)
        news = [event for event in events_at(pool, "alpha") if event.id.startswith("beta.9.")]
        assert [event.id for event in news] == ["beta.9.1", "beta.9.2", "beta.9.5"]
        missed = events_at(pool, "alpha", EventKind.MISSED)
        assert [(event.count, event.other) for event in missed] == [(2, "beta")]


async def test_client_that_retries_during_a_quorum_loss_is_one_denial():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        for name in ("beta", "gamma"):
            pool.log.isolate(name)
        await pool.advance(8)
        for _ in range(5):
            assert not await is_granted(pool, "alpha")
            await pool.advance(4.4)
        await pool.advance(8)
        (denial,) = pool.server("alpha").activity.denials.list_recent("", "").events
        assert denial.reason == "no_quorum"


async def test_license_change_emits_its_seat_changes_once():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6, "sim": 3})
        await pool.install({"cad": 9, "sim": 3})
        await pool.advance(1)
        await pool.stop("alpha")
        pool.start("alpha")
        await pool.advance(5)
        changes = [event.licensed for event in events_at(pool, "beta", EventKind.LICENSE)]
        assert list(filter(None, changes)) == [
            {"cad": SeatChange(0, 6), "sim": SeatChange(0, 3)},
            {"cad": SeatChange(6, 9)},
        ]
