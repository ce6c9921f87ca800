"""A usage report as data: `licraft report usage --json` prints it."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec import Struct

ENOUGH_FOR = (95, 99, 100)
"""The parts of the requests, in percent, for which a report says how many seats are enough."""


class Share(Struct):
    """The use of one feature by a user, a machine or a group, or in one hour of the day."""

    feature: str
    name: str
    peak: int
    seat_hours: float
    requests: int
    denied: int


class Month(Share):
    """The use of one feature in a month, or in the part of it that the report is about.

    `wanted` is the most seats that were in use, waited for or denied at one time, and `enough` is
    as for the whole time. So many seats were `licensed` for the longest part of the month; None if
    the log does not tell.
    """

    wanted: int = 0
    enough: dict[str, int] = {}
    licensed: int | None = None


def cells(share: Share) -> tuple[object, ...]:
    """The fields of a share as a row of a table."""
    row = share.feature, share.name, share.peak, share.seat_hours, share.requests, share.denied
    if not isinstance(share, Month):
        return row
    return *row, share.wanted, *share.enough.values(), share.licensed


class FeatureUsage(Struct):
    """One feature: `seats` are in service today, and `idle` of them were never used.

    `enough` has for some percentages of the requests how many seats would have served them at
    once. `week` has the mean seats in use for each hour of the week, from Monday at 0:00, and
    `days` the peak of each day; `wanted_days` counts waited and denied requests, too. Of the
    `seat_hours` some were used offline, and in others the seats were kept for somebody between two
    programs.

    `licensed` are the seats that the license grants today. The busiest month `needed` so many for
    99 % of its requests. With `buy` more there would have been enough, and `advice` says so; None
    if too little is known. `growth` has the seats by which demand grows in a year, if steadily.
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
    months: list[Month] = []
    wanted_days: list[int] = []
    needed: int = 0
    growth: int = 0


def told_apart(features: Iterable[FeatureUsage]) -> dict[str, Callable[[FeatureUsage], float]]:
    """The columns for offline and lingering seat-hours, if there are any."""
    columns: dict[str, Callable[[FeatureUsage], float]] = {
        "OFFLINE": lambda use: use.offline_hours,
        "LINGERING": lambda use: use.lingering_hours,
    }
    features = list(features)
    return {name: get for name, get in columns.items() if any(map(get, features))}


class UsageReport(Struct):
    """A usage report: `missing` events are not in the log, `notes` name further faults."""

    begin: str
    end: str
    by: str
    missing: int
    notes: list[str]
    features: list[FeatureUsage]
    shares: list[Share]
