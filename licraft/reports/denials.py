"""The report of denied requests in a period, grouped by feature, product, user, host and reason."""

from collections import defaultdict
from datetime import UTC, datetime
from itertools import count

import numpy as np
from msgspec import UNSET

from licraft.reports.analysis.usage_tables import UsageTables
from licraft.reports.log.log_events import name_denial_reason
from licraft.reports.model.periods import ReportPeriod, last_included_day
from licraft.reports.rendering.csv_report import format_csv
from licraft.schema.usage_report import DeniedAsker, DeniedDays

MAX_LISTED = 1000
_CSV_COLUMNS = ("feature", "user", "host", "reason", "times", "first", "last", "text", "help")


def build_denial_report(usage_tables: UsageTables, period: ReportPeriod) -> DeniedDays:
    """Return the denials in `period`, with the most frequently denied requesters first.

    The period must be within the period of `usage_tables`.
    """
    features = sorted(usage_tables.features)
    reasons = list(usage_tables.reasons)
    numbers = defaultdict[tuple[str, ...], int](count().__next__)
    requesters = usage_tables.list_requesters()
    people = np.fromiter(
        (
            numbers[requester.user, requester.host, requester.product, requester.site]
            for requester in requesters
        ),
        np.int64,
    )
    names = list(numbers)
    groups = [np.empty((0, 8), np.int64)]
    for feature, name in enumerate(features):
        denials = usage_tables.read_denials(name)
        asked = denials.asked + usage_tables.begin_ms
        rows = np.flatnonzero(
            (asked >= period.begin_ms) & (asked - period.length_ms < period.begin_ms)
        )
        keys = people[denials.client[rows]] * len(reasons) + denials.reason[rows]
        order = np.argsort(keys)
        keys = keys[order]
        rows = rows[order]
        starts = np.flatnonzero(np.diff(keys, prepend=-1))
        columns = (
            np.add.reduceat(denials.times[rows], starts),
            np.minimum.reduceat(asked[rows], starts) // 1000,
            np.minimum.reduceat(denials.number[rows], starts),
            np.maximum.reduceat(asked[rows], starts) // 1000,
            np.maximum.reduceat(denials.number[rows], starts),
            np.full(len(starts), feature),
            people[denials.client[rows[starts]]],
            denials.reason[rows[starts]],
        )
        groups.append(np.column_stack(columns))
    table = np.concatenate(groups)
    totals, first_times, first_numbers, _, last_numbers = table.T[:5]
    listed = np.lexsort((first_numbers, first_times, -totals))[:MAX_LISTED]
    messages = usage_tables.read_denial_messages(last_numbers[listed].tolist())

    def format_time(seconds: int) -> str:
        return datetime.fromtimestamp(seconds, UTC).astimezone(period.zone).isoformat()

    askers = [
        DeniedAsker(
            features[feature],
            names[person][0],
            names[person][1],
            name_denial_reason(reasons[reason]),
            times,
            format_time(first),
            format_time(last),
            *messages[last_number],
            product=names[person][2] or UNSET,
            site=names[person][3] or UNSET,
        )
        for times, first, _, last, last_number, feature, person, reason in table[listed].tolist()
    ]
    optional = (name for name in ("product", "site") if any(getattr(one, name) for one in askers))
    heads = [*_CSV_COLUMNS, *optional]
    csv = format_csv(heads, ([getattr(one, head) or "" for head in heads] for one in askers))
    first_day = period.begin.date()
    last_day = last_included_day(period.end)
    return DeniedDays(str(first_day), str(last_day), int(totals.sum()), askers, csv)
