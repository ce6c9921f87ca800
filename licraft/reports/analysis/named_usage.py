"""The places of the features that are licensed to named users, and the people who got none."""

from collections import Counter
from collections.abc import Mapping

import numpy as np

from licraft.core.licenses.named_users import user_key
from licraft.reports.analysis.feature_timeline import HOUR_MS, max_by_index
from licraft.reports.analysis.usage_tables import UsageTables
from licraft.reports.history.license_history import LicenseChangeLog, find_highest_count
from licraft.reports.log.columns import Integers
from licraft.reports.log.log_events import NO_PLACE
from licraft.reports.model.recommendations import format_place_advice
from licraft.reports.model.usage_model import FeatureUsage
from licraft.schema.named_users import NamedUserCounts
from licraft.schema.usage_report import NamedUsage

type _People = dict[tuple[str, str], int]
"""A time for each person, who has either a user name or a pseudonym."""


def add_named_usage(
    usage: FeatureUsage,
    usage_tables: UsageTables,
    changes: LicenseChangeLog,
    today: Mapping[str, NamedUserCounts] | None,
) -> None:
    """Add the figures and the advice for a feature's named users, if it has or had any."""
    counts = None if today is None else today.get(usage.feature, NamedUserCounts(0, 0))
    history = changes.history_for(usage.feature, None)
    places, assigned = (counts.limit, counts.assigned) if counts else (history[0][1], None)
    if not places and NO_PLACE not in usage_tables.reasons:
        return
    denials = usage_tables.read_denials(usage.feature)
    rows = denials.reason == usage_tables.reasons.get(NO_PLACE, -1)
    if not places and not rows.any():
        return
    denied = _find_last_times(usage_tables, denials.client[rows], denials.asked[rows])
    people = _count_people(usage_tables, denied)
    named = NamedUsage(places, assigned, people, int(denials.times[rows].sum()), None, None)
    if places and assigned is not None:
        granted = (
            _find_last_times(usage_tables, *usage_tables.read_grants(usage.feature))
            if denied
            else {}
        )
        left_out = {who: at for who, at in denied.items() if granted.get(who, -1) < at}
        named.needed = assigned + _count_people(usage_tables, left_out)
    elif places and denied:  # The log does not have the list, but it was full at that time.
        first = min(denied.values())
        named.needed = find_highest_count(history, first, first + 1) + people
    if places and named.needed is not None:
        named.buy = max(0, named.needed - places)
    usage.named_users = named
    usage.advice = "; ".join(filter(None, (format_place_advice(named), usage.advice)))


def _find_last_times(usage_tables: UsageTables, clients: Integers, times: Integers) -> _People:
    requesters = usage_tables.list_requesters()
    latest = max_by_index(clients, times, len(requesters))
    found: _People = {}
    for client in np.unique(clients).tolist():
        requester = requesters[client]
        if any(person := (user_key(requester.user), requester.asker)):
            found[person] = max(found.get(person, 0), int(latest[client]))
    return found


def _count_people(usage_tables: UsageTables, people: _People) -> int:
    """Count people. Pseudonyms change daily, so only those of the day with the most count."""
    days = Counter(
        (usage_tables.begin_ms + at) // (24 * HOUR_MS)
        for (user, _), at in people.items()
        if not user
    )
    return max([len(people) - days.total(), *days.values()])
