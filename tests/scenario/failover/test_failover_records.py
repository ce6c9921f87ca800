"""Every failover leaves a record, which agrees with what the clients experienced."""

import logging
import random
from dataclasses import replace
from datetime import datetime

import pytest
from support.virtual.failover_helpers import TTL_S, make_failover_pool, wait_until_marked_down
from support.virtual.scenario_helpers import heartbeat_and_confirm, must_checkout
from support.virtual.virtual_balancer import VirtualBalancer

from licraft.api.redaction import build_redacted_variants
from licraft.api.routes import ROUTES
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.events import EventKind
from licraft.schema.failovers import ExpiredHolder
from licraft.testing import InProcessPool


async def hold(pool, server, *users):
    """Check out one seat for each user, and wait until the other servers have heard of it."""
    tokens = {}
    for user in users:
        client = ClientInfo(id=f"id-of-{user}", user=user, host=f"ws-{user}")
        _, granted = await pool.checkout(server, CheckoutRequest("cad", client=client))
        tokens[user] = granted.token
    await pool.advance(1.5)
    return tokens


async def list_failovers(pool, server):
    await pool.advance(1.5)
    return (await pool.server(server).admin.failovers.records.list_all()).failovers


def count(record):
    names = "checkouts", "moved", "ended", "kept", "expired", "pending"
    return {name: getattr(record, name) for name in names if getattr(record, name) != 0}


def unix_time(timestamp):
    return datetime.fromisoformat(timestamp).timestamp()


async def keep_alive(pool, server, tokens, seconds):
    for _ in range(int(seconds / 2)):
        for token in tokens:
            await heartbeat_and_confirm(pool, server, token)
        await pool.advance(2)


async def test_record_of_a_killed_leader(caplog):
    caplog.set_level(logging.INFO, "licraft.server.health.failover_tracker")
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30})
        tokens = await hold(pool, "alpha", "ann", "bob", "cy", "dee")
        await hold(pool, "beta", "eve")
        killed_s = pool.clocks["beta"].wall()
        pool.crash("alpha")
        await pool.checkin("gamma", tokens["dee"])
        await pool.advance(2)
        await wait_until_marked_down(pool, "alpha")
        await heartbeat_and_confirm(pool, "beta", tokens["bob"])
        await heartbeat_and_confirm(pool, "gamma", tokens["cy"])

        (record,) = await list_failovers(pool, "gamma")
        assert count(record) == {"checkouts": 4, "moved": 2, "ended": 1, "pending": 1}
        assert (record.server, record.was_leader, record.leader) == ("alpha", True, pool.leader)
        assert abs(unix_time(record.failed_at) - killed_s) <= 1
        assert (record.final, record.planned, record.returned_at) == (False, False, "")

        (view, *_) = pool.server("gamma").admin.views.pool_status().servers
        await pool.advance(view.seats_return_in - 1.5)
        assert not pool.server("gamma").state.servers["alpha"].reclaimed
        await pool.advance(2)
        assert pool.server("gamma").admin.views.pool_status().servers[0].seats_return_in == 0

        (record,) = await list_failovers(pool, "gamma")
        assert record.final
        assert record.expired_holders == (ExpiredHolder("ann", "ws-ann", "cad"),)
        assert record.text.endswith(
            "; 2 of 4 checkouts moved, 1 was checked in, and 1 expired (ann on ws-ann)"
        )
        route = next(each for each in ROUTES if each.name == "failovers")
        *_, nameless = build_redacted_variants(route)
        (shown,) = (await nameless.handler(pool.server("gamma"), None, {})).failovers
        assert "ann" not in repr(shown).replace("planned", "")
        for line in (
            f"{pool.leader} was elected leader in term 2, after alpha",
            "alpha is down, because its lease has expired",
            "2 checkouts moved from alpha: 1 to beta, 1 to gamma",
            "the seats of alpha were reclaimed",
        ):
            assert sum(each.startswith(line) for each in caplog.messages) == 2, line


async def test_every_server_lists_the_record_even_after_its_witnesses_have_restarted():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30})
        await hold(pool, "gamma", "ann")
        pool.crash("gamma")
        await pool.advance(2 * TTL_S)
        pool.start("gamma")
        await pool.until(pool.serving)
        (record,) = await list_failovers(pool, "gamma")
        assert count(record) == {"checkouts": 1, "expired": 1}
        assert record.returned_at
        assert (record.was_leader, record.leader) == (False, "")

        await pool.advance(2)
        for name in pool.names:
            pool.crash(name)
        for name in pool.names:
            pool.clocks[name].set_wall(pool.clocks[name].wall() + 8 * 86400)
            pool.start(name, reboot=True)
        await pool.advance(10)
        for name in pool.names:
            assert await list_failovers(pool, name) == [record]


@pytest.mark.parametrize("reboot", [False, True], ids=["ledger kept", "ledger lost"])
async def test_restart_within_a_lease_is_recorded(reboot):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30})
        tokens = await hold(pool, "gamma", "ann", "bob")
        pool.crash("gamma")
        pool.start("gamma", reboot=reboot)
        await pool.until(pool.server("gamma").lease.is_valid)
        await keep_alive(pool, "gamma", [tokens["bob"]], TTL_S + 36)
        (record,) = await list_failovers(pool, "alpha")
        assert count(record) == {"checkouts": 2, "kept": 1, "expired": 1}
        assert [holder.user for holder in record.expired_holders] == ["ann"]
        assert record.final


async def test_orderly_stop_is_not_called_a_failure():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30})
        tokens = await hold(pool, "alpha", "ann")
        await pool.checkin("alpha", tokens["ann"])  # The event has not been sent yet.
        await pool.stop("alpha")
        await pool.advance(2 * TTL_S)
        (record,) = await list_failovers(pool, "gamma")
        assert record.text.startswith("alpha was stopped at ")
        assert (record.planned, record.leader, record.expired) == (True, "beta", 0)


@pytest.mark.gate
async def test_numbers_are_unknown_after_lost_events_until_the_checkouts_are_fetched_again():
    async with make_failover_pool(5) as pool:
        await pool.install({"cad": 30})
        tokens = await hold(pool, "gamma", "ann", "bob")
        await hold(pool, "delta", "cy")
        pool.server("delta").events.emit(EventKind.MISSED, count=1)
        pool.server("gamma").events.emit(EventKind.MISSED, count=1)
        await pool.advance(1)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        await heartbeat_and_confirm(pool, "beta", tokens["bob"])
        await pool.advance(60)
        await hold(pool, "delta", "dee")
        pool.crash("delta")
        await wait_until_marked_down(pool, "delta")
        second, first = await list_failovers(pool, "alpha")
        assert (first.checkouts, first.moved, first.expired) == (None, 1, None)
        assert "at least 1 checkout moved, but it is not known how many" in first.text
        assert count(second) == {"checkouts": 1, "pending": 1}


async def test_numbers_are_unknown_if_no_server_was_running_at_the_failure():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30})
        await hold(pool, "gamma", "ann")
        failed_s = pool.clocks["gamma"].wall()
        for name in pool.names:
            pool.crash(name)
        await pool.advance(100)
        pool.start("alpha")
        pool.start("beta")
        await pool.advance(30)
        (record,) = await list_failovers(pool, "alpha")
        assert (record.server, record.checkouts) == ("gamma", None)
        assert abs(unix_time(record.failed_at) - failed_s) <= 2


async def test_names_follow_the_settings_of_the_usage_log_and_a_damaged_file_is_survived():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30})
        pool.crash("beta")
        (pool.data_dir("beta") / "failovers.json").write_text('[{"id": 1')
        pool.start("beta")
        await pool.advance(5)
        context = pool.server("beta")._context
        object.__setattr__(context, "config", replace(context.config, usage_names=False))
        await hold(pool, "gamma", "annabel")
        pool.crash("gamma")
        await pool.advance(2 * TTL_S)
        record, _ = await list_failovers(pool, "beta")
        assert record.text.endswith("and 1 expired")
        await pool.advance(2)
        assert "annabel" not in (pool.data_dir("beta") / "failovers.json").read_text()
        assert "annabel" in (pool.data_dir("alpha") / "failovers.json").read_text()


@pytest.mark.gate
@pytest.mark.parametrize("seed", range(8))
async def test_record_agrees_with_what_clients_experienced(seed, tmp_path, monkeypatch):
    """Real clients hold seats through a crash, a hang or a stop; some finish, and some vanish."""
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path))
    random.seed(seed)
    choose = random.Random(seed)
    async with InProcessPool(3, ttl_s=20.0, tick_s=0.25, seed=seed) as pool:
        await pool.install({"cad": 60})
        front = VirtualBalancer(pool, seed=seed)
        victim = choose.choice(pool.names)
        vanished = await hold(pool, victim, *(f"gone{n}" for n in range(choose.randrange(3))))
        async with front.client() as client:
            front.route = [victim] * 6
            seats = [await client.checkout("cad") for _ in range(6)]
            await pool.advance(2)
            had = len(pool.server(victim).grants.ledger)
            if seed % 4 == 0:
                front.hang(victim)
            elif seed % 4 == 1:
                await pool.stop(victim)
            else:
                pool.crash(victim)
            finished = choose.randrange(3)
            for seat in seats[:finished]:
                await seat.checkin()
            await pool.advance(choose.choice([5, 15, 40]))
            front.resume(victim) if seed % 4 == 0 else pool.start(victim)
            await pool.advance(60)
            assert all(seat.valid for seat in seats[finished:])
            (record,) = await client.failovers()
        assert (record.server, record.checkouts, record.final) == (victim, had, True)
        assert {holder.user for holder in record.expired_holders} == set(vanished)
        assert record.moved + record.kept + record.ended == 6
        assert record.ended <= finished


async def test_transfers_name_their_source_target_and_reason():
    async with InProcessPool(3, threshold=0.8) as pool:
        await pool.install({"cad": 30}, distribution={"cad": "alpha:0^beta:5^gamma:20"})
        seen = set()

        async def list_new():
            await pool.advance(1)
            listed = pool.server("beta").activity.transfers.list_recent(lambda _: "seat")
            new = [each for each in listed.transfers if each not in seen]
            seen.update(new)
            return new

        assert await list_new() == []
        await must_checkout(pool, "beta", 5)
        transfer = (await list_new())[-1]
        assert (transfer.source, transfer.target, transfer.reason) == ("", "beta", "threshold")
        assert transfer.text == (
            "beta borrowed 5 seats of cad from the free pool "
            "(beta was above its borrowing threshold)"
        )
        token = await must_checkout(pool, "alpha", 4)
        assert ("gamma", "alpha", "request") in [
            (t.source, t.target, t.reason) for t in await list_new()
        ]

        pool.crash("alpha")
        await pool.advance(2)
        await wait_until_marked_down(pool, "alpha")
        await heartbeat_and_confirm(pool, "gamma", token)
        assert [each.text for each in await list_new()] == [
            "4 seats of cad moved from alpha to gamma (alpha was down, and its clients failed over)"
        ]

        pool.start("alpha")
        await pool.advance(20)
        await list_new()
        await pool.install({"cad": 20})
        assert "excess" in {each.reason for each in await list_new()}
        await pool.server("beta").admin.change_handlers.drain("gamma", on=True)
        assert ("gamma", "", "out_of_service") in [
            (t.source, t.target, t.reason) for t in await list_new()
        ]
