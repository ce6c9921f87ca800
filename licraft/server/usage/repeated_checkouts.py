"""Condenses the usage log entries of applications that check out seats in a tight loop.

A user's application on one machine is *looping* once it has had `ALLOWANCE` brief checkouts of a
feature within an hour. Its further brief checkouts are merged into `summed` events, in ten-second
windows. Reports compute the same request counts, seat hours and demand from these events.

To preserve peak usage, a checkout is logged unmerged if it was held at one of these moments:

* when the application used the most seats

* when any other event of the feature occurred

* the busiest moment between two such events, of the feature and of each of its products

Only the events' own timestamps are used, so all servers write the same lines to their logs.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from licraft.reports.log.log_events import LOOP_WINDOW_MS
from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.events import LINGERING, EventKind, PoolEvent

ALLOWANCE = 100
BRIEF_S = 1.0
QUIET_S = 3.0
"""The idle time after which a window, or a grant that has no checkin yet, is written to the log."""
_HOUR_CHARS = len("2026-11-21T12")
_MAX_APPLICATIONS = 100_000


class _ApplicationKey(NamedTuple):
    feature: str
    user: str
    host: str
    app: str
    product: FeatureCount | None
    groups: tuple[str, ...] = ()
    project: str = ""
    version: str = ""


@dataclass(eq=False, slots=True)
class _BriefCheckout:
    """A brief checkout, with its start and end in milliseconds, as a report would count them."""

    grant: PoolEvent
    checkin: PoolEvent
    start: int
    end: int
    is_instant: bool
    level: int = 0
    """The number of seats that the window's checkouts held immediately after this grant."""
    certain_level: int = 0
    """The same without the false overlaps of instant checkouts (see `instant_checkouts`)."""


@dataclass(slots=True)
class _FeatureWindow:
    """The brief checkouts and other events of one feature within a ten-second window."""

    checkouts: list[_BriefCheckout] = field(default_factory=list)
    other_event_times: list[int] = field(default_factory=list)
    """The timestamps of the feature's other events, in milliseconds."""
    changed_s: float = 0.0


class RepeatedCheckoutSummarizer:
    """Merges an application's many brief checkouts into a few events for the usage log.

    It is a filter between the event stream and the usage log.
    """

    def __init__(self) -> None:
        self._hour = ""
        self._brief = Counter[_ApplicationKey]()
        self._grants: dict[str, tuple[PoolEvent, float]] = {}
        """Grants to looping applications that may turn out to be brief, with their arrival
        times.
        """
        self._windows = defaultdict[tuple[str, int], _FeatureWindow](_FeatureWindow)

    @property
    def has_pending(self) -> bool:
        """Whether buffered events remain, which a later call to `process_events` will return."""
        return bool(self._grants or self._windows)

    def process_events(
        self, events: Iterable[PoolEvent], now_s: float, *, flush: bool
    ) -> list[PoolEvent]:
        """Consume new events, and return those that should be written to the usage log now.

        Brief checkouts may be held back to be merged later, unless `flush` is true.
        """
        logged = [each for event in events for each in self._process_event(event, now_s)]
        before_s = float("inf") if flush else now_s - QUIET_S
        for id in [id for id, (_, came_s) in self._grants.items() if came_s <= before_s]:
            logged.append(self._keep_event_unchanged(self._grants.pop(id)[0], now_s))
        for key in [key for key, w in self._windows.items() if w.changed_s <= before_s]:
            logged += _summarize_window(self._windows.pop(key))
        return logged

    def _process_event(self, event: PoolEvent, now_s: float) -> Iterator[PoolEvent]:
        grant, _ = self._grants.pop(event.checkout, (None, 0.0))
        is_brief = event.seconds < BRIEF_S and not event.checkout.startswith(LINGERING)
        if is_brief and event.kind is EventKind.RETURNED:
            self._count_brief_checkout(event)
            if grant is not None and self._add_to_window(grant, event, now_s):
                return
        if grant is not None:
            yield self._keep_event_unchanged(grant, now_s)
        if is_brief and event.kind is EventKind.GRANTED and self._has_many_brief_checkouts(event):
            self._grants[event.checkout] = event, now_s
        else:
            yield self._keep_event_unchanged(event, now_s)

    def _count_brief_checkout(self, checkin: PoolEvent) -> None:
        hour = checkin.time[:_HOUR_CHARS]
        if hour > self._hour or len(self._brief) >= _MAX_APPLICATIONS:
            self._hour = hour
            self._brief.clear()
        self._brief[_application_key(checkin)] += 1

    def _has_many_brief_checkouts(self, grant: PoolEvent) -> bool:
        return self._brief.get(_application_key(grant), 0) >= ALLOWANCE

    def _add_to_window(self, grant: PoolEvent, checkin: PoolEvent, now_s: float) -> bool:
        """Add a brief checkout to the ten-second window in which it will be summarized.

        Return False if the checkout extends into the next window.
        """
        start = _timestamp_ms(grant)
        returned = _timestamp_ms(checkin)
        end = max(returned, start + 1)
        if start // LOOP_WINDOW_MS != (end - 1) // LOOP_WINDOW_MS:
            return False
        window = self._get_window_and_mark_changed(grant.feature, start, now_s)
        window.checkouts.append(_BriefCheckout(grant, checkin, start, end, returned <= start))
        return True

    def _keep_event_unchanged(self, event: PoolEvent, now_s: float) -> PoolEvent:
        """Record the timestamp of an event that is logged unchanged, and return the event."""
        if event.feature and (event.count or event.product):
            at = _timestamp_ms(event)
            self._get_window_and_mark_changed(event.feature, at, now_s).other_event_times.append(at)
        return event

    def _get_window_and_mark_changed(self, feature: str, at: int, now_s: float) -> _FeatureWindow:
        window = self._windows[feature, at // LOOP_WINDOW_MS]
        window.changed_s = now_s
        return window


def _summarize_window(window: _FeatureWindow) -> Iterator[PoolEvent]:
    """Yield the usage log events that stand for the brief checkouts of a ten-second window."""
    holds = sorted(window.checkouts, key=_checkout_sort_key)
    cuts = sorted(window.other_event_times)
    by_program = defaultdict[_ApplicationKey, list[_BriefCheckout]](list)
    for checkout in holds:
        by_program[_attributed_key(checkout.grant)].append(checkout)
    # Checkouts that are held at these instants are logged unchanged.
    moments = [
        *cuts,
        *(_find_peak_time(_assign_concurrent_seat_counts(own)) for own in by_program.values()),
    ]
    if any(program.product for program in by_program):
        by_product = defaultdict[str, list[_BriefCheckout]](list)
        for checkout in holds:
            by_product[checkout.grant.product.feature if checkout.grant.product else ""].append(
                checkout
            )
        for own in by_product.values():
            moments += map(_find_peak_time, _split_at_cuts(own, cuts))
    parts = _split_at_cuts(holds, cuts)
    peaks = [_find_peak(part) for part in parts]
    moments = sorted([*moments, *map(_find_peak_time, parts), *(peak.start for peak in peaks)])
    for peak, part in zip(peaks, parts, strict=True):
        alike = defaultdict[tuple[_ApplicationKey, str, int, int], list[_BriefCheckout]](list)
        for checkout in part:
            grant = checkout.grant
            if bisect_left(moments, checkout.start) < bisect_left(moments, checkout.end):
                yield from (grant, checkout.checkin)
            else:
                alike[_attributed_key(grant), grant.server, grant.count, checkout.level].append(
                    checkout
                )
        yield from (_make_summed_event(group, peak) for group in alike.values())


def _split_at_cuts(checkouts: list[_BriefCheckout], cuts: list[int]) -> list[list[_BriefCheckout]]:
    """Set the `level` of checkouts, and group those that start between the same two `cuts`."""
    parts = defaultdict[int, list[_BriefCheckout]](list)
    for checkout in _assign_concurrent_seat_counts(checkouts):
        parts[bisect_right(cuts, checkout.start)].append(checkout)
    return list(parts.values())


def _make_summed_event(checkouts: list[_BriefCheckout], peak: _BriefCheckout) -> PoolEvent:
    """Build one `summed` event for checkouts that differ only in their times.

    The event gets the grant time of `peak`, a nearby checkout at which usage peaked.
    """
    last = checkouts[-1]
    program = _attributed_key(last.grant)
    return PoolEvent(
        last.checkin.id,
        peak.grant.time,
        EventKind.SUMMED,
        last.grant.server,
        feature=program.feature,
        count=last.grant.count,
        client=ClientInfo(user=program.user, host=program.host, app=program.app),
        seconds=sum(checkout.end - checkout.start for checkout in checkouts) / 1000,
        place=peak.level - last.level,
        times=len(checkouts),
        product=program.product,
        groups=program.groups,
        project=program.project,
        version=program.version,
    )


def _assign_concurrent_seat_counts(checkouts: list[_BriefCheckout]) -> list[_BriefCheckout]:
    """Set each checkout's `level` to the number of seats held just after its grant.

    Only the given checkouts are counted. They must be sorted by start time.
    """
    ends = sorted((checkout.end, checkout.grant.count) for checkout in checkouts)
    level = ended = earlier = lasting = 0
    start = None
    for checkout in checkouts:
        while ends[ended][0] <= checkout.start:
            level -= ends[ended][1]
            ended += 1
        if checkout.start != start:
            start = checkout.start
            earlier = level
            lasting = 0
        lasting += 0 if checkout.is_instant else checkout.grant.count
        checkout.certain_level = earlier + max(lasting, checkout.grant.count)
        checkout.level = level = level + checkout.grant.count
    return checkouts


def _find_peak(checkouts: list[_BriefCheckout]) -> _BriefCheckout:
    return max(checkouts, key=lambda checkout: checkout.level)


def _find_peak_time(checkouts: list[_BriefCheckout]) -> int:
    return max(checkouts, key=lambda checkout: checkout.certain_level).start


def _checkout_sort_key(checkout: _BriefCheckout) -> tuple[int, int, str]:
    return checkout.start, checkout.grant.count, checkout.grant.id


def _application_key(event: PoolEvent) -> _ApplicationKey:
    client = event.client or ClientInfo()
    return _ApplicationKey(event.feature, client.user, client.host, client.app, event.product)


def _attributed_key(grant: PoolEvent) -> _ApplicationKey:
    """Return the key with the fields that reports total by, which a checkin does not have."""
    return _ApplicationKey(
        *_application_key(grant)[:-3], grant.groups, grant.project, grant.version
    )


def _timestamp_ms(event: PoolEvent) -> int:
    return int(datetime.fromisoformat(event.time).timestamp() * 1000)
