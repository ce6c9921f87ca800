"""A heartbeat for many checkouts waits for all of them concurrently, and loses no result."""

import asyncio
import gc
import logging
import warnings
from collections.abc import Awaitable, Callable, Coroutine
from types import SimpleNamespace
from typing import Any

import pytest

from licraft.errors import InvariantBroken
from licraft.schema.checkouts import HeartbeatAnswer, HeartbeatRequest, HeartbeatResult
from licraft.server.checkout.heartbeat import HeartbeatCheckinHandler, HeartbeatsResult
from licraft.testing import run_virtual

Fate = Callable[[], Coroutine[Any, Any, HeartbeatResult]]

pytestmark = pytest.mark.plain


class Bench:
    """The heartbeat handler of a server with an empty ledger; `fates` gives each token's
    outcome.
    """

    def __init__(self, fates: dict[str, Fate | HeartbeatResult]):
        self.fates = fates
        self.ended: list[str] = []
        grants = SimpleNamespace(
            ledger=SimpleNamespace(find_by_token=lambda token: None),
            renew=None,
            token_issuer=SimpleNamespace(verify=lambda token: SimpleNamespace(id=f"id of {token}")),
        )
        answers = SimpleNamespace(
            site=None,
            check_can_serve=lambda: None,
            build_heartbeat_response=lambda results, version, proof: HeartbeatAnswer(results),
        )
        parts = {
            "replicated": SimpleNamespace(state=SimpleNamespace(ttl_s=60.0)),
            "grants": grants,
            "responses": answers,
            "seat_modes": SimpleNamespace(
                sharing=SimpleNamespace(sharers={}, rosters=SimpleNamespace(by_token={})),
                idle_timeouts=SimpleNamespace(reports={}, is_announcing=False),
                ends=SimpleNamespace(by_id={}),
            ),
            "terminator": SimpleNamespace(is_needed=False),
            "failover": SimpleNamespace(heartbeat=self._heartbeat),
        }
        rest = dict.fromkeys(
            (
                "server",
                "checkin_processor",
                "proof_issuer",
                "quota_claimer",
                "excess_terminator",
                "expiry",
                "duplicates",
                "adoption_reverser",
            )
        )
        self.calls = HeartbeatCheckinHandler(**parts | rest)

    def _heartbeat(
        self, fields, heartbeat, confirm
    ) -> HeartbeatResult | Awaitable[HeartbeatResult]:
        token = heartbeat.token
        fate = self.fates[token]
        return fate if isinstance(fate, HeartbeatResult) else self._noting(token, fate)

    async def _noting(self, token: str, fate: Fate) -> HeartbeatResult:
        try:
            return await fate()
        finally:
            self.ended.append(token)

    def beat(self) -> Awaitable[HeartbeatsResult]:
        """Send a heartbeat for every token, which must have to wait."""
        answer = self.calls.heartbeat(HeartbeatRequest(tokens=list(self.fates)))
        assert not isinstance(answer, tuple)
        return answer


def after(delay_s: float, id: str) -> Fate:
    async def fate() -> HeartbeatResult:
        await asyncio.sleep(delay_s)
        return HeartbeatResult(id, "adopted", 60.0)

    return fate


def failing(error: BaseException) -> Fate:
    async def fate() -> HeartbeatResult:
        await asyncio.sleep(0)
        raise error

    return fate


async def results(answer: Awaitable[HeartbeatsResult]) -> list[HeartbeatResult]:
    status, body = await answer
    assert status == 200
    assert isinstance(body, HeartbeatAnswer)
    return list(body.results)


async def test_batch_takes_as_long_as_its_slowest_token_and_preserves_order():
    loop = asyncio.get_running_loop()
    now = HeartbeatResult("now", "renewed", 60.0)
    delays = {f"t{n}": float(n * 7 % 10) for n in range(1, 10)}
    bench = Bench({"at once": now} | {t: after(d, t) for t, d in delays.items()})
    began_s = loop.time()
    found = await results(bench.beat())
    assert loop.time() - began_s == pytest.approx(max(delays.values()))
    assert [result.id for result in found] == ["now", *delays]
    assert bench.ended == sorted(delays, key=delays.__getitem__)


@pytest.mark.parametrize("error", [RuntimeError("a fault"), asyncio.CancelledError()])
async def test_a_failure_does_not_lose_the_other_results(error, caplog):
    fates = {"a": after(2.0, "a"), "b": failing(error), "c": after(1.0, "c")}
    with caplog.at_level(logging.ERROR):
        first, second, third = await results(Bench(dict(fates)).beat())
    assert (first.id, first.status) == ("a", "adopted")
    assert (second.id, second.status, second.retry_after) == ("id of b", "pending", 1.0)
    assert (third.id, third.status) == ("c", "adopted")
    assert ("a fault" in caplog.text) == isinstance(error, RuntimeError)


async def test_a_broken_invariant_is_raised():
    bench = Bench({"a": after(2.0, "a"), "b": failing(InvariantBroken("41 of 40"))})
    with pytest.raises(InvariantBroken):
        await bench.beat()


@pytest.mark.parametrize("turns", [0, 1, 5])
def test_a_cancelled_caller_leaves_nothing_waiting(turns):
    async def ask(bench: Bench) -> HeartbeatsResult:
        return await bench.beat()

    async def program():
        bench = Bench({name: after(60.0, name) for name in "abc"})
        asking = asyncio.ensure_future(ask(bench))
        await asyncio.sleep(0)
        for _ in range(turns):
            await asyncio.sleep(0)
        asking.cancel()
        await asyncio.wait([asking])
        await asyncio.sleep(0.1)
        assert asking.cancelled()
        assert asyncio.all_tasks() == {asyncio.current_task()}
        assert turns < 2 or sorted(bench.ended) == ["a", "b", "c"]

    with warnings.catch_warnings():
        warnings.simplefilter("error")
        run_virtual(program())
        gc.collect()


def test_unawaited_response_leaks_no_coroutine(recwarn):
    async def program():
        bench = Bench({"a": after(1.0, "a"), "b": after(2.0, "b")})
        bench.beat()
        await asyncio.sleep(3.0)
        assert bench.ended == ["a", "b"]

    run_virtual(program())
    gc.collect()
    # Other tests may leave garbage of their own.
    assert [str(w.message) for w in recwarn if issubclass(w.category, RuntimeWarning)] == []
