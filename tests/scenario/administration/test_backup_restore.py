"""A new pool can be restored from the backup of a pool that lost all of its servers."""

import asyncio
from datetime import datetime

import msgspec
import pytest

from licraft.core.backup_parts import decode_backup, encode_backup
from licraft.core.seats.pool_held_seats import HoldPurpose, PoolHeldSeats
from licraft.offline.ticket import parse_ticket
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.features import AllocationsRequest, BorrowingRequest, DistributionRequest
from licraft.schema.offline import OfflineRenewal, OfflineRequest, OfflineReturn
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.testing import InProcessPool, run_virtual

MACHINE = ["id.1234", "board.5678"]
SECRET = "5e" * 32


async def checkout_until_full(pool):
    """Check out seats of cad at every server until all are denied, and return how many were
    granted.
    """
    found = 0
    for name in pool.running:
        while (await pool.checkout(name, CheckoutRequest("cad")))[0] == 201:
            found += 1
    return found


async def apply_changes(pool, *calls):
    """Make several administrative changes at the leader, in order."""
    leader = pool.server(pool.leader)
    for call, *given in calls:
        answer = await getattr(leader.admin.change_handlers, call)(*given)
        assert not isinstance(answer, Problem), answer


@pytest.fixture(name="lost", scope="module")
def lost_fixture():
    """A backup of a pool with 20 seats, of which 4 are checked out offline and 2 are booked."""
    return run_virtual(make_backup())


async def make_backup():
    async with InProcessPool() as pool:
        await pool.install({"cad": 20})
        leader = pool.server(pool.leader)
        client = ClientInfo(user="ann", host="lap7")
        taken = await leader.take_offline(OfflineRequest("cad", "lap7", MACHINE, 4, client=client))
        booked = await leader.book(BookingRequest("4711", {"cad": 2}, client=client))
        assert (taken[0], booked[0]) == (201, 201)
        await apply_changes(
            pool,
            ("add_or_retire_seats", "cad", AllocationsRequest(-3)),
            ("set_distribution", "cad", DistributionRequest({"beta": 10})),
            ("set_borrowing_limits", "cad", BorrowingRequest(floor=1)),
            ("set_borrowing_limits", "cad", BorrowingRequest(cap=12, server="beta")),
        )
        assert await checkout_until_full(pool) == 11
        return await leader.admin.backups.create_backup()


async def test_restored_pool_does_not_grant_seats_that_are_offline_or_booked(lost):
    async with InProcessPool() as pool:
        await pool.until(pool.serving)
        assert await pool.server(pool.leader).admin.backups.restore(lost) is None
        assert await checkout_until_full(pool) == 0
        await pool.install({"cad": 20})
        assert await checkout_until_full(pool) == 11
        seats = pool.server(pool.leader).admin.views.get_feature("cad")
        assert (seats.retired, seats.commuters, seats.booked) == (3, 6, 2)
        assert [
            seat.id for seat in pool.server(pool.leader).clients.offline.list_seats().seats
        ] == ["lap7"]


async def test_restore_preserves_the_distribution_and_borrowing_limits(lost):
    async with InProcessPool() as pool:
        await pool.until(pool.serving)
        await pool.server(pool.leader).admin.backups.restore(lost)
        policy = "number: 1\nrules:\n- overdraft: cad\n  for: everyone\n  seats: 2\n"
        await apply_changes(pool, ("install_policy", PolicyRequest(policy, anyway=True)))
        await pool.install({"cad": 20})
        seats = pool.server(pool.leader).admin.views.get_feature("cad")
        assert {name: each.target for name, each in seats.servers.items()}["beta"] == 10
        assert seats.servers["beta"].allocated == 10
        assert (seats.borrowing.floor, seats.servers["beta"].cap) == (1, 12)


async def test_restore_is_rejected_by_a_pool_that_has_a_license(lost):
    async with InProcessPool() as pool:
        await pool.install({"cad": 20})
        refused = await pool.server(pool.leader).admin.backups.restore(lost)
        assert (refused.status, refused.code) == (409, "invalid_request")
        assert "has a license" in refused.detail
        assert await checkout_until_full(pool) == 20


async def test_restore_can_be_repeated_until_a_license_is_installed(lost):
    async with InProcessPool() as pool:
        await pool.until(pool.serving)
        for _ in range(2):
            assert await pool.server(pool.leader).admin.backups.restore(lost) is None
        await pool.install({"cad": 20})
        assert await checkout_until_full(pool) == 11


async def test_modified_backup_is_rejected(lost):
    async with InProcessPool() as pool:
        await pool.until(pool.serving)
        restore = pool.server(pool.leader).admin.backups.restore
        fewer = lost.state.replace('"offline","cad",4', '"offline","cad",-4')
        assert fewer != lost.state
        refused = await restore(msgspec.structs.replace(lost, state=fewer))
        assert "modified or is corrupt" in refused.detail
        refused = await restore(msgspec.structs.replace(lost, state="{}"))
        assert (refused.status, refused.field) == (400, "state")


async def test_new_pool_rejects_the_servers_and_tokens_of_the_lost_pool():
    async with InProcessPool(secret=SECRET) as pool:
        await pool.install({"cad": 2})
        old, key = (
            pool.server(pool.leader).replicated,
            pool.server(pool.leader).admin.views.pool_status().pool_key,
        )
        _, seat = await pool.checkout("alpha", CheckoutRequest("cad"))
    async with InProcessPool(secret=SECRET) as pool:
        await pool.install({"cad": 2})
        new = pool.server(pool.leader)
        assert new.admin.views.pool_status().pool_key == key, (
            "licenses and programs are bound to it"
        )
        assert "belongs to another pool" in new.replicated.exclusion_reason("beta", old.pool_key)
        assert "belongs to another pool" in old.exclusion_reason("beta", new.replicated.pool_key)
        (result,) = await pool.heartbeat("alpha", seat.token)
        assert result.status == "lost"
        assert await checkout_until_full(pool) == 2


async def test_offline_seats_from_before_or_after_the_backup_can_be_checked_in():
    async with InProcessPool(secret=SECRET) as pool:
        await pool.install({"cad": 9})
        leader = pool.server(pool.leader)
        _, before = await leader.take_offline(OfflineRequest("cad", "before", MACHINE, 2))
        state = await leader.admin.backups.create_backup()
        _, after = await leader.take_offline(OfflineRequest("cad", "after", MACHINE, 2))
    async with InProcessPool(secret=SECRET) as pool:
        await pool.until(pool.serving)
        leader = pool.server(pool.leader)
        await leader.admin.backups.restore(state)
        await pool.install({"cad": 9})
        assert any(
            "was restored from a backup taken at" in line
            for line in leader.admin.views.pool_status().advice
        )
        assert leader.admin.views.pool_status().trouble == []
        renewal = OfflineRenewal(parse_ticket(before.ticket)[0].key, MACHINE)
        assert (await leader.renew_offline("before", renewal)).id == "before"
        for seat in (before, after):
            key = parse_ticket(seat.ticket)[0].key
            assert await leader.clients.offline.check_in(seat.id, OfflineReturn(key)) is None
        assert await checkout_until_full(pool) == 9


def enlarged(saved, count):
    """The same backup with more offline seats, of 2 KB each."""
    state = decode_backup(saved.state)
    until_s, client = state.time_s + 86_400, ("c" * 256, "ü" * 256, "ñ" * 256, 1, "é" * 256)
    for number in range(count):
        state.pool_held[f"k{number}"] = PoolHeldSeats(
            HoldPurpose.OFFLINE, "cad", 1, client, until_s, until_s
        )
    return msgspec.structs.replace(saved, state=encode_backup(state))


@pytest.mark.gate
async def test_interrupted_multipart_restore_blocks_licenses_until_it_is_completed(lost):
    large = enlarged(lost, 2500)  # More than one command of the log can hold.
    async with InProcessPool() as pool:
        await pool.until(pool.serving)
        REQUESTER.set(AdminRequester("ann", "10.0.0.9"))
        server, reached = pool.server("beta"), asyncio.Event()
        server.replicated.on_applied.append(lambda _: server.state.pool_held and reached.set())
        restoring = asyncio.create_task(server.admin.backups.restore(large))
        await reached.wait()
        restoring.cancel()
        await pool.advance(1)
        assert 0 < len(server.state.pool_held) < 2500
        refused = await pool.server("alpha").admin.change_handlers.install_license(
            pool.license_text({"cad": 2520})
        )
        assert "run `licraft pool restore` again" in refused.detail

        assert await pool.server("gamma").admin.backups.restore(large) is None
        await pool.install({"cad": 2520})
        assert await checkout_until_full(pool) == 11
        assert (
            sum(
                r.what.startswith("restore")
                for r in server.admin.views.list_audit_records(0).records
            )
            == 2
        )
        assert (
            len(decode_backup((await server.admin.backups.create_backup()).state).pool_held) == 2502
        )
        assert (await server.admin.settings_restorer.preview(large)).changes == []


async def test_multipart_restore_survives_a_short_loss_of_quorum(lost):
    async with InProcessPool() as pool:
        await pool.until(pool.serving)
        server, reached = pool.server("gamma"), asyncio.Event()
        server.replicated.on_applied.append(lambda _: server.state.pool_held and reached.set())
        restoring = asyncio.create_task(server.admin.backups.restore(enlarged(lost, 500)))
        await reached.wait()
        for name in ("alpha", "beta"):
            pool.pause(name)
        await pool.advance(7)  # Longer than the server waits for one commit.
        assert not restoring.done()
        for name in ("alpha", "beta"):
            pool.resume(name)
        assert await restoring is None
        assert len(server.state.pool_held) == 502


async def test_more_retired_seats_than_one_code_has_are_restored():
    async with InProcessPool() as pool:
        await pool.install({"cad": 1})
        saved = await pool.server("alpha").admin.backups.create_backup()
    state = decode_backup(saved.state)
    state.table.features["cad"].retired = 1_500_000
    async with InProcessPool() as pool:
        await pool.until(pool.serving)
        saved = msgspec.structs.replace(saved, state=encode_backup(state))
        assert await pool.server("alpha").admin.backups.restore(saved) is None


async def lag_s(pool):
    """Return how far the timestamps of a new audit record and a new backup lag behind beta's wall
    clock.
    """
    REQUESTER.set(AdminRequester("ann", "10.0.0.9"))
    server = pool.server("alpha")
    await server.admin.change_handlers.add_or_retire_seats("cad", AllocationsRequest(-1))
    times = (
        server.admin.views.list_audit_records(0).records[-1].time,
        (await server.admin.backups.create_backup()).time,
    )
    return [pool.clocks["beta"].wall() - datetime.fromisoformat(t).timestamp() for t in times]


async def test_timestamps_use_real_time_after_an_outage_while_the_pool_clock_lags():
    async with InProcessPool() as pool:
        await pool.install({"cad": 20})
        await pool.advance(5)
        for name in pool.running:
            pool.crash(name)
        await pool.advance(3600)
        for name in pool.clocks:
            pool.start(name)
        await pool.until(pool.serving)
        assert await lag_s(pool) == pytest.approx([0, 0], abs=3)
        assert pool.clocks["beta"].wall() - pool.server("alpha").state.time_s > 3500


async def test_one_wrong_clock_does_not_affect_timestamps():
    async with InProcessPool() as pool:
        await pool.install({"cad": 20})
        pool.clocks["alpha"].set_wall(pool.clocks["alpha"].wall() + 40 * 86_400)
        await pool.advance(5)
        assert await lag_s(pool) == pytest.approx([0, 0], abs=3)
