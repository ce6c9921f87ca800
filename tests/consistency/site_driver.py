"""Performs operations on a parent pool and its sites, each at the pool that it is meant for."""

import asyncio
from dataclasses import dataclass, field, replace
from math import inf

from consistency import vocabulary as v
from consistency.driver import Driver
from consistency.responses import require
from licraft.schema.sites import SiteLimitsBody, SiteSettings
from licraft.server.sites.uplink.parent_client import ParentError
from licraft.testing import SiteLink

RECONNECT_S = 45


@dataclass
class ResettingLink(SiteLink):
    """A link whose failure the site notices at once. The simulation covers those that hang."""

    _open: set = field(default_factory=set)

    async def post(self, url, path, body, timeout_s):
        if self.is_cut:
            raise ParentError("cannot connect")
        self._open.add(call := asyncio.ensure_future(super().post(url, path, body, timeout_s)))
        try:
            await asyncio.wait([call])
        finally:
            self._open.discard(call)
            call.cancel()
        if call.cancelled():
            raise ParentError("connection reset")
        return call.result()

    def reset(self):
        for call in self._open:
            call.cancel()


class SiteDriver(Driver):
    async def add_site(self, name, pool):
        await ResettingLink(self.pool, delay_s=0.02).connect(pool, name)
        self.pools[name] = pool

    def pause_reports(self):
        """Skip the periodic work for alerts, history and usage, which this test does not read."""
        for pool in self.pools.values():
            for server in map(pool.server, pool.running):
                admin, activity = server.admin, server.activity
                for part in (
                    *(
                        admin.health_checks.gossip,
                        admin.notifier,
                        admin.history,
                        admin.usage_reports,
                    ),
                    *(activity.usage_log, activity.usage_backfill, activity.site_logs),
                    server.sites.uploader,
                ):
                    part.tick = lambda *_, **__: None

    def leader(self, site):
        return self.server(self.pools[site].leader)

    def tick_links(self):
        """Keep seats moving between the pools at about their real speed while someone waits.

        To save CPU time, the servers do all their other periodic work ten times less often.
        """
        for pool in self.pools.values() if self.list_sessions("waiting") else ():
            for server in map(pool.server, pool.running):
                if not server.scheduler.is_idle:
                    server.clients.acquirer.tick()
                    server.seats.borrower.tick()
                    server.sites.tick(server.engine.status())

    def read_lease(self, site):
        """Return the valid codes in a site's license, each with the seats that it has there."""
        server = self.leader(site)
        return tuple(
            (self._codes[code.code], inf if code.is_uncounted else code.count)
            for code, view in zip(
                server.state.license.codes, server.admin.views.get_license().codes, strict=True
            )
            if view.status == "valid" and not code.price
        )

    def list_sites(self):
        return [self.leader(v.PARENT).admin.site_views.get_site(name) for name in v.SITES]

    def read_kept(self, site):
        """Return the seats of each feature that the parent says it has leased to a site."""
        view = self.leader(v.PARENT).admin.site_views.get_site(site)
        return {each.feature: each.leased for each in view.features}

    def resolve(self, operation):
        if isinstance(operation, v.CutLink | v.RestoreLink):
            is_due = self.is_cut_off(operation.site) == isinstance(operation, v.RestoreLink)
            return operation if is_due else None
        if isinstance(operation, v.Request) and operation.id in self.sessions:
            return None  # A trace that is being shrunk includes the requests that were referred.
        return super().resolve(operation)

    def continue_at_parent(self, denial):
        """Return the request that a client sends after a referral, if it reaches the parent."""
        request = self.sessions[denial.id].request
        if not self.may_continue_at_parent(request):
            return None
        return replace(request, id=f"{request.id}p", client=replace(request.client, site=v.PARENT))

    async def _follow_up(self, operation, name, session):
        site = session.request.client.site
        if isinstance(operation, v.Revoke) and site and not self.is_cut_off(site):
            company = self.leader(v.PARENT).admin.company
            return await company.revoke_at_site(f"{session.checkouts[0].id}~{site}")
        return await super()._follow_up(operation, name, session)

    async def _administer(self, operation, name):
        match operation:
            case v.SetLimits():
                cap = operation.cap if operation.cap < inf else None
                limits = SiteLimitsBody(operation.floor, cap, operation.lease_hours * 3600)
                sites = self.server(name).admin.sites
                return await sites.set_limits(operation.name, SiteSettings(limits))
            case v.CutLink():
                link = self.pools[operation.site].parent_link
                link.is_cut = True
                link.reset()
            case v.RestoreLink():
                self.pools[operation.site].parent_link.is_cut = False
                await self._wait_for_renewals([operation.site])
            case _:
                return await super()._administer(operation, name)
        return None

    async def _set_clock_forward(self, hours):
        """The sites would have renewed their leases in the time that is skipped."""
        await super()._set_clock_forward(hours)
        await self._wait_for_renewals(self._list_connected())

    def _list_connected(self):
        return [each for each in v.SITES if not self.is_cut_off(each)]

    async def _interrupt(self, outage, name):
        await super()._interrupt(outage, name)
        sites = self._list_connected()
        await self._wait_for_renewals([each for each in sites if outage.site in (v.PARENT, each)])

    async def _wait_for_renewals(self, sites):
        before = {site: self.leader(site).state.uplink.accepted for site in sites}
        deadline_s = self.pool.now() + RECONNECT_S
        while late := [s for s in sites if self.leader(s).state.uplink.accepted == before[s]]:
            require(self.pool.now() < deadline_s, "a site does not reconnect", late)
            for site in late:  # A long poll at a killed server does not end by itself here.
                self.pools[site].parent_link.reset()
            await self.pool.advance(2.0)
            await self.send_heartbeats()
