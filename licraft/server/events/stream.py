"""This server's in-memory stream of the most recent events in the whole pool.

Tens of thousands of checkouts can start and end each second, and none may wait for a subscriber. A
grant therefore only adds an entry to a backlog, which `EventStream.tick` later turns into events.
While the backlog is longer than `BUSY` entries, a checkout that ends immediately produces no
events. Entries beyond `MAX_BACKLOG` are dropped, and the stream reports how many are missing.
Subscribers have no buffers of their own, only a position (`StreamCursor`) in the stream.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from copy import copy
from datetime import UTC, datetime
from itertools import islice
from math import inf
from typing import Any

import msgspec

from licraft.core.client_identity import ClientIdentity
from licraft.core.prices import Product
from licraft.core.rules.membership import MAX_SERVERS
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.site_records.sites import SITE_ID_PREFIX
from licraft.schema.audit import AuditChange
from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.demand import Attribution
from licraft.schema.events import LINGERING, EventKind, PoolEvent, SeatChange
from licraft.schema.public_client_ids import public_client_info
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.util.clock import Clock

MAX_RETAINED = 20_000
PER_TICK, IN_STORMS = 100, 10
"""How many events a tick emits: normally, and while checkouts outpace the event stream."""
BUSY = 200
"""The backlog size above which the events of short checkouts are skipped.

A backlog keeps its checkouts in memory, and fresh memory is slower than recently used memory.
"""
MAX_BACKLOG = 50_000
_MAX_CHUNK_SIZE = 5_000
_MAX_SKIPPED_IDS = 100_000
_APPLY_LAG_S = 0.05
"""How much earlier than this server a peer may apply a log entry, in a healthy pool."""

_EXPIRY_DELAY_S = 1.0
"""A checkout that ends this soon after its timeout has ended in time."""
_RESTORE_S = 0.1
"""The ledger's heartbeat times are this exact."""

_encode = msgspec.json.Encoder().encode


class StoredEvent(msgspec.Struct, frozen=True, gc=False):
    """An event, its sequence number in this server's stream, and its JSON encoding."""

    number: int
    event: PoolEvent
    line: bytes


class FinishedWait(msgspec.Struct, frozen=True, gc=False):
    """How long a request waited for its grant, and for what."""

    seconds: float
    demand_s: float
    """The last part of the wait, which more seats would have prevented."""
    at_cap: bool = False


class _BacklogEntry(msgspec.Struct, gc=False):
    """The start or end of a checkout, queued until it is turned into an event.

    For a checkout that was granted without waiting, the `LedgerCheckout` itself is queued instead.
    There can be tens of thousands of entries, so the garbage collector does not track them.
    """

    kind: EventKind
    at_s: float
    checkout: LedgerCheckout
    seconds: float
    reason: str = ""
    previous: int = 0
    at_cap: bool = False
    blocked_s: float = 0.0


class EventStream:
    """One server's event stream, which holds its own events and those received from its peers."""

    def __init__(self, server: str, clock: Clock) -> None:
        self.server = server
        self._clock = clock
        self._start = int(clock.wall())
        self._second = (0, "")
        self._emitted_count = self._repricings = 0
        self._repriced_s = 0.0
        self.backlog: dict[str, LedgerCheckout | _BacklogEntry] = {}
        """Checkout changes that are not yet events, in order.

        Immediate grants are keyed by checkout ID, and all other entries by the ID with a prefix.
        Older entries move to `_older_backlog`, because resizing a large dict stalls the event loop.
        """
        self._older_backlog: deque[dict[str, LedgerCheckout | _BacklogEntry]] = deque()
        self._older_backlog_size = 0
        self.skipped_brief = 0
        """The number of events of short checkouts that were skipped since the last tick."""
        self.skipped_ids: deque[str] = deque(maxlen=_MAX_SKIPPED_IDS)
        """The latest checkouts that ended without an event. They are indexed only on demand."""
        self._skipped_index: set[str] = set()
        self._older_skipped_index: set[str] = set()
        self._retained: deque[StoredEvent] = deque(maxlen=MAX_RETAINED)
        self._missed = 0
        self._missed_report_timer = IntervalTimer(1.0)
        self.count = 0
        """The sequence number of the latest event."""
        self.latest: dict[str, str] = {}
        """The ID of the latest event from each server."""
        self.listeners: list[Callable[[StoredEvent], None]] = []
        """Callbacks that are invoked with each event as it is added to the stream."""
        self.attribute_checkout: Callable[[LedgerCheckout], tuple[ClientIdentity, Attribution]] = (
            lambda checkout: (checkout.client, {})
        )
        """A hook that returns a checkout's client, and its limits, groups, project and version."""
        self.find_timeout_s: Callable[[], float] = lambda: inf
        """A hook that returns after how long without a heartbeat a checkout expires."""
        self._up_s = self._downtime_s = -inf

    @property
    def has_backlog(self) -> bool:
        """Whether there are checkout changes that the next tick will turn into events."""
        return bool(self.backlog or self._older_backlog)

    # -- this server's events ---------------------------------------------------------------

    def record_grant_after_wait(self, checkout: LedgerCheckout, wait: FinishedWait) -> None:
        """Queue the event for a checkout that was granted after a wait."""
        self.backlog["+" + checkout.id] = _BacklogEntry(
            EventKind.GRANTED,
            checkout.granted_at_s,
            checkout,
            wait.seconds,
            at_cap=wait.at_cap,
            blocked_s=wait.seconds - wait.demand_s,
        )

    def record_checkout_end(self, checkout: LedgerCheckout, kind: EventKind) -> None:
        """Queue the event for a checkout that has ended. A later tick emits it."""
        if len(self.backlog) + self._older_backlog_size >= MAX_BACKLOG:
            self._missed += 1
            self.skipped_ids.append(checkout.id)
            return
        now = self._clock.wall()
        self.backlog["-" + checkout.id] = _BacklogEntry(
            kind, now, checkout, now - checkout.granted_at_s
        )

    def has_just_ended(self, id: str, client: ClientIdentity) -> bool:
        """Return whether a checkout was checked in or revoked here, but no event says so (yet)."""
        for backlog in (self.backlog, *self._older_backlog):
            end = backlog.get("-" + id)
            if isinstance(end, _BacklogEntry) and end.checkout.client.id == client.id:
                return end.kind is not EventKind.EXPIRED
        if len(self._skipped_index) >= _MAX_SKIPPED_IDS:
            self._older_skipped_index = self._skipped_index
            self._skipped_index = set()
        self._skipped_index.update(self.skipped_ids)
        self.skipped_ids.clear()
        return id in self._skipped_index or id in self._older_skipped_index

    def record_repricing(self, checkout: LedgerCheckout, units: int) -> None:
        """Set a leveled checkout's part of its group's charge, and queue the event for that."""
        id = checkout.id
        # A grant that is not an event yet must still show the earlier part.
        if self.backlog.get(id) is checkout:
            self.backlog[id] = copy(checkout)
        elif isinstance(noted := self.backlog.get("+" + id), _BacklogEntry):
            noted.checkout = copy(noted.checkout)
        previous = checkout.leveled_units
        checkout.leveled_units = units
        self._repricings += 1
        at_s = self._clock.wall()
        if units < previous:  # A peer may have granted the freed units already.
            at_s = min(at_s, max(at_s - _APPLY_LAG_S, self._repriced_s, checkout.granted_at_s))
        self._repriced_s = at_s
        self.backlog[f"={self._repricings}"] = _BacklogEntry(
            EventKind.REPRICED, at_s, copy(checkout), 0.0, previous=previous
        )

    def record_handover(self, checkout: LedgerCheckout) -> None:
        """Queue an event if a checkout has expired, which its next server could not know."""
        now = self._clock.wall()
        entry = _BacklogEntry(EventKind.OVERDUE, now, copy(checkout), now - checkout.granted_at_s)
        if self._measure_silence(entry):
            self.backlog["!" + checkout.id] = entry

    def record_downtime(self, seconds: float) -> None:
        """Note that this server has just restored its checkouts, after `seconds` out of service."""
        self._up_s = self._clock.now()
        self._downtime_s = seconds

    def set_end_reason(self, id: str, reason: str) -> None:
        """Record why a checkout has just ended, in its event that has not been emitted yet."""
        if isinstance(noted := self.backlog.get("-" + id), _BacklogEntry):
            noted.reason = reason

    def emit(
        self,
        kind: EventKind,
        text: str = "",
        *,
        feature: str = "",
        count: int = 0,
        checkout: str = "",
        client: ClientInfo | None = None,
        reason: str = "",
        help: str = "",
        other: str = "",
        seconds: float = 0.0,
        place: int = 0,
        times: int = 1,
        licensed: dict[str, SeatChange] | None = None,
        asker: str = "",
        summary: str = "",
        change: AuditChange | None = None,
        product: FeatureCount | None = None,
        blocked: float = 0.0,
        age_s: float = 0.0,
        **fields: Any,
    ) -> PoolEvent:
        """Create an event that originates on this server, and add it to the stream immediately.

        It is dated `age_s` seconds ago. `fields` are any other fields of `PoolEvent`.
        """
        now = self._clock.wall() - age_s
        about = feature, count, checkout, client, reason, help, other
        more = place, times, licensed, asker, summary, change, product
        return self._create_event(
            kind,
            now,
            text,
            *about,
            _round_duration(seconds),
            *more,
            blocked=_round_duration(blocked),
            **fields,
        )

    def tick(self) -> None:
        """Emit events for a batch of the queued checkout starts and ends."""
        count = IN_STORMS if self.skipped_brief else PER_TICK
        if len(self.backlog) > _MAX_CHUNK_SIZE:
            self._older_backlog.append(self.backlog.copy())
            self.backlog.clear()
        while (
            self._older_backlog
            and len(self.backlog) + sum(map(len, self._older_backlog)) > MAX_BACKLOG
        ):
            self._missed += len(self._older_backlog.popleft())
        self._older_backlog_size = sum(map(len, self._older_backlog))
        self._missed += self.skipped_brief
        self.skipped_brief = 0
        if self._missed and self._missed_report_timer.start_if_due(self._clock.now()):
            text = f"{self._missed} events were dropped because there were too many"
            self.emit(EventKind.MISSED, text, count=self._missed)
            self._missed = 0
        oldest = self._older_backlog[0] if self._older_backlog else self.backlog
        for key in list(islice(oldest, count)):
            noted = oldest.pop(key)
            if not isinstance(noted, _BacklogEntry):
                noted = _BacklogEntry(EventKind.GRANTED, noted.granted_at_s, noted, 0.0)
            checkout = noted.checkout
            if checkout.id.startswith(SITE_ID_PREFIX):
                continue  # It gathers seats for a site, which reports their use itself.
            details: Mapping[str, Any]
            if noted.kind is EventKind.GRANTED:
                client, details = self.attribute_checkout(checkout)
            else:
                client = checkout.client
                details = self._measure_silence(noted)
            about = checkout.feature, checkout.units, checkout.id, public_client_info(client)
            more = noted.reason, "", "", _round_duration(noted.seconds)
            self._create_event(
                noted.kind,
                noted.at_s,
                "",
                *about,
                *more,
                product=product_view(checkout.product),
                previous=noted.previous,
                at_cap=noted.at_cap,
                blocked=noted.blocked_s and _round_duration(noted.blocked_s),
                **details,
            )
        if not oldest:
            oldest.clear()  # Shrink the table, or Python would keep scanning its deleted slots.
            if self._older_backlog:
                self._older_backlog.popleft()

    def _measure_silence(self, end: _BacklogEntry) -> dict[str, float]:
        """Return the fields that say whether a checkout had expired before it ended, and when.

        After an outage, a client may check in or replace a checkout that it has long stopped using.
        """
        if end.seconds < _EXPIRY_DELAY_S and end.kind is not EventKind.EXPIRED:
            return {}  # This includes every repricing.
        heard_s = end.checkout.heard_s
        has_holder = not end.checkout.id.startswith(LINGERING)
        if self._up_s - _RESTORE_S <= heard_s <= self._up_s and has_holder:
            heard_s -= self._downtime_s  # After a reboot, the ledger has only an upper bound.
        silent_s = min(end.seconds, self._clock.now() - (self._clock.wall() - end.at_s) - heard_s)
        if silent_s > (timeout_s := self.find_timeout_s()) + _EXPIRY_DELAY_S and has_holder:
            return {"silent": _round_duration(silent_s), "ttl": _round_duration(timeout_s)}
        return {"silent": _round_duration(silent_s)} if end.kind is EventKind.EXPIRED else {}

    def _create_event(self, kind: EventKind, at_s: float, *rest: Any, **named: Any) -> PoolEvent:
        self._emitted_count += 1
        if not named.get("blocked", True):
            del named["blocked"]  # The encoder omits a float only if it is the default object.
        id = f"{self.server}.{self._start}.{self._emitted_count}"
        event = PoolEvent(id, self._format_timestamp(at_s), kind, self.server, *rest, **named)
        self.append(event, _encode(event))
        return event

    def _format_timestamp(self, wall_s: float) -> str:
        """Format a Unix time in the form `2026-11-21T12:00:00.125000Z`."""
        second = int(wall_s)
        if second != self._second[0]:
            self._second = second, datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%S")
        return f"{self._second[1]}.{int((wall_s - second) * 1e6):06}Z"

    # -- the stream -------------------------------------------------------------------------

    def append(self, event: PoolEvent, line: bytes) -> None:
        """Append an event from this server or a peer to the stream, and invoke the listeners."""
        self.count += 1
        stored = StoredEvent(self.count, event, line)
        self._retained.append(stored)
        self.latest.pop(event.server, None)
        self.latest[event.server] = event.id
        for listener in self.listeners:
            listener(stored)

    def replace_event(self, number: int, event: PoolEvent) -> None:
        """Replace the event with this sequence number, if it is still retained."""
        if (place := number - self.oldest_sequence_number) >= 0:
            self._retained[place] = StoredEvent(number, event, _encode(event))

    @property
    def oldest_sequence_number(self) -> int:
        """The sequence number of the oldest event that is still retained."""
        return self.count - len(self._retained) + 1

    def events_after(self, number: int) -> Iterator[StoredEvent]:
        """Iterate over the retained events that follow sequence number `number`, oldest first."""
        newer = self.count - max(number, self.oldest_sequence_number - 1)
        # Scan from the newest end, because subscribers are usually close to it.
        return reversed(list(islice(reversed(self._retained), newer))) if newer > 0 else iter(())


class StreamCursor:
    """A subscriber's position in the event stream, from which it can resume on any server.

    The cursor holds the last event seen from each server.

    A single event ID would not be enough. One server's events reach all peers in order, but the
    events of two servers can reach a third server in any order.
    """

    def __init__(self, place: str, events: EventStream) -> None:
        """Parse a subscriber's position in the event stream from its text form.

        An empty string means that the subscriber has seen no events. Raises ValueError if the text
        is malformed.
        """
        ids = filter(None, place.split(",")[:-1])
        self._last = {id.rsplit(".", 2)[0]: _parse_event_id(id) for id in ids}
        self._events = events
        self._context = events.count

    def has_seen(self, stored_event: StoredEvent) -> bool:
        """Return whether the subscriber has already seen an event. Call this for events in stream
        order.
        """
        server = stored_event.event.server
        last = self._last.get(server)
        if last is None:
            return False
        number = _parse_event_id(stored_event.event.id)
        # If a clock was set back, a later process has a lower start time. Its events are the ones
        # that arrive after the cursor was opened.
        if number <= last and (number[0] == last[0] or stored_event.number <= self._context):
            return True
        del self._last[server]  # All later events from this server are new as well.
        return False

    @property
    def encoded_position(self) -> str:
        """The text with which a subscriber can resume after this server's newest event.

        It is valid only if the subscriber has read this server's whole event stream.
        """
        elsewhere = {name: f"{name}.{start}.{made}" for name, (start, made) in self._last.items()}
        last = self._events.latest | elsewhere
        return "".join(f"{id}," for id in list(last.values())[-MAX_SERVERS:]) or ","


def product_view(product: Product | None) -> FeatureCount | None:
    """Return a checkout's product as listings and events show it."""
    return None if product is None else FeatureCount(product.feature, product.seats)


def _parse_event_id(id: str) -> tuple[int, int]:
    """Split an event ID into the server process's start time and a counter.

    The pair orders the events of one server.
    """
    _, start, made = id.rsplit(".", 2)
    return int(start), int(made)


def _round_duration(seconds: float) -> float:
    return round(max(0.0, seconds), 3)
