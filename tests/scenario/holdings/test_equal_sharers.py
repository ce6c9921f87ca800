"""Nothing about a shared seat depends on which of its clients came first."""

import asyncio
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from msgspec import structs
from support.virtual.seat_users import TTL_S, open_office

from licraft.schema.checkouts import HeartbeatRequest
from licraft.schema.release_own_seats import ReleaseRequest
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.server.seats import ledger_file
from licraft.server.seats.tokens import decode_trusted_token

pytestmark = pytest.mark.gate

BY_HOST = {"share": "host"}
ONE_EACH = "limit: cad, for: everyone, each: 1"
either_order = pytest.mark.parametrize("first", ["ann", "bob"])
either_server = pytest.mark.parametrize("at", ["beta", "gamma"])


@asynccontextmanager
async def open_shared(seats, *rules, **options):
    async with open_office() as office:
        await office.install(office.code(seats, options=BY_HOST | options))
        if rules:
            await office.set_policy(*rules)
        yield office


async def share(office, first="ann", at="gamma", count=1):
    """Return the checkouts of ann and bob, who share a seat on `beta`."""
    second = "bob" if first == "ann" else "ann"
    seats = {first: await office.take(first, count, id=first)}
    seats[second] = await office.take(second, count, at=at, id=second)
    assert seats["ann"].id == seats["bob"].id
    return seats["ann"], seats["bob"]


@pytest.mark.parametrize("event", ["nothing", "restart", "drain", "failover"])
@pytest.mark.parametrize("codes", [[{"share": "user,display"}], [{}, BY_HOST]])
async def test_a_seat_that_nobody_can_share_is_free_after_its_checkin(codes, event):
    async with open_office() as office:
        await office.install(*(office.code(2 - n, options=each) for n, each in enumerate(codes)))
        seat = await office.take("ann")
        await office.disrupt(event)
        assert await office.beat(seat) == "held"
        await office.check_in(seat)
        assert not office.checkouts


@either_order
@pytest.mark.parametrize("event", ["restart", "drain"])
async def test_a_seat_ends_with_its_last_checkin_after_a_restart_or_move(first, event):
    async with open_shared(1) as office:
        ann, bob = await share(office, first)
        await office.disrupt(event)
        assert await office.beat(ann) == "held"
        await office.check_in(ann, ann)
        assert [each.client.user for each in office.checkouts] == ["bob"]
        await office.check_in(bob)
        assert not office.checkouts


async def test_a_compacted_ledger_file_has_the_sharers(monkeypatch):
    monkeypatch.setattr(ledger_file, "_SLACK_LINES", 0)
    async with open_shared(1) as office:
        ann, bob = await share(office)
        for _ in range(5):
            await office.check_in(await office.take("cy"))
        await office.disrupt("restart")
        await office.check_in(ann)
        assert office.checkouts
        await office.check_in(bob)
        assert not office.checkouts


@pytest.mark.parametrize(("later_s", "left"), [(3, 1), (TTL_S + 6, 0)])
async def test_after_a_failover_all_clients_are_known_within_one_ttl(later_s, left):
    async with open_shared(1) as office:
        seats = await share(office)
        await office.disrupt("failover")
        await office.hold(later_s, *seats)
        await office.check_in(*seats)
        assert len(office.checkouts) == left


@pytest.mark.parametrize("event", ["nothing", "restart", "drain"])
async def test_a_seat_from_before_the_share_option_ends_with_its_last_checkin(event):
    async with open_office() as office:
        await office.install(office.code(1))
        ann = await office.take("ann")
        await office.install(office.code(1, options=BY_HOST))
        bob = await office.take("bob", at="gamma")
        await office.disrupt(event)
        await office.hold(3, ann, bob)
        await office.check_in(ann, bob)
        assert not office.checkouts


@either_order
@pytest.mark.parametrize("event", ["restart", "drain", "failover"])
@pytest.mark.parametrize("options", [{}, {"share": "user"}, BY_HOST | {"share_limit": "1"}])
async def test_a_later_license_separates_no_sharers_and_admits_no_more(options, event, first):
    async with open_shared(1) as office:
        ann, bob = await share(office, first)
        await office.install(office.code(1, options=options))
        await office.disrupt(event)
        await office.hold(6, ann, bob)
        assert (await office.ask("ann", at="alpha")).code == "no_seats"
        await office.check_in(ann)
        assert await office.beat(bob) == "held"


@pytest.mark.parametrize("order", [1, -1])
async def test_tokens_of_an_earlier_release_share_their_seat_after_a_failover(order):
    async with open_shared(1) as office:
        seats = await share(office)
        for seat, suffix in zip(seats, ("", "+1"), strict=True):
            new = decode_trusted_token(seat.token)
            client = new.client._replace(id=new.client.id + suffix)
            seat.token = office.pool.server("beta").grants.token_issuer.issue(
                new.id, "cad", 1, "beta", 1, client, structs.replace(new.details, sharer=None)
            )
        await office.disrupt("failover")
        await office.hold(TTL_S + 6, *seats[::order])
        await office.check_in(*seats)
        assert not office.checkouts


@either_order
@either_server
@pytest.mark.parametrize("policy", ["before", "after"])
async def test_a_seat_counts_toward_the_limits_of_its_present_clients(first, at, policy):
    async with open_shared(5, *[ONE_EACH] * (policy == "before")) as office:
        ann, _ = await share(office, first, at)
        if policy == "after":
            await office.set_policy(ONE_EACH)
        assert (await office.ask("ann", host="ws2")).code == "limit_reached"
        await office.check_in(ann)
        await office.take("ann", host="ws2")
        assert (await office.ask("bob", host="ws3")).code == "limit_reached"


@either_server
async def test_a_user_at_the_limit_joins_once_the_limit_has_room(at):
    async with open_shared(5, ONE_EACH) as office:
        bob, other = await office.take("bob"), await office.take("ann", host="ws2")
        assert (await office.ask("ann", at=at)).code == "limit_reached"
        waiting = asyncio.ensure_future(office.take("ann", at=at, wait=8))
        await office.pool.advance(2.0)
        await office.check_in(other)
        assert (await waiting).id == bob.id


async def test_simultaneous_joins_do_not_exceed_a_limit():
    async with open_shared(9, ONE_EACH) as office:
        names = office.pool.names
        for name in names:
            await office.take(name, at=name, host=name)
        got = await asyncio.gather(*(office.ask("ann", at=name, host=name) for name in names))
        assert [getattr(each, "code", "") for each in got].count("limit_reached") == 2


async def test_many_users_join_at_once_and_count_once_together():
    async with open_shared(9, ONE_EACH, "limit: cad, for: everyone, together: 1") as office:
        names = office.pool.names
        await asyncio.gather(*(office.take(f"user{n}", at=names[n % 3]) for n in range(60)))
        assert list(office.state.quotas.counts.values()) == [1] * 61


@either_order
async def test_a_seat_uses_the_reservation_of_any_of_its_clients(first):
    async with open_shared(2, "reserve: cad, for: ann, seats: 1") as office:
        ann, _ = await share(office, first)
        await office.pool.advance(0.5)
        await office.check_in(await office.take("cy", host="ws2"), ann)
        assert (await office.ask("cy", host="ws2")).code == "limit_reached"


@either_server
async def test_a_seat_gets_a_proof_for_a_client_that_joins(at):
    async with open_office() as office:
        last = office.state.pool_day + timedelta(90)
        await office.install(
            *(office.code(1, options=BY_HOST, expires=day) for day in (None, last))
        )
        await office.take("cy", host="ws2")
        ann, bob = await office.take("ann"), await office.take("bob", at=at, proof=True)
        assert (bob.id, bool(bob.proof)) == (ann.id, True)
        assert office.state.quotas.proofs == {"cad": 1}


async def test_a_recount_finds_the_proof_of_a_client_that_joined():
    async with open_shared(1) as office:
        await office.take("ann"), await office.take("bob", proof=True)
        await office.install(
            office.code(1, options=BY_HOST), office.code(1, options=BY_HOST, pool_key=None)
        )
        assert office.state.quotas.proofs == {"cad": 1}


@either_server
async def test_a_seat_moves_to_a_newer_version_for_a_client_that_joins(at):
    async with open_office() as office:
        await office.install(*(office.code(1, options=BY_HOST, version=each) for each in "123"))
        seats = [await office.take("ann", version="1")]
        seats += [await office.take("bob", at=at, version=each) for each in "23"]
        assert len({seat.id for seat in seats}) == 1
        await office.take("cy", host="ws2", version="2")
        assert (await office.ask("cy", at=at, host="ws2", version="3")).code == "no_seats"


async def install_editions(office, **versions):
    codes = (
        office.code(2, options=BY_HOST | {"edition": edition}, version=version)
        for edition, version in versions.items()
    )
    await office.install(*codes)


@either_server
async def test_no_client_joins_for_a_version_that_its_edition_has_lost(at):
    async with open_office() as office:
        await install_editions(office, pro="2")
        ann = await office.take("ann")
        await install_editions(office, pro="1", max="2")
        assert (await office.take("bob", at=at, version="1")).id == ann.id
        assert (await office.take("cy", at=at, version="2")).options["edition"] == "max"


async def test_a_silent_client_may_return_with_a_version_that_its_edition_has_lost():
    async with open_office() as office:
        await install_editions(office, pro="2")
        ann, bob = [await office.take(user, version="2") for user in ("ann", "bob")]
        await install_editions(office, pro="1", max="2")
        await office.hold(TTL_S + 6, bob)
        await office.hold(3, ann)
        assert ann.id == bob.id


@either_order
async def test_each_client_has_its_own_idle_rule(first):
    async with open_shared(1, "idle: cad, for: ann, time: 10m") as office:
        ann, bob = await share(office, first)
        request = HeartbeatRequest([ann.token, bob.token], idle=[700, 700])
        _, answer = office.pool.server("beta").heartbeat(request)
        assert [each.status for each in answer.results] == ["lost", "renewed"]
        assert await office.beat(ann) == "idle"


@either_order
async def test_a_silent_client_is_dropped_and_may_return(first):
    async with open_shared(1, ONE_EACH) as office:
        ann, bob = await share(office, first)
        await office.hold(TTL_S + 6, bob)
        assert office.state.quotas.counts == {"cad/each bob": 1}
        await office.hold(3, structs.replace(ann), ann)
        await office.check_in(ann, bob)
        assert not office.checkouts


@either_order
@either_server
async def test_a_client_can_be_replaced_at_the_share_limit(first, at):
    async with open_shared(1, share_limit="2") as office:
        ann, bob = await share(office, first)
        await office.pool.advance(0.5)
        again = await office.take("ann", at=at, instead_of=ann.token)
        assert (await office.ask("ann", at=at, instead_of=ann.token)).code == "no_seats"
        await office.check_in(again, bob)
        assert not office.checkouts


@either_order
async def test_an_exchange_frees_the_limit_of_the_client_that_leaves(first):
    async with open_shared(5, "limit: cad, for: everyone, each: 2") as office:
        ann, _ = await share(office, first, count=2)
        await office.take("ann", instead_of=ann.token)
        await office.pool.advance(0.5)
        assert office.state.quotas.counts == {"cad/each ann": 1, "cad/each bob": 2}


@either_order
@pytest.mark.parametrize("event", ["nothing", "restart", "drain", "failover"])
async def test_the_token_of_a_client_that_has_left_is_useless(first, event):
    async with open_shared(9) as office:
        ann, bob = await share(office, first)
        await office.pool.checkin("beta", ann.token)
        await office.set_policy("deny: cad, for: ann")
        await office.disrupt(event)
        assert await office.beat(bob) == "held"
        for at in ("alpha", "beta" if event in ("nothing", "restart") else "gamma"):
            assert await office.beat(ann, at) == "removed"
            assert (await office.ask("ann", at=at, instead_of=ann.token)).code == "excluded"


async def test_a_revoked_seat_stays_revoked_for_all_clients_after_a_failover():
    async with open_shared(9) as office:
        seats = await share(office)
        office.pool.server("beta").grants.revoke(seats[0].id)
        await office.disrupt("failover")
        assert [await office.beat(seat) for seat in seats] == ["removed"] * 2


@either_order
@either_server
@pytest.mark.parametrize("marked", [{}, {"retry": True}])
async def test_a_repeated_request_is_the_same_client(first, at, marked):
    async with open_shared(1, share_limit="2") as office:
        ann, bob = await share(office, first)
        assert (await office.take("ann", at=at, id="ann", **marked)).token == ann.token
        await office.check_in(ann, bob)
        assert not office.checkouts


@either_order
async def test_a_client_that_has_left_may_use_its_request_id_again(first):
    async with open_shared(1, ONE_EACH) as office:
        ann, bob = await share(office, first)
        await office.check_in(ann)
        again = await office.take("ann", id="ann")
        await office.check_in(bob)
        assert await office.beat(again) == "held"


@either_server
async def test_a_named_user_gets_no_other_edition_by_sharing(at):
    async with open_office() as office:
        editions = [BY_HOST | {"edition": name} for name in ("basic", "pro")]
        await office.install(*(office.code(1, options=each, named_users=1) for each in editions))
        await office.take("ann", options=["edition=pro"])
        assert (await office.take("bob", at=at)).options["edition"] == "basic"


@either_server
async def test_a_later_license_lets_no_user_release_another_users_share(at):
    async with open_shared(1, "self_release: cad, for: everyone") as office:
        ann, bob = await share(office)
        await office.install(office.code(1))
        refusal = await office.pool.server(at).admin.self_release.release(
            ReleaseRequest(ann.id, "ann")
        )
        assert (refusal.cause, await office.beat(bob)) == ("shared", "held")


@either_order
@pytest.mark.parametrize(
    ("event", "leaves", "counts"), [("nothing", "ann", []), ("restart", "bob", [1])]
)
async def test_a_limit_by_address_follows_the_client_at_that_address(first, event, leaves, counts):
    async def take(user, at):
        CLIENT_ADDRESS.set("10.0.0.1" if user == "ann" else "10.1.0.1")
        return await office.take(user, at=at)

    async with open_shared(5, "limit: cad, for: address 10.0.0.0/24, together: 1") as office:
        order = zip((first, "bob" if first == "ann" else "ann"), ("beta", "gamma"), strict=True)
        seats = {user: await asyncio.ensure_future(take(user, at)) for user, at in order}
        await office.disrupt(event)
        assert list(office.state.quotas.counts.values()) == [1]
        await office.check_in(seats[leaves])
        assert list(office.state.quotas.counts.values()) == counts


@either_order
@pytest.mark.parametrize("event", ["nothing", "restart", "failover"])
@pytest.mark.parametrize("before", ["10.0.0.0/24", "10.9.0.0/24"])
async def test_a_later_limit_by_address_counts_a_shared_seat_until_that_client_leaves(
    first, event, before
):
    async def take(user, at="beta"):
        CLIENT_ADDRESS.set("10.1.0.1" if user == "bob" else "10.0.0.1")
        return await office.take(user, at=at)

    async def ask_beside_ann():
        CLIENT_ADDRESS.set("10.0.0.2")
        return getattr(await office.ask("cy", host="ws9", at="gamma"), "code", "granted")

    async with open_shared(5, f"limit: cad, for: address {before}, together: 1") as office:
        order = zip((first, "bob" if first == "ann" else "ann"), ("beta", "gamma"), strict=True)
        seats = {user: await asyncio.ensure_future(take(user, at)) for user, at in order}
        assert seats["ann"].id == seats["bob"].id
        await office.disrupt(event)
        await office.hold(TTL_S + 6, *seats.values())
        await office.set_policy("limit: cad, for: address 10.0.0.0/24, together: 1")
        await office.hold(3, *seats.values())
        assert await asyncio.ensure_future(ask_beside_ann()) == "limit_reached"
        await office.check_in(seats["ann"])
        assert await asyncio.ensure_future(ask_beside_ann()) == "granted"


@either_order
@pytest.mark.parametrize("options", [BY_HOST, {}])
async def test_all_clients_of_an_expired_seat_get_seats_again(first, options):
    async with open_shared(2) as office:
        seats = await share(office, first)
        await office.install(office.code(2, options=options), settle_s=2 * TTL_S)
        await office.hold(6, *seats)
        assert len(office.checkouts) == (1 if options else 2)
        await office.check_in(*seats)
        assert not office.checkouts


async def test_a_server_that_has_lost_its_ledger_keeps_a_seat_for_unknown_clients():
    async with open_shared(1) as office:
        ann, bob = await share(office)
        office.pool.crash("beta")
        office.pool.start("beta", reboot=True)
        await office.pool.until(office.pool.server("beta").lease.is_valid)
        assert await office.beat(ann, "beta") == "held"
        await office.check_in(ann)
        assert office.checkouts
        await office.hold(TTL_S + 6, bob)
        await office.check_in(bob)
        assert not office.checkouts


async def test_an_exchange_at_another_server_can_start_a_new_shared_seat():
    async with open_shared(9) as office:
        ann, _ = await share(office)
        await asyncio.wait_for(office.take("ann", 2, at="gamma", instead_of=ann.token), 2.0)
