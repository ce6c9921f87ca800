"""A parent pool and its sites in virtual time, and clients that keep their seats."""

import asyncio
from contextlib import AsyncExitStack

from licraft.core.backup_parts import split_backup
from licraft.core.log.commands import RestorePart, RestorePool
from licraft.core.pool.backup import extract_backup
from licraft.schema.checkouts import Authorization
from licraft.schema.problems import Problem
from licraft.schema.sites import SiteLimitsBody
from licraft.server.consensus.pool_key import extract_key_seed
from licraft.testing import InProcessPool, SiteLink
from support.virtual.named_users import request_for

TTL_S = 12.0
LEASE_S = 120


class Company(AsyncExitStack):
    """Starts a parent with `features`, and stops all pools and holders at the end."""

    def __init__(self, features=None, servers=2):
        super().__init__()
        self._features = {"cad": 10} if features is None else features
        self.parent = InProcessPool(servers, ttl_s=TTL_S, tick_s=0.1)

    async def __aenter__(self):
        await self.enter_async_context(self.parent)
        if self._features:
            await self.parent.install(self._features)
        return self

    async def start_pool(self, servers=1, **options):
        """Start an empty pool that trusts no vendor."""
        return await self.enter_async_context(
            InProcessPool(servers, ttl_s=TTL_S, tick_s=0.1, **options)
        )

    async def add_site(self, name="lyon", servers=1, lease=LEASE_S, secret="", **limits):
        site = await self.start_pool(servers, secret=secret)
        await SiteLink(self.parent).connect(site, name, SiteLimitsBody(lease=lease, **limits))
        await site.advance(1.0)
        return site

    @property
    def admin(self):
        return self.parent.server(self.parent.leader).admin

    def leased(self, name="lyon", feature="cad"):
        """Return how many seats the parent keeps for a site."""
        state = self.parent.server(self.parent.leader).state
        held = (state.pool_held[id] for id in state.sites[name].leases)
        return sum(kept.count for kept in held if kept.feature == feature)

    async def hold(self, pool, count=1, user="ann", server="alpha", **more):
        """Check out seats, and renew them in the background."""
        sent_s = pool.now()
        seat = await ask(pool, count, user, server, **more)
        assert isinstance(seat, Authorization), seat
        holder = Holder(pool, seat, sent_s)
        self.callback(holder.task.cancel)
        return holder


async def ask(pool, count=1, user="ann", server="alpha", **more):
    return (await pool.checkout(server, request_for(user, count=count, **more)))[1]


class Holder:
    """A client that sends its heartbeats to one server after another while any fails."""

    def __init__(self, pool, seat, sent_s):
        self.pool, self.seat, self.token = pool, seat, seat.token
        self.until_s, self.warnings = sent_s + seat.ttl, []
        self.task = asyncio.ensure_future(self._renew())

    @property
    def is_valid(self):
        return self.pool.now() < self.until_s

    async def check_in(self):
        self.task.cancel()
        self.until_s = 0.0
        await self.pool.checkin(self.pool.running[0], self.token)

    async def _renew(self):
        pool, confirm, attempt = self.pool, {}, 0
        while True:
            await asyncio.sleep(1.0)
            if not self.is_valid:
                return
            if not pool.running:
                continue
            sent_s, server = pool.now(), pool.running[attempt % len(pool.running)]
            results = await pool.heartbeat(server, self.token, confirm=confirm)
            if isinstance(results, Problem):
                attempt += 1
            elif (result := results[0]).ttl is not None and self.is_valid:
                self.token, self.until_s = result.token or self.token, sent_s + result.ttl
                self.warnings += [result.ask.note] if result.ask else []
            elif result.status == "confirm":
                confirm = {result.id: result.down_index}
            elif result.status == "lost":
                self.until_s = 0.0


def back_up(pool):
    state = pool.server(pool.leader).state
    return extract_backup(state), state.license.text, extract_key_seed(state.secret).hex()


async def restore(company, old, backup, part_bytes=10**6, **options):
    """Destroy the pool `old`, and return a new one that was restored from its backup."""
    saved, license_text, seed = backup
    for name in old.running:
        old.crash(name)
    options = {"ttl_s": TTL_S, "tick_s": 0.1} | options
    new = InProcessPool(old.names, secret=seed, key=old.key, **options)
    new.parent_link = old.parent_link
    await company.enter_async_context(new)
    head, *parts = [piece for piece, _ in split_backup(saved, part_bytes)]
    server = new.server(new.leader)
    index = (await server.proposer.submit(RestorePool(head, parts=len(parts)))).count
    for left, part in zip(reversed(range(len(parts))), parts, strict=True):
        await server.proposer.submit(RestorePart(index, left, part))
    if license_text:
        await server.admin.change_handlers.install_license(license_text)
    await new.advance(1.0)
    return new
