"""A seeded model of the demand for one feature in offices around the world, and its baselines.

Each user works on 90% of the weekdays, from about 8:30 local time for about 9 hours. At work, a
user alternates between pauses and sessions that need one seat. On any day, 5% of the users also
have one session outside office hours. A user whose request is denied skips that session.
"""

import heapq
import math
import random
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

HOUR_S = 3600
DAY_S = 86_400
UTC_OFFSETS_H = (8, 1, -5)
"""Singapore, Paris and New York in winter. The sites are spread evenly over these time zones."""
_WEEKDAYS = 5
_ATTENDANCE = 0.9
_AFTER_HOURS = 0.05
_ARRIVAL_S = 8.5 * HOUR_S
_ARRIVAL_SPREAD_S = 0.75 * HOUR_S
_STAY_S = 9 * HOUR_S
_STAY_SPREAD_S = HOUR_S
_MEAN_PAUSE_S = 1.5 * HOUR_S
_MEAN_SESSION_S = HOUR_S
_SESSION_SIGMA = 0.8
_LONGEST_SESSION_S = 12 * HOUR_S


@dataclass(frozen=True, slots=True, order=True)
class Session:
    """One request for a seat. Time 0 is the start of Monday in the easternmost time zone."""

    start_s: float
    end_s: float
    site: int
    user: int


def generate_sessions(sites: int, users: int, days: int, seed: int) -> list[Session]:
    """Return the sessions of `users` users, in order, for `days` local days from Monday on."""
    source = random.Random(seed)
    sessions = []
    for user in range(users):
        site = user % sites
        behind_s = (max(UTC_OFFSETS_H) - UTC_OFFSETS_H[site % len(UTC_OFFSETS_H)]) * HOUR_S
        for day in range(days):
            midnight_s = day * DAY_S + behind_s
            for start_s, end_s in _generate_day(source, is_weekday=day % 7 < _WEEKDAYS):
                sessions.append(Session(midnight_s + start_s, midnight_s + end_s, site, user))
    return sorted(sessions)


def _generate_day(source: random.Random, *, is_weekday: bool) -> Iterator[tuple[float, float]]:
    if is_weekday and source.random() < _ATTENDANCE:
        now_s = source.gauss(_ARRIVAL_S, _ARRIVAL_SPREAD_S)
        leaves_s = now_s + source.gauss(_STAY_S, _STAY_SPREAD_S)
        while (start_s := now_s + source.expovariate(1 / _MEAN_PAUSE_S)) < leaves_s:
            now_s = min(leaves_s, start_s + _draw_session_s(source))
            yield start_s, now_s
    if source.random() < _AFTER_HOURS:
        start_s = source.uniform(20 if is_weekday else 9, 23) * HOUR_S
        yield start_s, start_s + _draw_session_s(source)


def _draw_session_s(source: random.Random) -> float:
    log_median = math.log(_MEAN_SESSION_S) - _SESSION_SIGMA**2 / 2
    return min(_LONGEST_SESSION_S, source.lognormvariate(log_median, _SESSION_SIGMA))


def count_denials(sessions: Sequence[Session], seats: int) -> int:
    """Return how many of these sessions find all seats of one pool in use."""
    ends: list[float] = []
    denied = 0
    for session in sessions:
        while ends and ends[0] <= session.start_s:
            heapq.heappop(ends)
        if len(ends) < seats:
            heapq.heappush(ends, session.end_s)
        else:
            denied += 1
    return denied


def size_single_pool(sessions: Sequence[Session], denials: int) -> int:
    """Return the fewest seats with which one pool for all sites denies at most `denials`."""
    return bisect_left(
        range(len(sessions)), True, key=lambda seats: count_denials(sessions, seats) <= denials
    )


def size_best_fixed_split(sessions: Sequence[Session], denials: int) -> int:
    """Return the fewest seats with which separate pools deny at most `denials` requests in all.

    The split is the exact optimum for these very sessions, which no administrator could foresee.
    """
    fewest = {0: 0}  # The fewest denials at the sites so far, by their total seats.
    for site in {session.site for session in sessions}:
        own = [each for each in sessions if each.site == site]
        before = fewest
        fewest = {}
        for seats in range(size_single_pool(own, denials), size_single_pool(own, 0) + 1):
            denied = count_denials(own, seats)
            for total, others in before.items():
                if denied + others <= fewest.get(total + seats, denials):
                    fewest[total + seats] = denied + others
    return min(fewest)
