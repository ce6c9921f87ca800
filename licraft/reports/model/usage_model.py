"""The data model of a usage report, as printed by `licraft report usage --json`."""

from collections.abc import Callable, Iterable, Sequence

from msgspec import UNSET, Struct, UnsetType

from licraft.schema.usage_report import NamedUsage, ProductUsage

PERCENTILES = (95, 99, 100)
"""The percentages of requests for which a report states how many seats would have sufficed."""
UNCOUNTED = "uncounted"


class UsageRow(Struct):
    """The usage of one feature by one user, host or group, or in one hour of the day.

    If there is a `product`, the row covers only the units that were paid for it.
    """

    feature: str
    name: str
    peak: int
    seat_hours: float
    requests: int
    denied: int
    product: str | UnsetType = UNSET


class MonthUsageRow(UsageRow):
    """The usage of one feature in one month, or in the part that the report covers.

    `wanted` is the peak demand: the seats in use plus the seats of waiting and denied requests.
    `enough` maps a percentage, such as 99, to the number of seats needed to grant that share of the
    requests immediately. `licensed` is the licensed seat count for most of the month, or None if
    the log does not show it or the feature was `uncounted`.
    """

    wanted: int = 0
    enough: dict[str, int] = {}
    licensed: int | None = None
    uncounted: bool | UnsetType = UNSET


def seats_cell(seats: int | None, row: FeatureUsage | MonthUsageRow) -> int | str | None:
    """Return a row's licensed seats or seats in service as a table cell."""
    return UNCOUNTED if row.uncounted else seats


def usage_row_cells(group_row: UsageRow) -> tuple[object, ...]:
    """Return the fields of a usage row as the cells of a table row."""
    row = (
        group_row.feature,
        group_row.name,
        group_row.peak,
        group_row.seat_hours,
        group_row.requests,
        group_row.denied,
    )
    if not isinstance(group_row, MonthUsageRow):
        return row
    return (
        *row,
        group_row.wanted,
        *group_row.enough.values(),
        seats_cell(group_row.licensed, group_row),
    )


class FeatureUsage(Struct):
    """The usage report's figures for one feature.

    Usage:

    * `seats` is the number of seats in service today, and `idle` is how many were never used.
    * `week` holds the mean seats in use for each hour of the week, starting Monday at 0:00.
    * `days` holds each day's peak usage. `wanted_days` also counts waiting and denied requests.
    * `offline_hours` is the part of `seat_hours` spent offline.
    * `lingering_hours` is the part in which seats stayed reserved for a user after a checkin.

    Capacity planning:

    * `licensed` is the number of seats that the license grants today.
    * `enough` maps a percentage to the seats needed to grant that share of requests at once.
    * `needed` is the number of seats needed for 99% of the requests in the busiest month.
    * `buy` is the shortfall, or None if there is too little data. `advice` puts it in words.
    * `growth` is the yearly growth of demand in seats, if the growth is steady.

    The seats of a counted feature are units, and `products` breaks its figures down. If there are
    too few units, `needed_for` lists the products that need more, the neediest first.

    A feature that is `uncounted` today has no `seats`, `idle`, `licensed` or `buy`. `named_users`
    has the places of a feature that is licensed to named users. A counted feature is `in_units`
    even if none of its products was used.
    """

    feature: str
    seats: int | None
    peak: int
    mean: float
    seat_hours: float
    requests: int
    waited: int
    denied: dict[str, int]
    idle: int | None
    enough: dict[str, int]
    week: list[float]
    days: list[int]
    offline_hours: float = 0.0
    lingering_hours: float = 0.0
    licensed: int | None = None
    buy: int | None = None
    advice: str = ""
    months: list[MonthUsageRow] = []
    wanted_days: list[int] = []
    needed: int = 0
    growth: int = 0
    products: list[ProductUsage] | UnsetType = UNSET
    needed_for: list[str] | UnsetType = UNSET
    uncounted: bool | UnsetType = UNSET
    named_users: NamedUsage | UnsetType = UNSET
    in_units: bool | UnsetType = UNSET


PRODUCT_COLUMNS: dict[str, Callable[[ProductUsage], float]] = {
    "Peak": lambda row: row.peak,
    "At peak": lambda row: row.at_peak,
    "Unit-hours": lambda row: row.unit_hours,
    "Requests": lambda row: row.requests,
    "Waited": lambda row: row.waited,
    "Denied": lambda row: row.denied,
    "At cap": lambda row: row.capped,
    "Unmet": lambda row: row.unmet,
}
"""The numeric columns of a table of products."""
NAMED_USER_COLUMNS: dict[str, Callable[[NamedUsage], int | None]] = {
    "Named places": lambda row: row.places,
    "Assigned": lambda row: row.assigned,
    "People turned away": lambda row: row.turned_away,
    "Places needed": lambda row: row.needed,
}
DIRECT_USE = "(direct)"
"""What a table of products calls the checkouts of the counted feature itself."""


def describe_unit_rows(features: Sequence[FeatureUsage]) -> str:
    """Return a footnote for a table that has both seats and units, or else ""."""
    names = [usage.feature for usage in features if usage.in_units]
    is_mixed = 0 < len(names) < len(features)
    return f"Counted in units, not seats: {', '.join(names)}" if is_mixed else ""


def list_products(features: Iterable[FeatureUsage]) -> list[tuple[str, ProductUsage]]:
    """Return the products of all features, each with the name of its counted feature."""
    return [(usage.feature, row) for usage in features for row in usage.products or ()]


def optional_hour_columns(
    features: Iterable[FeatureUsage],
) -> dict[str, Callable[[FeatureUsage], float]]:
    """Return getters for the offline and lingering seat-hour columns, omitting all-zero columns."""
    columns: dict[str, Callable[[FeatureUsage], float]] = {
        "OFFLINE": lambda use: use.offline_hours,
        "LINGERING": lambda use: use.lingering_hours,
    }
    features = list(features)
    return {name: get for name, get in columns.items() if any(map(get, features))}


class UsageReport(Struct):
    """The usage of a pool's features during a period.

    `missing` is the number of events that the usage log lost, and `notes` lists other caveats.
    """

    begin: str
    end: str
    by: str
    missing: int
    notes: list[str]
    features: list[FeatureUsage]
    shares: list[UsageRow]
