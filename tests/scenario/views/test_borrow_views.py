"""What `GET /v1/features/F` shows of borrows, at every server (B3, B13 to B15)."""

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec
from support.virtual.scenario_helpers import allocated, must_checkout, send_one_heartbeat

from licraft.core.client_identity import ClientIdentity
from licraft.core.codec import decode_entry
from licraft.core.log.commands import Release
from licraft.schema.checkouts import CheckoutRequest
from licraft.testing import COMMITTED, Fate, InProcessPool, late

LEASE_S, TTL_S = 3.0, 12.0
ANN = ClientIdentity("c-17", "ann", "ws12", 4711, "cad.exe")


def a_pool(servers: int) -> InProcessPool:
    return InProcessPool(servers, lease_s=LEASE_S, ttl_s=TTL_S, drift=0.01, threshold=1.0)


def borrowing_view(pool: InProcessPool) -> dict[str, Any]:
    """Return the feature's `borrowing` field. Assert that all servers agree on it, except for
    `sources`.
    """
    shown = [
        msgspec.to_builtins(pool.server(name).admin.views.get_feature("cad"))["borrowing"]
        for name in pool.running
    ]
    borrowing = shown[0]
    assert all(other | {"sources": borrowing["sources"]} == borrowing for other in shown)
    assert borrowing["pending"] == len(borrowing["open"])
    return borrowing


def open_borrow(pool: InProcessPool) -> dict[str, Any]:
    (borrow,) = borrowing_view(pool)["open"]
    assert isinstance(borrow, dict)
    return borrow


def delay_releases(after_s: float) -> Callable[[str, bytes], Fate]:
    """Return a `SharedLog.fate` callback that delays the commit of Release commands by
    `after_s`.
    """

    def choose(server: str, command: bytes) -> Fate:
        gives = any(isinstance(c, Release) for c in decode_entry(command).commands)
        return late(after_s) if gives else COMMITTED

    return choose


async def test_failover_borrow_is_shown_soliciting_the_leader_and_then_the_other_servers():
    """B14, B15: between those two steps, it takes the free pool and the reclaimed seats
    immediately.
    """

    async with a_pool(4) as pool:
        await pool.install({"cad": 12}, distribution={"cad": "alpha:2^gamma:4^delta:3"})
        parts = {"alpha": 2, "gamma": 4, "delta": 3, "free": 3}
        assert allocated(pool) == parts
        pool.crash("gamma")
        gamma = pool.server("alpha").state.servers["gamma"]
        await pool.until(lambda: gamma.reclaimed, "gamma is reclaimed")
        nothing = {"leader": 0, "free": 0, "down": 0, "others": 0}
        unbounded = dict.fromkeys(("threshold", "floor", "cap"))
        idle = {"enabled": True, "pending": 0, "open": [], "sources": nothing}
        assert borrowing_view(pool) == idle | unbounded
        pool.log.fate = delay_releases(0.3)
        # Ten seats that gamma had granted, once.
        token = pool.server("beta").grants.token_issuer.issue("A", "cad", 10, "gamma", 1, ANN)
        moves = asyncio.ensure_future(send_one_heartbeat(pool, "beta", token))
        await pool.advance(0.15)
        borrow = {
            "id": "beta:1:1",
            "server": "beta",
            "reason": "failover",
            "want": 10,
            "need": 10,
            "source": "leader",
            "asked": [],
            "got": {},
        }
        assert open_borrow(pool) == borrow
        assert allocated(pool) == parts
        await pool.advance(0.3)
        asks_others = borrow | {"want": 1, "need": 1, "source": "others", "asked": ["delta"]}
        got = {"leader": 2, "free": 3, "down": 4}
        assert open_borrow(pool) == asks_others | {"got": got}
        assert list(open_borrow(pool)["got"]) == list(got)
        assert allocated(pool) == {"beta": 9, "delta": 3}
        assert (await moves).status == "converted"
        await pool.advance(0.1)
        assert allocated(pool) == {"beta": 10, "delta": 2}
        assert borrowing_view(pool)["open"] == []
        borrower = msgspec.to_builtins(pool.server("beta").admin.views.get_feature("cad"))
        assert borrower["borrowing"]["sources"] == got | {"others": 1}
        assert borrowing_view(pool)["sources"] == nothing  # The leader's own.


async def test_pending_borrows_are_listed_in_the_order_in_which_they_are_served():
    async with a_pool(3) as pool:
        await pool.install({"cad": 6})
        tokens = {name: await must_checkout(pool, name, 2) for name in pool.names}
        waits = {}
        for name, count in (("gamma", 1), ("alpha", 2), ("beta", 2)):
            waits[name] = asyncio.ensure_future(
                pool.checkout(name, CheckoutRequest("cad", count, wait=30.0))
            )
            await pool.advance(1.0)
        shown = borrowing_view(pool)["open"]
        assert [(b["server"], b["need"], b["source"]) for b in shown] == [
            ("gamma", 1, None),
            ("alpha", 2, None),
            ("beta", 2, None),
        ]
        assert {b["reason"] for b in shown} == {"request"}
        assert sorted(shown[1]["asked"]) == ["beta", "gamma"]
        await pool.checkin("beta", tokens["beta"])
        assert (await waits["gamma"])[0] == 201
        await pool.advance(0.2)
        assert [(b["server"], b["need"]) for b in borrowing_view(pool)["open"]] == [
            ("alpha", 1),
            ("beta", 2),
        ]
        for name in ("alpha", "beta"):
            waits[name].cancel()
