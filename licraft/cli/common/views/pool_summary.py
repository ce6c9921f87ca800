"""The one-line pool summary that `licraft status` and `licraft top` show."""

from collections import Counter
from collections.abc import Sequence
from typing import cast

from licraft.alerts.pool_alerts import is_electing_leader, list_voting_servers
from licraft.alerts.verdict import SUMMARIES, read_verdict
from licraft.cli.common.terminal.output import join_names
from licraft.core.seat_counts import SeatCounts
from licraft.schema.features import FeatureView
from licraft.schema.pool import PoolView
from licraft.schema.queue import NON_COMPETING_REASONS, WaitReason
from licraft.util.plurals import format_count

NO_LIMIT = "no limit"


def count_waiting_requests(feature: FeatureView) -> int:
    """Return the number of requests that are waiting for a feature in the whole pool.

    A product that has no seats of its own has only `waiting`.
    """
    return feature.waiting if feature.pool_waiting is None else feature.pool_waiting


def count_blocked_requests(feature: FeatureView) -> int:
    """Count the checkout requests that are waiting for something other than free seats.

    Such a request waits because of a usage limit in the policy, because the feature is outside its
    opening hours, or for the seats of its job's booking.
    """
    requests = cast("dict[str, int]", feature.waiting_for)
    return sum(requests.get(reason, 0) for reason in NON_COMPETING_REASONS)


def count_used_seats(feature: FeatureView) -> int:
    """Return the number of seats that clients hold, online, offline and at the pool's sites."""
    return feature.seat_counts.in_use


def count_reserved_seats(feature: FeatureView) -> int:
    """Return the number of idle seats that are reserved, booked or held for a down server."""
    return feature.seat_counts.set_aside


def format_use(features: Sequence[FeatureView]) -> str:
    """Return `3 of 10 seats in use`. Units and uncounted seats are named separately."""
    groups: dict[tuple[bool, str], list[SeatCounts]] = {}
    for counts in [feature.seat_counts for feature in features] or [SeatCounts()]:
        groups.setdefault((not counts.is_counted, counts.unit), []).append(counts)
    parts = []
    for (is_uncounted, unit), group in sorted(groups.items()):
        used = sum(each.in_use for each in group)
        total = sum(each.total or 0 for each in group)
        counted = f"{used} of {format_count(total, unit)}"
        parts.append(format_count(used, f"uncounted {unit}") if is_uncounted else counted)
    return f"{join_names(parts)} in use"


def _format_needed(features: Sequence[FeatureView]) -> str:
    """Return what the waiting requests need, such as `2 seats and 25 units`."""
    needed = Counter[str]()
    for feature in features:
        needed[feature.seat_counts.unit] += feature.wanted
    return " and ".join(format_count(count, unit) for unit, count in sorted(needed.items()))


def format_pool_summary(pool: PoolView, features: Sequence[FeatureView]) -> str:
    """Return a one-line summary of the pool.

    It starts with the health verdict, or with a seat shortage if the verdict is not critical.
    """
    if outage := _describe_outage(pool, features):
        return outage
    verdict = read_verdict(pool)
    figures = f"{_format_servers(pool)}, {format_use(features)}"
    if verdict.code == "server_down":
        return f"{verdict.summary}, the pool is still serving: {figures}"
    if verdict.severity == "critical":
        return f"{verdict.summary}: {figures}"
    if is_electing_leader(pool):
        return f"Electing a leader, still granting seats: {figures}"
    if waited := [feature for feature in features if feature.wanted]:
        return f"{_describe_shortage(waited)}: {figures}"
    if verdict.severity == "warning":
        return f"{verdict.summary}: {figures}"
    if count := sum(map(count_blocked_requests, features)):
        requests = format_count(count, "request is", "requests are")
        return f"{verdict.summary}: {figures}, {requests} waiting, but not for free seats"
    return f"{verdict.summary}: {figures}, no requests waiting"


def _describe_outage(pool: PoolView, features: Sequence[FeatureView]) -> str:
    """Return why the whole pool grants no seats, in which case figures would mislead, or ""."""
    if pool.leader is None and not is_electing_leader(pool):
        return "No leader: seats cannot move between servers, and checkouts will soon fail"
    if any(alert.code == "restore_pending" for alert in pool.concerns):
        return "A backup is being restored: no seats are granted until that is done"
    if not pool.license.sequence:
        code = "parent_not_reached" if pool.site else "no_license"
    elif pool.site and features and all(each.status == "expired" for each in features):
        code = "parent_lease_expiry"
    else:
        return ""
    return f"{SUMMARIES[code].format(names=pool.parent)}: no seats can be granted"


def _format_servers(pool: PoolView) -> str:
    servers = list_voting_servers(pool)
    up = sum(server.state not in ("down", "new") for server in servers)
    witnesses = sum(server.witness for server in servers)
    roles = f" ({format_count(witnesses, 'witness', 'witnesses')})" if witnesses else ""
    return f"{up} of {format_count(len(servers), 'server')}{roles}"


def _describe_shortage(waited: Sequence[FeatureView]) -> str:
    units = " and ".join(sorted({f"{each.seat_counts.unit}s" for each in waited}))
    names = join_names([each.feature for each in waited], 3)
    state = "full" if all(map(_is_feature_exhausted, waited)) else f"short of {units}"
    return f"{names} {'are' if len(waited) > 1 else 'is'} {state}, {_format_needed(waited)} needed"


def _is_feature_exhausted(feature: FeatureView) -> bool:
    """Return whether a feature that users are waiting for has run out of seats.

    Return False if some requests wait only because the idle seats are reserved for other users or
    licensed for other versions or editions, or if the units left over are too few for a product.
    """
    counts = feature.seat_counts
    if counts.available or (counts.kind == "units" and counts.reachable > counts.reserved):
        return False
    return not {WaitReason.RESERVATION, WaitReason.VERSION} & feature.waiting_for.keys()
