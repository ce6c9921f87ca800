"""A feature pays only for the rules and license models that concern it."""

import asyncio
from functools import partial
from statistics import median

import pytest
from support.runner.work_counts import calls_of
from support.virtual.named_users import install, request_for, sign
from support.virtual.sites import Company, ask

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckinRequest, ClientInfo
from licraft.schema.offline import OfflineRequest
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.server.checkout.quotas import missing_claims
from licraft.server.seats.tokens import decode_trusted_token

BOB = ClientInfo("bob's", "bob", "ws2")
RULES = {
    "deny": "for: eve",
    "idle": "for: everyone, time: 10m",
    "linger": "for: everyone, time: 10m",
    "max_time": "for: everyone, time: 1h",
    "limit": "for: everyone, each: 1",
    "reserve": "for: bob, seats: 1",
    "priority": "for: bob, place: 1",
}
LICENSE_MODELS = {
    "shared": [{"feature": "shared", "count": 4, "options": {"share": "user"}}],
    "named": [{"feature": "named", "named_users": 2}],
    "priced": [
        {"feature": "units", "count": 40},
        {"feature": "priced", "paid_with": "units", "price": 2, "count": 2},
    ],
    "leveled": [
        {"feature": "tokens", "count": 40},
        {"feature": "leveled", "paid_with": "tokens", "price": 2, "level": "user"},
    ],
}
KINDS = (*RULES, *LICENSE_MODELS, "booking", "offline", "waiter", "site")


async def set_rules(pool, features_by_verb):
    number = pool.server("alpha").state.policy.number + 1
    rules = (f'{{{verb}: "{name}", {RULES[verb]}}}' for verb, name in features_by_verb.items())
    text = f"number: {number}\nrules: [{', '.join(rules)}]\n"
    answer = await pool.server("alpha").admin.change_handlers.install_policy(
        PolicyRequest(text, anyway=True)
    )
    assert not isinstance(answer, Problem), answer
    await pool.advance(1)


async def install_with_cad(pool, *codes, **terms):
    await install(pool, sign(pool, count=40, **terms), *(sign(pool, **code) for code in codes))


async def use_other_features(company, kinds):
    """For each of `kinds`, license a feature of that name, and use it at alpha."""
    pool, alpha = company.parent, company.parent.server("alpha")
    plain = {kind: [{"feature": kind, "count": 4}] for kind in kinds}
    await install_with_cad(pool, *(c for kind in kinds for c in (plain | LICENSE_MODELS)[kind]))
    if rules := {kind: kind for kind in kinds if kind in RULES}:
        await set_rules(pool, rules)
    for kind in kinds:
        if kind == "booking":
            assert (await alpha.book(BookingRequest("job", {kind: 1}, 3600.0, client=BOB)))[
                0
            ] == 201
        elif kind == "offline":
            request = OfflineRequest(kind, id="laptop", machine=["id.1", "board.2"], client=BOB)
            assert (await alpha.take_offline(request))[0] == 201
        elif kind == "site":
            await company.hold(await company.add_site(), feature=kind, wait=5.0)
        elif kind == "waiter":
            await company.hold(pool, 4, "bob", feature=kind)
            company.callback(asyncio.create_task(ask(pool, feature=kind, wait=40.0)).cancel)
        else:
            await company.hold(pool, 1, "bob", feature=kind)
    if "shared" in kinds:
        await company.hold(pool, 1, "bob", feature="shared")
    if "linger" in kinds:
        await pool.checkin("alpha", (await ask(pool, feature="linger")).token)
    await pool.advance(1)


async def count_calls(pool):
    """Return the function calls of a new user's checkout and checkin, which must not commit."""
    alpha, ids, before = pool.server("alpha"), [], pool.log.index

    def cycle(request):
        status, seat = alpha.checkout(request)
        assert status == 201
        ids.extend(alpha.checkin(CheckinRequest([seat.token]))[1].released)

    requests = [request_for(f"user{number}") for number in range(9)]
    # The first fills the caches, and a random token may save a call by sharing a ledger bucket.
    calls = median(calls_of(partial(cycle, each)) for each in requests)
    await pool.advance(2)
    entries = b"".join(pool.log.entry(i + 1) or b"" for i in range(before, pool.log.index))
    assert len(ids) == len(requests)
    assert not any(id.encode() in entries for id in ids)
    return calls


def in_use(pool, feature="cad"):
    return pool.server("alpha").grants.ledger.in_use.get(feature, 0)


@pytest.mark.parametrize("kinds", [*([kind] for kind in KINDS), KINDS], ids="+".join)
async def test_other_features_cost_a_plain_feature_nothing(kinds):
    async with Company({}) as company:
        await install_with_cad(company.parent)
        bare = await count_calls(company.parent)

        await use_other_features(company, kinds)

        assert await count_calls(company.parent) == bare


PRODUCT = {"feature": "mesh", "paid_with": "cad", "price": 1}


async def has_effect(pool, verb, feature):
    """Return whether ann's checkout of `feature` is subject to the rule in `RULES`."""
    seat = await ask(pool, user="eve" if verb == "deny" else "ann", feature=feature)
    if isinstance(seat, Problem):
        return True
    claims = len(pool.server("alpha").state.quotas.claims)
    await pool.checkin("alpha", seat.token)
    await pool.advance(1)
    effects = {"linger": in_use(pool), "max_time": seat.ends_in, "limit": claims, "reserve": claims}
    return bool(effects.get(verb))


@pytest.mark.parametrize("verb", ["deny", "linger", "max_time", "limit", "reserve"])
@pytest.mark.parametrize(
    ("named", "feature"),
    [("cad", "cad"), ("other, CAD", "cad"), ("c*", "cad"), ("mesh", "mesh"), ("*sh", "mesh")],
)
async def test_a_feature_leaves_the_fast_path_while_a_rule_concerns_it(verb, named, feature):
    async with Company({}) as company:
        pool = company.parent
        await install_with_cad(pool, PRODUCT)
        bare = await count_calls(pool)
        await set_rules(pool, {verb: "other"})
        assert not await has_effect(pool, verb, feature)

        await set_rules(pool, {verb: named})
        assert await has_effect(pool, verb, feature)

        await set_rules(pool, {verb: "other"})
        assert not await has_effect(pool, verb, feature)
        assert await count_calls(pool) == bare


async def test_a_new_price_subjects_its_units_to_the_products_reservation():
    async with Company({}) as company:
        pool = company.parent
        await install_with_cad(pool)
        await set_rules(pool, {"reserve": "mesh"})
        await pool.checkin("alpha", (await ask(pool, 40, wait=5.0)).token)

        await install_with_cad(pool, PRODUCT)

        assert isinstance(await ask(pool, 40), Problem)


async def test_a_product_lingers_after_its_price_was_withdrawn():
    async with Company({}) as company:
        pool = company.parent
        await install_with_cad(pool, PRODUCT)
        await set_rules(pool, {"linger": "mesh"})
        holder = await company.hold(pool, feature="mesh")
        await install_with_cad(pool)

        await holder.check_in()

        assert in_use(pool) == 1


async def test_a_claim_ends_with_its_checkout_after_the_limit_was_removed():
    async with Company({}) as company:
        pool = company.parent
        await install_with_cad(pool)
        await set_rules(pool, {"limit": "cad"})
        holder = await company.hold(pool)
        await set_rules(pool, {"limit": "other"})
        await holder.check_in()

        await set_rules(pool, {"limit": "cad"})

        await company.hold(pool)
        assert isinstance(await ask(pool), Problem)


async def test_a_seat_stays_shared_after_its_feature_has_returned_to_the_fast_path():
    async with Company({}) as company:
        pool = company.parent
        await install_with_cad(pool)
        bare = await count_calls(pool)
        await install_with_cad(pool, options={"share": "user"})
        requests = [request_for("ann") for _ in range(3)]
        seats = [(await pool.checkout("alpha", each))[1] for each in requests]
        assert in_use(pool) == 1
        await install_with_cad(pool)

        assert await count_calls(pool) == bare
        status, repeated = await pool.checkout("alpha", requests[-1])
        assert (status, repeated.token) == (200, seats[-1].token)
        for seat in seats:
            assert [each.status for each in await pool.heartbeat("alpha", seat.token)] == [
                "renewed"
            ]
            assert in_use(pool) == 1
            await pool.checkin("alpha", seat.token)
        assert in_use(pool) == 0


async def test_the_scan_for_missing_claims_skips_plain_features(monkeypatch):
    async with Company({}) as company:
        pool, decoded = company.parent, set()
        await use_other_features(company, ["limit"])
        await company.hold(pool)

        def decode(token):
            decoded.add((fields := decode_trusted_token(token)).feature)
            return fields

        monkeypatch.setattr(missing_claims, "decode_trusted_token", decode)
        for name in ("alpha", "beta"):  # An idle server does not scan by itself.
            pool.server(name).clients.quota_claimer.scan_triggers.add(None)
        await pool.advance(2)
        assert decoded == {"limit"}
