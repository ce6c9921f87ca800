"""A parent refuses bad messages from sites, and restores at either end keep the count."""

import msgspec
import pytest
from support.virtual.site_steps import LEASE_PATH, send
from support.virtual.sites import LEASE_S, Company, ask, back_up, restore

from licraft.core.log.commands import AcceptLease
from licraft.core.site_records.uplink import FeatureLease
from licraft.schema.sites import SiteMessage, SiteWriteOff
from licraft.server.consensus.pool_key import PoolKey

pytestmark = pytest.mark.gate


def record(site):
    sent = []
    site.parent_link.sent = lambda path, body: sent.append((path, body))
    return sent


async def test_replayed_messages_are_refused_by_every_server():
    async with Company() as company:
        lyon = await company.add_site()
        sent = record(lyon)
        await (await company.hold(lyon, 2)).check_in()
        await lyon.advance(70.0)
        replays = list(sent)
        holder = await company.hold(lyon, 8)
        await lyon.advance(1.0)
        for name in company.parent.names:
            for message in replays * 5:
                assert (await lyon.parent_link.deliver(name, *message))[0] == 409
        await lyon.advance(2 * LEASE_S)
        assert (holder.is_valid, company.leased()) == (True, 10)


async def test_a_late_answer_is_not_accepted():
    async with Company() as company:
        lyon = await company.add_site(floor=1)
        lyon.parent_link.is_cut = True
        await lyon.advance(20.0)
        server = lyon.server("alpha")
        uplink = server.state.uplink
        more = dict.fromkeys(uplink.leases["cad"].seats, 9)
        leases = {"cad": FeatureLease(more, more, LEASE_S)}
        assert uplink.accepted < uplink.serial - 1
        await server.proposer.submit(AcceptLease(uplink.serial - 1, leases, LEASE_S, "", (), None))
        assert (await ask(lyon, 2)).code == "no_seats"


async def test_altered_messages_and_those_in_another_sites_name_are_refused():
    async with Company() as company:
        lyon, _ = await company.add_site(floor=2), await company.add_site("oslo", floor=2)
        sent = record(lyon)
        await lyon.advance(15.0)
        body = next(body for path, body in sent if path == LEASE_PATH)
        good = msgspec.json.decode(body, type=SiteMessage)
        changes = [
            {"site": "oslo"},
            {"site": "rome"},
            {"body": good.body.replace('"serial":', '"serial":9')},
            {"key": PoolKey("11" * 32).public},
            {"certificate": good.signature},
        ]
        for change in changes:
            message = msgspec.json.encode(msgspec.structs.replace(good, **change))
            assert (await lyon.parent_link.deliver("alpha", LEASE_PATH, message))[0] == 403
        assert (await lyon.parent_link.deliver("alpha", "/v1/site/watch", body))[0] == 403


async def test_a_site_that_sends_nonsense_or_floods_the_parent_costs_the_others_nothing():
    async with Company() as company:
        lyon, oslo = await company.add_site(cap=3), await company.add_site("oslo")
        lyon.parent_link.is_cut = True
        for bad in ({"serial": -1}, {"features": []}, {"features": {"cad": {"holds": {"x": 1}}}}):
            assert await send(lyon, **bad) == 400
        boast = {"cad": {"holds": {"0" * 12: 10**6}, "left_s": 10**6}, "gone": {}}
        statuses = [await send(lyon, serial=10**6 + n, features=boast) for n in range(200)]
        assert set(statuses) == {200, 429}
        assert company.leased() == 3
        await company.hold(oslo, 7)
        await lyon.advance(LEASE_S + 15.0)
        assert company.leased() == 0


@pytest.mark.parametrize("part_bytes", [10**6, 1])
async def test_a_restored_parent_withholds_a_sites_cap_until_the_site_reports(part_bytes):
    async with Company() as company:
        lyon = await company.add_site(floor=1, cap=7)
        backup, sent = back_up(company.parent), record(lyon)
        holder = await company.hold(lyon, 4)
        link, late = lyon.parent_link, sent[0]
        link.is_cut = True
        link.parent = company.parent = await restore(company, company.parent, backup, part_bytes)
        await link.deliver("alpha", *late)  # It says that the site holds one seat.
        await company.hold(company.parent, 3)
        assert (await ask(company.parent)).code == "no_seats"
        link.is_cut = False
        await lyon.advance(20.0)
        await company.hold(company.parent, 3, wait=10.0)
        assert (await ask(company.parent, wait=5.0)).code == "no_seats"
        await lyon.advance(LEASE_S)
        assert holder.is_valid


@pytest.mark.parametrize("is_written_off", [False, True])
async def test_a_restored_parent_waits_one_lease_for_a_lost_site(is_written_off):
    async with Company() as company:
        lyon = await company.add_site(floor=1)
        lyon.crash("alpha")
        company.parent = await restore(company, company.parent, back_up(company.parent))
        await lyon.advance(LEASE_S - 10.0)
        assert (await ask(company.parent)).code == "no_seats"
        if is_written_off:
            await company.admin.sites.write_off("lyon", SiteWriteOff())
        else:
            await lyon.advance(25.0)
        await company.hold(company.parent, 10)


async def test_a_restored_site_starts_without_a_lease_and_needs_no_new_site_file():
    async with Company() as company:
        lyon = await company.add_site(floor=6)
        restored = await restore(company, lyon, back_up(lyon))
        await restored.advance(20.0)
        await company.hold(restored, 4)
        assert (await ask(restored)).code == "no_seats"
        assert (await company.admin.sites.write_off("lyon", SiteWriteOff(earlier=True))).freed == 6
        await company.hold(restored, 6, wait=10.0)
