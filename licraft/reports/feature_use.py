"""Counts the seats of one feature over time: in use, and wanted.

Seats are *wanted* from the moment in which they are asked for. So a request that waited wanted its
seats while it waited, and one that was denied for the usual time after that. The seats that are
wanted at the moment of a request, its own included, are *enough* for it: a pool with so many would
have granted it at once.

Each holding becomes two *moves*, up by its seats and down again. In the order of time their sums
are the levels. A year has millions of moves, so loops over them are left to `itertools`.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, compress, repeat
from operator import floordiv, gt, mul, rshift

HOUR_MS = 3_600_000
USUAL_S = 3600
"""For how long a denied request would have held seats of a feature that nobody has held."""

# A move is one number: its time, then by how many seats the level changes, plus `_ZERO`. So the
# order of the numbers is that of time, and at one moment seats come free before others are taken.
_TIME = 21
_ZERO = 1 << 20
_CHANGE = (1 << _TIME) - 1
_CHUNK_MS = 256 * HOUR_MS
"""Moves are sorted in chunks, which are small beside all of them."""

_Moves = defaultdict[int, "array[int]"]


@dataclass(slots=True)
class Hour:
    """One hour: the time in use, summed up over all seats, the most seats in use, the grants."""

    seat_ms: int
    peak: int
    grants: int


@dataclass(slots=True)
class Spell:
    """Denials of one asker; `until` is the time of its next grant, if there was one."""

    count: int = 0
    times: list[int] = field(default_factory=list)
    until: int | None = None


@dataclass(slots=True)
class Demand:
    """The seats that were wanted in a month, or in the whole period."""

    requests: Counter[int] = field(default_factory=Counter)
    """How many requests there were for which so many seats are enough."""
    carried: int = 0
    """The seats that were wanted when the month began, which count as one request."""

    def enough_for(self, percents: Iterable[int]) -> list[int]:
        """How many seats would have served each of these parts of the requests at once."""
        requests = self.requests.copy()
        if self.carried:
            requests[self.carried] += 1
        seats = sorted(seats for seats, times in requests.items() if times)
        served = list(accumulate(map(requests.__getitem__, seats)))
        if not seats:
            return [0 for _ in percents]
        return [seats[bisect_left(served, -(-served[-1] * part // 100))] for part in percents]


@dataclass(slots=True)
class Summed:
    """Brief checkouts that the log has only as a sum; other checkouts give the peaks around them.

    Each had `count` seats. At its grant, `below` fewer seats were wanted than at the time `at`.
    """

    at: int
    times: int
    count: int
    held_ms: int
    below: int


class FeatureUse:
    """The use of one feature in a period; times are milliseconds since its beginning."""

    def __init__(self, length_ms: int) -> None:
        self._length_ms = length_ms
        self._moves = _moves()
        """The moves of seats that are in use, and wanted as well."""
        self._served = _moves()
        """The moves up of seats that were wanted before."""
        self._wishes = _moves()
        """The moves of seats that are wanted and not in use."""
        self._kept = _moves()
        """The moves up of seats that nobody has asked for: they linger between two programs."""
        self._lengths = array("q")
        self._summed = defaultdict[int, list[Summed]](list)
        """By chunk."""
        self._summed_requests = 0
        self.spells: list[Spell] = []
        """The denials because there were too few seats."""
        self.waited = 0
        """The requests that were granted, and not at once."""
        self.denied: Counter[str] = Counter()
        """The denials by reason."""
        self.denials: Counter[int] = Counter()
        """The denials by hour."""
        self.offline_ms = 0
        """The time in use without a network, summed up over all seats."""
        self.lingering_ms = 0
        """The time between two programs."""
        self.peak = 0
        self.seat_ms = 0
        self.hours: dict[int, Hour] = {}
        """The hours of the period, by number, without those in which nothing was in use."""
        self.wanted: dict[int, int] = {}
        """The most seats that were wanted in an hour, where they may be more than its peak."""
        self.months: list[Demand] = []

    @property
    def requests(self) -> int:
        """The requests that were granted."""
        return len(self._lengths) + self._summed_requests

    def hold(self, asked: int, start: int, end: int, count: int) -> None:
        """Count seats that were asked for, granted and given back at these times.

        Seats that were held when the period began count as a request at its beginning.
        """
        moves = self._moves
        if asked == start and 0 <= start < end <= self._length_ms:  # Most are so: this is quick.
            self._lengths.append(end - start)
            moves[start // _CHUNK_MS].append(start << _TIME | _ZERO + count)
            moves[end // _CHUNK_MS].append(end << _TIME | _ZERO - count)
            return
        end = max(end, start + 1)
        if end <= 0 or start >= self._length_ms:
            return
        if asked < start and start > 0:
            self.waited += 1
            _add(self._wishes, max(asked, 0), count)
            moves = self._served
        self._lengths.append(end - start)
        _add(moves, max(start, 0), count)
        _add(self._moves, min(end, self._length_ms), -count)

    def hold_summed(self, summed: Summed) -> None:
        """Count the checkouts of a loop."""
        if 0 <= summed.at < self._length_ms:
            self._summed[summed.at // _CHUNK_MS].append(summed)
            self._summed_requests += summed.times

    def add(self, other: FeatureUse) -> None:
        """Count another one's use as well, before the levels are found."""
        for mine, its in (
            (self._moves, other._moves),
            (self._served, other._served),
            (self._wishes, other._wishes),
            (self._kept, other._kept),
        ):
            for chunk, moves in its.items():
                mine[chunk] += moves
        for chunk, summed in other._summed.items():
            self._summed[chunk] += summed
        self._summed_requests += other._summed_requests
        self._lengths += other._lengths
        self.spells += other.spells
        self.waited += other.waited
        self.denied += other.denied
        self.denials += other.denials
        self.offline_ms += other.offline_ms
        self.lingering_ms += other.lingering_ms

    def linger(self, start: int, end: int, count: int) -> None:
        """Count seats that were kept for somebody after a program had given them back."""
        start, end = max(start, 0), min(end, self._length_ms)
        if start < end:
            self.lingering_ms += count * (end - start)
            _add(self._kept, start, count)
            _add(self._moves, end, -count)

    def take_along(self, start: int, end: int, count: int) -> None:
        """Note that seats in use were offline between these times."""
        self.offline_ms += count * max(0, min(end, self._length_ms) - max(start, 0))

    def deny(self, asked: int, reason: str, times: int = 1) -> bool:
        """Count as many denials; returns whether they were in the period."""
        if not 0 <= asked < self._length_ms:
            return False
        self.denied[reason] += times
        self.denials[asked // HOUR_MS] += times
        return True

    def usual_ms(self) -> int:
        """For how long seats of this feature are held: the median, in whole seconds."""
        lengths: Counter[int] = Counter(map(floordiv, self._lengths, repeat(1000)))
        lengths[0] += self._summed_requests  # Each took less than a second.
        half = (self.requests + 1) // 2
        for seconds in sorted(+lengths):
            half -= lengths[seconds]
            if half <= 0:
                return seconds * 1000
        return USUAL_S * 1000

    @property
    def demand(self) -> Demand:
        """The seats that were wanted in the whole period."""
        whole = Demand()
        for month in self.months:
            whole.requests.update(month.requests)
        return whole

    def count(self, months: Sequence[int] = ()) -> None:
        """Find the levels; to be called once, when all is known.

        `months` says when each one begins. Without it only `peak` and `seat_ms` are found.
        """
        self.months = [Demand() for _ in months]
        if months:
            self._want_denied()
        used = wanted = 0
        chunks = {*self._moves, *self._served, *self._wishes, *self._kept, *self._summed}
        for chunk in range(min(chunks, default=0), max(chunks, default=-1) + 1):
            if not used and not wanted and chunk not in chunks:
                continue
            common = self._moves.pop(chunk, ())
            served = self._served.pop(chunk, ())
            wishes = self._wishes.pop(chunk, ())
            kept = self._kept.pop(chunk, ())
            summed = self._summed.pop(chunk, ())
            self.seat_ms += sum(each.count * each.held_ms for each in summed)
            moves = sorted([*common, *served, *kept])
            changes = [(move & _CHANGE) - _ZERO for move in moves]
            levels = list(accumulate(changes, initial=used))
            self.peak = max(self.peak, max(levels))
            if months:
                self._count_hours(chunk, moves, changes, levels)
                if served or wishes or wanted != used:
                    moves = sorted([*common, *wishes, *kept])
                    changes = [(move & _CHANGE) - _ZERO for move in moves]
                    wishful = list(accumulate(changes, initial=wanted))
                    self._count_wanted(chunk, moves, wishful)
                else:
                    wishful = levels
                self._count_demand(chunk, months, moves, changes, wishful)
                self._forget(kept, months, moves, wishful)
                self._count_summed(summed, months, moves, wishful)
                wanted = wishful[-1]
            else:
                # All seats are given back within the period.
                self.seat_ms -= sum(map(mul, changes, map(rshift, moves, repeat(_TIME))))
            used = levels[-1]

    def _count_hours(
        self, chunk: int, moves: list[int], changes: list[int], levels: list[int]
    ) -> None:
        """Count the hours of a chunk; `levels` has one more than there are `moves`."""
        times = map(rshift, moves, repeat(_TIME))
        moments = list(accumulate(map(mul, changes, times), initial=0))
        first = 0
        for hour in range(chunk * 256, chunk * 256 + 256):
            begin, end = hour * HOUR_MS, (hour + 1) * HOUR_MS
            after = bisect_left(moves, end << _TIME, first)
            if levels[first] or after > first:
                # The time in use up to a moment is the level times that moment, less each change
                # times its own.
                seat_ms = levels[after] * end - levels[first] * begin
                seat_ms -= moments[after] - moments[first]
                begun = bisect_left(moves, (begin + 1) << _TIME, first)
                peak = max(levels[begun : after + 1])
                grants = sum(map(gt, changes[first:after], repeat(0)))
                if peak:
                    self.hours[hour] = Hour(seat_ms, peak, grants)
                    self.seat_ms += seat_ms
            first = after

    def _count_wanted(self, chunk: int, moves: list[int], levels: list[int]) -> None:
        """Find the highest level in each hour; `levels` has one more than there are `moves`."""
        first = 0
        for hour in range(chunk * 256, chunk * 256 + 256):
            begun = bisect_left(moves, (hour * HOUR_MS + 1) << _TIME, first)
            after = bisect_left(moves, (hour + 1) * HOUR_MS << _TIME, first)
            if most := max(levels[begun : after + 1]):
                self.wanted[hour] = most
            first = after

    def _count_demand(
        self,
        chunk: int,
        months: Sequence[int],
        moves: list[int],
        changes: list[int],
        levels: list[int],
    ) -> None:
        """Count the requests of a chunk by month; `levels` has one more than there are `moves`."""
        begin, end = chunk * _CHUNK_MS, (chunk + 1) * _CHUNK_MS
        first = 0
        for number in range(max(0, bisect_right(months, begin) - 1), bisect_left(months, end)):
            month = self.months[number]
            if number and months[number] >= begin:
                # Seats that come free at this moment are not wanted in the month.
                month.carried = levels[bisect_left(moves, months[number] << _TIME | _ZERO, first)]
            after = len(moves)
            if number + 1 < len(months):
                after = bisect_left(moves, months[number + 1] << _TIME, first)
            taken = map(gt, changes[first:after], repeat(0))
            month.requests.update(compress(levels[first + 1 : after + 1], taken))
            first = after

    def _forget(
        self,
        kept: Iterable[int],
        months: Sequence[int],
        moves: list[int],
        levels: list[int],
    ) -> None:
        """Count seats that linger as no requests; `levels` has one more than there are `moves`."""
        alike: Counter[int] = Counter()
        for move in kept:
            self.hours[(move >> _TIME) // HOUR_MS].grants -= 1
            month = self.months[bisect_right(months, move >> _TIME) - 1]
            month.requests[levels[bisect_left(moves, move) + alike[move] + 1]] -= 1
            alike[move] += 1

    def _count_summed(
        self, summed: Iterable[Summed], months: Sequence[int], moves: list[int], levels: list[int]
    ) -> None:
        """Add loops to their hours and months; `levels` has one more than there are `moves`."""
        for each in summed:
            hour = self.hours.setdefault(each.at // HOUR_MS, Hour(0, each.count, 0))
            hour.seat_ms += each.count * each.held_ms
            hour.grants += each.times
            level = levels[bisect_left(moves, (each.at + 1) << _TIME)] - each.below
            month = self.months[bisect_right(months, each.at) - 1]
            month.requests[max(each.count, level)] += each.times

    def _want_denied(self) -> None:
        """Have denied requests want seats for the usual time, or until the asker got some.

        Another denial of the asker in that time is about the same seats.
        """
        usual = max(1, self.usual_ms())
        for spell in self.spells:
            free = 0
            for asked in sorted(spell.times):
                if asked >= free:
                    free = asked + usual
                    end = free if spell.until is None else min(free, spell.until)
                    _add(self._wishes, asked, spell.count)
                    _add(self._wishes, min(max(asked + 1, end), self._length_ms), -spell.count)


def _moves() -> _Moves:
    return defaultdict(lambda: array("q"))


def _add(moves: _Moves, time: int, change: int) -> None:
    moves[time // _CHUNK_MS].append(time << _TIME | _ZERO + change)
