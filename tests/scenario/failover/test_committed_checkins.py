"""Another process checks a seat in while its holder still sends heartbeats."""

import asyncio
from inspect import isawaitable

import pytest
from support.virtual.failover_helpers import in_use, make_failover_pool, wait_until_marked_down
from support.virtual.named_users import install, sign
from support.virtual.reused_seats import ANN, BOB, assert_only_new_holder_is_renewed, fill, take
from support.virtual.scenario_helpers import fate_of, heartbeat_and_confirm
from support.virtual.sites import Company, ask

from licraft.core import state_version
from licraft.core.log.commands import FenceCheckout
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckinRequest, ClientInfo
from licraft.server.checkout.eligibility.client_origin import act_from_address
from licraft.testing import COMMITTED, LOST, late

HOLDER, OTHER = "192.0.2.1", "192.0.2.2"
VERSION_OF_1_2 = 8


async def check_in(pool, server, seat, address=HOLDER, **fields):
    with act_from_address(address):
        result = pool.server(server).checkin(CheckinRequest([seat.token], **fields))
        _, response = await result if isawaitable(result) else result
    pool.server(server).flush_ledger()
    return response.released


async def cut_power_of_all_servers(pool, survivor="beta"):
    """Lose all tombstones, so that only the Raft log knows how a checkout has ended."""
    for name in pool.names:
        pool.crash(name)
        (pool.data_dir(name) / "former.log").unlink(missing_ok=True)
    servers = [pool.start(name, reboot=True) for name in ("alpha", survivor)]
    await pool.until(lambda: all(server.lease.is_valid() for server in servers))
    if survivor != "gamma":
        await wait_until_marked_down(pool, "gamma")
    return survivor


async def crash(pool):
    pool.crash("gamma")
    await wait_until_marked_down(pool, "gamma")
    return "beta"


async def lose_ledger(pool):
    return await cut_power_of_all_servers(pool, "gamma")


@pytest.mark.parametrize("fail", [crash, cut_power_of_all_servers, lose_ledger])
@pytest.mark.parametrize("server", ["gamma", "alpha"])
async def test_the_checkout_does_not_come_back_if_its_server_fails(server, fail):
    async with make_failover_pool() as pool:
        old = await fill(pool)
        assert await check_in(pool, server, old, commit=True) == [old.id]
        new = await take(pool, BOB)
        await assert_only_new_holder_is_renewed(pool, await fail(pool), old, new)


@pytest.mark.parametrize("options", [{"linger": "10m"}, {"share": "host"}, {}])
async def test_nor_does_a_lingering_seat_the_only_sharer_or_a_job_step(options):
    async with make_failover_pool() as pool:
        await install(pool, sign(pool, count=6, options=options))
        if not options:
            await pool.server("gamma").book(BookingRequest("job", {"cad": 2}, client=ANN))
        old = await take(pool, ANN, **{} if options else {"booking": "job"})
        assert await check_in(pool, "gamma", old, commit=True) == [old.id]
        await pool.advance(0.5)
        assert in_use(pool, "gamma") == (2 if "linger" in options else 0)
        server = await cut_power_of_all_servers(pool)
        assert (await heartbeat_and_confirm(pool, server, old.token)).status == "lost"


@pytest.mark.parametrize("is_other_first", [False, True])
async def test_one_client_of_a_shared_seat_stays_out_and_the_other_keeps_the_seat(is_other_first):
    async with make_failover_pool() as pool:
        await install(pool, sign(pool, count=6, options={"share": "host"}))
        old = await take(pool, ANN)
        other = await take(pool, ClientInfo("c3", "eve", ANN.host))
        assert await check_in(pool, "gamma", old, commit=True) == [other.id]
        server = await crash(pool)
        for seat in (other, old) if is_other_first else (old, other):
            result = await heartbeat_and_confirm(pool, server, seat.token)
            assert result.status == ("lost" if seat is old else "adopted")


@pytest.mark.parametrize("server", ["gamma", "alpha"])
@pytest.mark.parametrize("address", [HOLDER, OTHER])
async def test_an_ordinary_checkin_commits_nothing_even_through_another_proxy(server, address):
    async with make_failover_pool() as pool:
        with act_from_address(HOLDER):
            old = await fill(pool)
        assert await check_in(pool, server, old, address) == [old.id]
        await pool.advance(0.5)
        assert not pool.server("gamma").state.servers["gamma"].moved_checkouts


@pytest.mark.parametrize("server", ["gamma", "alpha"])
async def test_until_the_commit_nothing_is_confirmed_and_the_seats_stay_taken(server):
    async with make_failover_pool() as pool:
        old = await fill(pool)
        pool.log.fate = fate_of(FenceCheckout, LOST)
        for _ in range(2):
            assert await check_in(pool, server, old, commit=True) == []
        assert in_use(pool, "gamma") == 2
        pool.log.fate = lambda *_: COMMITTED
        await take(pool, BOB, wait=30.0)
        assert (await heartbeat_and_confirm(pool, "gamma", old.token)).status == "lost"


async def test_a_server_without_a_quorum_confirms_nothing_and_the_holder_keeps_its_seats():
    async with make_failover_pool() as pool:
        old = await fill(pool)
        pool.log.isolate("gamma")
        assert await check_in(pool, "gamma", old, commit=True) == []
        await wait_until_marked_down(pool, "gamma")
        await pool.advance(0.1)
        adopted = await heartbeat_and_confirm(pool, "beta", old.token)
        pool.log.heal()
        await pool.until(pool.server("gamma").may_grant)
        assert adopted.status == "adopted"
        assert in_use(pool, "gamma") == 0


async def test_the_holders_own_checkin_may_arrive_during_the_commit():
    async with make_failover_pool() as pool:
        old = await fill(pool)
        pool.log.fate = fate_of(FenceCheckout, late(1.0))
        committed = asyncio.ensure_future(check_in(pool, "gamma", old, commit=True))
        await pool.advance(0.1)
        assert await check_in(pool, "gamma", old) == []
        assert await committed == [old.id]
        await take(pool, BOB)


async def test_the_same_request_can_be_granted_again_and_fails_over():
    async with make_failover_pool() as pool:
        old = await fill(pool, id="render")
        assert await check_in(pool, "gamma", old, commit=True) == ["render"]
        await pool.advance(0.5)
        again = await take(pool, ANN, id="render")
        await pool.advance(1.0)
        server = await crash(pool)
        assert (await heartbeat_and_confirm(pool, server, again.token)).status == "adopted"


@pytest.mark.parametrize("server", ["gamma", "alpha"])
async def test_the_seats_are_freed_in_a_pool_of_the_previous_state_version(monkeypatch, server):
    monkeypatch.setattr(state_version, "LATEST_STATE_VERSION", VERSION_OF_1_2)
    async with make_failover_pool() as pool:
        old = await fill(pool)
        assert await check_in(pool, server, old, commit=True) == [old.id]
        is_fenced = bool(pool.server("gamma").state.servers["gamma"].moved_checkouts)
        assert is_fenced == (server == "gamma")  # A server of 1.2 gets an ordinary checkin.
        await take(pool, BOB)


@pytest.mark.parametrize("is_cut_off", [False, True])
async def test_a_site_commits_the_checkin_without_its_parent(is_cut_off):
    async with Company({"cad": 1}, servers=1) as company:
        site = await company.add_site(servers=3)
        old = await ask(site, server="gamma", wait=10.0)
        await site.advance(1.0)
        site.parent_link.is_cut = is_cut_off
        assert await check_in(site, "gamma", old, commit=True) == [old.id]
        new = await ask(site, user="bob", server="gamma")
        for name in site.names:  # Only the Raft log may know of the checkin.
            site.server(name).grants.tombstones._current.clear()
        server = await crash(site)
        await site.advance(0.1)
        await assert_only_new_holder_is_renewed(site, server, old, new)
