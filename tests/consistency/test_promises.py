"""The model rejects responses that break a promise, and the pool does not give them.

Each trace lists operations and responses. Its last response is the wrong one.
"""

from math import inf

import pytest

from consistency import vocabulary as v
from consistency.generator import Configuration
from consistency.model import Model
from consistency.run import Run
from consistency.site_run import SiteRun
from consistency.state import Site, State
from consistency.vocabulary import RESELLER, VENDOR, Code, Disagreement, Rule, replace

ANN = v.Client("ann", "ws1")
BOB = v.Client("bob", "ws2")
CY = v.Client("cy", "ws2")
IN_LYON = replace(ANN, site="lyon")

BASIC = Code("basic", "cad", 3, edition="basic")
PRO = Code("pro", "cad", 2, edition="pro")
OLD = Code("old", "cad", 10, version=1)
NEW = Code("new", "cad", 10, version=2)
SHARED = Code("shared", "cad", 9, share=("host",))
UNITS = Code("units", "cad", 50)
CAPPED = Code("capped", "flow", 3, paid_with="cad", price=2, order=2)
END_HOUR = v.START_HOUR + 10


def install(*codes):
    return (v.InstallLicense(0, codes),)


def reserve_for_ann(feature, **keys):
    return (v.InstallPolicy(0, (Rule("reserve", feature, ("ann",), seats=1, **keys),)),)


def ask(id, client, count=1, feature="cad", kind=v.Checkout, **more):
    return kind(0, id, client, {feature: count}, hours=0 if kind is v.Checkout else 10, **more)


def granted(request, code, units=0):
    seats = v.Seats(
        code.feature,
        code.version,
        code.edition,
        code if request.proof else None,
        code.paid_with,
        units,
        until=END_HOUR if request.hours else inf,
        support=code.support,
    )
    return request, v.Granted(request.id, (seats,))


def denied(request):
    return request, v.Denied(request.id, "no_seats", "", " ".join(request.parts))


def check_in(id):
    return (v.Checkin(0, id),)


def double_pro(old, **changes):
    new = replace(old, id="renewal", **changes)
    return (
        "granted despite terms",
        install(BASIC, old),
        granted(ask("r1", ANN, 2, edition="pro", proof=VENDOR), old),
        install(BASIC, new),
        granted(ask("r2", BOB, edition="pro", proof=VENDOR), new),
    )


def sell_again(other, sold, withdrawn, **need):
    """Ann runs one of two seats while their term is withdrawn, and one is free when it returns."""
    again = replace(sold, id="again")
    history = (
        install(other, sold),
        granted(ask("r1", ANN, **need), sold),
        install(other, replace(sold, id="substitute", **withdrawn)),
        install(other, again),
    )
    (term,) = withdrawn
    return {
        f"a withdrawn {term} forgets its holder": (
            "granted despite terms",
            *history,
            granted(ask("r2", BOB, 2, **need), again),
        ),
        f"a withdrawn {term} blocks its free seat": (
            "denied with no_seats for no reason",
            *history,
            denied(ask("r2", BOB, **need)),
        ),
    }


def overtake_for_pro(times, **more):
    """Ann waits for both pro seats, and each one that becomes free goes to a later request."""
    yield install(BASIC, PRO)
    yield granted(ask("basic", CY, 3, edition="basic"), BASIC)
    yield from (granted(ask(f"r{n}", BOB, edition="pro"), PRO) for n in range(2))
    yield (ask("large", ANN, 2, edition="pro", waits=True, **more),)
    for number in range(times):
        yield check_in(f"r{number}")
        yield granted(ask(f"r{number + 2}", BOB), PRO)


def share_under_limit():
    """Bob shares a seat with Cy, and each user may have two."""
    yield install(SHARED)
    yield (v.InstallPolicy(0, (Rule("limit", "cad", each=2),)),)
    yield granted(ask("r1", BOB), SHARED)
    yield granted(ask("r2", CY), SHARED)


TRACES = {
    **sell_again(BASIC, PRO, {"edition": "max"}, edition="pro"),
    **sell_again(OLD, replace(NEW, count=2), {"version": 1}, version=2),
    **sell_again(replace(OLD, signer=RESELLER), PRO, {"signer": RESELLER}, proof=VENDOR),
    "a shared seat counts toward the limit of a user who exchanges it": (
        "denied with no_seats for no reason",
        *share_under_limit(),
        denied(ask("r3", BOB, 2, instead_of="r1")),
    ),
    "an exchange of a shared seat exceeds a limit": (
        "granted despite limit",
        *share_under_limit(),
        granted(ask("r3", BOB, 3, instead_of="r1"), SHARED),
    ),
    "a renewal of a server option doubles an edition": double_pro(PRO, offline_hours=60 * 24),
    "a renewal of another application option doubles an edition": double_pro(
        replace(PRO, support="2026"), support="2027"
    ),
    "a seat that is shared across a change of edition hides its program": (
        "granted despite terms",
        install(basic := replace(BASIC, share=("user",))),
        granted(ask("r1", ANN, edition="basic"), basic),
        install(pro := replace(PRO, share=("user",))),
        granted(ask("r2", ANN, edition="pro"), pro),
        install(basic, pro),
        granted(ask("r3", BOB, 2, edition="pro"), pro),
    ),
    "inherited units block free ones": (
        "denied with no_seats for no reason",
        install(
            OLD,
            NEW,
            mesh := Code("mesh", "mesh", inf, paid_with="cad", price=10, level=("user",)),
            flow := replace(mesh, id="flow", feature="flow", price=11),
            replace(mesh, id="sim", feature="sim", price=2),
        ),
        granted(ask("r1", ANN, 1, "mesh", proof=VENDOR), mesh, 10),
        granted(ask("r2", ANN, 1, "flow", proof=VENDOR), flow, 1),
        check_in("r1"),
        denied(ask("r3", BOB, 1, "sim", proof=VENDOR)),
    ),
    "two bookings grow beyond a cap": (
        "granted despite cap",
        install(
            UNITS, single := Code("one", "flow", inf, paid_with="cad", price=((1, 1),)), CAPPED
        ),
        granted(ask("job1", ANN, 1, "flow", v.Book), single, 1),
        granted(ask("r1", ANN, 1, "flow", v.Enlarge, booking="job1"), CAPPED, 3),
        granted(ask("job2", BOB, 1, "flow", v.Book), single, 1),
        granted(ask("r2", BOB, 1, "flow", v.Enlarge, booking="job2"), CAPPED, 3),
    ),
    "seats at an old price escape the cap": (
        "granted despite cap",
        install(UNITS, CAPPED),
        granted(ask("r1", ANN, 3, "flow"), CAPPED, 6),
        install(UNITS, dearer := replace(CAPPED, id="dearer", price=3)),
        granted(ask("r2", BOB, 1, "flow"), dearer, 3),
    ),
    "seats that were paid with other units escape the cap": (
        "granted despite cap",
        install(UNITS, CAPPED),
        granted(ask("r1", ANN, 3, "flow"), CAPPED, 6),
        install(UNITS, Code("sim", "sim", 9), moved := replace(CAPPED, id="new", paid_with="sim")),
        granted(ask("r2", BOB, 1, "flow"), moved, 2),
    ),
    "a reservation within a cap goes to another user": (
        "granted despite reserved_cap",
        install(UNITS, CAPPED),
        reserve_for_ann("flow"),
        granted(ask("r1", BOB, 3, "flow"), CAPPED, 6),
    ),
    "a request for any edition passes a large one for pro": (
        "served out of turn",
        *overtake_for_pro(1),
    ),
    "a request with several needs is passed again and again": (
        "starved",
        *overtake_for_pro(13, proof=VENDOR),
    ),
    "a reservation lets small requests pass a large one": (
        "served out of turn",
        install(BASIC, PRO),
        reserve_for_ann("cad"),
        granted(ask("r1", ANN, 3), BASIC),
        (ask("large", BOB, 3, waits=True),),
        granted(ask("r2", CY), PRO),
    ),
    "a request for pro holds up the free basic seats": (
        "denied with no_seats for no reason",
        install(BASIC, PRO),
        granted(ask("r1", CY, 2, edition="pro"), PRO),
        (ask("r2", ANN, edition="pro", waits=True),),
        denied(ask("r3", BOB, edition="basic")),
    ),
    "a reserved version goes to a request for its edition": (
        "granted despite reservation",
        install(replace(BASIC, version=1), pro := replace(PRO, count=1, version=2)),
        reserve_for_ann("cad", version=2),
        granted(ask("r1", BOB, edition="pro", proof=VENDOR), pro),
    ),
    "a reservation of a version blocks others while it is in use": (
        "denied with no_seats for no reason",
        install(OLD, NEW),
        reserve_for_ann("cad", version=2),
        granted(ask("r1", ANN, version=2), NEW),
        denied(ask("r2", BOB, 9, version=2)),
    ),
    "a named user who still runs a withdrawn version is forgotten": (
        "granted despite named_users",
        install(old := replace(OLD, named_users=2), new := replace(NEW, named_users=1)),
        granted(ask("r1", ANN, version=2), new),
        install(old),
        install(old, again := replace(new, id="again", offline_hours=60 * 24)),
        granted(ask("r2", BOB, version=2), again),
    ),
    **{
        f"a named user's first proof is {name}": (
            kind,
            install(basic := replace(BASIC, named_users=1), pro := replace(PRO, named_users=1)),
            granted(ask("r1", ANN, edition="pro", proof=VENDOR), pro),
            granted(ask("r2", BOB, edition="basic"), basic),
            install(basic, replace(pro, id="resold", signer=RESELLER)),
            *last,
        )
        for name, (kind, *last) in {
            "one more than its key has places": (
                "granted despite named_users",
                granted(ask("r3", BOB, proof=VENDOR), replace(BASIC, named_users=1)),
            ),
            "denied although nobody runs with its key": (
                "denied with not_licensed for no reason",
                check_in("r1"),
                (
                    ask("r3", BOB, proof=VENDOR),
                    v.Denied("r3", "not_licensed", "named_users", "cad"),
                ),
            ),
        }.items()
    },
    "a renewal that names a later copy of its code blocks another edition": (
        "denied with no_seats for no reason",
        install(basic := replace(BASIC, support="26"), pro := replace(PRO, support="26")),
        granted(ask("r1", ANN, edition="pro"), pro),
        install(basic, replace(pro, id="copy")),
        install(
            replace(basic, id="more", count=4),
            replace(pro, id="next", support="27", replaces=("copy",)),
        ),
        denied(ask("r2", BOB, 4, edition="basic")),
    ),
    "a returning named user cannot combine editions": (
        "denied with no_seats for no reason",
        install(basic := replace(BASIC, named_users=2), replace(PRO, named_users=2)),
        granted(ask("r1", ANN), basic),
        check_in("r1"),
        denied(ask("r2", ANN, 4)),
    ),
    "a site at its cap denies a step its booked seat": (
        "left waiting for no reason",
        install(OLD, NEW),
        (v.SetLimits(0, "lyon", cap=1),),
        granted(ask("job", IN_LYON, kind=v.Book), OLD),
        (ask("r1", IN_LYON, version=2, job="job", waits=True),),
    ),
}


def has_sites(steps):
    return any(isinstance(operation, v.SetLimits) for operation, *_ in steps)


@pytest.mark.parametrize("name", TRACES)
def test_the_model_rejects_a_broken_promise(name):
    kind, *steps, (last, *wrong) = TRACES[name]
    model = Model([State(sites=tuple(map(Site, v.SITES)) if has_sites(steps) else ())])
    for operation, *events in steps:
        model.step(operation, None, events, 0, 0)
    with pytest.raises(Disagreement) as caught:
        model.step(last, None, wrong, 0, 0)
    assert caught.value.kind == kind


@pytest.mark.parametrize("name", TRACES)
def test_the_pool_keeps_the_promise(name):
    _, *steps = TRACES[name]
    operations = tuple(operation for operation, *_ in steps)
    if has_sites(steps):
        SiteRun(Configuration(0, 1, operations, site_servers=(1, 1))).play()
    else:
        Run(Configuration(0, 1, operations)).play()
