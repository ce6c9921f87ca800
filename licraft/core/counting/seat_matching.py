"""A maximum matching of holders to the seats of license codes."""

from collections import Counter
from collections.abc import Iterable
from itertools import pairwise

type Choices = tuple[str, ...]
"""The keys of the terms that a holder could be given."""


class SeatMatching:
    """Seats holders one kind at a time. Earlier ones change codes if that makes room."""

    def __init__(self, sold: Iterable[tuple[str, int]]) -> None:
        self._free = dict(sold)
        self._seated = {key: Counter[Choices]() for key in self._free}

    def take(self, choices: Choices, count: int) -> int:
        """Seat as many of `count` holders as fit, and return that number."""
        left = count
        while left > 0 and (path := self._find_path(choices)):
            moves = [(self._seated[old], moved) for (_, old), (moved, _) in pairwise(path)]
            _, last = path[-1]
            seats = min(left, self._free[last], *(seated[moved] for seated, moved in moves))
            for seated, moved in moves:
                seated[moved] -= seats
            for moved, key in path:
                self._seated[key][moved] += seats
            self._free[last] -= seats
            left -= seats
        return count - left

    def _find_path(self, choices: Choices) -> list[tuple[Choices, str]]:
        """Return who takes which terms, each displacing the next, until a seat is free."""
        paths = [[(choices, key)] for key in choices]
        reached = set(choices)
        for path in paths:
            _, key = path[-1]
            if self._free[key] > 0:
                return path
            for moved in +self._seated[key]:
                paths += ([*path, (moved, other)] for other in moved if other not in reached)
                reached.update(moved)
        return []
