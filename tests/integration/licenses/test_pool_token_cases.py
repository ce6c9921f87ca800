"""The token cases pass on three server processes with real clients, also if a server is killed.

Each copy of a case has its own features. All copies therefore run in one pool at the same time, and
one kill hits each of them at another step.
"""

import asyncio
from contextlib import AsyncExitStack, aclosing

import pytest
from support.real.processes import POOL
from support.tokens.token_cases import CASES, CaseRunner
from support.tokens.token_model import Code, sign_license

from licraft.client import AsyncClient

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.real_time

LEASE_S, TTL_S = 1.5, 15.0
PARALLEL_CASES = 4
PROBE = Code("probe", 3)
MIDDLES = [(case, len(case.steps) // 2) for case in CASES]
ALL_POSITIONS = [(case, at) for case in CASES for at in range(1, len(case.steps))]


async def run_all(coroutines):
    """Run a few coroutines at a time, so that the load alone does not make servers miss a lease."""
    slots = asyncio.Semaphore(PARALLEL_CASES)

    async def run(coroutine):
        async with slots:
            await coroutine

    for result in await asyncio.gather(*map(run, coroutines), return_exceptions=True):
        if result is not None:
            raise result


def install(pool, cases):
    codes = [PROBE, *(code for case in cases for code in case.codes)]
    text = sign_license(codes, pool.vendor, 1, POOL)
    answer = pool.ask(pool.names[0], "PUT", "/v1/license", content=text.encode())
    assert answer.status == 200, answer
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/license")["sequence"], 30, "the license")


async def wait_until_reclaimed(pool):
    """Wait until the other servers may use a dead server's seats, of any feature."""
    async with AsyncClient(list(pool.urls.values()), pool.client) as client:
        await client.checkout(PROBE.feature, PROBE.count, wait=120)


@pytest.mark.parametrize(
    ("copies", "victim"),
    [
        pytest.param(MIDDLES, "", id="no kill"),
        pytest.param(MIDDLES, "alpha", id="alpha in the middle", marks=pytest.mark.gate),
        *(
            pytest.param(ALL_POSITIONS, name, id=f"{name} at every step", marks=pytest.mark.soak)
            for name in ("alpha", "beta", "gamma")
        ),
    ],
)
async def test_all_cases_pass_with_requests_spread_over_the_servers(make_pool, copies, victim):
    pool = make_pool(lease_s=LEASE_S, ttl_s=TTL_S)
    cases = [case.renamed(f"case{number}-") for number, (case, _) in enumerate(copies)]
    install(pool, cases)

    def connect(number, **who):
        urls = list(pool.urls.values())
        return AsyncClient(urls[number % 3 :] + urls[: number % 3], pool.client, **who)

    async with AsyncExitStack() as stack:
        runners = [
            await stack.enter_async_context(aclosing(CaseRunner(case, connect))) for case in cases
        ]
        await run_all(runner.play(at) for runner, (_, at) in zip(runners, copies, strict=True))
        assert {seat.server for runner in runners for seat in runner.seats} == set(pool.names)
        if victim:
            pool.kill(victim)
            await wait_until_reclaimed(pool)
        await run_all(runner.play() for runner in runners)
        await run_all(runner.finish() for runner in runners)
