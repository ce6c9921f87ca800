"""The model notices a pool that ignores one of the administrator's rules or changes."""

from math import inf

import pytest

from consistency import vocabulary as v
from consistency.generator import Configuration
from consistency.run import Run
from consistency.vocabulary import Code, Disagreement, Rule
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.server.checkout import bookings
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator

ANN, BOB = v.Client("ann", "ws1", project="dam"), v.Client("bob", "ws2")
LICENSE = Code("a", "cad", 2), Code("b", "flow", inf, paid_with="cad", price=1)

CASES = {
    "overtake": (
        (PolicyEvaluator, "may_overtake_in_queue", lambda *_: False),
        v.InstallPolicy(0, (Rule("overtake", "cad", seats=1),)),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
        v.Checkout(0, "r2", BOB, {"cad": 2}, waits=True),
        v.Checkout(0, "r3", ANN, {"cad": 1}, waits=True),
    ),
    "a product's reservation": (
        (PolicyEvaluator, "_list_sold", lambda *_: ()),
        v.InstallPolicy(0, (Rule("reserve", "flow", ("bob",), seats=1),)),
        v.Checkout(0, "r1", ANN, {"cad": 2}),
    ),
    "a booking's project": (
        (bookings, "capture_origin", lambda _: None),
        v.InstallPolicy(0, (Rule("limit", "cad", ("project dam",), together=1),)),
        v.Book(0, "r1", ANN, {"cad": 1}, hours=10),
        v.Enlarge(0, "r2", ANN, {"cad": 1}, booking="r1"),
    ),
    "a booking's start": (
        (bookings.BookingManager, "_is_due_to_start", lambda *_: False),
        v.BookInAdvance(0, "r1", ANN, {"cad": 1}, waits=True, hours=10),
        v.SetClockForward(0, 8),
    ),
    "retirement": (
        (FeatureSeats, "schedule_retirement", lambda *_: None),
        v.Retire(0, "cad", 1),
    ),
}


@pytest.mark.mutant
@pytest.mark.parametrize("name", CASES)
def test_a_pool_that_ignores_a_rule_is_caught(name, monkeypatch):
    change, *operations = CASES[name]
    configuration = Configuration(0, 1, (v.InstallLicense(0, LICENSE), *operations))
    Run(configuration).play()
    monkeypatch.setattr(*change)
    with pytest.raises(Disagreement):
        Run(configuration).play()
