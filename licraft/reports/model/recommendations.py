"""Purchase recommendations and denial summaries for usage reports, as sentences."""

from collections import Counter
from collections.abc import Iterable, Sequence
from operator import itemgetter
from statistics import correlation, linear_regression
from typing import NamedTuple

from licraft.reports.model.usage_model import FeatureUsage, list_products
from licraft.schema.usage_report import NamedUsage, ProductUsage

MIN_REQUESTS, MIN_DAYS = 100, 7
"""With fewer requests or days than this, a report makes no purchase recommendation."""
_MONTH_DAYS = 31
_TREND_MONTHS, _STEADY = 6, 0.7
"""The minimum number of months, and correlation of demand with time, for reporting growth."""
_MAX_NAMED_PRODUCTS = 3


class PeriodDemand(NamedTuple):
    """The number of requests in a period, and the seats that would have served 99% of them."""

    when: str
    requests: int
    enough: int


def find_busiest_month(
    period_demand: PeriodDemand, months: Iterable[PeriodDemand], days: int
) -> PeriodDemand:
    """Return the demand of the month that needed the most seats.

    `period_demand` is the demand over the report's entire period of `days` days. It is returned
    instead if the period is at most a month long, or if no month has enough requests.
    """
    if days <= _MONTH_DAYS:
        return period_demand
    known = [month for month in months if month.requests >= MIN_REQUESTS]
    return max(known, key=lambda month: month.enough, default=period_demand)


def recommend_purchase(
    licensed: int | None,
    period_demand: PeriodDemand,
    months: Sequence[PeriodDemand],
    days: int,
    in_service: int | None = None,
    products: Sequence[ProductUsage] = (),
    *,
    in_units: bool = False,
) -> tuple[int | None, str]:
    """Return how many seats to buy to cover the busiest month, with an explanation.

    The number is None if there is too little data. `products` are those of a counted feature.
    """
    if licensed is None:
        return None, ""
    busiest = find_busiest_month(period_demand, months, days)
    shortfall = max(0, busiest.enough - licensed)
    too_few = ""
    if days < MIN_DAYS:
        too_few = "less than a week is too short"
    elif busiest.requests < MIN_REQUESTS:
        too_few = f"fewer than {MIN_REQUESTS} requests are too few"
    noun = "unit" if in_units or products else "seat"
    have = f"you have {_format_count(licensed, noun)}"
    purpose = _describe_products_in_need(products)
    if in_service not in (None, licensed):  # An overdraft, for example. Tables show `in_service`.
        have += f" licensed ({in_service:,} in service)"
    if too_few:
        extra = f", the extra {shortfall:,}{purpose}" if purpose else ""
        sentence = (
            f"{have}, and {busiest.enough:,} {_was_or_were(busiest.enough)} needed{extra}; "
            f"{too_few} to say how many to buy"
        )
        return None, sentence if shortfall else ""
    sentence = (
        f"{have}; {busiest.enough:,} would have been enough {busiest.when}: buy {shortfall:,}"
    ) + purpose
    more = estimate_yearly_growth(months)
    if not more or busiest.enough + more <= licensed:
        return shortfall, sentence if shortfall else ""
    needed = busiest.enough + more
    trend = (
        f"demand grows by {_format_count(more, noun)} a year: at that rate you need {needed:,} "
        f"next year, so buy {needed - licensed:,}{' in total' if shortfall else ''} by then"
    )
    return shortfall, f"{sentence}; {trend}" if shortfall else f"{have}, enough so far; {trend}"


def rank_products_in_need(products: Sequence[ProductUsage]) -> dict[str, int]:
    """Return the products that are short of units, with their unmet demand, the largest first.

    If no request ran short, for example thanks to an overdraft, return their units at the peak.
    """
    units = {row.product: row.unmet for row in products if row.unmet} or {
        row.product: row.at_peak for row in products if row.at_peak
    }
    return dict(sorted(units.items(), key=itemgetter(1), reverse=True))


def _describe_products_in_need(products: Sequence[ProductUsage]) -> str:
    """Return a text such as ` for sim (80% of the unmet demand) and mesh (20%)`, or ""."""
    units = rank_products_in_need(products)
    parts = [name or "direct checkouts" for name in units][:_MAX_NAMED_PRODUCTS]
    if len(parts) < 2:
        return f" for {parts[0]}" if parts else ""
    whole = "the unmet demand" if any(row.unmet for row in products) else "the peak"
    for number, own in zip(range(len(parts)), units.values(), strict=False):
        percent = round(100 * own / sum(units.values())) or "<1"
        parts[number] += f" ({percent}%)" if number else f" ({percent}% of {whole})"
    if len(units) > len(parts):
        parts.append(f"{len(units) - len(parts)} more")
    return f" for {', '.join(parts[:-1])} and {parts[-1]}"


def format_cap_advice(capped: int) -> str:
    """Return the advice for a product whose cap held up `capped` requests, if there were any."""
    if not capped:
        return ""
    requests = "1 request" if capped == 1 else f"{capped:,} requests"
    return f"its cap held up {requests}; more units do not help, so ask the vendor for a higher cap"


def format_place_advice(named_usage: NamedUsage) -> str:
    """Return the advice for a feature that has had too few named-user places, or else ""."""
    if not (named_usage.denied or named_usage.buy):
        return ""
    if people := named_usage.turned_away:
        problem = f"{'1 person was' if people == 1 else f'{people:,} people were'} turned away"
    elif named_usage.denied:
        problem = (
            f"{_format_count(named_usage.denied, 'request')} "
            f"{_was_or_were(named_usage.denied)} denied"
        )
    else:
        problem = f"{named_usage.assigned:,} are assigned"
    if not named_usage.places:
        return f"{problem} for lack of a named-user place"
    buy = f": buy {_format_count(named_usage.buy, 'place')}" if named_usage.buy else ""
    return f"you have {_format_count(named_usage.places, 'named-user place')}, and {problem}{buy}"


def list_advice(features: Sequence[FeatureUsage]) -> list[tuple[str, str]]:
    """Return the name and the advice of each feature and product that has any."""
    return [
        *((usage.feature, usage.advice) for usage in features if usage.advice),
        *((row.product, row.advice) for _, row in list_products(features) if row.advice),
    ]


def estimate_yearly_growth(months: Sequence[PeriodDemand]) -> int:
    """Return the yearly growth of demand in seats, or 0 if demand has not grown steadily."""
    known = {at: one.enough for at, one in enumerate(months) if one.requests >= MIN_REQUESTS}
    places = list(known)
    seats = list(known.values())
    if len(known) < _TREND_MONTHS or len(set(seats)) == 1 or correlation(places, seats) < _STEADY:
        return 0
    return round(12 * linear_regression(places, seats).slope)


def forecast_next_year(usage: FeatureUsage) -> int | None:
    """Return the seats needed next year, or None if there are too few months or requests."""
    known = usage.buy is not None and len(usage.months) >= _TREND_MONTHS
    return usage.needed + usage.growth if known else None


def format_recommendation(usage: FeatureUsage) -> str:
    """Return a short recommendation on how many seats of one feature to license."""
    if usage.advice:
        return f"{usage.advice[0].upper()}{usage.advice[1:]}."
    if not (named := usage.named_users) or not named.places:
        return _describe_seat_demand(usage)
    assigned = "" if named.assigned is None else f" ({named.assigned:,} assigned)"
    places = _format_count(named.places, "named-user place")
    sentence = f"It has {places}{assigned}, and nobody was turned away."
    return sentence if usage.uncounted else f"{sentence} {_describe_seat_demand(usage)}"


def _describe_seat_demand(usage: FeatureUsage) -> str:
    noun = "unit" if usage.in_units else "seat"
    if usage.products and usage.requests and not usage.enough["100"]:
        return "Its checkouts cost no units."
    if not usage.enough["100"]:
        return "Nobody used it." if not usage.denied else f"Nobody got a {noun}."
    if usage.uncounted:
        return f"It is uncounted. Its peak was {_format_count(usage.peak, noun)}."
    enough = usage.enough["99"]
    sentence = f"{_format_count(enough, noun)} would have served 99 % of the requests at once"
    if usage.seats is None:
        return f"{sentence}."
    if enough > usage.seats:
        return f"{sentence}: {enough - usage.seats} more than are in service."
    if usage.idle:
        were = _was_or_were(usage.idle)
        return f"{sentence}. {usage.idle} of the {usage.seats} in service {were} never used."
    return (
        f"{sentence}. {_format_count(usage.seats, noun)} are in service."
        if usage.seats != 1
        else f"{sentence}."
    )


def format_denial_counts(usage: FeatureUsage) -> str:
    """Format a feature's denial counts by reason; return "" if nothing was denied."""
    denied = Counter(usage.denied)
    if named := usage.named_users:
        denied += Counter({"not_licensed": -named.denied, "no named-user place": named.denied})
    return ", ".join(
        f"{count:,} ({reason.replace('_', ' ')})" for reason, count in sorted(denied.items())
    )


def _format_count(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _was_or_were(count: int) -> str:
    return "was" if count == 1 else "were"
