"""A parent lists, asks and revokes the holders at its sites, through any of its servers."""

import asyncio

import msgspec
import pytest
from support.virtual.sites import Company, ask

from licraft.schema.checkouts import ClientInfo
from licraft.schema.release_requests import AskRequest
from licraft.schema.unreached_sites import UnreachedSite
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.server.sites.operations import ListHolders
from licraft.server.sites.parent.calls import CALL_S

DAY_S = 86_400


def handlers(company, server="alpha"):
    return company.parent.server(server).admin.company


async def holders(company, server="alpha", at="", **filters):
    await asyncio.sleep(0.2)  # An equal query is not repeated at once.
    return await handlers(company, server).list_checkouts(ListHolders(**filters), at)


def users(found):
    return [(row.client.user, row.site or "") for row in found.authorizations]


@pytest.mark.gate
async def test_every_server_lists_and_filters_the_holders_of_all_pools():
    async with Company(servers=3) as company:
        lyon, oslo = await company.add_site(servers=2), await company.add_site("oslo")
        for pool, user in ((oslo, "ann"), (company.parent, "bob"), (lyon, "eve")):
            await company.hold(pool, user=user, server=pool.names[-1])
            await pool.advance(2.0)
        everyone = [("ann", "oslo"), ("bob", ""), ("eve", "lyon")]
        for server in company.parent.names:
            found = await holders(company, server, limit=9)
            assert (users(found), found.total, found.unreached) == (everyone, 3, [])
        assert users(await holders(company, user="eve")) == everyone[2:]
        assert users(await holders(company, at="oslo")) == everyone[:1]
        assert users(await holders(company, at="gamma")) == everyone[1:2]
        first = await holders(company, limit=2)
        rest = await holders(company, limit=2, from_s=float(first.next))
        assert (users(first) + users(rest), rest.truncated) == (everyone, False)


@pytest.mark.gate
async def test_sites_that_are_down_slow_or_old_are_named_in_time():
    async with Company() as company:
        down = await company.add_site("down", lease=10)
        slow, old, lyon = [await company.add_site(name) for name in ("slow", "old", "lyon")]
        client = old.server("alpha").sites.parent_client
        call = client.call
        client.call = lambda kind, request, *rest: call(
            kind, msgspec.structs.replace(request, takes_calls=False), *rest
        )
        await company.hold(lyon)
        down.parent_link.is_cut = True
        await lyon.advance(20.0)
        slow.parent_link.delay_s = 2.0
        for server in company.parent.names:
            began_s = lyon.now()
            found = await holders(company, server)
            assert lyon.now() - began_s < CALL_S + 0.3
            assert users(found) == [("ann", "lyon")]
            reasons = {each.site: each.reason for each in found.unreached}
            assert reasons == {"down": "no_contact", "old": "old_release", "slow": "no_response"}
        for name in reasons:
            refusal = await handlers(company).revoke_at_site(f"x~{name}")
            assert (refusal.status, refusal.cause) == (409, "site_unreached")


async def test_the_queue_has_the_users_of_all_pools_in_order():
    async with Company({"cad": 1}) as company:
        lyon = await company.add_site()
        await company.hold(company.parent)
        for pool, user in ((lyon, "bob"), (company.parent, "cy"), (lyon, "dee")):
            company.callback(asyncio.ensure_future(ask(pool, user=user, wait=30)).cancel)
            await pool.advance(2.0)
        found = await handlers(company).list_waiting("cad")
        rows = [(row.place, row.ahead, row.client.user, row.site) for row in found.waiting]
        assert rows == [(1, 0, "bob", "lyon"), (2, 1, "cy", ""), (3, 2, "dee", "lyon")]
        assert found.total == 3


async def test_a_holder_is_asked_and_revoked_once_and_both_pools_audit_it():
    async with Company() as company:
        lyon = await company.add_site()
        holder = await company.hold(lyon, 2)
        link, calls = lyon.server("alpha").sites.link, []
        start = link.start_calls
        link.start_calls = lambda some: (calls.extend(some), start(some))
        (row,) = (await holders(company)).authorizations
        request = AskRequest(row.id, "bob", "please")
        made = await handlers(company).ask_at_site(request)
        assert (await handlers(company, "beta").list_asks("cad", "")).asks == [made]
        assert "already been asked" in (await handlers(company).ask_at_site(request)).detail
        await lyon.advance(2.0)
        assert "please" in holder.warnings

        REQUESTER.set(AdminRequester("kim", "10.0.0.7"))
        assert await handlers(company, "beta").revoke_at_site(row.id) is None
        start(calls)  # The copies that the other server has.
        await lyon.advance(3.0)
        assert not holder.is_valid
        for pool, who in ((company.parent, "kim"), (lyon, "kim at the parent pool")):
            records = pool.server("alpha").admin.views.list_audit_records(0).records
            (record,) = (each for each in records if each.change.action == "remove_authorization")
            assert (record.who, record.where) == (who, "10.0.0.7")
            assert "2 of cad, ann" in record.what
        assert (await handlers(company).revoke_at_site(row.id)).code == "not_found"


async def test_a_replayed_result_does_not_answer_a_later_call():
    async with Company() as company:
        lyon, sent = await company.add_site(), []
        await company.hold(lyon)
        lyon.parent_link.sent = lambda *message: sent.append(message)
        assert users(await holders(company))
        lyon.parent_link.is_cut = True
        listing = asyncio.ensure_future(holders(company))
        await lyon.advance(0.5)
        (result,) = (each for each in sent if each[0].endswith("/result"))
        for server in company.parent.names:
            await lyon.parent_link.deliver(server, *result)
        assert (await listing).unreached == [UnreachedSite("lyon", "no_response")]


@pytest.mark.parametrize("time", ["2026-11-21T12:00:00Z", "yesterday"])
async def test_a_large_list_is_truncated_and_a_malformed_one_is_left_out(time):
    async with Company() as company:
        lyon = await company.add_site()
        await company.hold(lyon)
        views = lyon.server("alpha").admin.views
        found = await views.list_checkouts(None, None, None)
        client = ClientInfo("", '"' * 128, '"' * 128)
        row = msgspec.structs.replace(found.authorizations[0], client=client, granted_at=time)
        row.site, sizes = "oslo", []

        async def list_many(_feature, _user, _server, _search, limit, *_):
            return msgspec.structs.replace(found, authorizations=[row] * limit, truncated=True)

        views.list_checkouts = list_many
        lyon.parent_link.sent = lambda _, body: sizes.append(len(body))
        listed = await holders(company)
        assert max(sizes) < 2**20
        expected = (set(), 1) if time == "yesterday" else ({"lyon"}, 0)
        assert ({each.site for each in listed.authorizations}, len(listed.unreached)) == expected


async def test_the_use_at_a_site_is_current_and_is_committed_only_if_it_has_changed():
    async with Company() as company:
        lyon = await company.add_site(lease=DAY_S, floor=8)
        for used, name in enumerate(company.parent.names, 1):
            await company.hold(lyon, user=name)
            server = company.parent.server(name)
            await server.admin.company.refresh_use()
            assert server.admin.views.get_feature("cad").in_use_at_sites == used
            await lyon.advance(1.0)
        serial = server.state.sites["lyon"].serial
        await server.admin.company.refresh_use()
        assert server.state.sites["lyon"].serial == serial


@pytest.mark.gate
async def test_many_guests_shut_out_neither_administrators_nor_the_site():
    async with Company() as company:
        lyon, listings = await company.add_site(), []
        for number in range(240):
            query = handlers(company).list_checkouts(ListHolders(f"f{number}"), is_guest=True)
            listings.append(asyncio.ensure_future(query))
            await asyncio.sleep(0.005)
        await company.hold(lyon)
        assert users(await holders(company)) == [("ann", "lyon")]
        found = await asyncio.gather(*listings)
        assert {site.reason for each in found for site in each.unreached} == {"busy"}
