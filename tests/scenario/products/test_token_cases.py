"""A pool of three gives the answers of the token cases and of the reference model.

The clients are real, and each step goes to the next server. Servers are killed between steps.
"""

import random
from contextlib import aclosing, asynccontextmanager

import pytest
from support.tokens.token_cases import CASES, CaseRunner, generate_case
from support.tokens.token_model import ReferencePool, sign_license, units_in_use
from support.virtual.scenario_helpers import has_recovered
from support.virtual.virtual_balancer import VirtualBalancer

from licraft.schema.problems import Problem
from licraft.testing import InProcessPool, run_virtual

pytestmark = pytest.mark.gate

TTL_S = 12.0
soak = pytest.mark.soak


class HealthCheckingBalancer(VirtualBalancer):
    """Sends requests only to servers that are running."""

    def choose_server(self):
        name = super().choose_server()
        return name if name in self.pool.running else self.choose_server()


@asynccontextmanager
async def start_case(case, first_server=0, *, is_sticky=True):
    """Yield a new pool and a runner. Unless `is_sticky`, heartbeats also go to any server."""
    random.seed(0)  # for the clients' jitter
    async with InProcessPool(3, ttl_s=TTL_S, tick_s=0.25) as pool:
        text = sign_license(case.codes, pool.key, 1)
        answer = await pool.server("alpha").admin.change_handlers.install_license(text)
        assert not isinstance(answer, Problem), answer
        await pool.advance(0.5)
        front = HealthCheckingBalancer(pool, tcp=is_sticky)

        def connect(number, **who):
            front.route = [pool.running[number % len(pool.running)]]
            return front.client(**who)

        async with aclosing(CaseRunner(case, connect, first_server)) as runner:
            yield pool, runner


async def stay_down(pool, runner, victim):
    """Go on when the other servers may use the dead server's units."""
    await pool.until(lambda: pool.server(pool.running[0]).state.servers[victim].reclaimed)


async def restart(pool, runner, victim):
    """Go on when the server is back, with its ledger."""
    pool.start(victim)
    await pool.until(pool.serving)


async def reboot(pool, runner, victim):
    """Go on when the server has recovered from losing its ledger."""
    (pool.data_dir(victim) / "record.log").unlink()
    pool.start(victim, reboot=True)
    await pool.until(lambda: has_recovered(pool))


async def go_on_at_once(pool, runner, victim):
    """Go on during the failover. A checkout may have to wait for the dead server's units."""
    runner.wait_s = 4 * TTL_S


async def play(case, first_server=0, *, is_sticky=True):
    async with start_case(case, first_server, is_sticky=is_sticky) as (_, runner):
        await runner.play()
        await runner.finish()


async def play_with_a_kill(case, position, victim, aftermath):
    async with start_case(case, is_sticky=position % 2 == 0) as (pool, runner):
        await runner.play(position)
        pool.crash(pool.names[victim])
        await aftermath(pool, runner, pool.names[victim])
        try:
            await runner.play()
            await runner.finish()
        except AssertionError as failure:
            failure.add_note(f"{pool.names[victim]} was killed after step {position}")
            raise


def has_alternatives(case):
    return len({code.feature for code in case.codes}) < len(case.codes)


@pytest.mark.parametrize("case", CASES, ids=str)
def test_the_reference_model_gives_the_answers_of_a_case(case):
    model = ReferencePool(case.codes)
    for step in case.steps:
        if step.kind == "in use":
            assert units_in_use(model.uses)[step.feature] == step.count, step
        elif step.kind == "releases":
            model.checkin(step.user, step.host, step.feature)
        else:
            use = model.checkout(step.user, step.host, step.feature, step.count)
            assert (use is not None) == (step.kind == "granted"), step


@pytest.mark.parametrize("case", CASES, ids=str)
def test_a_case_passes_with_requests_spread_over_the_servers(case):
    for first_server in range(3):
        run_virtual(play(case, first_server))


@pytest.mark.sweep
@pytest.mark.parametrize("shift", [0, pytest.param(1, marks=soak), pytest.param(2, marks=soak)])
@pytest.mark.parametrize("case", CASES, ids=str)
def test_a_case_passes_with_a_server_killed_between_any_two_steps(case, shift):
    """With a `shift` of 0, the victim is the server that has handled the last step."""
    for position in range(1, len(case.steps)):
        run_virtual(play_with_a_kill(case, position, (position + shift) % 3, stay_down))


@pytest.mark.parametrize("is_exhaustive", [False, pytest.param(True, marks=soak)])
@pytest.mark.parametrize("aftermath", [restart, reboot, go_on_at_once])
def test_the_cases_pass_whatever_follows_the_kill(aftermath, is_exhaustive):
    for number, case in enumerate(CASES):
        # A waiting request takes a later alternative if the first one's seats are out of reach.
        if aftermath is go_on_at_once and has_alternatives(case):
            continue
        kills = [(at, victim) for at in range(1, len(case.steps)) for victim in range(3)]
        for position, victim in kills if is_exhaustive else [(len(case.steps) // 2, number % 3)]:
            run_virtual(play_with_a_kill(case, position, victim, aftermath))


@pytest.mark.parametrize("seeds", [range(12), pytest.param(range(12, 300), marks=soak)], ids=str)
def test_a_pool_agrees_with_the_reference_model(seeds):
    for seed in seeds:
        run_virtual(play(generate_case(seed), is_sticky=seed % 2 == 0))


# In seed 95, a program joins a group that its server has not heard of yet.
@pytest.mark.parametrize(
    "seeds", [range(6), (95,), pytest.param(range(6, 150), marks=soak)], ids=str
)
def test_a_pool_agrees_with_the_reference_model_after_a_kill(seeds):
    for seed in seeds:
        rng, case = random.Random(seed), generate_case(1000 + seed)
        aftermath = rng.choice((stay_down, restart, reboot))
        run_virtual(play_with_a_kill(case, rng.randrange(5, 25), rng.randrange(3), aftermath))
