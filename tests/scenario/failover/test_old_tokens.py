"""An old token can reacquire a lost checkout, but never one that was checked in or revoked."""

import shutil

import pytest
from support.virtual.failover_helpers import (
    confirm_at_other_server,
    in_use,
    make_failover_pool,
    wait_until_marked_down,
)
from support.virtual.scenario_helpers import (
    expect_denial,
    has_recovered,
    heartbeat_and_confirm,
    must_checkout,
    report_idle_times,
    send_one_heartbeat,
)

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import (
    CheckinRequest,
    CheckoutRequest,
    CheckoutsRequest,
    ClientInfo,
)
from licraft.schema.policies import PolicyRequest
from licraft.server.seats.tombstones import EndState
from licraft.testing import InProcessPool

pytestmark = pytest.mark.gate

ANN = ClientInfo(id="c1", user="ann", host="ws1")
CLOSED = "number: 1\nrules:\n- allow: cad\n  for: bob\n- deny: cad\n  for: everyone\n"
PROPAGATION_S = 1.0
"""How long an event at one server takes to reach all servers."""


async def install(pool: InProcessPool, text: str):
    """Install a policy, and wait until all servers have it."""
    answer = await pool.server(pool.leader).admin.change_handlers.install_policy(
        PolicyRequest(text)
    )
    assert answer.number == 1, answer
    servers = [pool.server(name) for name in pool.running]
    await pool.until(lambda: all(s.state.policy.number == 1 for s in servers))


async def deny_all_but_bob(pool: InProcessPool):
    """Install a policy that denies the feature to everyone except bob."""
    await install(pool, CLOSED)


async def restart(pool: InProcessPool, *names: str, reboot: bool = False):
    for name in names:
        pool.crash(name)
        pool.start(name, reboot=reboot)
    await pool.until(lambda: has_recovered(pool))


async def assert_token_is_dead(pool: InProcessPool, token: str, *names: str):
    """Assert that every server rejects the token as `removed`, both alone and in a batch."""
    for name in names or pool.running:
        assert (await heartbeat_and_confirm(pool, name, token)).code == "removed"
        results = await pool.heartbeat(name, token, token)
        assert [(r.status, r.code) for r in results] == [("lost", "removed")] * 2
        assert pool.server(name).grants.ledger.in_use.get("cad", 0) == 0


async def returned(pool: InProcessPool) -> str:
    token = await must_checkout(pool, "gamma", 2)
    assert len(await pool.checkin("gamma", token)) == 1
    return token


async def returned_elsewhere(pool: InProcessPool) -> str:
    token = await must_checkout(pool, "gamma", 2)
    assert len(await pool.checkin("beta", token)) == 1
    return token


async def revoked(pool: InProcessPool) -> str:
    token = await must_checkout(pool, "gamma", 2)
    (held,) = pool.server("gamma").grants.ledger
    assert await pool.server("alpha").admin.change_handlers.revoke_checkout(held.id) is None
    return token


async def replaced(pool: InProcessPool) -> str:
    token = await must_checkout(pool, "gamma", 2)
    request = CheckoutRequest("cad", 2, instead_of=token)
    _, seat = await pool.checkout("gamma", request)
    assert len(await pool.checkin("gamma", seat.token)) == 1
    return token


async def one_of_several(pool: InProcessPool) -> str:
    _, answer = await pool.checkout_all("gamma", CheckoutsRequest({"cad": 2, "sim": 1}))
    tokens = [seat.token for seat in answer.authorizations]
    assert len(await pool.checkin("gamma", *tokens)) == 2
    return tokens[0]


async def moved_before(pool: InProcessPool) -> str:
    """Check in a checkout after it has moved, and return the token from its first server."""
    token = await must_checkout(pool, "gamma", 2)
    moved = await send_one_heartbeat(pool, "beta", token)
    assert moved.status == "adopted"
    assert len(await pool.checkin("beta", moved.token or "")) == 1
    return token


async def slept_before(pool: InProcessPool) -> str:
    """Let a checkout expire, reacquire it, check it in, and return the original token."""
    token = await must_checkout(pool, "gamma", 2)
    await pool.until(lambda: in_use(pool, "gamma") == 0)
    back = await send_one_heartbeat(pool, "beta", token)
    assert back.status == "converted"
    assert len(await pool.checkin("beta", back.token or "")) == 1
    return token


ENDS = [
    returned,
    returned_elsewhere,
    revoked,
    replaced,
    one_of_several,
    moved_before,
    slept_before,
]


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.usefixtures("handovers")
async def test_ended_checkout_cannot_be_reacquired_at_any_server_or_after_restarts(end):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 18, "sim": 3})
        token = await end(pool)
        if end is not slept_before:  # The first server must first learn of the reacquisition.
            await assert_token_is_dead(pool, token)  # Immediately after the checkout ended.
        await pool.advance(PROPAGATION_S)
        await restart(pool, "alpha", "beta")
        await restart(pool, "gamma")
        await assert_token_is_dead(pool, token)
        await pool.advance(40.0)
        await restart(pool, "gamma", reboot=True)
        await assert_token_is_dead(pool, token)


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.usefixtures("handovers")
async def test_ended_checkout_cannot_be_reacquired_after_its_server_crashes(end):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 18, "sim": 3})
        token = await end(pool)
        await pool.advance(PROPAGATION_S)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        await assert_token_is_dead(pool, token)
        await pool.until(lambda: pool.server("beta").state.servers["gamma"].reclaimed)
        await assert_token_is_dead(pool, token)
        await restart(pool, "alpha", "beta")
        await assert_token_is_dead(pool, token)
        pool.start("gamma")
        await pool.until(pool.serving)
        await assert_token_is_dead(pool, token)


async def test_checkout_checked_in_while_its_server_was_down_cannot_be_reacquired():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        await pool.checkin("beta", token)
        await wait_until_marked_down(pool, "gamma")
        await assert_token_is_dead(pool, token, "beta")


async def test_checkout_revoked_while_its_server_was_down_cannot_be_reacquired_elsewhere():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        (held,) = pool.server("gamma").grants.ledger
        pool.crash("gamma")
        unsure = await pool.server("alpha").admin.change_handlers.revoke_checkout(held.id)
        assert unsure.code == "outcome_unknown"
        await wait_until_marked_down(pool, "gamma")
        await assert_token_is_dead(pool, token)


async def test_tombstones_survive_a_storm_of_short_checkouts():
    """More checkouts end at once than the event stream reports individually."""
    async with make_failover_pool() as pool:
        await pool.install({"cad": 18})
        gamma, tokens = pool.server("gamma"), []
        for _ in range(1000):
            _, seat = gamma.checkout(CheckoutRequest("cad"))
            gamma.checkin(CheckinRequest([seat.token]))
            tokens.append(seat.token)
        await pool.advance(3 * PROPAGATION_S)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        for name in pool.running:
            answers = await pool.heartbeat(name, *tokens)
            assert {(answer.status, answer.code) for answer in answers} == {("lost", "removed")}


# -- lost checkouts -----------------------------------------------------------------------------


async def fall_asleep(pool: InProcessPool):
    await pool.until(lambda: in_use(pool, "gamma") == 0)


async def sleep_while_servers_restart(pool: InProcessPool):
    await fall_asleep(pool)
    await restart(pool, "gamma")
    await restart(pool, "alpha", "beta")


async def lose_gamma(pool: InProcessPool):
    await pool.advance(PROPAGATION_S)
    pool.crash("gamma")
    await pool.until(lambda: pool.server("beta").state.servers["gamma"].reclaimed)


async def lose_gamma_and_restart_the_others(pool: InProcessPool):
    await lose_gamma(pool)
    await restart(pool, "alpha", "beta")


async def lose_and_restart_gamma(pool: InProcessPool):
    await lose_gamma(pool)
    pool.start("gamma")
    await pool.until(pool.serving)


async def lose_gamma_by_power_failure(pool: InProcessPool):
    """After a reboot, gamma no longer trusts its ledger, but the ledger still shows who had
    seats.
    """
    await lose_gamma(pool)
    pool.start("gamma", reboot=True)
    await pool.until(pool.serving)


async def pause_gamma(pool: InProcessPool):
    pool.pause("gamma")
    await pool.until(lambda: pool.server("beta").state.servers["gamma"].reclaimed)
    pool.resume("gamma")
    await pool.until(pool.serving)


@pytest.mark.parametrize(
    "lose",
    [
        fall_asleep,
        sleep_while_servers_restart,
        lose_gamma,
        lose_gamma_and_restart_the_others,
        lose_and_restart_gamma,
        lose_gamma_by_power_failure,
        pause_gamma,
    ],
)
async def test_lost_seat_is_reacquired_at_any_server_even_if_a_policy_denies_new_seats(lose):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 18})
        tokens = {name: await must_checkout(pool, "gamma") for name in pool.names}
        await lose(pool)
        await deny_all_but_bob(pool)
        for name in pool.running:
            assert (await expect_denial(pool, name)).code == "excluded"
            back = await send_one_heartbeat(pool, name, tokens[name])
            assert (back.status, back.server) == ("converted", name)
            assert (await send_one_heartbeat(pool, name, back.token or "")).status == "renewed"


@pytest.mark.parametrize("lose", [fall_asleep, lose_gamma, lose_and_restart_gamma])
async def test_lost_checkout_can_be_replaced_once_even_if_a_policy_denies_new_seats(lose):
    """Clients use `instead_of` in this way when they wait for a free seat."""
    async with make_failover_pool() as pool:
        await pool.install({"cad": 18})
        tokens = {name: await must_checkout(pool, "gamma", 2) for name in pool.names}
        await lose(pool)
        await deny_all_but_bob(pool)
        for name in pool.running:
            request = CheckoutRequest("cad", 3, instead_of=tokens[name])
            assert (await pool.checkout(name, request))[1].code == "excluded"
            request = CheckoutRequest("cad", 2, instead_of=tokens[name])
            assert (await pool.checkout(name, request))[0] == 201
            assert (await pool.checkout(name, request))[1].code == "excluded"


async def test_new_checkout_with_a_reused_id_survives_a_server_crash():
    """The other servers have a tombstone for the earlier checkout with this id."""
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        request = CheckoutRequest("cad", id="render")
        _, first = await pool.checkout("gamma", request)
        await pool.checkin("gamma", first.token)
        await pool.advance(PROPAGATION_S)
        _, again = await pool.checkout("gamma", request)
        await pool.advance(PROPAGATION_S)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        assert (await confirm_at_other_server(pool, "beta", again.token)).status == "adopted"


# -- checkouts without a tombstone --------------------------------------------------------------


@pytest.mark.parametrize("is_closed", [True, False])
async def test_token_without_a_tombstone_is_treated_like_a_new_request(is_closed):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        token = await returned(pool)
        await pool.advance(PROPAGATION_S)
        pool.crash("gamma")
        await pool.until(lambda: pool.server("beta").state.servers["gamma"].reclaimed)
        await pool.stop("beta")
        for path in pool.data_dir("beta").glob("former.log*"):
            path.unlink()
        shutil.rmtree(pool.data_dir("beta") / "usage")
        pool.start("beta")
        await pool.until(pool.serving)
        if is_closed:
            await deny_all_but_bob(pool)
        answer = await send_one_heartbeat(pool, "beta", token)
        assert (answer.status, answer.code) == (
            ("lost", "excluded") if is_closed else ("converted", None)
        )


async def test_upgraded_server_rebuilds_tombstones_from_its_usage_log():
    """The previous release stored ended checkouts only in the usage log."""
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        token = await returned(pool)
        await pool.advance(PROPAGATION_S)
        pool.crash("gamma")
        await pool.stop("beta")
        (pool.data_dir("beta") / "former.log").unlink()
        pool.start("beta")
        await pool.until(lambda: pool.server("beta").may_grant())
        await wait_until_marked_down(pool, "gamma")
        await assert_token_is_dead(pool, token, "beta")


async def test_checkin_at_an_older_server_is_known_from_its_events():
    """A server of the previous release does not report tombstones, but it does emit checkin
    events.
    """
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        token = await returned(pool)
        pool.server("gamma").grants.tombstones.end_state = lambda *_: EndState.LOST
        await pool.advance(PROPAGATION_S)
        await assert_token_is_dead(pool, token, "alpha", "beta")


# -- seats of other kinds -----------------------------------------------------------------------


async def test_lingering_seat_that_was_reused_cannot_be_reacquired():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 18}, options={"linger": "1h"})
        request = CheckoutRequest("cad", client=ANN)
        _, first = await pool.checkout("gamma", request)
        await pool.checkin("gamma", first.token)
        _, second = await pool.checkout("gamma", request)
        assert second.id != first.id
        for name in pool.names:
            lost = await send_one_heartbeat(pool, name, first.token)
            assert (lost.status, lost.code) == ("lost", "removed")
        assert (await send_one_heartbeat(pool, "gamma", second.token)).status == "renewed"
        assert [in_use(pool, name) for name in pool.names] == [0, 0, 1]


@pytest.mark.production_tick
@pytest.mark.parametrize("leaves", [0, 1])
async def test_client_that_left_a_shared_seat_cannot_rejoin_with_its_old_token(leaves):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 1}, options={"share": "user,host"})
        tokens = []
        for id in ("one", "two"):
            client = ClientInfo(id=id, user="ann", host="ws1")
            _, seat = await pool.checkout("gamma", CheckoutRequest("cad", client=client))
            tokens.append(seat.token)
        left, stays = tokens[leaves], tokens[1 - leaves]
        assert len(await pool.checkin("gamma", left)) == 1
        for _ in range(2):
            lost = await send_one_heartbeat(pool, "gamma", left)
            assert (lost.status, lost.code) == ("lost", "removed")
            kept = await send_one_heartbeat(pool, "gamma", stays)
            assert kept.status in ("renewed", "converted")
            stays = kept.token or stays
            await pool.advance(0.1)
            await restart(pool, "gamma")


async def test_seat_revoked_for_idleness_cannot_be_reacquired():
    text = "number: 1\nrules:\n- idle: cad\n  for: everyone\n  time: 10m\n"
    async with make_failover_pool() as pool:
        await pool.install({"cad": 18})
        await install(pool, text)
        _, seat = await pool.checkout("gamma", CheckoutRequest("cad", client=ANN))
        (result,) = await report_idle_times(pool, "gamma", [seat.token], [600.0])
        assert result.code == "idle"
        await pool.until(lambda: in_use(pool, "gamma") == 0)
        await assert_token_is_dead(pool, seat.token)


async def test_checked_in_job_step_cannot_reacquire_a_seat_from_the_booking():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 2})
        booking = BookingRequest("4711", {"cad": 2}, 3600.0, client=ANN)
        assert (await pool.server("alpha").book(booking))[0] == 201
        await pool.advance(PROPAGATION_S)
        request = CheckoutRequest("cad", client=ANN, booking="4711")
        _, over = await pool.checkout("gamma", request)
        _, silent = await pool.checkout("gamma", request)
        await pool.checkin("gamma", over.token)
        await pool.until(lambda: in_use(pool, "gamma") == 0)
        await assert_token_is_dead(pool, over.token)
        assert (await send_one_heartbeat(pool, "alpha", silent.token)).status == "converted"


async def test_client_that_slept_through_a_license_expiry_reacquires_under_the_next_license():
    async with InProcessPool(wall_believed_after_s=0.0) as pool:
        today = pool.server("alpha").state.pool_day
        await pool.install({"cad": 6}, expires=today)
        token = await must_checkout(pool, "gamma")
        for clock in pool.clocks.values():
            clock.set_wall(clock.wall() + 86_400.0)
        await pool.until(lambda: pool.server("gamma").state.pool_day > today)
        await pool.until(lambda: in_use(pool, "gamma") == 0, within_s=100.0)
        assert (await send_one_heartbeat(pool, "gamma", token)).code == "not_licensed"
        await pool.install({"cad": 6})
        assert (await send_one_heartbeat(pool, "gamma", token)).status == "converted"


@pytest.mark.parametrize("returns", [False, True])
async def test_a_seat_outlives_a_server_that_dies_again_while_it_recovers(returns):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        for reboot in (True, False):
            pool.crash("gamma")
            gamma = pool.start("gamma", reboot=reboot)
            await pool.until(gamma.lease.is_valid)
            (asked,) = await pool.heartbeat("gamma", token)
            if not reboot:  # The ledger file has what the server learned during its recovery.
                expected = ("lost", "removed") if returns else ("renewed", None)
                assert (asked.status, asked.code) == expected
                return
            assert asked.status == "confirm"
            (back,) = await pool.heartbeat("gamma", token, confirm={asked.id: asked.down_index})
            assert back.status == "renewed"
            await pool.advance(PROPAGATION_S)
            if returns:
                await pool.checkin("gamma", token)
            await pool.advance(2 * PROPAGATION_S)
