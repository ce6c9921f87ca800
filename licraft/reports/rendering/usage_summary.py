"""A condensed usage report for the web UI.

It shows the licensed seats, the demand and the seats needed for each feature.
"""

from collections.abc import Callable
from datetime import timedelta
from itertools import pairwise

from licraft.core.licenses.license import UNCOUNTED_SEATS
from licraft.reports.analysis.feature_timeline import HOUR_MS
from licraft.reports.history.license_history import LicensedSeatHistory, prevailing_seat_count
from licraft.reports.model.periods import ReportPeriod, last_included_day, start_of_day
from licraft.reports.model.recommendations import MIN_DAYS, format_recommendation
from licraft.reports.model.usage_model import FeatureUsage, UsageReport
from licraft.reports.rendering.svg_chart import MAX_DAILY_BARS
from licraft.schema.usage_report import FeatureNeed

_WEEK_MS = MIN_DAYS * 24 * HOUR_MS


class UsageSummaryBuilder:
    """A builder of the per-feature usage summaries that the web UI charts.

    A chart has one point per day, or one per month if the report period is long.
    """

    def __init__(self, period: ReportPeriod) -> None:
        first = period.begin.date()
        last = last_included_day(period.end)
        days = [first + timedelta(days=number) for number in range((last - first).days + 1)]
        self._length_ms = period.length_ms
        self._by_month = len(days) > MAX_DAILY_BARS
        self.steps = list(map(str, days))
        """The chart's labels: dates (2026-11-21), or months (2026-11) for a long period."""
        if self._by_month:
            self.steps = list(dict.fromkeys(f"{day:%Y-%m}" for day in days))
        begin = period.begin.timestamp()
        ends = (
            round((start_of_day(day, period.zone).timestamp() - begin) * 1000) for day in days[1:]
        )
        self._days = list(pairwise([0, *ends, period.length_ms]))

    def summarize_features(
        self, report: UsageReport, history: Callable[[str, int | None], LicensedSeatHistory]
    ) -> list[FeatureNeed]:
        """Summarize the features that are licensed or were used.

        This leaves out feature names that a client merely mistyped.
        """
        return [
            self._summarize_feature(usage, history(usage.feature, usage.licensed))
            for usage in report.features
            if usage.seats is not None
            or usage.uncounted
            or usage.enough["100"]
            or usage.products
            or usage.named_users
        ]

    def _summarize_feature(self, usage: FeatureUsage, history: LicensedSeatHistory) -> FeatureNeed:
        if self._by_month:
            licensed = [month.licensed for month in usage.months]
            wanted = [month.wanted for month in usage.months]
            enough = [month.enough["99"] for month in usage.months]
        else:
            days = (prevailing_seat_count(history, begin, end) for begin, end in self._days)
            licensed = [None if seats == UNCOUNTED_SEATS else seats for seats in days]
            wanted = usage.wanted_days
            enough = []
        return FeatureNeed(
            feature=usage.feature,
            licensed=usage.licensed,
            peak=usage.peak,
            wanted=max(wanted),
            enough=usage.needed,
            requests=usage.requests,
            denied=sum(usage.denied.values()),
            buy=usage.buy,
            idle=usage.idle if self._is_license_a_week_old(history) else None,
            advice=format_recommendation(usage),
            licensed_steps=licensed,
            wanted_steps=wanted,
            enough_steps=enough,
            growth=usage.growth,
            products=usage.products,
            needed_for=usage.needed_for,
            uncounted=usage.uncounted,
            named_users=usage.named_users,
            in_units=usage.in_units,
        )

    def _is_license_a_week_old(self, history: LicensedSeatHistory) -> bool:
        """Return whether a feature's current seats were licensed for at least a week.

        Only time within the report period counts. Seats that were bought more recently are not
        reported as idle, because it is too early to tell.
        """
        today = history[0][1] or 0
        since = 0.0
        for (changed, _), (_, before) in pairwise(history):
            if before is not None and before < today:
                since = max(since, changed)
        return self._length_ms - since >= _WEEK_MS
