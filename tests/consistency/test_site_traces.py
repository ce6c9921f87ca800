"""Short traces that random configurations with sites produce only rarely."""

from math import inf

import pytest
from support.runner.mutants import Mutant, assert_killed

from consistency import vocabulary as v
from consistency.generator import Configuration
from consistency.site_run import SiteRun
from consistency.vocabulary import RESELLER, VENDOR, Code, replace
from licraft.server.sites.parent import offers
from licraft.server.sites.parent.reservations import ReservationGuard

ANN, BOB = v.Client("ann", "ws1", site="lyon"), v.Client("bob", "ws2")
CY = v.Client("cy", "ws3", site="pune")


def install(*codes):
    return v.InstallLicense(0, codes)


TRACES = {
    "a named-user code has not started": (
        install(Code("a", "cad", 1, named_users=1, starts=1)),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
    ),
    "only a capped price has a proof": (
        install(
            Code("a", "cad", 2),
            Code("b", "flow", inf, signer=RESELLER, paid_with="cad", price=1),
            Code("c", "flow", 1, paid_with="cad", price=2),
        ),
        v.Checkout(0, "r1", ANN, {"flow": 1}, proof=VENDOR),
    ),
    "only a capped price has a proof for a job": (
        install(
            Code("a", "cad", 4),
            Code("b", "flow", inf, signer=RESELLER, paid_with="cad", price=1),
            Code("c", "flow", 1, paid_with="cad", price=2),
        ),
        v.Book(0, "job", ANN, {"cad": 2}, hours=10),
        v.Checkout(0, "r1", ANN, {"flow": 1}, proof=VENDOR, job="job"),
    ),
    "a booking pays with the units whose lease is long enough": (
        install(
            Code("a", "cad", 1, offline_hours=0),
            Code("b", "sim", 1),
            Code("c", "mesh", inf, paid_with="cad", price=1),
            Code("d", "mesh", inf, paid_with="sim", price=1),
        ),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
        v.Checkin(0, "r1"),
        v.Book(0, "job", ANN, {"mesh": 1}, hours=10),
    ),
    "one price has a capped and an uncapped code": (
        install(
            Code("a", "cad", 2),
            Code("b", "flow", 1, paid_with="cad", price=1),
            Code("c", "flow", inf, paid_with="cad", price=1),
        ),
        v.Checkout(0, "r1", ANN, {"flow": 2}),
    ),
    "only the second code can prove all seats": (
        install(Code("a", "cad", 4, offline_hours=0), Code("b", "cad", 7, linger_s=15)),
        v.Checkout(0, "r1", ANN, {"cad": 6}, proof=VENDOR),
    ),
    "a request takes over lingering seats and needs all others": (
        install(Code("a", "cad", 3, version=2, linger_s=15), Code("b", "cad", 3, version=3)),
        v.Checkout(0, "r1", ANN, {"cad": 2}, version=2),
        v.Checkin(0, "r1"),
        v.Checkout(0, "r2", replace(BOB, site="pune"), {"cad": 1}, version=3),
        v.Checkin(0, "r2"),
        v.Checkout(0, "r3", ANN, {"cad": 6}),
    ),
    "a license shrinks below a floor": (
        install(Code("a", "cad", 4)),
        v.SetLimits(0, "lyon", floor=2),
        v.Checkout(0, "r1", BOB, {"cad": 2}),
        install(Code("b", "cad", 2)),
        v.Checkout(0, "r2", ANN, {"cad": 1}),
    ),
    "the seats of a floor become reserved": (
        install(Code("a", "cad", 2)),
        v.SetLimits(0, "lyon", floor=2),
        v.InstallPolicy(0, (v.Rule("reserve", "cad", ("bob",), seats=2),)),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
    ),
    "a license shrinks to its reserved seat": (
        install(Code("a", "cad", 4)),
        v.InstallPolicy(0, (v.Rule("reserve", "cad", ("bob",), seats=1),)),
        v.SetLimits(0, "lyon", cap=2),
        v.Checkout(0, "r1", ANN, {"cad": 2}),
        install(Code("b", "cad", 1)),
        v.Checkout(0, "r2", ANN, {"cad": 1}, waits=True),
        v.Checkin(0, "r1"),
    ),
    "an offline seat has the proof of another signer than a lease": (
        install(Code("a", "cad", 1, version=3), Code("b", "cad", 2, signer=RESELLER, version=2)),
        v.Checkout(0, "r1", ANN, {"cad": 1}, version=3),
        v.Checkout(0, "r2", BOB, {"cad": 1}, proof=VENDOR),
        v.TakeOffline(0, "r3", BOB, {"cad": 1}, version=1, hours=10),
        v.Checkout(0, "r4", BOB, {"cad": 1}, proof=VENDOR),
        v.Checkout(0, "r5", ANN, {"cad": 1}),
    ),
    "one proof cannot combine the codes of a floor": (
        install(Code("a", "cad", 5, version=2), Code("b", "cad", 2, version=1, no_write_off=True)),
        v.SetLimits(0, "lyon", floor=3),
        v.Checkout(0, "r1", BOB, {"cad": 2}, version=2),
        v.Checkout(0, "r2", ANN, {"cad": 3}, proof=VENDOR, waits=True),
    ),
    "the only unreserved seat is idle at a site": (
        install(Code("a", "cad", 2)),
        v.InstallPolicy(0, (v.Rule("reserve", "cad", ("cy",), seats=1),)),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
        v.Checkin(0, "r1"),
        v.Checkout(0, "r2", BOB, {"cad": 1}),
    ),
    "a bound and an unbound code have the same terms": (
        install(Code("a", "cad", 2, is_bound=False), Code("b", "cad", 2)),
        v.Checkout(0, "r1", ANN, {"cad": 2}),
        v.Checkout(0, "r2", ANN, {"cad": 2}),
    ),
    "a holder without a proof can leave its bound seat to a request": (
        install(Code("a", "cad", 4), Code("b", "cad", 2, is_bound=False)),
        v.Checkout(0, "r1", replace(BOB, site="pune"), {"cad": 1}),
        v.Checkout(0, "r2", ANN, {"cad": 1}, proof=VENDOR),
        v.Checkout(0, "r3", ANN, {"cad": 1}),
        v.Checkout(0, "r4", ANN, {"cad": 2}, proof=VENDOR, waits=True),
    ),
    "a job step needs a feature that is not booked": (
        install(Code("a", "cad", 2), Code("b", "sim", 2)),
        v.Book(0, "r1", ANN, {"sim": 2}, hours=10),
        v.Checkout(0, "r2", ANN, {"cad": 1, "sim": 1}, job="r1"),
    ),
    **{
        f"a job step {where} needs an edition that is idle at another site": (
            install(Code("a", "cad", 1, edition="basic"), Code("b", "cad", 4, edition="pro")),
            v.Checkout(0, "r1", ANN, {"cad": 1}, edition="basic"),
            v.Book(0, "r2", client, {"cad": 2}, hours=10),
            v.Checkin(0, "r1"),
            v.Checkout(0, "r3", client, {"cad": 1}, edition="basic", job="r2"),
        )
        for where, client in {"at the parent": BOB, "at a site": replace(BOB, site="pune")}.items()
    },
    "a lease is above its floor only in the sum of its codes": (
        install(Code("a", "cad", 1), Code("b", "cad", 1, edition="pro")),
        v.SetLimits(0, "lyon", floor=1),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
        v.Checkout(0, "r2", BOB, {"cad": 1}),
    ),
    "a request needs the rarer seats of its own site and of another": (
        install(Code("a", "cad", 3, edition="pro"), Code("b", "cad", 4)),
        v.SetLimits(0, "pune", floor=2),
        v.SetLimits(0, "pune"),
        v.Checkout(0, "r1", ANN, {"cad": 3}, edition="pro"),
    ),
    "a request tries two prices before it waits": (
        install(
            Code("a", "cad", 2),
            Code("b", "flow", inf, paid_with="cad", price=2),
            Code("c", "flow", inf, paid_with="cad", price=2, level=("user",)),
        ),
        v.Checkout(0, "r1", BOB, {"cad": 2}),
        v.Checkout(0, "r2", ANN, {"flow": 1}, waits=True),
        v.Checkout(0, "r3", replace(BOB, site="pune"), {"cad": 2}, waits=True),
        v.Checkin(0, "r1"),
    ),
    "a site at its cap has only a lingering seat of an older version": (
        install(Code("a", "cad", 1, version=1, linger_s=15), Code("b", "cad", 4, linger_s=15)),
        v.SetLimits(0, "lyon", cap=1),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
        v.Checkout(0, "r2", ANN, {"cad": 1}, version=2, waits=True),
        v.Checkin(0, "r1"),
        v.Sleep(0, 20),
    ),
    **{
        f"a site at its cap cannot combine its idle seats for {name}": (
            install(Code("a", "cad", 1), Code("b", "cad", 5, no_write_off=True)),
            v.SetLimits(0, "lyon", cap=2),
            v.Checkout(0, "r1", ANN, {"cad": 1}),
            v.Checkin(0, "r1"),
            request,
        )
        for name, request in {
            "a laptop": v.TakeOffline(0, "r2", ANN, {"cad": 2}, hours=26),
            "a proof": v.Checkout(0, "r2", ANN, {"cad": 2}, proof=VENDOR),
        }.items()
    },
    "the last seat of the plentiful edition is idle at a site": (
        install(Code("a", "cad", 3, edition="basic")),
        v.Checkout(0, "r1", BOB, {"cad": 1}),
        v.Checkout(0, "r2", ANN, {"cad": 1}),
        install(Code("a", "cad", 3, edition="basic"), Code("b", "cad", 2, edition="pro")),
        v.Checkout(0, "r3", BOB, {"cad": 1}),
    ),
    "a counted seat is idle at a site that uses uncounted ones": (
        install(Code("a", "cad", 1, version=3), Code("b", "cad", inf, version=1)),
        v.Checkout(0, "r1", ANN, {"cad": 1}, version=2),
        v.Checkout(0, "r2", ANN, {"cad": 1}, version=1),
        v.Checkin(0, "r1"),
        v.Checkout(0, "r3", BOB, {"cad": 1}, version=2),
    ),
    "a site lowers the request that waits at the parent": (
        install(Code("a", "cad", 5, edition="basic"), Code("b", "cad", 3, edition="pro")),
        v.Checkout(0, "r1", ANN, {"cad": 1}, edition="basic"),
        v.Checkin(0, "r1"),
        v.Checkout(0, "r2", replace(BOB, site="pune"), {"cad": 4}, edition="basic"),
    ),
    **{
        f"a site has idle seats beside a holder whose code {change}": (
            install(Code("a", "cad", 3, version=3, offline_hours=30), Code("b", "cad", 3)),
            v.Checkout(0, "r1", ANN, {"cad": 1}),
            v.Checkout(0, "r2", CY, {"cad": 1}),
            install(Code("c", "cad", 1, version=version, offline_hours=30), Code("b", "cad", 3)),
            v.Checkout(0, "r3", BOB, {"cad": 2}),
            v.Checkout(0, "r4", BOB, {"cad": 1}),
            v.Checkout(0, "r5", CY, {"cad": 1}),
            v.Checkin(0, "r1"),
            v.Checkout(0, "r6", BOB, {"cad": 1}),
        )
        for change, version in {"has shrunk": 3, "has a smaller successor": 4}.items()
    },
    "a lingering seat is of another edition, and the last free seat is reserved": (
        install(Code("a", "cad", 1, linger_s=15), Code("b", "cad", 2, edition="pro")),
        v.InstallPolicy(0, (v.Rule("reserve", "cad", ("ann",), seats=1),)),
        v.Checkout(0, "r1", BOB, {"cad": 1}, edition="pro"),
        v.Checkout(0, "r2", ANN, {"cad": 1}),
        v.Checkin(0, "r2"),
        v.Checkout(0, "r3", ANN, {"cad": 1}, edition="pro"),
    ),
    **{
        f"a group with a proof starts before {name} are leased": (
            install(
                Code("a", "cad", 1, is_bound=False),
                Code("b", "cad", bound),
                Code("c", "flow", inf, paid_with="cad", price=1, level=("host",)),
            ),
            v.Checkout(0, "r1", ANN, {"flow": 1}, proof=VENDOR),
            v.Checkout(0, "r2", ANN, {"flow": 1}),
            v.Checkout(0, "r3", ANN, {"flow": 1}, proof=VENDOR),
        )
        for name, bound in {"the unbound units": inf, "any units": 4}.items()
    },
    "only an unbound seat is left for a laptop": (
        install(Code("a", "cad", 1), Code("b", "cad", 1, is_bound=False)),
        v.Checkout(0, "r1", BOB, {"cad": 1}, proof=VENDOR),
        v.TakeOffline(0, "r2", ANN, {"cad": 1}, hours=10),
    ),
    "a site swaps a seat for one that the requesting site must return first": (
        install(Code("a", "cad", 7, version=2), Code("b", "cad", 3, version=3)),
        v.SetLimits(0, "pune", floor=4),
        v.SetLimits(0, "lyon", floor=6),
        v.Checkout(0, "r1", CY, {"cad": 4}),
        v.Checkout(0, "r2", ANN, {"cad": 3}),
        v.SetLimits(0, "lyon"),
        *(v.Checkout(0, id, BOB, {"cad": 11}) for id in "xy"),  # These shift the timing of ticks.
        v.Checkout(0, "r3", ANN, {"cad": 3}, version=3),
    ),
    **{
        f"a request takes over a lingering seat of another {next(iter(old))}": (
            install(
                Code("a", "cad", 2, linger_s=15, **old), Code("b", "cad", 3, linger_s=15, **new)
            ),
            v.Checkout(0, "r1", ANN, {"cad": 1}, **old),
            v.Checkout(0, "r2", BOB, {"cad": 5}),  # After this denial, sites keep no spare seats.
            v.Checkin(0, "r1"),
            v.Checkout(0, "r3", ANN, {"cad": 3}, **new),
        )
        for old, new in (
            ({"edition": "basic"}, {"edition": "pro"}),
            ({"version": 1}, {"version": 2}),
        )
    },
    **{
        f"a site must return its idle seat, not its offline one, {why}": (
            install(Code("a", "cad", 2, edition="basic"), Code("b", "cad", 1, edition="pro")),
            v.Checkout(0, "r1", ANN, {"cad": 1}, edition=idle),
            v.Checkin(0, "r1"),
            v.TakeOffline(0, "r2", ANN, {"cad": 1}, hours=10, edition=offline),
            change,
            v.Checkout(0, "r3", BOB, {"cad": 2}),
        )
        for why, (idle, offline, change) in {
            "for a cap": ("basic", "pro", v.SetLimits(0, "lyon", cap=1)),
            "for a reservation": (
                *("pro", "basic"),
                v.InstallPolicy(0, (v.Rule("reserve", "cad", ("bob",), seats=2),)),
            ),
        }.items()
    },
    "two sites have more seats of a version than are left": (
        install(Code("a", "cad", 2, version=2, is_bound=False)),
        v.Checkout(0, "r1", ANN, {"cad": 2}),
        install(Code("a", "cad", 2, version=2, is_bound=False), Code("b", "cad", 5, version=2)),
        v.Checkout(0, "r2", CY, {"cad": 1}),
        install(Code("a", "cad", 2, version=2, is_bound=False), Code("c", "cad", 5, version=1)),
        v.Checkout(0, "r3", BOB, {"cad": 4}),
        v.Checkin(0, "r3"),
        v.Checkout(0, "r4", ANN, {"cad": 1}),
    ),
    "a site at its cap has booked only seats of an older version": (
        install(Code("a", "cad", 1, version=1), Code("b", "cad", 1, version=2)),
        v.SetLimits(0, "lyon", cap=1),
        v.Book(0, "r1", ANN, {"cad": 1}, hours=10),
        v.Checkout(0, "r2", ANN, {"cad": 1}, version=2, job="r1"),
    ),
}


def play(*operations):
    return SiteRun(Configuration(0, 1, operations, ends_empty=False, site_servers=(1, 1))).play()


@pytest.mark.parametrize("name", TRACES)
def test_a_trace_agrees_with_the_model(name):
    play(*TRACES[name])


@pytest.mark.parametrize(
    ("client", "count", "oldest", "is_contested"),
    [
        pytest.param(ANN, 2, [], False, id="at their site"),
        pytest.param(ANN, 1, [], True, id="in the parent's queue"),
        pytest.param(ANN, 3, [], False, id="with a free seat"),
        pytest.param(ANN, 1, [Code("c", "cad", 3, version=1)], False, id="not to the oldest"),
        pytest.param(BOB, 2, [Code("c", "cad", 3, version=1)], False, id="at the parent"),
    ],
)
def test_holders_move_to_an_older_version_for_a_request(client, count, oldest, is_contested):
    run = play(
        install(
            Code("a", "cad", max(2, count), version=3), Code("b", "cad", 2, version=2), *oldest
        ),
        v.InstallPolicy(0, (v.Rule("priority", "cad", ("ann",), place=5),)),
        v.Checkout(0, "r0", ANN, {"cad": 2}, version=3),
        v.Checkout(0, "r1", BOB, {"cad": 4}, version=2),  # After this, sites keep no spare seats.
        v.Checkout(0, "r2", ANN, {"cad": 2}, version=2, instead_of="r0"),
        *[v.Checkout(0, "r3", BOB, {"cad": 3}, waits=True)] * is_contested,
        v.Checkout(0, "r4", client, {"cad": count}, version=3),
    )
    assert run.driver.sessions["r4"].status == "running"


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("owner", "client"), [(BOB, BOB), (BOB, CY), (ANN, BOB)], ids=["one pool", "to site", "at site"]
)
@pytest.mark.parametrize("has_heir", [False, True])
def test_a_group_with_a_proof_counts_only_against_its_own_key(owner, client, has_heir):
    run = play(
        install(
            Code("a", "cad", 1),
            Code("b", "cad", 2, signer=RESELLER),
            Code("c", "flow", inf, paid_with="cad", price=1, level=("host",)),
        ),
        v.Checkout(0, "r1", owner, {"flow": 1}, proof=VENDOR),
        *[v.Checkout(0, "r2", owner, {"flow": 1}, proof=VENDOR), v.Checkin(0, "r1")] * has_heir,
        v.Checkout(0, "own key", CY, {"flow": 1}, proof=VENDOR),
        v.Checkout(0, "other key", client, {"cad": 2}, proof=RESELLER),
    )
    sessions = run.driver.sessions
    assert (sessions["own key"].status, sessions["other key"].status) == ("denied", "running")


def offer_everything(state, offer, held_seats, offered_classes, cap, unrecorded=0, spare=None):
    return +offer


BY_TRACE = {
    "a license shrinks below a floor": Mutant(
        "leases need no admission",
        {(offers, "trim_offer"): offer_everything},
        killed_by="despite seats",
    ),
    "the seats of a floor become reserved": Mutant(
        "sites keep reserved seats",
        {(ReservationGuard, "trim_report"): lambda self, site, held_seats, classes, report: report},
        killed_by="despite reservation",
    ),
}
MUTANTS = list(BY_TRACE.values())


@pytest.mark.mutant
@pytest.mark.parametrize("name", BY_TRACE)
def test_a_lease_that_is_too_large_is_caught(name):
    assert_killed(BY_TRACE[name], lambda: play(*TRACES[name]))
