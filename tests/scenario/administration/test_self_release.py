"""Users can release their own seats. A seat is freed only once its holder can no longer be using
it.
"""

import pytest

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.events import EventKind
from licraft.schema.offline import OfflineRequest
from licraft.schema.policies import PolicyRequest
from licraft.schema.release_own_seats import ReleaseRequest
from licraft.testing import InProcessPool

TTL_S = 12.0
RULE = "- self_release: cad\n  for: ann\n  except: host farm*\n"
LINGER = "- linger: cad\n  for: everyone\n  time: 1h\n"


@pytest.fixture(name="pool")
def pool_fixture():
    return InProcessPool(ttl_s=TTL_S, tick_s=0.1)


async def prepare(pool, rules=RULE, seats=1, **license):
    await pool.install({"cad": seats}, **license)
    await pool.server("alpha").admin.change_handlers.install_policy(
        PolicyRequest(f"number: 1\nrules:\n{rules}")
    )


async def take(pool, server="beta", user="ann", host="office", id="one", **more):
    client = ClientInfo(id=id, user=user, host=host)
    _, answer = await pool.checkout(server, CheckoutRequest("cad", client=client, **more))
    return answer


async def is_free(pool):
    return isinstance(await take(pool, "alpha", "bob", "laptop", "other"), Authorization)


async def release(pool, id, user="ann", server="alpha"):
    answer = await pool.server(server).admin.self_release.release(ReleaseRequest(id, user))
    await pool.advance(0.1)
    return answer


async def beat(pool, server, seat):
    (result,) = await pool.heartbeat(server, seat.token)
    if result.status == "lost":
        await pool.checkin(server, seat.token)
    return result.code or result.status


@pytest.mark.parametrize("server", ["alpha", "beta", "gamma"])
async def test_seat_is_freed_when_its_holder_is_notified_by_any_server(pool, server):
    async with pool:
        await prepare(pool)
        seat = await take(pool)
        assert (await release(pool, seat.id, "ACME\\Ann")).releasing
        assert (await release(pool, seat.id, server="gamma")).releasing
        assert not await is_free(pool), "its program still works"
        assert [await beat(pool, server, seat) for _ in range(2)] == ["released"] * 2
        assert await is_free(pool)
        await pool.advance(1)
        alpha = pool.server("alpha")
        (record,) = [each for each in alpha.state.audit.recent if "remove" in each.what]
        assert record.who == "user ACME\\Ann (self-release)"
        assert "ann@office" in record.what
        events = [told.event for told in alpha.events.events_after(0)]
        assert [e.reason for e in events if e.kind is EventKind.REVOKED] == ["released"]


@pytest.mark.parametrize("server", ["beta", "gamma"])
async def test_the_seat_of_a_silent_holder_is_free_after_its_ttl_and_stays_so(pool, server):
    async with pool:
        await prepare(pool)
        seat = await take(pool)
        await release(pool, seat.id)
        await pool.advance(TTL_S - 2)
        assert not await is_free(pool)
        await pool.advance(4 * TTL_S)
        assert await beat(pool, server, seat) == "removed"
        assert await is_free(pool)


@pytest.mark.parametrize("when", ["restarts", "is down meanwhile", "stays down"])
async def test_a_release_outlives_the_server_of_the_seat(pool, when):
    async with pool:
        await prepare(pool)
        home = next(name for name in ("beta", "gamma") if name != pool.leader)
        seat = await take(pool, home)
        await pool.advance(2)
        if when == "restarts":
            await release(pool, seat.id, server=home)
        pool.crash(home)
        if when != "restarts":
            assert (await release(pool, seat.id)).releasing
        if when != "stays down":
            pool.start(home)
        await pool.advance(5)
        assert await beat(pool, "alpha" if when == "stays down" else home, seat) == "released"
        await pool.advance(2 * TTL_S)
        assert await is_free(pool)


async def test_user_can_release_only_own_seats_that_a_rule_covers(pool):
    async with pool:
        await prepare(pool, seats=4)
        people = [("ann", "office"), ("ann", "farm7"), ("bob", "office"), ("", "")]
        own, farm, bobs, nobodys = [await take(pool, "beta", *each, str(each)) for each in people]
        for seat, user, cause in [
            (own, "bob", "other_user"),
            (nobodys, "ann", "other_user"),
            (farm, "ann", "no_rule"),
            (bobs, "bob", "no_rule"),
        ]:
            assert (await release(pool, seat.id, user)).cause == cause
            assert await beat(pool, "beta", seat) == "renewed"
        assert (await release(pool, "unknown")).code == "not_found"
        listed = await pool.server("gamma").admin.self_release.list_own_seats("ann", "")
        allowed = {each.checkout: not each.refusal for each in listed.seats}
        assert allowed == {own.id: True, farm.id: False}


async def test_a_later_checkout_with_the_same_id_stays(pool):
    async with pool:
        await prepare(pool)
        client = ClientInfo("one", "ann", "office")
        request = CheckoutRequest("cad", id="mine", client=client)
        _, seat = await pool.checkout("beta", request)
        await release(pool, seat.id)
        assert await beat(pool, "beta", seat) == "released"
        _, again = await pool.checkout("beta", request)
        assert (again.id, await beat(pool, "beta", again)) == (seat.id, "renewed")


async def test_shared_seat_is_freed_when_all_of_its_clients_are_notified(pool):
    async with pool:
        await prepare(pool, options={"share": "user,host"})
        first, second = await take(pool), await take(pool, "gamma", id="two")
        await release(pool, first.id)
        assert (await take(pool, id="three")).code == "no_seats", "nobody joins it"
        assert await beat(pool, "beta", first) == "released"
        assert not await is_free(pool)
        assert await beat(pool, "gamma", second) == "released"
        assert await is_free(pool)


async def test_seat_that_other_users_may_share_cannot_be_released(pool):
    async with pool:
        await prepare(pool, options={"share": "host"})
        assert (await release(pool, (await take(pool)).id)).cause == "shared"


async def test_booked_and_offline_seats_cannot_be_released(pool):
    async with pool:
        await prepare(pool, seats=2)
        ann, alpha = ClientInfo(user="ann", host="office"), pool.server("alpha")
        await alpha.book(BookingRequest("4711", {"cad": 1}, client=ann))
        await alpha.take_offline(OfflineRequest("cad", "trip", ["id.1234"], client=ann))
        await take(pool, booking="4711")
        step, offline = (await alpha.admin.self_release.list_own_seats("ann", "cad")).seats
        assert "job 4711" in step.refusal
        assert "`licraft offline return` on office" in offline.refusal
        causes = [(await release(pool, each.checkout)).cause for each in (step, offline)]
        assert causes == ["booked", "offline"]


@pytest.mark.parametrize("lingers", ["before", "after"])
async def test_a_lingering_seat_is_free_at_once(pool, lingers):
    async with pool:
        await prepare(pool, RULE + LINGER)
        seat = await take(pool)
        if lingers == "after":
            await release(pool, seat.id)
        await pool.checkin("beta", seat.token)
        if lingers == "before":
            assert not await is_free(pool)
            await release(pool, f"lingering.{seat.id}")
        await pool.advance(0.5)
        assert await is_free(pool)


async def test_one_address_cannot_flood_the_audit_log(pool, monkeypatch):
    monkeypatch.setattr("licraft.server.admin.changes.release_own_checkouts.MAX_PER_ADDRESS", 1)
    async with pool:
        await prepare(pool, seats=2)
        first, second = await take(pool), await take(pool, id="two")
        await release(pool, first.id)
        assert (await release(pool, second.id)).cause == "too_many"
        await pool.advance(3 * TTL_S)
        assert (await release(pool, (await take(pool, id="three")).id)).releasing
