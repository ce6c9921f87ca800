"""A server whose usage log holds a synthetic year of events, up to yesterday (UTC).

Demand for `cad` grows to 25 seats, while 20 are licensed. Of the 40 `mesh` seats, 27 are used, on
Mondays only. `sim` has exactly enough seats. Yesterday, a policy also denied the user carl.
"""

import itertools
import shutil
from collections.abc import Iterable, Iterator, Mapping
from datetime import date, datetime, timedelta
from pathlib import Path

import msgspec

from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.events import EventKind, PoolEvent, SeatChange
from licraft.server.usage.log_files import UsageFiles
from support.real.processes import ServerPool
from support.runner.dates import today

SEATS = {"cad": 20, "mesh": 40, "sim": 6}
FORMULA = '=HYPERLINK("x")<img src=x onerror="window.hit=1">'
"""The name of a user who was denied `cad` yesterday."""
_BOUGHT_DAYS_AGO = 150
"""The number of days since `cad` grew from 15 seats to 20."""


def year(days: int = 365) -> Iterator[bytes]:
    """Yield the usage log lines for the last `days` days, in chronological order."""
    numbers = itertools.count(1)
    for ago in range(days, 0, -1):
        morning = datetime.fromisoformat(f"{today() - timedelta(days=ago)}T09:00Z")
        for second, kind, fields in sorted(
            _events_of_day(ago, morning), key=lambda event: event[0]
        ):
            time = f"{morning + timedelta(seconds=second):%Y-%m-%dT%H:%M:%S.%fZ}"
            event = PoolEvent(f"alpha.1.{next(numbers)}", time, kind, "alpha", **fields)
            yield msgspec.json.encode(event)


def _events_of_day(ago: int, morning: datetime) -> Iterator[tuple[int, EventKind, dict]]:
    """Yield the events of one day, each with its offset in seconds from `morning`."""
    if ago == _BOUGHT_DAYS_AGO:
        yield -60, EventKind.LICENSE, {"licensed": {"cad": SeatChange(15, 20)}}
    seats = SEATS | {"cad": 20 if ago <= _BOUGHT_DAYS_AGO else 15}
    cad = 25 - ago // 42 - (ago - 1) % 3 * 2
    wanted = {"cad": cad, "mesh": 27 * (morning.weekday() == 0), "sim": 6}
    for feature, people in wanted.items():
        for number in range(people):
            user = FORMULA if (ago, number) == (1, 24) else f"user{number}"
            client = ClientInfo(user=user, host=f"ws{number}")
            about = {"feature": feature, "count": 1, "client": client}
            if number < seats[feature]:
                about["checkout"] = f"{feature}-{ago}-{number}"
                yield 60 * number, EventKind.GRANTED, about
                yield 60 * number + 7200, EventKind.RETURNED, about | {"seconds": 7200.0}
            else:
                text = (
                    f"{feature}: none left, {seats[feature]} of {seats[feature]} seats are in use"
                )
                yield (
                    60 * number + 3,
                    EventKind.DENIED,
                    about | {"reason": "no_seats", "text": text},
                )
    if ago == 1:
        carl = {"feature": "sim", "count": 1, "client": ClientInfo(user="carl", host="lap7")}
        text = "sim: line 4 of the policy denies it to carl"
        for hour in (1, 2, 5):
            yield 3600 * hour + 3, EventKind.DENIED, carl | {"reason": "excluded", "text": text}


def product_days(first: date, days: int) -> Iterator[bytes]:
    """Yield the usage log lines of a pool with 100 `units`, from the day `first` on.

    Each day, 98 units are in use when `sim` is denied 25 more, and `mesh` is denied at its cap. The
    units of a third product, named `FORMULA`, fall from 6 to 0 halfway through its checkout.
    """
    numbers = itertools.count(1)
    for day in (first + timedelta(days=number) for number in range(days)):
        timed = []
        for user, product, seats, units, hours in (
            *(("ann", "mesh", 1, 21, 2), ("bob", "mesh", 1, 21, 2)),
            *(("cid", "sim", 4, 25, 4), ("dan", "sim", 4, 25, 4), ("ann", FORMULA, 1, 6, 4)),
            *(("eve", "sim", 4, 25, 0), ("fay", "mesh", 1, 21, 0)),
        ):
            client = ClientInfo(user=user, host=f"{user}-pc")
            about = {"count": units, "product": FeatureCount(product, seats), "client": client}
            start = len(timed)
            if not hours:
                denial = {"reason": "no_seats", "at_cap": product == "mesh"}
                timed.append((start, EventKind.DENIED, about | denial))
                continue
            about["checkout"] = f"{day}-{start}"
            timed.append((start, EventKind.GRANTED, about))
            if product == FORMULA:
                about = about | {"count": 0}
                timed.append((start + 120, EventKind.REPRICED, about | {"previous": units}))
            timed.append((start + 60 * hours, EventKind.RETURNED, about))
        for minute, kind, fields in sorted(timed, key=lambda event: event[0]):
            time = f"{day}T{9 + minute // 60:02}:{minute % 60:02}:00.000000Z"
            id = f"alpha.1.{next(numbers)}"
            yield msgspec.json.encode(PoolEvent(id, time, kind, "alpha", feature="units", **fields))


def start_server_with_usage(
    directory: Path, lines: Iterable[bytes], seats: Mapping[str, int] = SEATS, **start: str
) -> ServerPool:
    """Start a one-server pool in UTC with the usage log `lines`. The caller must close the pool.

    The pool has always had the seats `seats`.
    """
    pool = ServerPool(directory, 1, ttl_s=120.0)
    pool.environ["TZ"] = "UTC"
    try:
        pool.start()
        pool.wait_ready()
        pool.install(seats)
        pool.stop("alpha")
        folder = directory / "data" / "alpha" / "usage"
        shutil.rmtree(folder)
        files, rest = UsageFiles(folder), iter(lines)
        while some := list(itertools.islice(rest, 20_000)):
            files.append(some)
        pool.start(**start)
        pool.wait_ready()
    except BaseException:
        pool.close()
        raise
    return pool
