"""Steps that the scenario tests of sites share: dates, signed messages, joining and queueing."""

import asyncio
from datetime import timedelta

import msgspec
from msgspec.structs import replace

from licraft.licensing.codes import read_code
from licraft.schema.checkouts import Authorization
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.schema.sites import SiteMessage
from licraft.server.consensus.pool_key import PoolKey
from licraft.server.sites.messages import request_text
from licraft.testing import InProcessPool, SiteLink
from support.virtual.named_users import install, sign
from support.virtual.proved_seats import DAY_S, Site
from support.virtual.sites import TTL_S, Company, Holder, ask

LEASE_PATH = "/v1/site/lease"

DELAY_S = 2.0
"""The delay that the manual states."""


class DatedCompany(Company):
    """A company whose pools believe a change of their wall clocks at once."""

    def __init__(self):
        super().__init__({})
        self.parent = InProcessPool(1, ttl_s=TTL_S, tick_s=0.25, wall_believed_after_s=0)
        self.pools, self.hq, self.holders = [self.parent], Site(self.parent), []

    async def start_pool(self, servers=1, **options):
        pool = InProcessPool(servers, ttl_s=TTL_S, tick_s=0.25, wall_believed_after_s=0, **options)
        self.pools.append(await self.enter_async_context(pool))
        return pool

    async def add_office(self, name="lyon", **limits):
        return await self.add_site(name, lease=3 * DAY_S, **limits)

    def day(self, number):
        return self.hq.state.pool_day + timedelta(number)

    def cut_links(self, is_cut=True):
        for site in self.pools[1:]:
            site.parent_link.is_cut = is_cut

    async def pass_midnight(self):
        for pool in self.pools:
            pool.clocks["alpha"].set_wall(pool.clocks["alpha"].wall() + DAY_S)
        await self.parent.advance(6.0)

    async def take_all(self, pool, key=None, **asked):
        """Hold as many seats as a pool grants, with a proof under `key` if one is given."""
        if key is not None:
            asked["nonce"] = f"3.1.{key.public.fingerprint}"
        holders = []
        while isinstance(seat := await ask(pool, **asked), Authorization):
            assert key is None or read_code(seat.proof.code, [key.public]).trusted
            holders.append(Holder(pool, seat, pool.now()))
            self.callback(holders[-1].task.cancel)
        self.holders += holders
        return len(holders)


async def send(site, **fields):
    """Send a request that the site's own key has signed."""
    state, parent = site.server("alpha").state, site.parent_link.parent.server("alpha").state
    link, key = state.uplink.connection, PoolKey(state.secret)
    ids = {"instance": state.instances[-1].id, "parent_instance": parent.instances[-1].id}
    body = msgspec.json.encode(ids | {"serial": 10**6, "catalog": "", "features": {}} | fields)
    signature = key.sign(request_text("lease", link.parent_key, link.site, body.decode()))
    message = SiteMessage(link.site, key.public, link.certificate, body.decode(), signature)
    return (await site.parent_link.deliver("alpha", LEASE_PATH, msgspec.json.encode(message)))[0]


def sites_of(pool):
    return pool.server(pool.leader).admin.sites


def state_of(pool):
    return pool.server("alpha").admin.site_views.get_parent().state


async def join(company, pool, file, **changes):
    pool.parent_link = pool.parent_link or SiteLink(company.parent)
    done = await sites_of(pool).join(replace(file, **changes))
    await pool.advance(3.0)
    return done


async def license(company, *codes):
    await install(company.parent, *(sign(company.parent, **fields) for fields in codes))


async def set_policy(company, rule):
    text = f"number: 1\nrules:\n- {{{rule}}}\n"
    installed = await company.admin.change_handlers.install_policy(PolicyRequest(text, anyway=True))
    assert not isinstance(installed, Problem), installed
    await company.parent.advance(DELAY_S)


async def enqueue(company, pool, **asked):
    async def hold():
        holder = await company.hold(pool, wait=39.0, **asked)
        holder.until_s = pool.now() + holder.seat.ttl  # The wait may have been longer than that.
        return holder

    request = asyncio.ensure_future(hold())
    company.callback(request.cancel)
    await pool.advance(DELAY_S)
    return request


async def assert_served_in_order(holder, requests):
    for place, request in enumerate(requests):
        await holder.check_in()
        await holder.pool.advance(DELAY_S)
        assert [each.done() for each in requests] == [n <= place for n in range(len(requests))]
        holder = request.result()
