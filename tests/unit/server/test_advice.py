"""Which days of a feature are worth an administrator's attention."""

import pytest

from licraft.schema.history import FeatureHistory
from licraft.server.health.advice import AdviceCollector

QUIET = (3, 10, 0, 0)


def topics(steps, licensed=None, offline=0, unit_shortages=None):
    """Each step of ten minutes has the seats in use, in service, waited for, and the denials."""
    advice = AdviceCollector(600)
    advice.analyze_feature(
        "cad",
        FeatureHistory(*map(list, zip(*steps, strict=True))),
        licensed,
        offline,
        unit_shortages or [step[3] > 0 for step in steps],
        in_units=unit_shortages is not None,
    )
    return [found.code for found in advice.build_advice()]


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ([(10, 10, 0, 0)] * 144, []),
        ([(10, 10, 1, 0)] * 11 + [QUIET] * 9, []),
        ([(10, 10, 1, 0), QUIET, (10, 10, 0, 1)] * 6, ["often_full"]),
        ([(3, 10, 0, 2)] * 144, []),
        ([(0, 0, 0, 1)] * 144, []),
        ([QUIET] * 6 + [(3, 10, 0, 4)] * 6, ["denials_rising"]),
        ([QUIET] * 6 + [(3, 10, 0, 3)] * 6, []),
        ([(3, 10, 0, 9)] + [QUIET] * 99 + [(3, 10, 0, 4)] * 6, []),
        ([(3, 10, 0, 50)] * 6, []),
    ],
)
def test_only_a_lasting_shortage_or_a_sharp_rise_is_reported(steps, expected):
    assert topics(steps) == expected


@pytest.mark.parametrize(
    ("step", "was_denied", "expected"),
    [
        ((98, 100, 0, 1), True, ["often_full"]),
        ((98, 100, 25, 0), False, ["often_full"]),
        ((100, 100, 0, 1), False, []),  # It was denied at a cap.
        ((50, 100, 25, 0), False, []),  # A server was borrowing units.
    ],
)
def test_units_run_short_before_all_are_in_use(step, was_denied, expected):
    assert topics([step] * 12, unit_shortages=[was_denied] * 12) == expected


def test_overdraft_is_reported_when_it_is_used():
    assert topics([(10, 12, 0, 0)], licensed=10) == []
    assert topics([(11, 12, 0, 0), QUIET], licensed=10) == ["overdraft_used"]


def test_many_offline_seats_are_reported_during_a_shortage():
    assert topics([(10, 10, 0, 0)], offline=9) == []
    assert topics([(10, 10, 0, 1)], offline=4) == []
    assert topics([(10, 10, 0, 1)], offline=5) == ["offline_shortage"]
