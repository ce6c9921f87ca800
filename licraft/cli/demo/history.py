"""Five weeks of simulated office usage for `licraft demo --simulate`, so that reports have data."""

import heapq
import math
import random
from collections.abc import Iterator, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from functools import partial
from itertools import islice
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from licraft.cli.demo.users import DEFAULT_SEED, USER_NAMES, choose_oversubscribed_feature
from licraft.schema.checkouts import ClientInfo
from licraft.schema.events import EventKind, PoolEvent, SeatChange
from licraft.server.usage.log_files import first_event_time
from licraft.server.usage.simulated_usage import SIMULATED, simulated_usage_path
from licraft.util.atomic_files import atomic_write
from licraft.util.clock import format_timestamp

DAYS = 35
_MAX_FEATURES = 4
_MAX_HOLDERS = 100
"""With more seats than this, each user takes several, which bounds the size of the history."""
_USERS_PER_SEAT_FIRST = 1.25
_USERS_PER_SEAT_SHORT = 1.5
_USERS_PER_SEAT_IDLE = 0.75
_ATTENDANCE = (0.80, 0.90, 0.88, 0.85, 0.66, 0.07, 0.03)
"""The fraction of the users who work, from Monday to Sunday."""
_SESSION_START_HOURS = (8.9, 13.6)
_PATIENCE_S = (0.0, 600.0, 1800.0)
"""How long a user waits in the queue: one of these, at random."""
_HOUR_S = 3600.0
_HANDOVER_S = 0.01


class _Request(NamedTuple):
    """One user's request for a working session."""

    time_s: float
    user: int
    hold_s: float
    patience_s: float


def write_history(directories: Sequence[Path], seats: Mapping[str, int], started: datetime) -> None:
    """Store a simulated history in each usage log directory that has none.

    It ends when the demo `started`, or before the first real event of an earlier run.
    """
    missing = [path for path in map(simulated_usage_path, directories) if not path.exists()]
    if not missing:
        return
    firsts = map(datetime.fromisoformat, filter(None, map(first_event_time, directories)))
    lines = msgspec.json.Encoder().encode_lines(simulate_history(seats, min([started, *firsts])))
    for path in missing:
        path.parent.mkdir(mode=0o700, exist_ok=True)
        with atomic_write(path) as file:
            file.write(lines)


def simulate_history(
    seats: Mapping[str, int], end: datetime, seed: int = DEFAULT_SEED
) -> list[PoolEvent]:
    """Return the events of the `DAYS` days before `end`, in this machine's time zone.

    The first feature is full on the busiest days, the one with the simulated users' queue is often
    short, and the others have idle seats. No checkout is open at the `end`.
    """
    end_s = end.timestamp()
    days = [end.astimezone().date() - timedelta(days=ago) for ago in range(DAYS, -1, -1)]
    users_per_seat = dict.fromkeys(islice(seats, _MAX_FEATURES), _USERS_PER_SEAT_IDLE)
    users_per_seat |= dict.fromkeys(islice(seats, 1), _USERS_PER_SEAT_FIRST)
    if (short := choose_oversubscribed_feature(seats)) is not None:
        users_per_seat[short] = _USERS_PER_SEAT_SHORT
    events: list[PoolEvent] = []
    for feature, load in users_per_seat.items():
        rng = random.Random(f"{seed}/{feature}")
        count = math.ceil(seats[feature] / _MAX_HOLDERS)
        holders = seats[feature] // count
        users = math.ceil(holders * load)
        requests = sorted(each for day in days for each in _draw_requests(rng, day, users))
        events += _serve_requests(requests, feature, count, holders, end_s)
    events.sort(key=attrgetter("time"))
    # Reports work backward from today's license, which would otherwise begin with the demo.
    licensed = {feature: SeatChange(count, count) for feature, count in seats.items()}
    ended = format_timestamp(end_s)
    events.append(PoolEvent("", ended, EventKind.LICENSE, SIMULATED, licensed=licensed))
    return [replace(event, id=f"{SIMULATED}.0.{number}") for number, event in enumerate(events, 1)]


def _draw_requests(rng: random.Random, day: date, users: int) -> Iterator[_Request]:
    """Yield one day's requests: a morning and an afternoon session for each user who works."""
    midnight_s = datetime.combine(day, time()).timestamp()
    attendance = _ATTENDANCE[day.weekday()] * rng.uniform(0.8, 1.1)
    for user in range(users):
        if rng.random() < attendance:
            shift_hours = rng.triangular(-2.0, 2.0)
            for start_hours in _SESSION_START_HOURS:
                time_s = midnight_s + (start_hours + shift_hours + rng.uniform(0, 0.3)) * _HOUR_S
                hold_s = rng.triangular(0.5, 3.9, 3.6) * _HOUR_S
                yield _Request(time_s, user, hold_s, rng.choice(_PATIENCE_S))


def _serve_requests(
    requests: Sequence[_Request], feature: str, count: int, holders: int, end_s: float
) -> Iterator[PoolEvent]:
    """Yield the events of a first-come, first-served queue for `holders` times `count` seats."""
    free_at_s = [0.0] * holders
    for number, request in enumerate(requests):
        if request.time_s + request.patience_s + 1 >= end_s:
            continue
        group, index = divmod(request.user, len(USER_NAMES))
        user = f"{USER_NAMES[index]}.{chr(ord('a') + group)}"
        client = ClientInfo(id="", user=user, host=f"{SIMULATED}{request.user + 1:03}", app=feature)
        make = partial(PoolEvent, "", server=SIMULATED, feature=feature, count=count, client=client)
        wait_s = max(0.0, free_at_s[0] - request.time_s)
        if wait_s > request.patience_s:
            denied = format_timestamp(request.time_s + request.patience_s)
            yield make(denied, EventKind.DENIED, reason="no_seats", seconds=request.patience_s)
            continue
        granted_s = request.time_s + wait_s
        returned_s = min(granted_s + request.hold_s, end_s - _HANDOVER_S)
        heapq.heapreplace(free_at_s, returned_s + _HANDOVER_S)
        make = partial(make, checkout=f"{SIMULATED}.{feature}.{number}")
        held_s = round(returned_s - granted_s, 3)
        yield make(format_timestamp(granted_s), EventKind.GRANTED, seconds=round(wait_s, 3))
        yield make(format_timestamp(returned_s), EventKind.RETURNED, seconds=held_s)
