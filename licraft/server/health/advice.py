"""Advice for administrators about seat shortages in the last 24 hours.

Advice is not an alert, because the pool is working correctly. Each piece of advice covers all
affected features, so the number of messages stays small however many features there are.
"""

from collections.abc import Sequence
from typing import NamedTuple

from licraft.alerts.alerts import Value, make_alert, multi_feature_alert_params
from licraft.schema.history import FeatureHistory
from licraft.schema.pool import Concern
from licraft.server.license.expiry import format_truncated_list
from licraft.util.value_parsing import format_duration

_FULL_S = 2 * 3600
_MANY_DENIALS = 20
_DENIAL_RISE_FACTOR = 3
"""Denials count as rising if the last hour had this many times as many as any earlier hour."""


class _AdviceTopic(NamedTuple):
    """One kind of advice about seat shortages: its alert code and its message templates.

    It also names the alert parameter that holds the advice's figures.
    """

    code: str
    param: str
    item: str
    text: str


_FULL = _AdviceTopic(
    "often_full",
    "durations",
    "{feature} for {value} in the last day",
    "all seats were in use for a long time: {}; run `licraft report usage` to see how many seats "
    "to buy",
)
_FULL_AT_SITE = _FULL._replace(
    text="all leased seats were in use for a long time: {}; at the parent pool, raise this site's "
    "cap or floor, or run `licraft report usage` to see how many seats to buy"
)
_RISING = _AdviceTopic(
    "denials_rising",
    "denials",
    "{value} for {feature} in the last hour",
    "denials are rising: {}; run `licraft top` to see the reasons",
)
_OVERDRAFT = _AdviceTopic(
    "overdraft_used",
    "seats",
    "{value} of {feature}",
    "overdraft seats were used: {}; the vendor may charge for them",
)
_OFFLINE = _AdviceTopic(
    "offline_shortage",
    "seats",
    "{value} of {feature}",
    "seats are checked out offline during a shortage: {}; run `licraft offline list "
    "--all-machines` to see which machines have them",
)


class AdviceCollector:
    """Analyzes the usage of features one at a time, and merges the findings by topic."""

    def __init__(self, step_s: int, *, is_site: bool = False) -> None:
        """Create a collector for usage histories that end now, sampled every `step_s` seconds."""
        self._step_s = step_s
        self._full = _FULL_AT_SITE if is_site else _FULL
        topics = self._full, _RISING, _OVERDRAFT, _OFFLINE
        self._found: dict[_AdviceTopic, dict[str, Value]] = {topic: {} for topic in topics}

    def analyze_feature(
        self,
        feature: str,
        day: FeatureHistory,
        licensed: int | None,
        offline: int,
        shortages: Sequence[bool],
        *,
        in_units: bool = False,
    ) -> None:
        """Scan a feature's last day for shortages, rising denials and overdraft use.

        If `licensed` is given, usage above that number of seats counts as overdraft (extra seats
        that are allowed beyond the license).

        `shortages` says in which steps a request was denied for lack of seats.
        Units run short while some are still free, because a product needs many at once.
        """
        steps = zip(day.in_use, day.in_service, day.waiting, shortages, strict=True)
        if not in_units:
            short = sum(0 < there <= used and waited + no > 0 for used, there, waited, no in steps)
        else:
            short = sum(
                used > 0 and (was_denied or waited > max(0, there - used))
                for used, there, waited, was_denied in steps
            )
        if (short_s := short * self._step_s) >= _FULL_S:
            self._found[self._full][feature] = format_duration(short_s)
        hour = 3600 // self._step_s
        ends = range(len(day.denied), 0, -hour)
        last, *before = (sum(day.denied[max(0, end - hour) : end]) for end in ends)
        if before and last >= max(_MANY_DENIALS, _DENIAL_RISE_FACTOR * max(before)):
            self._found[_RISING][feature] = last
        if licensed is not None and (over := max(day.in_use) - licensed) > 0:
            self._found[_OVERDRAFT][feature] = over
        if short and offline and 2 * offline >= day.in_service[-1]:
            self._found[_OFFLINE][feature] = offline

    def build_advice(self) -> list[Concern]:
        """Return one message for each kind of seat shortage that affects at least one feature."""
        return [_format_advice(topic, found) for topic, found in self._found.items() if found]


def _format_advice(topic: _AdviceTopic, values: dict[str, Value]) -> Concern:
    items = [topic.item.format(feature=feature, value=value) for feature, value in values.items()]
    params = multi_feature_alert_params(list(values), **{topic.param: list(values.values())})
    return make_alert(topic.code, topic.text.format(format_truncated_list(items)), **params)
