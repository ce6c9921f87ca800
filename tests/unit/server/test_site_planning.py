"""What a site asks of its parent and returns to it, given its holdings, demand and trend."""

from collections import Counter
from copy import deepcopy
from dataclasses import replace

import pytest

from licraft.core.licenses.license import LicenseCode
from licraft.core.licenses.license_terms import terms_of_code
from licraft.core.pool.state import PoolState, ServerState
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.site_records.sites import (
    MAX_LEASE_S,
    EffectiveLimits,
    OwnSeats,
    SeatDemand,
    WaitingRequest,
)
from licraft.server.license.leased_seats import LeasableFeature, LeasedClass
from licraft.server.sites.messages import QueuedRequest, Trade, Wish
from licraft.server.sites.uplink.planning.class_mix import ClassMix
from licraft.server.sites.uplink.planning.feature_plan import plan_feature
from licraft.server.sites.uplink.planning.held_seats import count_held_seats
from licraft.server.sites.uplink.planning.model import Demand, FeaturePlan, Holdings, Trend

NOW = 1000
WAITED_S = 7
BASIC = ("basic",)
PRO = ("pro",)
EITHER = BASIC + PRO


def make_class(edition, licensed):
    code = LicenseCode(edition, edition, "acme", "cad", licensed, options=(("edition", edition),))
    return LeasedClass(edition, code, terms_of_code(code).key, licensed)


CLASSES = {"basic": make_class("basic", 80), "pro": make_class("pro", 20)}
SHORT = Demand(is_short=True)
CONTESTED = Demand(is_short=True, turns=())
PRO_CONTESTED = replace(CONTESTED, needed_elsewhere=[[CLASSES["pro"].terms]])


def site(*, used=0, used_pro=0, floor=0, cap=50, kept=None, deployed=None, **leased):
    """Build a site with one server and a threshold of 80%. Only the `leased` classes exist.

    Of the `used` seats, `used_pro` need that edition, and the others need none in particular.
    """
    state = PoolState(clock_s=NOW, servers={"alpha": ServerState("alpha", "", "", threshold=0.8)})
    state.quotas.terms["cad"] = {CLASSES["pro"].terms: used_pro}
    total = sum(leased.values())
    seats = FeatureSeats("cad", entitled=total, deployed=deployed or max(total, used))
    feature = LeasableFeature(tuple(map(CLASSES.get, leased)), EffectiveLimits(floor, cap, 60), cap)
    mix = ClassMix(state, seats, feature, +Counter(leased))
    kept = kept or mix.leased
    is_overdrawn = seats.deployed > sum(kept.values())
    return Holdings(mix, count_held_seats(mix, kept), kept, used, "alpha", is_overdrawn)


def row(classes, *counts, needs_proof=False, own=None):
    """Build requests for `counts` seats, with tickets such as "basic0"."""
    requests = tuple(
        WaitingRequest(f"{classes[0]}{index}", count, 5, False, 1000, needs_proof, own)
        for index, count in enumerate(counts)
    )
    return SeatDemand("cad", classes, sum(counts), counts[0], NOW - WAITED_S, requests=requests)


def waiting(*rows, **fields):
    return Demand({"alpha": rows}, {"alpha": WAITED_S - 1}, **fields)


def queued(ticket, classes, count):
    return QueuedRequest(ticket, classes, count, WAITED_S, 5)


def plan_purely(holdings, demand, trend, now):
    before = deepcopy((holdings, demand, trend))
    plan = plan_feature(holdings, demand, trend, now)
    assert (holdings, demand, trend) == before
    return plan


def list_actions(plan: FeaturePlan):
    names = "more", "first", "queue", "trades", "shrink_to", "is_stalled"
    return {name: value for name in names if (value := getattr(plan, name))}


def case(name, holdings, demand=None, **actions):
    return pytest.param(holdings, demand or Demand(), actions, id=name)


SINGLE_CLASS = [
    case("asks for its floor", site(basic=1, floor=4), more=[Wish(BASIC, 3)]),
    case("rests at the threshold", site(basic=10, used=8)),
    case("grows above the threshold", site(basic=10, used=9), more=[Wish(BASIC, 2)]),
    case("grows only to the cap", site(basic=10, used=9, cap=11), more=[Wish(BASIC, 1)]),
    case(
        "counts idle seats toward a request",
        site(basic=1),
        waiting(row(BASIC, 4)),
        more=[Wish(BASIC, 4)],
        first=Wish(BASIC, 3),
    ),
    case(
        "expects rising demand to go on",
        site(basic=3, used=3),
        waiting(row(BASIC, 2)),
        more=[Wish(BASIC, 7)],
        first=Wish(BASIC, 2),
    ),
    case("waits locally at the cap", site(basic=3, used=3, cap=3), waiting(row(BASIC, 1))),
    case("wants no spare seats in a shortage", site(basic=10, used=10), SHORT),
    case("returns idle seats in a shortage", site(basic=9, used=2), SHORT, shrink_to={"basic": 2}),
    case("keeps its floor in a shortage", site(basic=9, floor=4), SHORT, shrink_to={"basic": 4}),
    case(
        "keeps seats that serve a request",
        site(basic=9),
        waiting(row(BASIC, 3), is_short=True),
        shrink_to={"basic": 3},
    ),
    case(
        "keeps its floor when contested", site(basic=9, floor=4), CONTESTED, shrink_to={"basic": 4}
    ),
    case(
        "keeps seats only for a turn",
        site(basic=5),
        waiting(row(BASIC, 2, 3), turns=("basic0",)),
        queue=[queued("basic1", BASIC, 3)],
        shrink_to={"basic": 2},
    ),
    case(
        "queues for what exceeds its floor",
        site(basic=2, floor=2),
        waiting(row(BASIC, 3), turns=()),
        queue=[queued("basic0", BASIC, 1)],
    ),
    case(
        "queues for excess holders",
        site(basic=2, used=4),
        SHORT,
        more=[Wish(BASIC, 2)],
        first=Wish(BASIC, 1),
    ),
]

SEVERAL_CLASSES = [
    case(
        "divides its floor as the license does",
        site(basic=0, pro=0, floor=5),
        more=[Wish(EITHER, 4), Wish(PRO + BASIC, 1)],
    ),
    case(
        "asks for a class despite idle seats",
        site(basic=5, pro=0),
        waiting(row(PRO, 2)),
        more=[Wish(PRO, 2)],
        first=Wish(PRO, 2),
    ),
    case(
        "makes room for a class at the cap",
        site(basic=5, pro=0, floor=5, cap=5),
        waiting(row(PRO, 2)),
        shrink_to={"basic": 3},
    ),
    case(
        "returns rare seats first",
        site(basic=3, pro=3, used=2),
        SHORT,
        shrink_to={"basic": 2, "pro": 0},
    ),
    case(
        "keeps the class that holders need",
        site(basic=3, pro=3, used=2, used_pro=2),
        SHORT,
        shrink_to={"basic": 0, "pro": 2},
    ),
    case(
        "swaps a class that others need",
        site(basic=4, pro=1, floor=5),
        PRO_CONTESTED,
        more=[Wish(BASIC, 1)],
    ),
    case(
        "returns that class first at the cap",
        site(basic=4, pro=1, floor=5, cap=5),
        PRO_CONTESTED,
        shrink_to={"basic": 4, "pro": 0},
    ),
    case(
        "trades that class if it is full",
        site(basic=4, pro=1, used=5, cap=5),
        PRO_CONTESTED,
        more=[Wish(BASIC, 1)],
        trades=[Trade({"pro": 1}, Wish(BASIC, 1))],
    ),
    case(
        "swaps rare seats with an old parent",
        site(basic=4, pro=1, floor=5),
        replace(SHORT, supports_turns=False),
        more=[Wish(BASIC, 1)],
    ),
    case(
        "completes one class for a proof",
        site(basic=2, pro=1),
        waiting(row(EITHER, 3, needs_proof=True)),
        more=[Wish(EITHER, 3)],
        first=Wish(BASIC, 1),
    ),
    case(
        "regroups for a proof at the cap",
        site(basic=2, pro=1, floor=3, cap=3),
        waiting(row(EITHER, 3, needs_proof=True)),
        shrink_to={"basic": 0, "pro": 0},
    ),
    case(
        "trades a booked seat at the cap",
        site(basic=1, pro=0, used=1, cap=1),
        waiting(row(PRO, 1, own=OwnSeats(1, 1, (), are_idle=True))),
        more=[Wish(PRO, 1)],
        first=Wish(PRO, 1),
        trades=[Trade({"basic": 1}, Wish(PRO, 1), can_suspend=True)],
    ),
]


@pytest.mark.parametrize(("holdings", "demand", "actions"), SINGLE_CLASS + SEVERAL_CLASSES)
def test_a_site_with_a_settled_lease(holdings, demand, actions):
    trend = Trend(leased=holdings.class_mix.total)
    assert list_actions(plan_purely(holdings, demand, trend, NOW)) == actions


TWO_KINDS = waiting(row(PRO, 1, 1), row(BASIC, 1))

TIMELINES = {
    "returns what was spare for a whole minute": [
        (0, site(basic=10), Demand(), {}),
        (30, site(basic=10, used=4), Demand(), {}),
        (59, site(basic=10), Demand(), {}),
        (60, site(basic=10), Demand(), {"shrink_to": {"basic": 5}}),
    ],
    "starts that minute again after full use": [
        (0, site(basic=10), Demand(), {}),
        (30, site(basic=10, used=8), Demand(), {}),
        (60, site(basic=10), Demand(), {}),
        (120, site(basic=10), Demand(), {"shrink_to": {"basic": 0}}),
    ],
    "lets new seats arrive in a shortage": [
        (0, site(basic=2), SHORT, {}),
        (0.5, site(basic=2), SHORT, {}),
        (0.6, site(basic=2), SHORT, {"shrink_to": {"basic": 0}}),
    ],
    "asks for a missing class of its floor each minute": [
        (0, site(basic=5, pro=0, floor=5), Demand(), {"more": [Wish(PRO, 1)]}),
        (2, site(basic=5, pro=0, floor=5), Demand(), {}),
        (61, site(basic=5, pro=0, floor=5), Demand(), {"more": [Wish(PRO, 1)]}),
    ],
    "does so rarely at the cap": [
        (0, site(basic=5, pro=0, floor=5, cap=5), Demand(), {}),
        (61, site(basic=5, pro=0, floor=5, cap=5), Demand(), {}),
        (901, site(basic=5, pro=0, floor=5, cap=5), Demand(), {"shrink_to": {"basic": 4}}),
        (902, site(basic=4, pro=0, floor=5, cap=5), Demand(), {"more": [Wish(PRO, 1)]}),
    ],
    "leaves room beside stalled requests": [
        (
            0,
            site(basic=0, pro=0, cap=2),
            TWO_KINDS,
            {"more": [Wish(PRO, 2)], "first": Wish(PRO, 1)},
        ),
        (
            1,
            site(basic=0, pro=0, cap=2),
            TWO_KINDS,
            {"more": [Wish(PRO, 1), Wish(BASIC, 1)], "first": Wish(PRO, 1), "is_stalled": True},
        ),
    ],
}


@pytest.mark.parametrize("name", TIMELINES)
def test_a_site_over_time(name):
    trend = Trend()
    for now, holdings, demand, actions in TIMELINES[name]:
        plan = plan_purely(holdings, demand, trend, now)
        assert list_actions(plan) == actions, f"at {now} s"
        trend = plan.trend


@pytest.mark.parametrize(("used", "waited_s"), [(2, WAITED_S), (3, MAX_LEASE_S)])
def test_a_request_keeps_its_age_and_excess_holders_go_first(used, waited_s):
    plan = plan_purely(site(basic=2, used=used), waiting(row(BASIC, 1)), Trend(), NOW)
    assert plan.waited_s == waited_s


@pytest.mark.parametrize(
    ("holdings", "holds"),
    [
        (site(basic=2, kept={"basic": 5}), {"basic": 2}),
        (site(basic=2, kept={"basic": 5}, deployed=4), {"basic": 4}),
        (site(basic=2, pro=0, kept={"basic": 2, "pro": 1}), {"basic": 2}),
        (
            site(basic=2, pro=0, kept={"basic": 2, "pro": 1}, used=1, used_pro=1),
            {"basic": 2, "pro": 1},
        ),
    ],
)
def test_returned_seats_are_held_until_they_are_out_of_service_and_unclaimed(holdings, holds):
    assert count_held_seats(holdings.class_mix, holdings.kept) == holds
