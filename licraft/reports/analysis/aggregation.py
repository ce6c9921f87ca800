"""Aggregation of a feature's usage by local hour, day and month."""

from collections.abc import Sequence
from datetime import date, datetime, timedelta

import numpy as np
from msgspec import UNSET

from licraft.core.licenses.license import UNCOUNTED_SEATS
from licraft.reports.analysis.feature_timeline import (
    HOUR_MS,
    DemandHistogram,
    FeatureTimeline,
    max_by_index,
    sum_by_index,
)
from licraft.reports.history.license_history import LicensedSeatHistory, prevailing_seat_count
from licraft.reports.log.columns import Integers
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.model.recommendations import (
    PeriodDemand,
    estimate_yearly_growth,
    find_busiest_month,
    rank_products_in_need,
    recommend_purchase,
)
from licraft.reports.model.usage_model import PERCENTILES, FeatureUsage, MonthUsageRow, UsageRow
from licraft.schema.usage_report import ProductUsage


class CalendarAggregator:
    """An aggregator that maps each hour of a report period to its local day, month and weekday."""

    def __init__(self, period: ReportPeriod) -> None:
        begin = period.begin.timestamp()
        self._period = period
        self._length_ms = period.length_ms
        buckets: list[tuple[int, int, int]] = []
        self._week_ms = [0] * 168
        self.month_starts_ms: list[int] = []
        """The start of each month, in milliseconds since the period began, and at least 0."""
        self._month_days: list[date] = []
        """The first day of each month."""
        first = datetime.fromtimestamp(begin, period.zone).date()
        for number in range(-(-period.length_ms // HOUR_MS)):
            at = datetime.fromtimestamp(begin + number * 3600, period.zone)
            of_week = at.weekday() * 24 + at.hour
            day = at.date().replace(day=1)
            if not self.month_starts_ms or day > self._month_days[-1]:
                self.month_starts_ms.append(number * HOUR_MS)
                self._month_days.append(day)
            buckets.append(((at.date() - first).days, len(self.month_starts_ms) - 1, of_week))
            self._week_ms[of_week] += min(HOUR_MS, period.length_ms - number * HOUR_MS)
        # For each hour of the period: its day index, its month index and its hour of the week.
        self._days, self._months, self._week_hours = np.array(buckets, np.int64).T.copy()

    def summarize_feature(
        self,
        feature: str,
        timeline: FeatureTimeline,
        seats: int | None,
        licensed: LicensedSeatHistory,
        offline_ms: int,
        products: list[ProductUsage],
        *,
        in_units: bool,
    ) -> FeatureUsage:
        """Aggregate one feature's timeline into its entry of the usage report."""
        week = sum_by_index(self._week_hours, timeline.seat_ms_by_hour, 168).tolist()
        days = max_by_index(self._days, timeline.peak_by_hour, int(self._days.max()) + 1)
        wanted = np.maximum(days, max_by_index(self._days, timeline.peak_demand_by_hour, len(days)))
        demand = timeline.demand
        today = licensed[0][1]
        if is_uncounted := today == UNCOUNTED_SEATS:
            seats = today = None
        enough = _compute_seats_by_percentile(demand)
        period_demand, months = self._compute_period_demand(timeline, demand)
        whole_days = self._length_ms // (24 * HOUR_MS)
        buy, advice = recommend_purchase(
            today, period_demand, months, whole_days, seats, products, in_units=in_units
        )
        needed = find_busiest_month(period_demand, months, whole_days).enough
        is_short = today is not None and needed > today
        return FeatureUsage(
            feature,
            seats,
            timeline.peak,
            round(timeline.seat_ms / self._length_ms, 2),
            round(timeline.seat_ms / HOUR_MS, 2),
            timeline.granted_request_count,
            timeline.waited,
            timeline.denials_by_reason,
            None if seats is None else max(0, seats - timeline.peak),
            enough,
            [round(of / (ms or 1), 2) for of, ms in zip(week, self._week_ms, strict=True)],
            days.tolist(),
            round(offline_ms / HOUR_MS, 2),
            round(timeline.lingering_ms / HOUR_MS, 2),
            today,
            buy,
            advice,
            self.summarize_by_month(feature, timeline, licensed),
            wanted.tolist(),
            needed,
            growth=estimate_yearly_growth(months),
            products=products or UNSET,
            needed_for=list(rank_products_in_need(products)) if products and is_short else UNSET,
            uncounted=is_uncounted or UNSET,
            in_units=in_units or UNSET,
        )

    def find_busiest_time(self, timeline: FeatureTimeline) -> range:
        """Return the month, or else the whole period, on which the recommendation is based."""
        period_demand, months = self._compute_period_demand(timeline, timeline.demand)
        busiest = find_busiest_month(period_demand, months, self._length_ms // (24 * HOUR_MS))
        if busiest is period_demand:
            return range(self._length_ms)
        number = months.index(busiest)
        return range(*[*self.month_starts_ms, self._length_ms][number : number + 2])

    def _compute_period_demand(
        self, timeline: FeatureTimeline, demand: DemandHistogram
    ) -> tuple[PeriodDemand, list[PeriodDemand]]:
        """Return histograms of the seats that requests needed, for the period and per month."""
        months = [
            PeriodDemand(
                f"in {day:%B %Y}", month.requests.total(), *month.seats_for_percentiles([99])
            )
            for day, month in zip(self._month_days, timeline.months, strict=True)
        ]
        last = self._period.end - timedelta(microseconds=1)
        when = f"from {self._period.begin:%Y-%m-%d} to {last:%Y-%m-%d}"
        if len(months) == 1:
            when = months[0].when
        return PeriodDemand(
            when, demand.requests.total(), *demand.seats_for_percentiles([99])
        ), months

    def summarize_by_month(
        self, feature: str, timeline: FeatureTimeline, licensed: LicensedSeatHistory
    ) -> list[MonthUsageRow]:
        """Return a feature's usage in each month."""
        ends = [*self.month_starts_ms[1:], self._length_ms]
        months = [
            MonthUsageRow(
                *(feature, f"{day:%Y-%m}", 0, 0.0, 0, 0),
                enough=_compute_seats_by_percentile(demand),
                licensed=prevailing_seat_count(licensed, begin, end),
            )
            for day, demand, begin, end in zip(
                self._month_days, timeline.months, self.month_starts_ms, ends, strict=True
            )
        ]
        _fill_usage_rows(timeline, months, self._months)
        wanted = max_by_index(self._months, timeline.peak_demand_by_hour, len(months))
        for month, maximum in zip(months, wanted.tolist(), strict=True):
            month.wanted = max(month.peak, maximum)
            if month.licensed == UNCOUNTED_SEATS:
                month.licensed = None
                month.uncounted = True
        return months

    def summarize_by_hour(self, feature: str, timeline: FeatureTimeline) -> list[UsageRow]:
        """Return a feature's usage in each of the 24 hours of the day."""
        rows = [UsageRow(feature, f"{hour:02}:00", 0, 0.0, 0, 0) for hour in range(24)]
        _fill_usage_rows(timeline, rows, self._week_hours % 24)
        return rows


def _compute_seats_by_percentile(demand: DemandHistogram) -> dict[str, int]:
    return dict(zip(map(str, PERCENTILES), demand.seats_for_percentiles(PERCENTILES), strict=True))


def _fill_usage_rows(
    timeline: FeatureTimeline, group_rows: Sequence[UsageRow], rows: Integers
) -> None:
    """Total the usage of all hours in `group_rows`. `rows` has the row of each hour."""
    for row, peak, seat_ms, requests, denied in zip(
        group_rows,
        max_by_index(rows, timeline.peak_by_hour, len(group_rows)).tolist(),
        sum_by_index(rows, timeline.seat_ms_by_hour, len(group_rows)).tolist(),
        sum_by_index(rows, timeline.grants_by_hour, len(group_rows)).tolist(),
        sum_by_index(rows, timeline.denials_by_hour, len(group_rows)).tolist(),
        strict=True,
    ):
        row.peak = peak
        row.seat_hours = round(seat_ms / HOUR_MS, 2)
        row.requests = requests
        row.denied = denied
