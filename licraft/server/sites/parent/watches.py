"""The long polls through which a parent reaches its sites, which open all connections."""

import asyncio
from collections import Counter
from dataclasses import dataclass

from licraft.core.counting.lease_admission import list_held_seats, without_own_holders
from licraft.core.site_records.sites import Site, resolve_limits
from licraft.schema.problems import Problem
from licraft.server.checkout.acquisition.site_demand import DemandPublisher
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext
from licraft.server.sites.messages import WATCH_S, WatchAnswer, WatchRequest
from licraft.server.sites.parent.calls import SiteCalls
from licraft.server.sites.parent.catalog import CatalogCache, ParentCatalog
from licraft.server.sites.parent.gateway import SiteGateway, replay_error
from licraft.server.sites.parent.offers import trim_offer
from licraft.server.sites.parent.reservations import ReservationGuard

_CATCH_UP_S = 1.0


@dataclass(eq=False, repr=False)
class SiteWatches:
    """Answers each site's poll when there is news for that site."""

    _context: ServerContext
    _lease: ServerLease
    _demand_publisher: DemandPublisher
    _reservations: ReservationGuard
    _catalogs: CatalogCache
    _gateway: SiteGateway

    def __post_init__(self) -> None:
        self.calls = SiteCalls(self._context, self.on_site_changed)
        self._latest: dict[str, tuple[str, int, int]] = {}
        """The instance, serial and number of each site's last poll here."""
        self._wakeups: dict[str, asyncio.Event] = {}
        self._seen: tuple[object, ...] = ()

    def tick(self) -> None:
        """Wake all polls if something has changed that may concern any site."""
        state = self._context.state
        if not (state.sites or self._wakeups):
            return
        retired = [(name, s.retired) for name, s in state.table.features.items() if s.retired]
        short = self._demand_publisher.update_shortages()
        is_serving = self._lease.may_grant()
        reserved = self._reservations.key(short)
        seen = short, reserved, self._catalogs.key(), retired, is_serving, self._lease.stopping
        if seen != self._seen:
            self._seen = seen
            for wakeup in self._wakeups.values():
                wakeup.set()

    def on_site_changed(self, name: str) -> None:
        """Wake a site's poll, or look for shortages if `name` is empty."""
        if name in self._wakeups:
            self._wakeups[name].set()
        elif not name:
            self.tick()

    async def watch(self, name: str, request: WatchRequest) -> WatchAnswer | Problem:
        """Wait until a site should hear something, or for `WATCH_S`."""
        own = (request.instance, request.serial, request.number)
        latest = self._latest.get(name)
        if latest is not None and latest[0] == request.instance and own <= latest:
            return replay_error()
        self._latest[name] = own
        if (denial := self._gateway.check_rate(name)) is not None:
            return denial
        await self._context.wait_until(lambda: self._is_current(name, request), _CATCH_UP_S)
        if not self._is_current(name, request):
            return replay_error()
        self.on_site_changed(name)  # This ends an earlier poll.
        wakeup = self._wakeups[name] = asyncio.Event()
        timer = asyncio.get_running_loop().call_later(WATCH_S, wakeup.set)
        try:
            return await self._wait_for_news(name, request, wakeup, timer)
        finally:
            timer.cancel()
            if self._wakeups.get(name) is wakeup:
                del self._wakeups[name]

    def _is_current(self, name: str, request: WatchRequest) -> bool:
        site = self._context.state.sites.get(name)
        return site is not None and (site.instance, site.serial) == (
            request.instance,
            request.serial,
        )

    async def _wait_for_news(
        self, name: str, request: WatchRequest, wakeup: asyncio.Event, timer: asyncio.TimerHandle
    ) -> WatchAnswer:
        loop = asyncio.get_running_loop()
        was_serving = self._lease.may_grant()
        while True:
            catalog = await self._catalogs.get()
            site = self._context.state.sites.get(name)
            wakeup.clear()
            if site is None or not self._is_current(name, request):
                return WatchAnswer(
                    request.short, should_renew=site is None, contested=request.contested
                )
            features = {lease.seat_class.feature for lease in site.leases.values()}
            features.update(request.short, request.waiting)
            short = sorted(filter(self._demand_publisher.is_short, features))
            contested = (
                None
                if request.contested is None
                else self._demand_publisher.list_contested(name, short)
            )
            # The next request takes a site away from a server that has stopped granting.
            should_renew = was_serving != self._lease.may_grant() or self._has_news(
                name, site, request, catalog
            )
            is_over = (
                loop.time() >= timer.when() - _CATCH_UP_S
                or self._wakeups.get(name) is not wakeup
                or self.calls.has_calls(name, request)
            )
            if (
                should_renew
                or is_over
                or (short, contested) != (sorted(request.short), request.contested)
            ):
                return WatchAnswer(short, should_renew, contested=contested)
            await wakeup.wait()

    def _has_news(
        self, site_name: str, site: Site, request: WatchRequest, catalog: ParentCatalog
    ) -> bool:
        """Return whether a request for a lease would get another answer than the last one."""
        if site.candidates:  # The renewal shows that this pool is still connected.
            return True
        if site.has_new_seats or not site.credential or catalog.digest_for(site) != request.catalog:
            return True
        state = self._context.state
        offered = dict[str, Counter[str]]()
        for lease in site.leases.values():
            if lease.instance == site.instance and lease.offered:
                seat_class = lease.seat_class
                offered.setdefault(seat_class.feature, Counter())[seat_class.id] = lease.offered
        held = list_held_seats(state, site, site.instance)
        for name, offer in offered.items():
            classes = catalog.features[name].classes if name in catalog.features else {}
            if not offer.keys() <= classes.keys():
                return True
            cap = resolve_limits(site.limits, name).cap
            others = without_own_holders(state, site_name, site.instance, name)
            if trim_offer(others, offer, held.get(name, {}), classes, cap) != offer:
                return True
            if self._reservations.has_reserved_seats(site, held.get(name, {}), classes, offer):
                return True
        return False
