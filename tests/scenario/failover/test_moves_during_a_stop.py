"""A server stops in an orderly way while a move is being committed, and never applies it.

The engine of its next process replays the move from disk, before the server subscribes to the log.
"""

import asyncio

import pytest
from support.virtual.failover_helpers import make_failover_pool
from support.virtual.reused_seats import ANN, take
from support.virtual.scenario_helpers import fate_of, heartbeat_and_confirm, is_recovering
from support.virtual.sites import Company, ask

from licraft.core.log.commands import AddSiteSeats, RequestHandover
from licraft.schema.checkouts import CheckoutRequest
from licraft.testing import COMMITTED, LOST


def hold_back(pool, kind):
    """Return a list that collects the entries with a command of this kind, instead of the log."""
    entries, choose = [], fate_of(kind, LOST)

    def collect(server, entry):
        if (fate := choose(server, entry)) is LOST:
            entries.append(entry)
        return fate

    pool.log.fate = collect
    return entries


async def restart_after_replay(pool, name):
    server = pool.start(name, replayed=pool.log.index)
    await pool.until(server.lease.is_valid)
    return server


async def test_a_parent_that_stops_while_it_commits_a_sites_lease_keeps_its_ledger():
    async with Company(servers=1) as company:
        parent, site = company.parent, await company.add_site()
        running = await ask(parent)
        entries = hold_back(parent, AddSiteSeats)
        waiting = asyncio.ensure_future(ask(site, 2, wait=10.0))
        await parent.until(lambda: entries)
        await parent.stop("alpha")
        parent.log.append(entries[0])
        parent.log.fate = lambda *_: COMMITTED

        server = await restart_after_replay(parent, "alpha")
        assert not is_recovering(parent, "alpha")
        assert [each.id for each in server.grants.ledger] == [running.id]
        assert (await waiting).token


@pytest.mark.parametrize("is_first_in_snapshot", [False, True])
async def test_handovers_are_replayed_unless_a_snapshot_hides_one(is_first_in_snapshot):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30})
        seats = [await take(pool, ANN) for _ in range(2)]
        incarnation = pool.server("beta").lease.incarnation
        await pool.stop("beta")
        for seat in seats:
            request = RequestHandover(seat.id, "cad", 2, "gamma", "beta", incarnation)
            pool.server("gamma").seats.mover.on_handover_requested(request)
            await pool.advance(0.1)
            if is_first_in_snapshot and seat is seats[0]:
                pool.log.compact()
        assert not pool.server("gamma").grants.ledger

        beta = await restart_after_replay(pool, "beta")
        assert is_recovering(pool, "beta") == is_first_in_snapshot
        assert len(beta.grants.ledger) == (0 if is_first_in_snapshot else 2)
        for seat in seats:
            assert (await heartbeat_and_confirm(pool, "beta", seat.token)).ttl


async def test_an_old_adoption_does_not_end_a_later_checkout_with_the_same_id():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30})
        old = await take(pool, ANN, id="render")
        pool.crash("gamma")
        await pool.until(lambda: not pool.server("beta").state.servers["gamma"].is_active)
        adopted = await heartbeat_and_confirm(pool, "beta", old.token)
        await pool.checkin("beta", adopted.token)
        await pool.until(pool.start("gamma").may_grant)
        await pool.advance(2 * pool.ttl_s)
        await pool.checkout("gamma", CheckoutRequest("cad", id="render", wait=5.0))
        await pool.stop("gamma")
        assert (await restart_after_replay(pool, "gamma")).grants.ledger.get("render")
