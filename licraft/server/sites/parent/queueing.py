"""The sites' waiting requests, which wait in the parent's queue too.

For a contested feature (see `turns`), a site lists them with their priorities and ages. Otherwise,
and if it runs an older release, it names only its earliest request.
"""

import asyncio
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice

from msgspec import structs

from licraft.core.counting.lease_admission import HeldSeats, list_held_seats
from licraft.core.site_records import timeouts
from licraft.core.site_records.sites import Site, resolve_limits
from licraft.server.context import ServerContext
from licraft.server.seats.grants import GrantManager
from licraft.server.sites.messages import FeatureReport, LeaseRequest, QueuedRequest, Wish
from licraft.server.sites.parent.catalog import ParentCatalog
from licraft.server.sites.parent.gathering import SeatGatherer
from licraft.server.sites.parent.offers import OfferedClasses
from licraft.server.sites.parent.reservations import ReservationGuard

_JOIN_S = 0.15
"""How long new requests need to get free seats, or to become known to the other servers."""
_RETRY_S = 1.0
_MAX_FEATURES = 64
_MAX_LISTED = 256


@dataclass(frozen=True, slots=True)
class _Waiting:
    """A request in the queue, and the seats that it has `added` to the lease, by class ID."""

    request: QueuedRequest
    task: asyncio.Task[None]
    added: dict[str, int]


@dataclass(slots=True)
class _SiteRequests:
    """The requests in the queue, and the site's message that listed them."""

    instance: str
    serial: int
    digest: str
    timeout: asyncio.TimerHandle
    listed: dict[tuple[str, QueuedRequest], _Waiting] = field(default_factory=dict)
    earliest: dict[str, _Waiting] = field(default_factory=dict)
    served: dict[tuple[str, QueuedRequest], _Waiting] = field(default_factory=dict)
    """Those whose seats go into the answer, which may have to be planned more than once."""


class SiteQueue:
    """Keeps the sites' requests in this server's queue from one of their messages to the next.

    They must be queued before the seats that a site returns are freed, or later requests get those.
    """

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        seat_gatherer: SeatGatherer,
        reservations: ReservationGuard,
    ) -> None:
        self._context = context
        self._grants = grants
        self._seat_gatherer = seat_gatherer
        self._reservations = reservations
        self._sites: dict[str, _SiteRequests] = {}

    async def update_listed(self, name: str, request: LeaseRequest, catalog: ParentCatalog) -> None:
        """Queue the requests that a site lists, and withdraw those that it no longer does."""
        site = self._context.state.sites.get(name)
        old = self._sites.get(name)
        if site is None or (
            old and old.instance == request.instance and old.serial > request.serial
        ):
            return
        if not any(report.queue or report.first for report in request.features.values()):
            self._withdraw(name)
            return
        timeout = asyncio.get_running_loop().call_later(
            timeouts.KEEP_QUEUED_S, self._withdraw, name
        )
        new = _SiteRequests(request.instance, request.serial, catalog.digest, timeout)
        started = []
        is_same = old is not None and (old.instance, old.digest) == (new.instance, new.digest)
        if old is not None and old.digest != new.digest:
            self._keep_turns(old)
        held = list_held_seats(self._context.state, site, request.instance)
        for feature, each in islice(_iter_listed(site, held, request, catalog), _MAX_LISTED):
            key = feature, each.without_age()
            if old and is_same and key in old.listed:
                new.listed[key] = old.listed.pop(key)
            elif key not in new.listed:
                classes = catalog.features[feature].classes
                new.listed[key] = self._start(name, new.instance, classes, each)
                started.append(new.listed[key].task)
        for feature, waiting in list(old.earliest.items()) if old else ():
            # A request that the site no longer has would block the seats that it asks for now.
            first = _find_first(request.features.get(feature))
            if old and first and (waiting.added or not _is_outdated(waiting.request, first)):
                new.earliest[feature] = old.earliest.pop(feature)
            elif first and feature in catalog.features:
                classes = catalog.features[feature].classes
                new.earliest[feature] = self._start(name, new.instance, classes, first)
                started.append(new.earliest[feature].task)
        self._withdraw(name)
        self._sites[name] = new
        if started:
            await asyncio.wait(started, timeout=_JOIN_S)

    def _keep_turns(self, requests: _SiteRequests) -> None:
        """Give a site time to list its requests again, under the classes of a new license."""
        for feature in {*requests.earliest, *(feature for feature, _ in requests.listed)}:
            self._grants.wait_queue.pause(self._grants.queue(feature))

    def update_earliest(
        self,
        name: str,
        request: LeaseRequest,
        reports: Mapping[str, FeatureReport],
        catalog: ParentCatalog,
    ) -> None:
        """Queue the `first` request in each of these reports, in place of the earlier ones."""
        if (known := self._find_requests(name, request)) is None:
            return
        old = known.earliest
        known.earliest = {}
        for feature, report in islice(reports.items(), _MAX_FEATURES):
            if (first := _find_first(report)) and feature in catalog.features:
                classes = catalog.features[feature].classes
                known.earliest[feature] = self._start(name, known.instance, classes, first)
        for waiting in old.values():
            waiting.task.cancel()

    def is_waiting_for(self, name: str, feature: str, wishes: list[Wish]) -> bool:
        """Return whether a site's `first` request is queued for the same classes as `wishes`.

        A search for their seats would wait behind it, and only delay the answer to the site.
        """
        known = self._sites.get(name)
        waiting = known.earliest.get(feature) if known else None
        if waiting is None or waiting.added:
            return False
        return all({*wish.classes} == {*waiting.request.classes} for wish in wishes)

    def collect_served(
        self, name: str, request: LeaseRequest, catalog: ParentCatalog
    ) -> tuple[LeaseRequest, dict[str, list[str]]]:
        """Return the request to answer, and the tickets that the queue has served, by feature.

        That request asks for their seats, and gives up those that have become reserved.
        """
        reports = self._trim_reserved(name, request, catalog)
        served = dict[str, list[str]]()
        if (known := self._find_requests(name, request)) is not None:
            for key in [key for key, waiting in known.listed.items() if waiting.added]:
                known.served[key] = known.listed.pop(key)
            for (feature, each), waiting in known.served.items():
                served.setdefault(feature, []).append(each.ticket)
                more = [Wish((id,), count) for id, count in waiting.added.items()]
                report = reports[feature]
                reports[feature] = structs.replace(report, more=more + report.more)
        return structs.replace(request, features=reports), served

    def _trim_reserved(
        self, name: str, request: LeaseRequest, catalog: ParentCatalog
    ) -> dict[str, FeatureReport]:
        state = self._context.state
        reports = dict(request.features)
        if self._reservations.is_needed:
            site = state.sites[name]
            trim = self._reservations.trim_report
            for feature, held_seats in list_held_seats(state, site, request.instance).items():
                if feature in reports and feature in catalog.features:
                    classes = catalog.features[feature].classes
                    reports[feature] = trim(site, held_seats, classes, reports[feature])
        return reports

    def on_site_changed(self, name: str) -> None:
        """Withdraw a site's requests if it has since talked to another server, or is gone."""
        known = self._sites.get(name)
        site = self._context.state.sites.get(name)
        if known is None:
            return
        if site is None or not site.credential or known.instance in site.past_instances:
            self._withdraw(name)
        elif site.instance == known.instance and site.serial >= known.serial:
            has_missed_seats = not site.has_new_seats and any(
                w.added for w in known.listed.values()
            )
            if site.serial > known.serial or has_missed_seats:
                self._withdraw(name)

    def _find_requests(self, name: str, request: LeaseRequest) -> _SiteRequests | None:
        known = self._sites.get(name)
        is_own = known and (known.instance, known.serial) == (request.instance, request.serial)
        return known if is_own else None

    def _withdraw(self, name: str) -> None:
        if (known := self._sites.pop(name, None)) is not None:
            known.timeout.cancel()
            for waiting in (*known.listed.values(), *known.earliest.values()):
                waiting.task.cancel()

    def _start(
        self, name: str, instance: str, classes: OfferedClasses, request: QueuedRequest
    ) -> _Waiting:
        since = (
            self._grants.wait_queue.timeline.index_at(self._context.now() - request.waited_s) + 1
        )
        added = dict[str, int]()
        add_seats = self._seat_gatherer.add_seats

        async def wait() -> None:
            while not added:
                added.update(await add_seats(name, instance, classes, request, since))
                await asyncio.sleep(0.0 if added else _RETRY_S)

        return _Waiting(request, self._context.tasks.start(wait()), added)


def _find_first(report: FeatureReport | None) -> QueuedRequest | None:
    if report is None or report.first is None:
        return None
    return QueuedRequest("", report.first.classes, report.first.count, report.waited_s)


def _is_outdated(queued: QueuedRequest, first: QueuedRequest) -> bool:
    """Return whether `first` could get seats that the `queued` request cannot."""
    is_same_size = first.count == queued.count
    return first.count < queued.count or (is_same_size and first.classes != queued.classes)


def _iter_listed(
    site: Site, held: Mapping[str, HeldSeats], request: LeaseRequest, catalog: ParentCatalog
) -> Iterator[tuple[str, QueuedRequest]]:
    """Yield the listed requests that fit under the site's caps, each after its feature."""
    for feature, report in request.features.items():
        if report.queue and feature in catalog.features:
            cap = report.count_seats_during_trades(resolve_limits(site.limits, feature).cap)
            # The parent keeps all that a site holds, and a report may understate even that.
            is_over = sum(held.get(feature, {}).values()) > cap
            headroom = 0 if is_over else cap - sum(report.holds.values())
            for each in report.queue:
                headroom -= each.count
                if headroom >= 0:
                    yield feature, each
