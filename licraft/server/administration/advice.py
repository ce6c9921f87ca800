"""Advises administrators on seats that lacked in the last day.

Advice is no trouble: the pool works as it should. Each line begins with its topic and a colon, and
names all its features, so people get few messages however many features there are.
"""

from __future__ import annotations

from licraft.monitoring.history import FeatureHistory
from licraft.monitoring.troubles import topic_of
from licraft.pool_bodies import Concern
from licraft.server.license.expiry import some
from licraft.values import shown_duration

_FULL_S = 2 * 3600
_MANY_DENIALS = 20
_RISE = 3
"""Denials rise if an hour has so many times those of each hour before."""

_FULL, _RISING, _OVERDRAFT, _OFFLINE = _TOPICS = (
    "full for long: {}; `licraft report usage` says how many seats to buy",
    "denials rise: {}; `licraft top` shows the reasons",
    "overdraft in use: {}; the vendor may charge for it",
    "offline while others lack seats: {}; `licraft offline list --all-machines` names the machines",
)
_NAMES = dict(zip(_TOPICS, ("full", "denials", "overdraft", "offline"), strict=True))


def concern_of(advice: str) -> Concern:
    """A line of advice with the name of its topic."""
    return Concern(advice, next(n for t, n in _NAMES.items() if topic_of(t) == topic_of(advice)))


class Advice:
    """Collects the advice on one feature after the other."""

    def __init__(self, step_s: int) -> None:
        """The histories have steps of `step_s`, and end now."""
        self._step_s = step_s
        self._found: dict[str, list[str]] = {topic: [] for topic in _TOPICS}

    def add(self, feature: str, day: FeatureHistory, licensed: int | None, offline: int) -> None:
        """Look at a feature; above its `licensed` seats, if given, an overdraft is in use."""
        steps = zip(day.in_use, day.in_service, day.waiting, day.denied, strict=True)
        short = sum(0 < there <= used and waited + no > 0 for used, there, waited, no in steps)
        if (short_s := short * self._step_s) >= _FULL_S:
            self._found[_FULL].append(f"{feature} for {shown_duration(short_s)} in a day")
        hour = 3600 // self._step_s
        ends = range(len(day.denied), 0, -hour)
        last, *before = (sum(day.denied[max(0, end - hour) : end]) for end in ends)
        if before and last >= max(_MANY_DENIALS, _RISE * max(before)):
            self._found[_RISING].append(f"{last} of {feature} in an hour")
        if licensed is not None and (over := max(day.in_use) - licensed) > 0:
            self._found[_OVERDRAFT].append(f"{over} of {feature}")
        if short and offline and 2 * offline >= day.in_service[-1]:
            self._found[_OFFLINE].append(f"{offline} of {feature}")

    def lines(self) -> list[str]:
        """A line for each topic that concerns a feature."""
        return [topic.format(some(found)) for topic, found in self._found.items() if found]
