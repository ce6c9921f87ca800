"""Merges the lists of a parent and its sites. Nothing in a site's list is trusted."""

import heapq
import re
from collections import Counter
from collections.abc import Mapping
from datetime import datetime
from itertools import islice
from operator import attrgetter

from msgspec import UNSET
from msgspec.structs import replace

from licraft.core.rules.membership import MAX_SERVERS
from licraft.schema.checkouts import AuthorizationList
from licraft.schema.queue import NON_COMPETING_REASONS, QueuedView, QueueList
from licraft.schema.release_requests import Ask, AskList
from licraft.server.seats.ledger_messages import LIST_LIMIT
from licraft.util.text_input import to_safe_line

SITE_SEPARATOR = "~"
"""The parent lists what has the ID `ID` at a site as `ID~SITE`. No other ID has this character."""
_TIME = re.compile(r"[1-9]\d{3}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{6})?Z", re.ASCII)
_CURSOR = re.compile(r"\d{1,12}(\.\d{1,20})?", re.ASCII)


def _parse_time(text: str) -> float:
    if not _TIME.fullmatch(text):
        raise ValueError("not a timestamp")
    return datetime.fromisoformat(text).timestamp()


def _name_server(site: str, server: str) -> str:
    return f"{site}/{to_safe_line(server[:128])}"


def label_checkouts(site: str, listing: AuthorizationList) -> AuthorizationList:
    """Mark a site's checkouts as its own. Raises ValueError if the list is malformed."""
    if listing.next and not _CURSOR.fullmatch(listing.next):
        raise ValueError("not a cursor")
    as_of = islice(listing.as_of.items(), MAX_SERVERS)
    listing.as_of = {_name_server(site, name): time or None for name, time in as_of}
    for time in filter(None, listing.as_of.values()):
        _parse_time(time)
    for row in listing.authorizations:
        _parse_time(row.granted_at)
        _parse_time(row.last_heartbeat)
        row.id += SITE_SEPARATOR + site
        row.site = site
        row.server = _name_server(site, row.server)
    return listing


def label_queue(site: str, listing: QueueList) -> QueueList:
    """Mark a site's waiting requests as its own. Raises ValueError if the list is malformed."""
    listing.silent = [_name_server(site, name) for name in listing.silent[:MAX_SERVERS]]
    listing.total = max(listing.total, len(listing.waiting))
    for row in listing.waiting:
        _parse_time(row.since)
        row.id += SITE_SEPARATOR + site
        row.site = site
        row.server = _name_server(site, row.server)
    return listing


def label_ask(site: str, release_request: Ask) -> Ask:
    """Mark a release request as a site's."""
    suffix = SITE_SEPARATOR + site
    return replace(
        release_request,
        id=release_request.id + suffix,
        checkout=release_request.checkout + suffix,
        site=site,
    )


def label_asks(site: str, listing: AskList) -> AskList:
    """Mark a site's release requests as its own. Raises ValueError if the list is malformed."""
    for release_request in listing.asks:
        _parse_time(release_request.time)
    return AskList([label_ask(site, release_request) for release_request in listing.asks])


def merge_checkouts(parts: list[AuthorizationList], limit: int, from_s: float) -> AuthorizationList:
    """Return one page of the checkouts of several pools. With a `limit`, the oldest come first."""
    rows = [row for part in parts for row in part.authorizations]
    maximum = limit or LIST_LIMIT
    if limit:
        rows.sort(key=attrgetter("granted_at"))
    # The next page starts at the earliest point from which any pool's checkouts are missing.
    ends_s = [float(part.next) for part in parts if part.next]
    if len(rows) > maximum:
        ends_s.append(_parse_time(rows[maximum].granted_at))
    next_s = min(ends_s, default=0.0)
    totals = [max(p.total, len(p.authorizations)) for p in parts if p.total is not UNSET]
    return AuthorizationList(
        rows[:maximum],
        len(rows) > maximum or any(part.truncated for part in parts),
        {name: time for part in parts for name, time in part.as_of.items()},
        sum(totals) if len(totals) == len(parts) else UNSET,
        repr(next_s) if limit and next_s > from_s else UNSET,
    )


def merge_queues(
    own_queue: QueueList, sites: Mapping[str, QueueList], stand_ins: Mapping[str, str], limit: int
) -> QueueList:
    """Order the requests of all pools by priority and age, keeping each pool's own order.

    `stand_ins` gives the site of each request that waits at the parent on a site's behalf, by ID.
    It is left out if that site has listed its requests itself.
    """
    queues: dict[str, dict[str, list[QueuedView]]] = {}
    for pool, part in {"": own_queue, **sites}.items():
        for row in part.waiting:
            queues.setdefault(row.feature, {}).setdefault(pool, []).append(row)
    replaced = {id for id, site in stand_ins.items() if site in sites}
    rows = [row for name in sorted(queues) for row in _merge_feature(queues[name], replaced)]
    parts = [own_queue, *sites.values()]
    return replace(
        own_queue,
        waiting=rows[:limit],
        total=len(rows) + sum(part.total - len(part.waiting) for part in parts),
        silent=[name for part in parts for name in part.silent],
    )


def _merge_feature(queues: Mapping[str, list[QueuedView]], replaced: set[str]) -> list[QueuedView]:
    rows = []
    places = Counter[str]()
    place = 0
    ahead = 0
    for row in heapq.merge(*queues.values(), key=attrgetter("priority", "since")):
        # The list for a product omits the requests for other products with the same units.
        omitted = max(0, row.place - places[row.site] - 1)
        places[row.site] = row.place
        place = place + omitted
        ahead = ahead + omitted
        if row.id not in replaced:
            place += 1
            rows.append(replace(row, place=place, ahead=ahead))
            ahead += row.reason not in NON_COMPETING_REASONS
    return rows
