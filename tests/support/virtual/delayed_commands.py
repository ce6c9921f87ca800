"""Scenarios in which a command commits late, when its premise no longer holds (rules 4, 15 and 18).

Each scenario raises AssertionError if a client loses seats as a result, or if other clients get
seats that the client may still be using.
"""

import asyncio
from itertools import chain, repeat

from licraft.core.codec import decode_entry
from licraft.core.log.commands import (
    Adopt,
    Command,
    ForgetMoves,
    HandOver,
    Reclaim,
    RequestHandover,
    ServerDown,
    unwrap_audited,
)
from licraft.schema.checkouts import (
    Authorization,
    CheckoutRequest,
    ClientInfo,
    HeartbeatResult,
)
from licraft.schema.problems import Problem
from licraft.server.license_server import LicenseServer
from licraft.testing import COMMITTED, InProcessPool, late, run_virtual
from support.virtual.failover_helpers import (
    checkout_all_seats,
    make_failover_pool,
    wait_for_allocations,
    wait_until_marked_down,
)
from support.virtual.scenario_helpers import (
    allocated,
    expect_denial,
    fate_of,
    heartbeat_and_confirm,
    must_checkout,
    send_one_heartbeat,
)

LEASE_S, TTL_S, DRIFT = 3.0, 12.0, 0.01
SEATS = 6


def late_server_down_takes_no_seat_from_a_client():
    """A ServerDown is applied after its server has renewed its lease."""
    run_virtual(_late_server_down())


def abandoned_handover_leaves_the_checkout_in_place():
    """The server that claimed a checkout goes down before the handover commits."""

    async def program():
        async with make_failover_pool() as pool:
            tokens = await checkout_all_seats(pool)
            pool.log.fate = fate_of(HandOver, late(6.0))
            claim = asyncio.ensure_future(send_one_heartbeat(pool, "beta", tokens["gamma"]))
            await pool.advance(0.5)
            claim.cancel()
            pool.crash("beta")
            await wait_until_marked_down(pool, "beta")
            await pool.advance(6.0)
            assert (await send_one_heartbeat(pool, "gamma", tokens["gamma"])).status == "renewed"
            await wait_for_allocations(pool, {"alpha": 2, "beta": 2, "gamma": 2})

    run_virtual(program())


def late_handover_keeps_the_checkout_for_its_full_ttl(again: int = 2):
    """While a claim is delayed, the client gets a second checkout with the same id and renews the
    first.
    """

    async def program():
        async with make_failover_pool() as pool:
            await pool.install({"cad": 6})
            request = CheckoutRequest("cad", 2, id="X", client=ClientInfo("ann"))
            _, first = await pool.checkout("alpha", request)
            assert isinstance(first, Authorization)
            await pool.advance(4.0)
            pool.log.fate = fate_of(RequestHandover, late(6.0))
            claim = asyncio.ensure_future(send_one_heartbeat(pool, "beta", first.token))
            await pool.advance(1.0)
            _, other = await pool.checkout(
                "beta", CheckoutRequest("cad", again, id="X", client=ClientInfo("ann"))
            )
            assert isinstance(other, Authorization)
            await pool.advance(4.0)
            assert (await send_one_heartbeat(pool, "alpha", first.token)).status == "renewed"
            relied_on_s = pool.now() + TTL_S
            await claim
            await pool.until(lambda: allocated(pool).get("beta") == 4, "the handover is complete")
            await pool.advance(relied_on_s - 0.5 - pool.now())
            assert (await expect_denial(pool, "gamma", 5, wait=0.4)).code == "no_seats"
            await pool.advance(LEASE_S)
            await must_checkout(pool, "gamma", 4, wait=5.0)

    run_virtual(program())


def a_late_adoption_takes_no_seat_from_a_client():
    """An Adopt is applied after the issuing server has restarted, granted again, and gone down
    again.
    """
    run_virtual(_late_adoption())


def move_hidden_by_a_snapshot_is_not_masked_by_the_next_move():
    """Two checkouts move to a crashed server. One move is in a snapshot, and the other is in the
    log.
    """
    run_virtual(_hidden_move())


def handed_over_checkout_is_renewed_only_by_its_new_server():
    """The old server learns of a handover late, and the client sends it heartbeats until then."""
    run_virtual(_late_handover_at_old_server())


def an_old_token_takes_no_seat_from_a_client():
    """A client does not know that its checkout has moved, and the original server is down."""
    run_virtual(_old_token())


def returning_server_learns_which_checkouts_were_adopted():
    """A checkout was adopted more than `ttl` ago, and its server's seats have not been reclaimed
    yet.
    """
    run_virtual(_late_reclaim())


def _make_pool() -> InProcessPool:
    return InProcessPool(3, lease_s=LEASE_S, ttl_s=TTL_S, drift=DRIFT, threshold=1.0)


async def _late_server_down():
    async with _make_pool() as pool:
        await pool.install({"cad": SEATS})
        token = await must_checkout(pool, "gamma", 2)
        # The leader proposes ServerDown, but the command is delayed until gamma is back.
        pool.log.fate = fate_of(ServerDown, late(2.5))
        pool.log.isolate("gamma")
        await pool.advance(LEASE_S * (1 + DRIFT) + 0.3)
        pool.log.heal()
        await pool.until(lambda: pool.server("gamma").may_grant(), "gamma is back", within_s=2.0)
        pool.engine("gamma").lag_s = 0.3
        await pool.until(
            lambda: _is_committed(pool, ServerDown), "ServerDown is committed", within_s=3.0
        )
        assert pool.server("gamma").may_grant()
        # gamma is cut off before it applies the command, and serves its client until its lease
        # expires.
        pool.log.isolate("gamma")
        pool.log.fate = lambda server, command: COMMITTED
        others = asyncio.ensure_future(
            pool.checkout("alpha", CheckoutRequest("cad", SEATS, wait=3 * TTL_S))
        )
        valid_until_s = 0.0
        while not isinstance(await pool.heartbeat("gamma", token), Problem):
            valid_until_s = pool.now() + TTL_S
            await pool.advance(0.1)
        _, answer = await others
        assert isinstance(answer, Authorization)
        assert pool.now() >= valid_until_s, f"{valid_until_s - pool.now():.1f} s too early"


async def _late_adoption():
    async with _make_pool() as pool:
        await pool.install({"cad": SEATS})
        first = await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        await _wait_until_gamma_is_down(pool)
        pool.log.fate = fate_of(Adopt, late(19.0))
        claim = asyncio.ensure_future(_confirm_elsewhere(pool, "beta", first))
        await pool.advance(1.0)
        pool.start("gamma")
        # The first client stops sending heartbeats. gamma grants the seats to a second client, and
        # crashes.
        await pool.until(lambda: pool.server("gamma").may_grant(), "gamma is back")
        await pool.until(lambda: not any(pool.server("gamma").grants.ledger), within_s=30.0)
        second = await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        await _wait_until_gamma_is_down(pool)
        await pool.until(lambda: _is_committed(pool, Adopt), "the late adoption", within_s=10.0)
        await pool.advance(0.2)
        claim.cancel()
        pool.log.fate = lambda server, command: COMMITTED
        assert (await _confirm_elsewhere(pool, "alpha", second)).status == "adopted"


async def _hidden_move():
    async with _make_pool() as pool:
        await pool.install({"cad": SEATS})
        await must_checkout(pool, "alpha", 2)
        await must_checkout(pool, "beta", 2)
        tokens = [await must_checkout(pool, "gamma"), await must_checkout(pool, "gamma")]
        fates = chain((COMMITTED,), repeat(late(1.0)))
        pool.log.fate = lambda server, command: (
            next(fates) if _contains_command(command, HandOver) else COMMITTED
        )
        pool.engine("beta").lag_s = 0.3
        claims = [
            asyncio.ensure_future(send_one_heartbeat(pool, "beta", token)) for token in tokens
        ]
        await pool.until(lambda: _is_committed(pool, HandOver), "the first moves", within_s=2.0)
        pool.crash("beta")
        await pool.advance(0.2)
        pool.log.compact()
        await pool.until(lambda: _is_committed(pool, HandOver), "the second moves", within_s=2.0)
        await pool.advance(0.1)
        assert allocated(pool, "alpha") == {"alpha": 2, "beta": 4}
        pool.start("beta")
        await pool.until(lambda: pool.server("beta").lease.is_valid(), "beta is up")
        for claim in claims:
            claim.cancel()
        assert isinstance(await expect_denial(pool, "beta"), Problem)


async def _late_handover_at_old_server():
    async with _make_pool() as pool:
        await pool.install({"cad": SEATS})
        token = await must_checkout(pool, "gamma", 2)
        pool.log.fate = fate_of(HandOver, late(0.3))
        claim = asyncio.ensure_future(send_one_heartbeat(pool, "beta", token))
        gamma = pool.server("gamma")
        await pool.until(
            lambda: _has_departing_checkout(gamma), "the handover has started", within_s=1.0
        )
        pool.engine("gamma").lag_s = 1.8
        await pool.until(
            lambda: _is_committed(pool, HandOver), "the handover is committed", within_s=1.0
        )
        others = asyncio.ensure_future(
            pool.checkout("alpha", CheckoutRequest("cad", SEATS, wait=3 * TTL_S))
        )
        valid_until_s = 0.0
        for _ in range(16):
            if (await send_one_heartbeat(pool, "gamma", token)).status == "renewed":
                valid_until_s = pool.now() + TTL_S
            await pool.advance(0.1)
        claim.cancel()
        _, answer = await others
        assert isinstance(answer, Authorization)
        assert pool.now() >= valid_until_s, f"{valid_until_s - pool.now():.1f} s too early"


async def _old_token():
    async with _make_pool() as pool:
        await pool.install({"cad": SEATS})
        for name in ("alpha", "beta"):
            await must_checkout(pool, name, 2)
        first, second = await must_checkout(pool, "gamma"), await must_checkout(pool, "gamma")
        # The response to the first client is lost. A new leader does not know when the checkout
        # moved.
        assert (await send_one_heartbeat(pool, "beta", first)).status == "adopted"
        await pool.advance(0.5)
        pool.log.elect("beta")
        await pool.advance(0.5)
        pool.crash("gamma")
        await _wait_until_gamma_is_down(pool)
        assert (await heartbeat_and_confirm(pool, "alpha", first)).status == "adopted"
        assert (await heartbeat_and_confirm(pool, "beta", second)).status == "adopted"
        await pool.advance(0.5)
        assert allocated(pool) == {"alpha": 3, "beta": 3}


async def _late_reclaim():
    async with _make_pool() as pool:
        await pool.install({"cad": SEATS})
        wanders = await must_checkout(pool, "alpha", 2)
        adopted, stays = await must_checkout(pool, "gamma"), await must_checkout(pool, "gamma")
        pool.crash("gamma")
        await _wait_until_gamma_is_down(pool)
        tokens = [
            (await heartbeat_and_confirm(pool, "beta", token)).token for token in (adopted, wanders)
        ]
        pool.log.fate = fate_of(Reclaim, late(6.0))
        while not _is_committed(pool, ForgetMoves):
            assert pool.now() < 3 * TTL_S, "nothing is forgotten"
            for token in tokens:
                assert (await send_one_heartbeat(pool, "beta", token or "")).status == "renewed"
            await pool.advance(1.0)
        await pool.advance(0.1)
        assert not _is_committed(pool, Reclaim)
        # After compaction, gamma cannot learn from the log which checkouts were adopted.
        pool.log.compact()
        gamma = pool.start("gamma")
        await pool.until(lambda: gamma.status() == "serving", "gamma is back", within_s=3.0)
        # gamma may take the checkout back. Its allocation must cover every checkout in its ledger.
        assert (await send_one_heartbeat(pool, "gamma", tokens[0] or "")).status == "adopted"
        assert (await send_one_heartbeat(pool, "gamma", stays)).status == "renewed"
        await pool.advance(0.2)
        in_use = gamma.grants.ledger.in_use["cad"]
        assert in_use <= allocated(pool)["gamma"], f"{in_use} in use of {allocated(pool)}"


def _has_departing_checkout(server: LicenseServer) -> bool:
    """Return whether one of the server's checkouts is being handed over."""
    record = server.grants.ledger
    return any(record.is_being_handed_over(authorization.id) for authorization in record)


async def _wait_until_gamma_is_down(pool: InProcessPool):
    alpha = pool.server("alpha")
    await pool.until(lambda: alpha.state.servers["gamma"].down_index > 0, "gamma is down")


async def _confirm_elsewhere(pool: InProcessPool, server: str, token: str) -> HeartbeatResult:
    """Send a heartbeat to a server that did not issue the token, then send the requested
    confirmation.
    """
    asked = await send_one_heartbeat(pool, server, token)
    answer = await pool.heartbeat(server, token, confirm={asked.id: asked.down_index or 0})
    assert not isinstance(answer, Problem)
    return answer[0]


def _is_committed(pool: InProcessPool, kind: type[Command]) -> bool:
    """Return whether the log contains a command of type `kind` after the snapshot."""
    entries = (pool.log.entry(index) for index in range(pool.log.base[0] + 1, pool.log.index + 1))
    return any(_contains_command(entry, kind) for entry in entries if entry is not None)


def _contains_command(entry: bytes, kind: type[Command]) -> bool:
    return any(isinstance(unwrap_audited(c), kind) for c in decode_entry(entry).commands)


def resumed_machine_does_not_grant_reclaimed_seats():
    """A suspended server wakes up without a network. Its lease has expired, whatever PySyncObj's
    clock says.
    """

    async def program():
        async with InProcessPool(
            3, lease_s=LEASE_S, ttl_s=TTL_S, drift=DRIFT, raft=True, seed=1
        ) as pool:
            await pool.install({"cad": SEATS})
            pool.suspend("gamma")
            others = ("alpha", "beta")
            await pool.until(
                lambda: pool.server("beta").state.servers["gamma"].reclaimed, "gamma is reclaimed"
            )
            held = 0
            while isinstance(await _checkout_at_any(pool, others), Authorization):
                held += 1
            pool.log.isolate("gamma")
            pool.resume("gamma")
            while isinstance(await _checkout_at_any(pool, ("gamma",)), Authorization):
                held += 1
            assert held == SEATS

    run_virtual(program())


def seat_renewed_at_the_end_of_a_lease_is_not_reclaimed_early():
    """A server that is cut off renews a seat until its lease expires. The client may use that seat
    for another `ttl`.
    """

    async def program():
        async with InProcessPool(
            3, lease_s=LEASE_S, ttl_s=TTL_S, drift=DRIFT, raft=True, seed=1
        ) as pool:
            await pool.install({"cad": SEATS})
            token = await must_checkout(pool, "gamma")
            pool.log.isolate("gamma")
            now = asyncio.get_running_loop().time
            while True:
                sent_s = now()
                results = await pool.heartbeat("gamma", token)
                if isinstance(results, Problem) or results[0].status != "renewed":
                    break
                valid_until_s = sent_s + TTL_S
                await pool.advance(0.05)
            await must_checkout(pool, "alpha", SEATS, wait=20.0)
            assert now() >= valid_until_s, "the client's seat was granted a second time"

    run_virtual(program())


async def _checkout_at_any(pool: InProcessPool, names: tuple[str, ...]) -> Authorization | Problem:
    """Request a seat from each server in turn. Return the first grant, or else the last denial."""
    for name in names:
        _, answer = await pool.checkout(name, CheckoutRequest("cad", wait=2.0))
        if isinstance(answer, Authorization):
            break
    return answer


def rebooted_server_keeps_the_seats_of_its_lost_ledger():
    """A client's next heartbeat is late, and another client wants its seats meanwhile."""

    async def program():
        async with make_failover_pool() as pool:
            await pool.install({"cad": SEATS})
            relied_on_s = pool.now() + TTL_S
            await must_checkout(pool, "gamma", SEATS)
            pool.crash("gamma")
            pool.start("gamma", reboot=True)
            await expect_denial(pool, "alpha", wait=relied_on_s - pool.now())
            await must_checkout(pool, "alpha", SEATS, wait=TTL_S)

    run_virtual(program())
