"""Every way to hold a seat obeys every license term, and uses what costs the user least."""

import asyncio
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from support.virtual.older_data import restart_upgraded, write_state_version
from support.virtual.proved_seats import CUSTOMER, DAY_S, Site
from support.virtual.scenario_helpers import count_committed, fate_of, heartbeat_and_confirm

from licraft.core.log.commands import ClaimQuota, EndOfflineCheckout, RecountClaims
from licraft.core.pool.invariants import check_invariants
from licraft.core.seats.pool_held_seats import HoldEndReason
from licraft.offline.ticket import parse_ticket
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.named_users import NamedUserRequest
from licraft.schema.offline import OfflineRenewal, OfflineRequest, OfflineReturn
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool, late

BASIC, PRO = {"edition": "basic"}, {"edition": "pro"}
ASK_PRO = ["edition=pro"]
USERS = ("ann", "bob", "cy", "dee")


class Office(Site):
    """Users who send each request to the next server."""

    def next_server(self):
        return self.pool.server(self.pool.running[next(self.numbers) % len(self.pool.running)])

    def in_days(self, days):
        return self.state.pool_day + timedelta(days=days)

    def price(self, cost, cap=None, feature="flow", paid_with="cad", **terms):
        return self.code(cap, feature=feature, paid_with=paid_with, price=cost, **terms)

    def named(self, users, key=None, **terms):
        return self.code(None, key, uncounted=True, named_users=users, **terms)

    async def set_policy(self, *rules):
        text = f"number: {next(self.numbers)}\nrules:\n" + "".join(f"- {{{r}}}\n" for r in rules)
        assert is_granted(
            await self.next_server().admin.change_handlers.install_policy(PolicyRequest(text))
        )
        await self.pool.advance(1.0)

    async def ask(self, user, feature="cad", count=1, *, proof=False, **more):
        number = next(self.numbers)
        nonce = f"3.{number}.{self.pool.key.public.fingerprint}" if proof else None
        client = ClientInfo(f"run{number}", user, "ws1")
        request = CheckoutRequest(
            feature, count, id=f"r{number}", client=client, nonce=nonce, **more
        )
        return (await self.pool.checkout(self.next_server().name, request))[1]

    async def leave(self, seat):
        await self.pool.checkin(seat.server, seat.token)
        await self.pool.advance(0.5)

    async def book(self, seconds=3600.0, **features):
        request = BookingRequest("job", features, seconds, client=ClientInfo(user="ann"))
        _, answer = await self.next_server().book(request)
        await self.pool.advance(0.1)
        return answer

    async def go_offline(self, user, feature="cad", days=30, **more):
        id, client = f"away{next(self.numbers)}", ClientInfo(user=user)
        request = OfflineRequest(
            feature,
            id,
            ["laptop"],
            seconds=days * DAY_S,
            client=client,
            accepts_renewals=True,
            **more,
        )
        return (await self.next_server().take_offline(request))[1]

    async def renew(self, seat):
        renewal = OfflineRenewal(
            parse_ticket(seat.ticket)[0].key, ["laptop"], 30 * DAY_S, accepts_renewals=True
        )
        return await self.next_server().clients.offline.renew(seat.id, renewal)

    def count_lasting(self, answers):
        return sum(is_granted(each) and each.until > str(self.in_days(10)) for each in answers)


@asynccontextmanager
async def open_office(**settings):
    async with InProcessPool(wall_believed_after_s=0.0, tick_s=0.1, **settings) as pool:
        yield (office := Office(pool))
        assert not check_invariants(office.state)


def is_granted(answer):
    return not isinstance(answer, Problem)


# Each term: the codes that are always there, the code that allows `n` holders, and their request.
TERMS = {
    "seats": (lambda o: [], lambda o, n, **t: o.code(n, **t), {}),
    "version": (
        lambda o: [o.code(9, version="1")],
        lambda o, n, **t: o.code(n, version="2", **t),
        {"version": "2"},
    ),
    "edition": (
        lambda o: [o.code(9, options=BASIC)],
        lambda o, n, **t: o.code(n, options=PRO, **t),
        {"options": ASK_PRO},
    ),
    "cap": (lambda o: [o.code(40)], lambda o, n, **t: o.price(1, n, **t), {"feature": "flow"}),
    "named users": (lambda o: [], lambda o, n, **t: o.named(n, **t), {}),
    "named edition": (
        lambda o: [o.named(9, options=BASIC)],
        lambda o, n, **t: o.named(n, options=PRO, **t),
        {"options": ASK_PRO},
    ),
}
for_each_term = pytest.mark.parametrize(("base", "sell", "asked"), TERMS.values(), ids=TERMS)
bound_or_not = pytest.mark.parametrize(
    "binding", [{}, {"pool_key": None}], ids=["bound", "unbound"]
)


# Offline seats


@for_each_term
@bound_or_not
async def test_the_excess_of_offline_seats_is_not_extended(base, sell, asked, binding):
    async with open_office() as office:
        await office.install(*base(office), sell(office, 4, **binding))
        seats = [await office.go_offline(user, days=2, **asked) for user in USERS]
        await office.install(*base(office), sell(office, 1, **binding))
        for _ in range(2):
            assert office.count_lasting(await asyncio.gather(*map(office.renew, seats))) == 1


@for_each_term
@bound_or_not
async def test_offline_seats_do_not_outlast_a_temporary_code(base, sell, asked, binding):
    async with open_office() as office:
        temporary = sell(office, 3, expires=office.in_days(2), **binding)
        await office.install(*base(office), sell(office, 1, **binding), temporary)
        seats = await asyncio.gather(*(office.go_offline(user, **asked) for user in USERS))
        assert all(map(is_granted, seats))
        assert office.count_lasting(seats) == 1


@pytest.mark.parametrize(
    ("renewal", "lasting"),
    [({}, 1), ({"version": "1"}, 0), ({"options": BASIC}, 0), ({"key": CUSTOMER}, 0)],
)
async def test_an_offline_seat_lasts_into_a_renewal_that_can_take_it_over(renewal, lasting):
    async with open_office() as office:
        terms = {"version": "2", "options": PRO}
        await office.install(
            office.code(1, expires=office.in_days(2), **terms),
            office.code(1, starts=office.in_days(3), **terms | renewal),
        )
        assert office.count_lasting([await office.go_offline("ann")]) == lasting


@pytest.mark.gate
async def test_a_running_program_keeps_an_offline_seat_in_excess_from_being_extended():
    async with open_office() as office:
        await office.install(office.code(2))
        seat, program = await office.go_offline("ann", days=2), await office.ask("bob")
        await office.install(office.code(1))
        assert "the pool now allows 1, and 2 are held" in (await office.renew(seat)).detail
        await office.leave(program)
        assert office.count_lasting([await office.renew(seat)]) == 1


@pytest.mark.parametrize(
    "rule", ["limit: cad, together: 1", "offline: cad, time: 30d, together: 1"]
)
@pytest.mark.gate
async def test_offline_seats_beyond_a_new_policy_are_not_extended(rule):
    async with open_office() as office:
        await office.install(office.code(4))
        await office.set_policy("offline: cad, for: everyone, time: 30d")
        seats = [await office.go_offline(user, days=2) for user in USERS]
        await office.set_policy(f"{rule}, for: everyone")
        assert office.count_lasting([await office.renew(seat) for seat in seats]) == 1


async def test_denied_offline_requests_take_no_named_place():
    async with open_office() as office:
        await office.install(office.code(9, named_users=4))
        await office.set_policy("offline: cad, for: everyone, time: 30d, together: 1")
        seats = await asyncio.gather(*map(office.go_offline, USERS))
        assert sum(map(is_granted, seats)) == len(office.state.named_users["cad"].users) == 1


async def test_an_offline_product_never_gets_the_code_of_another_edition():
    async with open_office() as office:
        units, pro = office.code(9), office.price(2, options=PRO)
        await office.install(units, pro, office.price(2, options=BASIC, pool_key=None))
        seat = await office.go_offline("ann", "flow", days=2, options=["edition=basic"])
        assert office.read_ticket(seat)[0].options == BASIC
        await office.install(units, pro, office.price(1, options=BASIC))
        assert office.read_ticket(await office.renew(seat))[0].options == BASIC


async def test_a_price_code_can_forbid_write_offs():
    async with open_office() as office:
        await office.install(office.code(4), office.price(1, no_write_off=True))
        seat = await office.go_offline("ann", "flow")
        await office.install(office.code(4), office.price(1))
        write_off = EndOfflineCheckout(seat.id, "cad", HoldEndReason.WRITTEN_OFF)
        assert (await office.next_server().proposer.submit(write_off)).code == "not_licensed"


# Bookings and their steps


@pytest.mark.parametrize("term", ["seats", "version", "edition", "cap"])
@pytest.mark.parametrize("proof", [False, True])
async def test_steps_get_as_much_as_the_license_now_allows(term, proof):
    base, sell, asked = TERMS[term]
    async with open_office() as office:
        await office.install(*base(office), sell(office, 4))
        await office.book(**{asked.get("feature", "cad"): 4})
        await office.install(*base(office), sell(office, 3))
        for _ in range(2):
            asking = (office.ask("ann", booking="job", proof=proof, **asked) for _ in range(4))
            steps = list(filter(is_granted, await asyncio.gather(*asking)))
            assert [bool(step.proof) for step in steps] == [proof] * 3
            assert not is_granted(await office.ask("bob", **asked))
            for step in steps:
                await office.leave(step)


async def test_a_booking_in_excess_is_not_extended():
    async with open_office() as office:
        await office.install(office.code(4))
        await office.book(cad=4)
        assert is_granted(await office.book(7200.0, cad=4))
        await office.install(office.code(3))
        assert "cannot be extended" in (await office.book(9000.0, cad=4)).detail


async def test_the_parts_of_a_booking_must_fit_together_to_be_extended():
    async with open_office() as office:
        await office.install(office.code(4), office.price(2))
        await office.book(cad=2, flow=1)
        await office.install(office.code(3), office.price(2))
        assert "cannot be extended" in (await office.book(9000.0, cad=2, flow=1)).detail


async def test_a_removed_named_user_cannot_extend_a_booking():
    async with open_office() as office:
        await office.install(office.named(1))
        await office.book(cad=1)
        await office.next_server().admin.named_users.remove("cad", NamedUserRequest("ann"))
        await office.pool.advance(0.1)
        assert (await office.book(7200.0, cad=1)).cause == "named_users"


async def test_a_step_trades_a_booked_seat_for_the_edition_that_it_needs():
    async with open_office() as office:
        await office.install(office.code(2, options=BASIC), office.code(1, options=PRO))
        await office.book(cad=2)
        step = await office.ask("ann", booking="job", options=ASK_PRO)
        assert (step.options, (await office.ask("bob")).options) == (PRO, BASIC)
        await office.leave(step)
        steps = [await office.ask("ann", booking="job") for _ in range(2)]
        assert [each.options for each in steps] == [BASIC, PRO]


@pytest.mark.parametrize("term", ["version", "edition"])
async def test_an_expired_step_gets_only_its_own_kind_of_seat_again(term):
    base, sell, asked = TERMS[term]
    async with open_office(ttl_s=12.0) as office:
        await office.install(*base(office), sell(office, 1))
        await office.book(cad=2)
        expired = await office.ask("ann", booking="job", **asked)
        await office.pool.advance(15.0)
        other = await office.ask("ann", booking="job", **asked)
        for status in ("lost", "converted"):
            result = await heartbeat_and_confirm(office.pool, expired.server, expired.token)
            assert result.status == status
            await office.leave(other)


@pytest.mark.parametrize("booked", [4, 60])
async def test_a_step_pays_the_price_of_the_version_that_it_runs(booked):
    async with open_office() as office:
        dear = office.price(20, 1, version="2", order=2)
        await office.install(office.code(100), office.price(1, version="1"), dear)
        await office.book(flow=booked)
        steps = [await office.ask("ann", "flow", version="2", booking="job") for _ in range(4)]
        assert [step.paid.count for step in steps if is_granted(step)] == [20]
        assert steps[0].id.startswith("job@") == (booked >= 20)


@pytest.mark.gate
async def test_a_product_spends_booked_units_first_and_obeys_its_own_limits():
    async with open_office() as office:
        await office.install(office.code(64), office.price(16))
        await office.book(cad=32)
        first = await office.ask("ann", "flow", booking="job")
        await office.set_policy("limit: flow, for: everyone, each: 1")
        assert (await office.ask("ann", "flow", booking="job")).code == "limit_reached"
        await office.leave(first)
        await office.set_policy("deny: flow, for: ann")
        assert (await office.ask("ann", "flow", booking="job")).code == "excluded"
        await office.set_policy("limit: cad, for: everyone, each: 48")
        seats = [await office.ask("ann", "flow", booking="job") for _ in range(3)]
        assert [each.id.startswith("job@") for each in (first, *seats)] == [True, True, True, False]


# Named places


@pytest.mark.parametrize("proof", [False, True])
@pytest.mark.parametrize(
    ("cheap", "dear", "asked"),
    [
        ({"options": BASIC}, {"options": PRO}, {"options": ASK_PRO}),
        ({"version": "1"}, {"version": "2"}, {"version": "2"}),
    ],
)
async def test_one_named_user_does_not_upgrade_the_others(cheap, dear, asked, proof):
    async with open_office() as office:
        await office.install(office.named(3, **cheap), office.named(1, **dear))
        seats = await asyncio.gather(*(office.ask(user, proof=proof, **asked) for user in USERS))
        assert sum(map(is_granted, seats)) == len(office.state.named_users["cad"].users) == 1
        others = [await office.ask(user, proof=proof) for user in (*USERS, "eve")]
        assert list(map(is_granted, others)) == [True] * 4 + [False]


async def test_any_one_of_the_existing_users_can_take_an_upgrade():
    async with open_office() as office:
        await office.install(office.named(4, version="1"))
        for user in USERS:
            await office.ask(user)
        await office.install(office.named(3, version="1"), office.named(1, version="2"))
        assert is_granted(await office.ask("bob", version="2"))
        assert "no place with version 2" in (await office.ask("ann", version="2")).detail
        assert all([is_granted(await office.ask(user)) for user in USERS])


async def test_users_keep_their_places_as_far_as_the_codes_allow():
    async with open_office() as office:
        await office.install(office.named(3, options=BASIC), office.named(1, options=PRO))
        assert [(await office.ask(user)).options for user in USERS] == [BASIC] * 3 + [PRO]
        listed = await office.next_server().admin.named_users.list_users("cad")
        assert [each.places for each in listed.users] == [["edition=basic"]] * 3 + [["edition=pro"]]
        await office.install(office.named(1, options=BASIC), office.named(1, options=PRO))
        assert [is_granted(await office.ask(user)) for user in USERS] == [True, False, False, True]


@pytest.mark.parametrize("hold", [Office.ask, Office.go_offline])
@pytest.mark.gate
async def test_a_holder_keeps_its_kind_of_place_through_an_upgrade(hold, monkeypatch):
    write_state_version(monkeypatch, 4)
    async with open_office() as office:
        await office.install(office.named(3, options=BASIC), office.named(1, options=PRO))
        await office.leave(await office.ask("bob"))
        await office.leave(await office.ask("ann", options=ASK_PRO))
        assert is_granted(await hold(office, "ann", options=ASK_PRO))
        await restart_upgraded(office.pool, monkeypatch)
        await office.pool.advance(5.0)
        assert not is_granted(await office.ask("bob", options=ASK_PRO))
        assert is_granted(await office.ask("ann", options=ASK_PRO))


async def test_simultaneous_requests_of_one_user_take_one_place_if_it_serves_both():
    async with open_office(servers=1) as office:
        await office.install(*(office.code(1, named_users=2, options=e) for e in (BASIC, PRO)))
        seats = await asyncio.gather(office.ask("ann"), office.ask("ann"))
        assert sum(map(is_granted, seats)) == office.state.named_users["cad"].taken == 1


async def test_the_customers_own_places_give_no_proof():
    async with open_office() as office:
        await office.install(office.named(1), office.named(3, CUSTOMER))
        assert is_granted(await office.ask("ann"))
        assert (await office.ask("bob", proof=True)).proof
        assert not is_granted(await office.ask("ann", proof=True))


# Proofs


@pytest.mark.parametrize("order", [1, -1])
async def test_a_proof_and_a_newer_version_do_not_get_the_same_seat(order):
    async with open_office() as office:
        await office.install(office.code(1, version="2"), office.code(4, CUSTOMER, version="1"))
        first, second = [{"proof": True}, {"version": "2"}][::order]
        assert is_granted(await office.ask("ann", **first))
        assert (await office.ask("bob", **second)).code == "no_seats"


# Replacing a claim


@pytest.mark.parametrize("lingers", [False, True])
async def test_an_old_seat_frees_only_the_quotas_that_count_it(lingers):
    async with open_office() as office:
        options = {"linger": "5m"} if lingers else {}
        await office.install(
            *(office.code(n, version=v, options=options) for n, v in [(2, "1"), (1, "2")])
        )
        await office.ask("bob", version="2")
        old = await office.ask("ann", version="1")
        if lingers:
            await office.leave(old)
        more = {} if lingers else {"instead_of": old.token}
        assert [(await office.ask("ann", version="2", **more)).status for _ in range(3)] == [
            409
        ] * 3


async def test_a_request_waits_while_its_group_makes_it_cost_more_than_the_pool_has():
    async with open_office() as office:
        await office.install(office.code(2), office.price("1:2,2:9", level="user", add_up=True))
        first = await office.ask("ann", "flow")
        await office.pool.advance(0.1)
        waiting = asyncio.ensure_future(office.ask("ann", "flow", wait=20.0))
        await office.pool.advance(2.0)
        await office.leave(first)
        assert is_granted(await waiting)


# The cheapest way


@pytest.mark.parametrize("at_once", [False, True])
async def test_a_suite_that_the_user_pays_for_anyway_comes_first(at_once):
    async with open_office() as office:
        await office.install(
            *(office.code(1, feature=name) for name in ("standard", "premium")),
            office.price(1, None, "tool", "standard", level="user"),
            office.price(1, None, "tool", "premium", level="user", order=2),
            office.price(1, None, "stress", "premium", level="user"),
        )
        if at_once:
            request = CheckoutsRequest({"stress": 1, "tool": 1}, client=ClientInfo("a", "ann"))
            assert (await office.next_server().clients.multi_feature.checkout(request))[0] == 201
        else:
            await office.ask("ann", "stress")
            await office.pool.advance(0.1)
            assert (await office.ask("ann", "tool")).paid.feature == "premium"
        assert (await office.ask("bob", "tool")).paid.feature == "standard"


@pytest.mark.parametrize("pro", [{}, {"pool_key": None}, {"version": "1"}])
async def test_a_request_for_any_edition_leaves_the_scarce_one(pro):
    async with open_office() as office:
        basic = office.code(2, options=BASIC, expires=office.in_days(100))
        await office.install(office.code(1, options=PRO, **pro), basic)
        assert [(await office.ask(user)).options for user in USERS[:3]] == [BASIC, BASIC, PRO]


async def test_an_offline_product_does_without_a_proof_if_no_bound_price_has_room():
    async with open_office() as office:
        await office.install(office.code(5), office.price(1, 1), office.price(2, pool_key=None))
        seats = [await office.go_offline(user, "flow") for user in ("ann", "bob")]
        assert all(map(is_granted, seats))
        assert [bool(parse_ticket(seat.ticket)[0].code) for seat in seats] == [True, False]


async def test_a_request_does_not_overtake_by_asking_for_a_proof():
    async with open_office() as office:
        await office.install(office.code(2, options=BASIC), office.code(1, options=PRO))
        held = await office.ask("ann", count=2)
        waiting = asyncio.ensure_future(office.ask("bob", count=2, wait=60.0))
        await office.pool.advance(2.0)
        assert not is_granted(await office.ask("cy", proof=True))
        await office.leave(held)
        assert is_granted(await waiting)


async def test_the_cap_of_one_price_does_not_lower_a_limit_on_offline_seats():
    async with open_office() as office:
        await office.install(office.code(9), office.price(1, 1), office.price(2, 1))
        await office.set_policy("offline: flow, for: everyone, time: 30d, together: 3")
        assert all([is_granted(await office.go_offline(user, "flow")) for user in USERS[:2]])
        assert (await office.go_offline("cy", "flow")).cause == "cap"


@pytest.mark.parametrize("idle", ["lend: true", "hours: 1:00-2:00"])
async def test_a_reservation_that_keeps_no_seats_does_not_hide_the_next(idle):
    async with open_office() as office:
        await office.install(office.code(2))
        rule = "reserve: cad, for: ann, seats: 1"
        await office.set_policy(f"{rule}, {idle}", rule)
        seats = [await office.ask(user) for user in ("bob", "cy", "ann")]
        assert list(map(is_granted, seats)) == [True, False, True]


@pytest.mark.parametrize("waiter_has_proof", [False, True])
async def test_a_waiter_holds_up_others_only_if_its_codes_can_be_combined(waiter_has_proof):
    async with open_office() as office:
        await office.install(office.code(2, options=BASIC), office.code(1, options=PRO))
        await office.ask("ann")
        asked = office.ask("bob", count=3, proof=waiter_has_proof, wait=9.0)
        waiting = asyncio.ensure_future(asked)
        await office.pool.advance(2.0)
        assert is_granted(await office.ask("cy", proof=not waiter_has_proof)) == waiter_has_proof
        await waiting


async def test_a_job_gets_a_features_own_seats_when_its_booked_units_are_spent():
    async with open_office() as office:
        await office.install(office.code(1), office.code(1, feature="flow"), office.price(1))
        await office.book(cad=1)
        seats = [await office.ask("ann", "flow", booking="job") for _ in range(2)]
        assert all(map(is_granted, seats))
        assert [bool(seat.paid) for seat in seats] == [True, False]


async def test_a_step_gets_own_seats_after_its_booked_price_has_expired():
    async with open_office() as office:
        price = office.price(1, expires=office.in_days(0))
        await office.install(office.code(2), office.code(1, feature="flow"), price)
        await office.book(9 * DAY_S, flow=2)
        await office.pass_days(2)
        assert is_granted(await office.ask("ann", "flow", booking="job"))


async def test_the_last_seat_of_a_limit_is_granted_beside_an_unsuitable_shared_seat():
    async with open_office() as office:
        shared = office.code(2, options={"share": "user"})
        await office.install(shared, office.code(2, options=PRO))
        await office.set_policy("limit: cad, for: everyone, each: 2")
        await office.ask("ann")
        await office.pool.advance(1.0)
        assert is_granted(await office.ask("ann", options=ASK_PRO))


async def test_lingering_leveled_units_make_room_in_a_limit_that_they_exceed():
    async with open_office() as office:
        price = office.price(3, level="user", options={"linger": "1m"})
        await office.install(office.code(5), price)
        seat = await office.ask("ann", "flow")
        await office.set_policy("limit: cad, for: everyone, each: 2")
        await office.leave(seat)
        assert is_granted(await office.ask("ann"))


async def test_a_proof_comes_before_booked_units():
    async with open_office() as office:
        unbound = office.price(1, pool_key=None)
        await office.install(office.code(1), office.code(1, feature="flow"), unbound)
        await office.book(cad=1)
        assert not (await office.ask("ann", "flow", booking="job", proof=True)).paid


async def test_a_shared_seat_is_not_upgraded_to_a_code_without_the_proof():
    async with open_office() as office:
        shared = office.code(1, version="2", options={"share": "user"}, pool_key=None)
        await office.install(shared, office.code(1, version="1"))
        await office.ask("ann", version="2")
        before = office.pool.log.index
        assert (await office.ask("ann", proof=True)).version == "1"
        assert count_committed(office.pool, ClaimQuota, before) == 1


async def test_a_new_limit_on_offline_seats_counts_the_existing_ones():
    async with open_office() as office:
        await office.install(office.code(5))
        for user in ("ann", "cy"):
            await office.go_offline(user)
        await office.set_policy("offline: cad, for: [ann, bob], time: 30d, together: 2")
        assert is_granted(await office.go_offline("bob"))
        assert "2 seats are already offline" in (await office.go_offline("bob")).detail


async def ask_for_cad_and_flow_with_proofs(office, **more):
    nonce, client = f"3.1.{office.pool.key.public.fingerprint}", ClientInfo("run", "ann", "ws1")
    request = CheckoutsRequest({"cad": 1, "flow": 1}, id="r", client=client, nonce=nonce, **more)
    return (await office.pool.checkout_all("alpha", request))[1]


async def test_the_parts_of_a_request_are_proved_with_different_codes():
    async with open_office() as office:
        await office.install(office.code(1), office.code(1, max_ttl=30), office.price(1))
        assert is_granted(await ask_for_cad_and_flow_with_proofs(office))


async def test_a_step_and_another_part_wait_quietly_for_a_second_proved_seat():
    async with open_office() as office:
        await office.install(office.code(1), office.code(5, CUSTOMER), office.price(1))
        await office.book(flow=1)
        before = office.pool.log.index
        denial = await ask_for_cad_and_flow_with_proofs(office, booking="job", wait=5.0)
        assert denial.code == "no_seats"
        assert count_committed(office.pool, ClaimQuota, before) <= 2


async def test_a_step_does_not_have_the_version_of_a_booked_code_that_is_gone():
    async with open_office() as office:
        newer = office.code(2, version="2", options=PRO)
        await office.install(newer, office.code(2, version="1"))
        await office.book(cad=2)
        await office.install(newer)
        assert (await office.ask("ann", version="2", booking="job")).version == "2"


async def test_a_free_product_is_not_held_beyond_its_units():
    async with open_office() as office:
        await office.install(office.code(1, expires=office.in_days(1)), office.price(0))
        assert (await office.go_offline("ann", "flow")).until < str(office.in_days(3))
        await office.book(5 * DAY_S, flow=1)
        await office.pass_days(3)
        assert not is_granted(await office.book(9 * DAY_S, flow=1))


@pytest.mark.parametrize("scope", ["each", "each_host"])
async def test_a_limit_counts_only_the_seats_that_it_matches(scope):
    async with open_office() as office:
        await office.install(office.code(9))
        await office.set_policy(
            f"limit: cad, for: everyone, {scope}: 3", f"limit: cad, for: app batch, {scope}: 1"
        )
        granted = []
        for app in ("gui", "batch", "batch", "gui", "gui"):
            request = CheckoutRequest("cad", client=ClientInfo(user="ann", host="ws1", app=app))
            _, answer = await office.pool.checkout(office.next_server().name, request)
            granted.append(is_granted(answer))
        assert granted == [True, True, False, True, False]


@pytest.mark.parametrize("is_offline_first", [False, True])
async def test_returning_an_offline_seat_spares_a_leveled_checkout_with_its_id(is_offline_first):
    async with open_office() as office:
        plain = office.code(9, feature="sim", pool_key=None)
        await office.install(office.code(9), office.price(3, level=("user",)), plain)
        pool, ann = office.pool, ClientInfo("run", "ann", "ws1")
        away = OfflineRequest("sim", "same", ["laptop"], client=ClientInfo("lap", "bob"))
        if is_offline_first:
            _, seat = await pool.server("beta").take_offline(away)
        _, member = await pool.checkout("alpha", CheckoutRequest("flow", id="same", client=ann))
        if not is_offline_first:
            _, seat = await pool.server("beta").take_offline(away)
        key = parse_ticket(seat.ticket)[0].key
        await pool.server("beta").clients.offline.check_in("same", OfflineReturn(key))
        await pool.advance(0.5)
        assert office.state.table.features["cad"].leveled == 3
        await office.leave(member)
        assert office.state.table.features["cad"].leveled == 0


async def test_a_booking_is_not_extended_before_a_new_cap_counts_the_running_seats():
    async with open_office() as office:
        units = office.code(40)
        await office.install(units, office.price(1))
        assert is_granted(await office.book(flow=1))
        await office.pool.checkout("beta", CheckoutRequest("flow"))
        usual = office.pool.log.fate
        slow = fate_of(RecountClaims, late(2.0))
        office.pool.log.fate = lambda name, entry: (slow if name == "beta" else usual)(name, entry)
        await office.install(units, office.price(1, 1))
        assert office.state.table.features["cad"].recounts_terms
        longer = BookingRequest("job", {"flow": 1}, 7200.0, client=ClientInfo(user="ann"))
        status, _ = await office.pool.server("alpha").book(longer)
        assert status == 403
