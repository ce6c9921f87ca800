"""Short traces that random configurations produce only rarely, each with its number of servers."""

from math import inf

import pytest

from consistency import vocabulary as v
from consistency.driver import Driver, make_pool
from consistency.generator import Configuration
from consistency.run import Run
from consistency.vocabulary import RESELLER, VENDOR, Code

ANN, BOB = v.Client("ann", "ws1"), v.Client("bob", "ws2")
PRO_SHARED = Code("pro", "cad", 4, edition="pro", share=("user",))


def install(*codes):
    return v.InstallLicense(0, codes)


FARM = v.Client("cy", "ws1", address="10.0.0.1")


def reserve_for_bob(version):
    return v.InstallPolicy(0, (v.Rule("reserve", "cad", ("bob",), seats=1, version=version),))


MOVE_TO_FRONT_DURING_EXCESS = (
    v.Checkout(1, "early", BOB, {"cad": 1}, waits=True),
    v.Checkout(2, "late", FARM, {"cad": 1}, waits=True),
    install(Code("b", "cad", 1)),
    v.MoveToFront(2, "late"),
)

TRACES = {
    "programs that share a seat in turn share its time limit": (
        3,
        install(PRO_SHARED),
        v.InstallPolicy(0, (v.Rule("max_time", "cad", time_s=4 * 3600),)),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
        v.SetClockForward(0, 3),
        v.Checkout(1, "r2", ANN, {"cad": 1}),
        v.Checkin(0, "r1"),
        v.SetClockForward(0, 2),
        v.Checkout(2, "r3", ANN, {"cad": 1}),
    ),
    "a move to the front during an excess of seats holds after the checkins": (
        3,
        install(Code("a", "cad", 2)),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
        v.Checkout(0, "r2", ANN, {"cad": 1}),
        *MOVE_TO_FRONT_DURING_EXCESS,
        v.Checkin(0, "r1"),
        v.Checkin(0, "r2"),
    ),
    "a move to the front holds if a larger license ends the excess": (
        3,
        install(Code("a", "cad", 2)),
        v.Checkout(0, "r1", ANN, {"cad": 2}),
        *MOVE_TO_FRONT_DURING_EXCESS,
        install(Code("c", "cad", 3)),
    ),
    "a move to the front holds if one checkin ends the excess and frees a seat": (
        3,
        install(Code("a", "cad", 2)),
        v.Checkout(0, "r1", ANN, {"cad": 2}),
        *MOVE_TO_FRONT_DURING_EXCESS,
        v.Checkin(0, "r1"),
    ),
    "a step pays in another way if its booked units are no longer licensed": (
        1,
        install(Code("a", "cad", 1), in_cad := Code("b", "flow", inf, paid_with="cad", price=1)),
        v.Book(0, "job", ANN, {"flow": 1}, hours=10),
        install(
            Code("later", "cad", 1, starts=1),
            in_cad,
            Code("c", "sim", 1),
            Code("d", "flow", inf, paid_with="sim", price=1),
        ),
        v.Checkout(0, "r1", ANN, {"flow": 1}, job="job"),
    ),
    "a reserved version keeps the seat of a newer code": (
        1,
        install(Code("a", "cad", 3, version=1), Code("b", "cad", 1, version=3)),
        reserve_for_bob(version=2),
        v.Checkout(0, "r1", ANN, {"cad": 1}, version=3),
    ),
    "a reserved version keeps the seat of a newer code if those of its own are taken": (
        1,
        install(*(Code(f"v{n}", "cad", 1, version=n) for n in (1, 2, 3))),
        reserve_for_bob(version=2),
        v.Checkout(0, "r1", ANN, {"cad": 1}, version=2),
        v.Checkout(0, "r2", ANN, {"cad": 1}, version=3),
    ),
    "a seat lingers for an address after a checkin at a peer, and under a new license": (
        3,
        install(Code("a", "cad", 1)),
        v.InstallPolicy(0, (v.Rule("linger", "cad", ("address 10.0.0.1",), time_s=15),)),
        v.Checkout(0, "r1", FARM, {"cad": 1}),
        v.Checkin(1, "r1"),
        install(Code("a", "cad", 1), Code("b", "sim", 1)),
    ),
    "a user without a place for an edition does not share its seat after a renewal": (
        1,
        install(
            basic := Code("basic", "cad", 2, edition="basic", named_users=1),
            pro := Code("pro", "cad", 4, edition="pro", share=("host",), named_users=1),
        ),
        v.Checkout(0, "r1", ANN, {"cad": 1}, edition="pro"),
        install(basic, v.replace(pro, id="renewal", expires=30, replaces=("pro",))),
        v.Checkout(0, "r2", v.Client("cy", "ws1"), {"cad": 1}),
    ),
    "a named place with a reseller's proof is not one of the vendor's": (
        1,
        install(
            Code("a", "cad", 3, signer=RESELLER, named_users=2),
            Code("b", "cad", 3, named_users=1),
        ),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
        v.Checkout(0, "r2", BOB, {"cad": 1}, proof=VENDOR),
        v.Checkout(0, "r3", ANN, {"cad": 1}, proof=RESELLER),
        v.Checkout(0, "r4", ANN, {"cad": 1}, proof=VENDOR),
    ),
    "a free product goes offline and is renewed without a proof, if no proved place is left": (
        1,
        install(
            Code("a", "cad", 5, is_bound=False, named_users=3),
            Code("b", "cad", 3, named_users=1),
            Code("c", "flow", inf, paid_with="cad"),
        ),
        v.Checkout(0, "r1", ANN, {"flow": 1}, proof=VENDOR),
        v.TakeOffline(0, "r2", BOB, {"flow": 1}, hours=10),
        v.Renew(0, "r2", 26),
    ),
    "a small request overtakes one that cannot combine the free seats for its proof": (
        1,
        install(Code("a", "cad", 2, share=("user",)), Code("b", "cad", 3)),
        v.InstallPolicy(0, (v.Rule("overtake", "cad", seats=1),)),
        v.Checkout(0, "r1", BOB, {"cad": 2}),
        v.Checkout(0, "r2", ANN, {"cad": 3}, proof=VENDOR, waits=True),
        v.Checkout(0, "r3", FARM, {"cad": 1}, waits=True),
    ),
    "an exchange for a free product takes over the seat that lingers at a peer": (
        3,
        install(
            Code("a", "cad", 2),
            Code("b", "sim", 2),
            Code("c", "mesh", 3, linger_s=15, paid_with="cad"),
        ),
        v.Checkout(1, "r1", ANN, {"mesh": 1}),
        v.Checkin(1, "r1"),
        v.Checkout(0, "r2", ANN, {"sim": 1}),
        v.Checkout(0, "r3", ANN, {"mesh": 1}, instead_of="r2"),
    ),
    "an offline checkout that prefers the lasting code does not overtake a waiter": (
        1,
        install(
            Code("a", "cad", 1, edition="pro"), Code("b", "cad", 2, edition="basic", expires=0)
        ),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
        v.Book(0, "r2", BOB, {"cad": 3}, waits=True, hours=98),
        v.TakeOffline(0, "r3", BOB, {"cad": 1}, hours=26),
    ),
    "a renewal leaves room for the booked seat that a step is using": (
        1,
        install(Code("a", "cad", 2, expires=2), Code("b", "cad", 3, edition="basic")),
        v.TakeOffline(0, "r1", BOB, {"cad": 1}, hours=10),
        v.Book(0, "job", BOB, {"cad": 3}, hours=98),
        v.Checkout(0, "r2", BOB, {"cad": 1}, job="job"),
        v.Renew(0, "r1", 98),
    ),
    "an offline limit for an address does not count the seats of another": (
        1,
        install(Code("a", "cad", 3)),
        v.InstallPolicy(
            0, (v.Rule("offline", "cad", ("address 10.0.0.1",), together=1, time_s=108_000),)
        ),
        v.TakeOffline(0, "r1", v.replace(BOB, address="10.0.0.2"), {"cad": 1}, hours=26),
        v.TakeOffline(0, "r2", FARM, {"cad": 1}, hours=10),
    ),
    "a reseller's copy of an old price does not let offline seats renew beyond the new cap": (
        1,
        install(Code("a", "cad", 9), Code("b", "flow", 2, paid_with="cad", price=2)),
        v.TakeOffline(0, "r1", ANN, {"flow": 1}, hours=10),
        v.TakeOffline(0, "r2", BOB, {"flow": 1}, hours=10),
        install(
            Code("a", "cad", 9),
            Code("c", "flow", 1, paid_with="cad", price=1),
            Code("d", "flow", 2, signer=RESELLER, paid_with="cad", price=2),
        ),
        v.Renew(0, "r1", 26),
        v.Renew(0, "r2", 26),
    ),
    "a license shrinks below two bookings, whose idle seats must not block a step": (
        1,
        install(Code("a", "cad", 1), Code("b", "cad", 3, share=("host",))),
        v.Book(0, "job", ANN, {"cad": 1}, hours=10),
        v.Checkout(0, "r1", BOB, {"cad": 1}),
        v.Book(0, "other", BOB, {"cad": 2}, hours=10),
        install(Code("a", "cad", 1), Code("c", "cad", 2, share=("host",))),
        v.Checkout(0, "r2", ANN, {"cad": 1}, job="job"),
        v.Checkout(0, "r3", BOB, {"cad": 1}, job="other"),
        v.Checkout(0, "r4", BOB, {"cad": 1}, job="other"),
    ),
    "a program with a proof must not be moved to a shared seat of a withdrawn edition": (
        3,
        install(Code("a", "cad", 5, share=("user",)), PRO_SHARED),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
        v.Failover(0),
        v.Checkin(2, "r1"),
        install(PRO_SHARED),
        v.Checkout(1, "r2", ANN, {"cad": 1}, proof=VENDOR),
        v.Sleep(0, 20),
    ),
    "a job has booked own seats, and only a price serves its steps": (
        1,
        install(
            Code("a", "cad", 5),
            Code("b", "sim", 2, signer=RESELLER, version=1),
            Code("c", "sim", inf, paid_with="cad", price=1),
        ),
        v.Book(0, "r1", ANN, {"sim": 2}, hours=26),
        v.Checkout(0, "r2", ANN, {"sim": 1}, proof=VENDOR, job="r1"),
        v.Checkout(0, "r3", ANN, {"sim": 1}, version=2, job="r1"),
    ),
    "a job has booked at a price, and only own seats have a proof": (
        1,
        install(
            Code("a", "cad", 5),
            Code("b", "sim", 1),
            Code("c", "sim", inf, signer=RESELLER, paid_with="cad", price=1),
        ),
        v.Book(0, "r1", ANN, {"sim": 2}, hours=26),
        v.Checkout(0, "r2", ANN, {"sim": 1}, proof=VENDOR, job="r1"),
    ),
    "a booking is extended under a code for an older version": (
        1,
        install(Code("a", "cad", 2)),
        v.Book(0, "r1", ANN, {"cad": 2}, hours=10),
        install(Code("b", "cad", 2, version=1)),
        v.Renew(0, "r1", 26),
    ),
    "a step that its booked product cannot pay for spends booked units": (
        1,
        install(
            Code("a", "cad", 3),
            Code("b", "flow", inf, version=1, paid_with="cad", price=1),
            Code("c", "flow", inf, version=2, paid_with="cad", price=2),
        ),
        v.Book(0, "r1", ANN, {"cad": 2, "flow": 1}, hours=26),
        v.Checkout(0, "r2", ANN, {"flow": 1}, version=2, job="r1"),
    ),
    "a dead program's seat expires on time although it has become shareable": (
        1,
        install(Code("a", "cad", 1)),
        v.Checkout(0, "r1", ANN, {"cad": 1}),
        v.Abandon(0, "r1"),
        v.Sleep(0, 20),
        install(Code("b", "cad", 1, share=("user",))),
        v.Sleep(0, 25),
    ),
}


@pytest.mark.parametrize("name", TRACES)
def test_a_trace_agrees_with_the_model(name):
    servers, *operations = TRACES[name]
    Run(Configuration(0, servers, tuple(operations))).play()


async def test_a_step_that_is_counted_per_code_does_not_overtake_a_waiting_step():
    async with make_pool(3, seed=0) as pool:
        driver = Driver(pool)
        for operation in (
            install(Code("a", "cad", 1, edition="pro"), Code("b", "cad", 1)),
            v.Book(0, "job", ANN, {"cad": 1}, hours=10),
            v.Checkout(0, "running", ANN, {"cad": 1}, job="job"),
            v.Checkout(1, "early", ANN, {"cad": 1}, job="job", waits=True),
            v.Checkout(0, "late", ANN, {"cad": 1}, job="job", waits=True),
            v.Checkin(0, "running"),
        ):
            await driver.perform(operation)
            await pool.advance(2.0)
        assert [each.id for each in driver.events] == ["job", "running", "early"]


@pytest.mark.parametrize("limits", [(1,), (1, 2), (2, 1)], ids=str)
async def test_a_renewal_right_after_a_new_policy_obeys_its_lowest_limit(limits):
    async with make_pool(3, seed=0) as pool:
        driver = Driver(pool)
        for operation in (
            install(Code("a", "cad", 4)),
            v.TakeOffline(0, "away", ANN, {"cad": 1}, hours=10),
            v.Checkout(1, "running", ANN, {"cad": 1}),
        ):
            await driver.perform(operation)
            await pool.advance(2.0)
        rules = tuple(v.Rule("limit", "cad", each=seats) for seats in limits)
        await driver.perform(v.InstallPolicy(0, rules))
        denial = await driver.perform(v.Renew(0, "away", 98))
        assert isinstance(denial, v.Denied)
        assert denial.code == "limit_reached"


def test_a_seat_whose_loss_is_not_confirmed_times_out(monkeypatch):
    monkeypatch.setattr(Driver, "confirms_losses", False)
    operations = (
        install(Code("a", "cad", 1)),
        v.InstallPolicy(0, (v.Rule("idle", "cad", time_s=3600),)),
        v.Checkout(0, "idle", ANN, {"cad": 1}),
        v.Checkout(1, "next", BOB, {"cad": 1}, waits=True),
        v.GoIdle(0, "idle"),
    )
    Run(Configuration(0, 3, operations)).play()


async def play(driver, *operations):
    for operation in operations:
        await driver.perform(operation)
        await driver.pool.advance(2.0)


async def test_a_reserved_version_leaves_a_newer_seat_to_others_while_one_of_its_own_is_free():
    async with make_pool(1, seed=0) as pool:
        await play(
            driver := Driver(pool),
            install(*(Code(f"v{n}", "cad", 1, version=n) for n in (1, 2, 3))),
            reserve_for_bob(version=2),
            v.Checkout(0, "r1", ANN, {"cad": 1}, version=3),
            v.Checkout(0, "r2", BOB, {"cad": 1}, version=2),
        )
        assert len(driver.list_sessions("running")) == 2


@pytest.mark.parametrize("share", [(), ("host",)], ids=["unshared", "shared"])
async def test_a_forwarded_heartbeat_keeps_the_exemption_of_an_address(share):
    rule = v.Rule("idle", "cad", exempt="address 10.0.0.1", time_s=3600)
    async with make_pool(3, seed=0) as pool:
        await play(
            driver := Driver(pool),
            install(Code("a", "cad", 9, share=share)),
            v.Checkout(0, "earlier", FARM, {"cad": 1}),
            v.InstallPolicy(0, (rule,)),
            v.Checkout(1, "exempt", FARM, {"cad": 1}),
            v.Checkout(1, "office", v.replace(FARM, address="10.0.0.2"), {"cad": 1}),
        )
        for session in driver.sessions.values():
            session.server, session.is_idle = pool.names[2], True
        await driver.send_heartbeats()
        assert [each.id for each in driver.events if isinstance(each, v.Lost)] == ["office"]


async def test_a_leveled_request_keeps_its_turn_during_a_recount():
    price = Code("b", "flow", inf, paid_with="cad", price=1, level=("user",))
    async with make_pool(3, seed=0) as pool:
        await play(
            driver := Driver(pool),
            install(Code("a", "cad", 1), price),
            v.Checkout(0, "running", FARM, {"cad": 1}),
            v.Checkout(0, "early", ANN, {"flow": 1}, waits=True),
            v.Checkout(0, "late", BOB, {"cad": 1}, waits=True),
        )
        await driver.perform(v.InstallPolicy(0, (v.Rule("limit", "flow", each=5),)))
        await play(driver, v.Checkin(0, "running"))
        assert [each.id for each in driver.events] == ["running", "early"]


async def test_an_advance_booking_follows_a_new_price_without_a_long_pause():
    seats = Code("a", "cad", 1), Code("b", "sim", 1)
    async with make_pool(1, seed=0) as pool:
        await play(
            driver := Driver(pool),
            install(*seats, Code("c", "flow", inf, paid_with="cad", price=1)),
            v.Checkout(0, "running", BOB, {"cad": 1}),
            v.BookInAdvance(0, "job", ANN, {"flow": 1}, hours=10),
            v.SetClockForward(0, 8),
            install(*seats, Code("d", "flow", inf, paid_with="sim", price=1)),
            v.Sleep(0, 2),
        )
        assert driver.sessions["job"].status == "booked"


def sell(*editions, share=()):
    return install(*(Code(name, "cad", 2, edition=name, share=share) for name in editions))


def run_pro(id, client=ANN, server=0, **more):
    return v.Checkout(server, id, client, {"cad": 1}, edition="pro", **more)


WAYS_TO_START_WITH_PRO = {
    "checkout": ((), sell("pro"), run_pro("old")),
    "checkout with a limit": (
        (),
        sell("pro"),
        v.InstallPolicy(0, (v.Rule("limit", "cad", each=5),)),
        run_pro("old"),
    ),
    "job step": (
        (),
        sell("pro"),
        v.Book(0, "job", ANN, {"cad": 1}, hours=10),
        run_pro("old", job="job"),
    ),
    "shareable seat": (("user",), sell("pro", share=("user",)), run_pro("old")),
    "sharer of a seat from an earlier license": (
        ("user",),
        sell("basic", share=("user",)),
        v.Checkout(0, "first", ANN, {"cad": 1}),
        sell("pro", share=("user",)),
        run_pro("old"),
        v.Checkin(0, "first"),
    ),
}


@pytest.mark.parametrize("way", WAYS_TO_START_WITH_PRO)
@pytest.mark.parametrize("between", [(), ("basic",)], ids=["directly", "after basic"])
async def test_a_program_counts_toward_its_edition_when_a_second_one_is_sold(way, between):
    share, *start = WAYS_TO_START_WITH_PRO[way]
    async with make_pool(3, seed=0) as pool:
        await play(
            driver := Driver(pool),
            *start,
            *(sell(edition, share=share) for edition in between),
            sell("basic", "pro", share=share),
            run_pro("second", BOB, server=1),
            run_pro("third", FARM, server=2),
            *(v.Checkout(1, n, v.Client(n, "ws3"), {"cad": 1}, edition="basic") for n in "ab"),
        )
        running = {each.request.id for each in driver.list_sessions("running")}
        assert running == {"old", "second", "a", "b"}


async def test_a_renewal_gains_its_first_proof_and_counts_only_against_that_signer():
    async with make_pool(1, seed=0) as pool:
        await play(
            driver := Driver(pool),
            install(Code("a", "cad", 3), Code("b", "cad", 2, signer=RESELLER)),
            v.Checkout(0, "r1", BOB, {"cad": 2}, proof=VENDOR),
            v.TakeOffline(0, "r2", ANN, {"cad": 1}, hours=98),
            v.Checkout(0, "r3", BOB, {"cad": 1}, proof=RESELLER),
            v.TakeOffline(0, "unproved", BOB, {"cad": 1}, hours=10),
            v.GiveBack(0, "r2"),
        )
        renewal = await driver.perform(v.Renew(0, "unproved", 26))
        assert renewal.seats[0].proof.signer == RESELLER
        await play(driver, v.Checkout(0, "last", ANN, {"cad": 1}, proof=VENDOR))
        assert driver.sessions["last"].status == "running"


async def test_why_counts_the_uncounted_units_of_several_borrows():
    async with make_pool(3, seed=0) as pool:
        await play(
            driver := Driver(pool),
            install(Code("a", "cad", inf), Code("b", "flow", inf, paid_with="cad", price=3)),
            v.Drain(0),
        )
        request = v.Checkout(0, "large", ANN, {"flow": 1_000_000})
        check = await driver.ask_why(request)
        await play(driver, request)
        assert driver.sessions["large"].status == "running"
        assert (check.granted, check.unused) == (True, 1_000_000)


async def test_the_free_seats_are_all_that_a_checkout_gets_after_editions_have_changed():
    pro = Code("pro", "cad", 2, edition="pro")
    old_pro = Code("old", "cad", 3, version=1, edition="pro")
    async with make_pool(1, seed=0) as pool:
        await play(
            driver := Driver(pool),
            install(Code("basic", "cad", 3, version=1, edition="basic"), pro),
            reserve_for_bob(version=2),
            v.TakeOffline(0, "r1", ANN, {"cad": 1}, version=2, hours=10),
            install(old_pro, pro),
            v.TakeOffline(0, "r2", FARM, {"cad": 1}, hours=26),
            install(old_pro, Code("plain", "cad", 2)),
        )
        free = (await driver.ask_why(v.Checkout(0, "why", ANN, {"cad": 1}))).unused
        await play(driver, *(v.Checkout(0, f"n{n}", ANN, {"cad": n}) for n in (free + 1, free)))
        assert [each.request.id for each in driver.list_sessions("running")] == [f"n{free}"]


async def test_the_move_of_a_checkout_without_units_is_forgotten():
    async with make_pool(3, seed=0) as pool:
        await play(
            driver := Driver(pool),
            install(Code("a", "cad", 2), Code("b", "mesh", 3, paid_with="cad")),
            v.Checkout(1, "r1", ANN, {"mesh": 1}),
            v.Drain(1),
            v.Checkin(0, "r1"),
        )
        assert any(each.moved_checkouts for each in driver.server("alpha").state.servers.values())
        await pool.advance(600.0)
        assert not any(
            each.moved_checkouts for each in driver.server("alpha").state.servers.values()
        )
