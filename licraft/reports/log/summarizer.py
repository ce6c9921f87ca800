"""Computation of the summary of a run of events. `log_summary` describes the result."""

import zlib
from collections import defaultdict
from collections.abc import Container, Iterable, Sequence
from datetime import UTC, datetime
from itertools import accumulate, count
from operator import attrgetter
from typing import NamedTuple

import msgspec

from licraft.reports.log.columns import encode_id_set, encode_rows, encode_table, hash_id
from licraft.reports.log.log_events import (
    CAP_REACHED,
    END_KINDS,
    NO_DEMAND,
    NO_PLACE,
    LoggedClient,
    UsageEvent,
    unix_ms,
)
from licraft.reports.log.log_summary import LogSummary
from licraft.schema.demand import (
    MIN_WAIT_S,
    SharedLimit,
    hash_checkout_id,
    is_seat_shortage,
    list_limits,
)
from licraft.schema.events import LINGERING

DENIAL_DELAY_S = 3.0
"""The delay after which a denial is logged, if no server has granted the request by then."""

_CHANGES = ("moved", "adopted", "offline", "repriced", "overdue")
_POOL_EVENTS = ("server", "reclaimed", "license", "missed")
_NOBODY = LoggedClient()
_EARLIEST = datetime.min.replace(tzinfo=UTC)

GRANT_COLUMNS = ("client", "start", "duration", "wait", "count", "is_paired", "is_request", "id")
_END_COLUMNS = ("id", "place", "time", "line")
_DENIAL_COLUMNS = ("client", "asked", "count", "times", "reason", "next_grant", "number", "is_late")
_LOOP_COLUMNS = ("client", "at", "count", "times", "held", "below")
_Rows = defaultdict[str, list[tuple[int, ...]]]


class Requester(NamedTuple):
    """Who requested seats, and for what. In a log without names, `asker` may hold a pseudonym."""

    user: str
    host: str
    asker: str
    product: str = ""
    is_capped: bool = False
    """Whether the request was denied, or had to wait, because of the product's cap."""
    was_blocked: bool = False
    """Whether it was granted after a wait, but did not wait for seats."""
    limits: tuple[SharedLimit, ...] = ()
    group: str = ""
    """The first of the policy's groups that the client was in, which is charged for its use."""
    project: str = ""
    version: str = ""
    site: str = ""


class _Pairing(NamedTuple):
    """How the events of a run are stored. The dictionaries and sets have checkout IDs."""

    ends: dict[str, UsageEvent]
    """The end of each plain checkout."""
    others: list[UsageEvent]
    open_grants: set[str]
    early_ends: set[str]


def summarize_events(events: Sequence[UsageEvent], replay_ids: Container[str] = ()) -> LogSummary:
    """Summarize consecutive events of a usage log. There must be at least one.

    The checkouts with `replay_ids` are kept as events.
    """
    ends, others, open_grants, early_ends = _pair_events(events, replay_ids)
    clients = defaultdict[tuple[object, ...], int](count().__next__)
    reasons = defaultdict[str, int](count().__next__)
    grants = _Rows(list)
    denials = _Rows(list)
    loops = _Rows(list)
    messages: list[tuple[str, str]] = []
    open_rows: dict[str, int] = {}
    products = {(line.feature, line.product.feature) for line in events if line.product}
    first_ms = unix_ms(min(map(attrgetter("time"), events)))
    for line in events:
        kind = line.kind
        if kind not in ("granted", "denied", "summed"):
            continue
        at = unix_ms(line.time)
        if kind == "denied":
            reason = reasons[_classify_denial(line)]
            for denial in _split_denial(line):
                asked = at - int((denial.seconds - denial.blocked + DENIAL_DELAY_S) * 1000)
                first_ms = min(first_ms, asked)
                order = len(grants.get(line.feature, ())), len(messages), denial is not line
                client = clients[describe_requester(denial)]
                denials[line.feature].append(
                    (client, asked, denial.count, denial.times, reason, *order)
                )
                messages.append((line.text, line.help))
            continue
        client = clients[describe_requester(line)]
        if kind == "summed":
            held_ms = round(line.seconds * 1000)
            loops[line.feature].append((client, at, line.count, line.times, held_ms, line.place))
        else:
            end = ends.get(line.checkout)
            if end is None:
                open_rows[line.checkout] = len(grants[line.feature])
            duration = max(0, unix_ms(end.time) - at) if end is not None else 0
            is_request = not line.checkout.startswith(LINGERING)
            row = client, at, duration, wait_ms(line), line.count, end is not None, is_request
            grants[line.feature].append((*row, identify_holder(line)))
    first_rows = dict(zip(grants, accumulate(map(len, grants.values()), initial=0), strict=False))
    open_edge = (
        (*_describe_edge(line), number, first_rows[line.feature] + open_rows[line.checkout])
        for number, line in enumerate(others)
        if line.checkout in open_grants and line.kind == "granted"
    )
    early_edge = (
        (*_describe_edge(line), number)
        for number, line in enumerate(others)
        if line.checkout in early_ends and line.kind in END_KINDS
    )
    return LogSummary(
        event_count=len(events),
        first_ms=first_ms,
        last_ms=unix_ms(max(map(attrgetter("time"), events))),
        clients=_compress_lines(clients),
        grants=encode_table(GRANT_COLUMNS, grants),
        paired_ids=encode_id_set(ends),
        denials=encode_table(_DENIAL_COLUMNS, denials),
        reasons=list(reasons),
        denial_messages=_compress_lines(messages),
        loops=encode_table(_LOOP_COLUMNS, loops),
        other_events=_compress_lines(map(_drop_unused_fields, others)),
        open_grants=encode_rows((*_END_COLUMNS, "row"), open_edge),
        early_ends=encode_rows(_END_COLUMNS, early_edge),
        has_gaps=any(line.kind == "missed" for line in others),
        products=sorted(products),
    )


def wait_ms(grant: UsageEvent) -> int:
    """Return how long a request waited for seats. A wait for anything else does not count."""
    seconds = grant.seconds - grant.blocked
    return int(seconds * 1000) if seconds >= MIN_WAIT_S and not grant.at_cap else 0


def identify_holder(grant: UsageEvent) -> int:
    """Return the number of a checkout in `SharedLimit.holders`, or 0 if its grant has names."""
    who = grant.client or _NOBODY
    return 0 if who.user or who.host else hash_checkout_id(grant.checkout)


def describe_requester(event: UsageEvent) -> tuple[object, ...]:
    """Return the fields of an event's `Requester`, without the optional ones if none is set."""
    who = event.client or _NOBODY
    limits = list_limits(event)
    is_attributed = limits or event.groups or event.project or event.version
    if event.product is None and not is_attributed and not event.blocked:
        return who.user, who.host, event.asker
    has_waited = event.kind == "granted" and event.seconds >= MIN_WAIT_S
    return Requester(
        who.user,
        who.host,
        event.asker,
        event.product.feature if event.product else "",
        _is_capped(event),
        has_waited and not wait_ms(event),
        limits,
        event.groups[0] if event.groups else "",
        event.project,
        event.version,
    )


def _split_denial(event: UsageEvent) -> list[UsageEvent]:
    """Return an event for each requester of a total, or else the event itself."""
    return [
        msgspec.structs.replace(
            event,
            client=LoggedClient(each.user, each.host),
            asker=each.asker,
            count=each.count,
            times=each.times,
            seconds=each.seconds,
            blocked=DENIAL_DELAY_S,  # These seconds include the delay.
            limit=each.limit,
            other_limits=each.other_limits,
            groups=each.groups,
            project=each.project,
            version=each.version,
        )
        for each in event.requesters or ()
    ] or [event]


def _is_capped(event: UsageEvent) -> bool:
    """Return whether a request was denied, or had to wait, because of its product's cap."""
    return event.at_cap and (event.kind == "denied" or event.seconds >= MIN_WAIT_S)


def _classify_denial(event: UsageEvent) -> str:
    # Earlier releases logged the cause only as text.
    if event.no_place or (event.reason == "not_licensed" and " named user" in event.text):
        return NO_PLACE
    if _is_capped(event):
        return CAP_REACHED
    return NO_DEMAND if event.reason == "no_seats" and not is_seat_shortage(event) else event.reason


def _pair_events(events: Sequence[UsageEvent], replay_ids: Container[str]) -> _Pairing:
    """Find the plain checkouts, and the events that must be replayed.

    A checkout is plain if its only events are a grant and a checkin or revocation on the same
    server, and no seats were reclaimed meanwhile. An expiry is not final: a partitioned server
    expires checkouts that have moved elsewhere. A checkout that spans two runs is plain only if
    nothing at all happened to the pool meanwhile.
    """
    grants: dict[str, int] = {}
    ends: dict[str, UsageEvent] = {}
    early_ends: set[str] = set()
    irregular: set[str] = set()
    kept: set[int] = set()
    pool_event_number = reclaim_number = -1
    reclaim_time = _EARLIEST
    # Reports date the checkouts that a server lost by the last activity before its outage.
    last_activity: dict[str, int] = {}
    # Reports say whether the log has any checkouts of a feature or product, and any names.
    examples: dict[tuple[str, str, bool], int] = {}
    for number, event in enumerate(events):
        kind = event.kind
        id = event.checkout
        if kind == "granted":
            last_activity[event.feature] = number
            if grants.setdefault(id, number) != number:
                irregular.add(id)
        elif kind in END_KINDS:
            last_activity[event.feature] = number
            granted = grants.get(id, -1)
            is_in_time = kind != "expired" and not event.ttl
            if (
                granted > reclaim_number
                and is_in_time
                and id not in ends
                and (grant := events[granted]).server == event.server
                and grant.feature == event.feature
                and grant.time >= reclaim_time
                and id not in replay_ids
            ):
                ends[id] = event
                examples[_example_key(grant)] = number
            elif granted == pool_event_number == -1 and is_in_time and id not in early_ends:
                early_ends.add(id)
            else:
                irregular.add(id)
        elif kind == "summed":
            last_activity[event.feature] = examples[_example_key(event)] = number
        elif kind in _CHANGES:
            irregular.add(id)
        elif kind in _POOL_EVENTS:
            kept.add(number)
            pool_event_number = number
            if kind == "server":
                kept.update(last_activity.values())
            elif kind == "reclaimed":
                reclaim_number = number
                reclaim_time = max(reclaim_time, event.time)
    irregular |= early_ends & grants.keys()
    open_grants = {
        id
        for id in grants.keys() - ends.keys()
        if grants[id] > pool_event_number and events[grants[id]].time >= reclaim_time
    }
    numbers = sorted(map(grants.__getitem__, open_grants), reverse=True)
    examples = {_example_key(events[n]): n for n in numbers} | examples
    kept.update(last_activity.values(), examples.values())
    irregular.update(events[number].checkout for number in kept)
    for id in irregular:
        ends.pop(id, None)
    kinds = {"granted", *END_KINDS, *_CHANGES}
    others = [
        event
        for number, event in enumerate(events)
        if (event.checkout not in ends and event.kind in kinds) or number in kept
    ]
    return _Pairing(ends, others, open_grants - irregular, early_ends - irregular)


def _describe_edge(event: UsageEvent) -> tuple[int, int, int]:
    place = zlib.crc32(f"{event.server}\n{event.feature}".encode())
    return hash_id(event.checkout), place, unix_ms(event.time)


def _drop_unused_fields(event: UsageEvent) -> UsageEvent:
    needs_text = event.kind in ("missed", "server")
    return event if needs_text else msgspec.structs.replace(event, text="", help="")


def _example_key(event: UsageEvent) -> tuple[str, str, bool]:
    who = event.client or _NOBODY
    return event.feature, event.product.feature if event.product else "", bool(who.user or who.host)


def _compress_lines(values: Iterable[object]) -> bytes:
    return zlib.compress(msgspec.json.Encoder().encode_lines(values))
