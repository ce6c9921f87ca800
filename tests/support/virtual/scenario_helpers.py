"""Shorthands for client requests in scenario tests. They all use the feature `cad`."""

import asyncio
from collections.abc import Callable, Sequence

from licraft.core.codec import decode_entry
from licraft.core.log.commands import Command
from licraft.schema.checkouts import (
    Authorization,
    CheckoutRequest,
    HeartbeatRequest,
    HeartbeatResult,
)
from licraft.schema.problems import Problem
from licraft.testing import COMMITTED, Fate, InProcessPool


async def must_checkout(pool: InProcessPool, server: str, count: int = 1, wait: float = 0.0) -> str:
    """Check out seats, assert that the checkout is granted, and return its token."""
    status, answer = await pool.checkout(server, CheckoutRequest("cad", count, wait))
    assert isinstance(answer, Authorization), answer
    assert status == 201
    return answer.token


async def expect_denial(
    pool: InProcessPool, server: str, count: int = 1, wait: float = 0.0
) -> Problem:
    """Request seats, assert that the request is denied, and return the error response."""
    _, answer = await pool.checkout(server, CheckoutRequest("cad", count, wait))
    assert isinstance(answer, Problem), answer
    return answer


async def send_one_heartbeat(pool: InProcessPool, server: str, token: str) -> HeartbeatResult:
    """Send a heartbeat for one token, assert that the request is accepted, and return the
    result.
    """
    answer = await pool.heartbeat(server, token)
    assert not isinstance(answer, Problem), answer
    (result,) = answer
    return result


async def report_idle_times(
    pool: InProcessPool, server: str, tokens: Sequence[str], idle_s: Sequence[float]
) -> list[HeartbeatResult]:
    """Send a heartbeat that says for how long each checkout has been idle."""
    response = pool.server(server).heartbeat(HeartbeatRequest(list(tokens), idle=list(idle_s)))
    _, answer = response if isinstance(response, tuple) else await response
    assert not isinstance(answer, Problem), answer
    return answer.results


async def heartbeat_and_confirm(pool: InProcessPool, server: str, token: str) -> HeartbeatResult:
    """Send a heartbeat, and confirm the checkout if the server requests that, as a live client
    does.
    """
    result = await send_one_heartbeat(pool, server, token)
    if result.status != "confirm" or result.down_index is None:
        return result
    answer = await pool.heartbeat(server, token, confirm={result.id: result.down_index})
    assert not isinstance(answer, Problem), answer
    return answer[0]


def is_recovering(pool: InProcessPool, name: str) -> bool:
    """Return whether a server answers clients, but has lost its ledger."""
    server = pool.server(name)
    return server.lease.is_valid() and server.lease.recovery_remaining_s() > 0


def has_recovered(pool: InProcessPool) -> bool:
    """Return whether every running server grants seats, and keeps none for a lost ledger."""
    return pool.serving() and not any(pool.server(n).grants.is_recovering for n in pool.running)


def allocated(pool: InProcessPool, at: str = "") -> dict[str, int]:
    """Return the nonzero seat allocations according to server `at`. The key `free` is the free
    pool.
    """
    table = pool.server(at or pool.running[0]).state.table.features["cad"]
    parts = {"free": table.free, **table.allocations}
    return {holder: count for holder, count in parts.items() if count}


def list_committed(pool: InProcessPool, kind: type[Command], after: int) -> list[Command]:
    """Return the commands of type `kind` that were committed after the log index `after`."""
    entries = (pool.log.entry(index) for index in range(after + 1, pool.log.index + 1))
    commands = [c for e in entries if e is not None for c in decode_entry(e).commands]
    return [command for command in commands if isinstance(command, kind)]


def count_committed(pool: InProcessPool, kind: type[Command], after: int) -> int:
    return len(list_committed(pool, kind, after))


def fate_of(kind: type[Command], fate: Fate) -> Callable[[str, bytes], Fate]:
    """Return a `SharedLog.fate` callback that applies `fate` to entries with a command of type
    `kind`.

    All other entries are committed normally.
    """

    def choose(server: str, command: bytes) -> Fate:
        found = any(isinstance(c, kind) for c in decode_entry(command).commands)
        return fate if found else COMMITTED

    return choose


def slow_threads(monkeypatch, takes_s: float):
    """Make work in executor threads take `takes_s` of virtual time, instead of finishing
    immediately.
    """
    loop = asyncio.get_running_loop()
    do = loop.run_in_executor

    def do_slowly(executor, work, *given):
        done = loop.create_future()
        loop.call_later(takes_s, lambda: do(None, work, *given).add_done_callback(pass_on))

        def pass_on(result):
            if not done.cancelled():
                fault = result.exception()
                done.set_result(result.result()) if fault is None else done.set_exception(fault)

        return done

    monkeypatch.setattr(loop, "run_in_executor", do_slowly)
