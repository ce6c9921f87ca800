"""Advises administrators on seats that lacked in the last day.

Advice is not an alert: the pool works as it should. Each piece of advice names all its features, so
people get few messages however many features there are.
"""

from __future__ import annotations

from typing import NamedTuple

from licraft.monitoring.alerts import Value, alert, group_params
from licraft.monitoring.history import FeatureHistory
from licraft.pool_bodies import Concern
from licraft.server.license.expiry import some
from licraft.values import shown_duration

_FULL_S = 2 * 3600
_MANY_DENIALS = 20
_RISE = 3
"""Denials rise if an hour has so many times those of each hour before."""


class _Topic(NamedTuple):
    """One kind of advice: its code, the parameter that lists its figures, and its wording."""

    code: str
    param: str
    item: str
    text: str


_FULL = _Topic(
    "often_full",
    "durations",
    "{feature} for {value} in a day",
    "full for long: {}; `licraft report usage` says how many seats to buy",
)
_RISING = _Topic(
    "denials_rising",
    "denials",
    "{value} of {feature} in an hour",
    "denials rise: {}; `licraft top` shows the reasons",
)
_OVERDRAFT = _Topic(
    "overdraft_used",
    "seats",
    "{value} of {feature}",
    "overdraft in use: {}; the vendor may charge for it",
)
_OFFLINE = _Topic(
    "offline_shortage",
    "seats",
    "{value} of {feature}",
    "offline while others lack seats: {}; `licraft offline list --all-machines` names the machines",
)
_TOPICS = (_FULL, _RISING, _OVERDRAFT, _OFFLINE)


class Advice:
    """Collects the advice on one feature after the other."""

    def __init__(self, step_s: int) -> None:
        """The histories have steps of `step_s`, and end now."""
        self._step_s = step_s
        self._found: dict[_Topic, dict[str, Value]] = {topic: {} for topic in _TOPICS}

    def add(self, feature: str, day: FeatureHistory, licensed: int | None, offline: int) -> None:
        """Look at a feature; above its `licensed` seats, if given, an overdraft is in use."""
        steps = zip(day.in_use, day.in_service, day.waiting, day.denied, strict=True)
        short = sum(0 < there <= used and waited + no > 0 for used, there, waited, no in steps)
        if (short_s := short * self._step_s) >= _FULL_S:
            self._found[_FULL][feature] = shown_duration(short_s)
        hour = 3600 // self._step_s
        ends = range(len(day.denied), 0, -hour)
        last, *before = (sum(day.denied[max(0, end - hour) : end]) for end in ends)
        if before and last >= max(_MANY_DENIALS, _RISE * max(before)):
            self._found[_RISING][feature] = last
        if licensed is not None and (over := max(day.in_use) - licensed) > 0:
            self._found[_OVERDRAFT][feature] = over
        if short and offline and 2 * offline >= day.in_service[-1]:
            self._found[_OFFLINE][feature] = offline

    def lines(self) -> list[Concern]:
        """The advice on each topic that concerns a feature."""
        return [_advice(topic, found) for topic, found in self._found.items() if found]


def _advice(topic: _Topic, found: dict[str, Value]) -> Concern:
    items = [topic.item.format(feature=feature, value=value) for feature, value in found.items()]
    params = group_params(list(found), **{topic.param: list(found.values())})
    return alert(topic.code, topic.text.format(some(items)), **params)
