"""A state machine for clients of several product versions, while servers, licenses, dates and
policies change.

Complete license servers run in one process, in virtual time. A reference model lists each holder
and its version. At each grant, it must be possible to assign every holder a seat of a licensed
version that covers it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from itertools import count
from typing import Any

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule
from simulation.mutants.mutation import Mutation
from support.runner.mutants import assert_killed
from support.runner.profiles import examples
from support.state.pools import NAMES, TODAY

from licraft.core.rules import checkout_moves
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.quota import QuotaState
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate
from licraft.licensing.license_file import write_license_file
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.server.checkout.acquisition.wait_evaluator import WaitEvaluator
from licraft.server.seats.grants import GrantManager
from licraft.testing import InProcessPool
from licraft.testing.loop import VirtualLoop

KEY = generate()
ALL = 9999
"""Stands for a code without a version. 0 stands for a client without a version."""
TTL_S = 60.0
DAY_S = 86_400.0
POLICY = "number: {}\nrules:\n- limit: cad\n  for: everyone\n  each: 50\n"

License = dict[int, int]
LICENSES: tuple[License, ...] = (
    {2025: 3, 2026: 2},
    {2025: 3, 2026: 1},
    {2025: 2, 2026: 1, 2027: 2},
    {2026: 2},
    {2025: 4},
    {2026: 2, ALL: 1},
    {2027: 3},
)
servers = st.sampled_from(NAMES)
versions = st.sampled_from([0, 2025, 2026, 2026, 2027, 2027])


@dataclass
class Program:
    """A client that has relied on a seat since its last response."""

    id: str
    version: int
    server: str
    token: str
    sent_s: float


class VersionMachine(RuleBasedStateMachine):
    """A pool of three, its license, and the programs that have seats."""

    def __init__(self):
        super().__init__()
        self.loop = VirtualLoop()
        self.runner = asyncio.Runner(loop_factory=lambda: self.loop)
        self.pool = InProcessPool(key=KEY, wall_believed_after_s=0.0, tick_s=0.2)
        self.programs: list[Program] = []
        self.waiting: list[asyncio.Task[None]] = []
        self.licenses: list[License] = []
        """The one that counts; two while another is installed."""
        self.expiring: License = {}
        self.day = 0
        self.policy = 0
        self.ids = count(1)

    def run(self, work: Coroutine[Any, Any, None]):
        self.runner.run(work)
        if self.loop.faults:
            raise self.loop.faults[0]
        for task in self.waiting:
            if task.done() and not task.cancelled():
                task.result()

    @initialize(licensed=st.sampled_from(LICENSES))
    def begin(self, licensed):
        async def enter():
            await self.pool.__aenter__()
            await self.change(licensed, {})

        self.run(enter())

    def teardown(self):
        async def leave():
            for task in self.waiting:
                task.cancel()
            await self.pool.__aexit__(None, None, None)

        self.runner.run(leave())
        self.runner.close()

    # -- who has seats ------------------------------------------------------------------------

    def relying(self) -> list[Program]:
        now_s = self.loop.time()
        return [program for program in self.programs if now_s < program.sent_s + TTL_S]

    def granted(self, version: int):
        """Check that a grant for this version is allowed now."""
        held = [program.version for program in self.relying()]
        assert any(has_room(license, held, version) for license in self.licenses), (
            self.licenses,
            sorted(held),
            version,
        )

    async def ask(self, server: str, version: int, wait: float = 0.0, id: str = "") -> bool:
        id = id or f"p{next(self.ids)}"
        request = CheckoutRequest(
            "cad",
            version=str(version) if version else None,
            id=id,
            wait=wait,
            client=ClientInfo(id=id, user="ann"),
        )
        sent_s = self.loop.time()
        try:
            async with asyncio.timeout(wait + 10):
                _, answer = await self.pool.checkout(server, request)
        except (KeyError, TimeoutError):
            return False  # The server has crashed.
        if not isinstance(answer, Authorization) or server not in self.pool.running:
            return False
        self.programs = [program for program in self.programs if program.id != id]
        self.programs.append(Program(id, version, server, answer.token, sent_s))
        self.granted(version)
        return True

    @rule(server=servers, version=versions)
    def take(self, server, version):
        if server in self.pool.running:
            self.run(self.once(self.ask(server, version)))

    @rule(version=versions, programs=st.integers(2, 6))
    def rush(self, version, programs):
        """Many clients request seats at once, at all servers."""

        async def ask_all():
            names = (self.pool.running * programs)[:programs]
            await asyncio.gather(*(self.ask(name, version) for name in names))

        self.run(ask_all())

    @rule(version=versions)
    def repeat(self, version):
        """A request is answered too late, and is repeated elsewhere; the first seat goes back."""

        async def ask_twice():
            first, second = self.pool.running[:2]
            id = f"p{next(self.ids)}"
            if await self.ask(first, version, id=id):
                (old,) = (program for program in self.programs if program.id == id)
                await self.ask(second, version, id=id)
                if all(program is not old for program in self.programs):
                    await self.pool.checkin(first, old.token)

        self.run(ask_twice())

    @rule(server=servers, version=versions)
    def wait_for(self, server, version):
        async def begin():
            self.waiting.append(self.loop.create_task(self.once(self.ask(server, version, 30.0))))

        if server in self.pool.running:
            self.run(begin())

    async def once(self, work: Coroutine[Any, Any, bool]):
        await work

    @precondition(lambda self: self.programs)
    @rule(which=st.integers(0, 99))
    def give_back(self, which):
        program = self.programs.pop(which % len(self.programs))
        if program.server in self.pool.running:
            self.run(self.once(self.pool.checkin(program.server, program.token)))

    @rule()
    def heartbeats(self):
        """All who rely on their seats send one, to another server if theirs has crashed."""

        async def beat():
            for program in self.relying():
                await self.keep(program)

        self.run(beat())

    async def keep(self, program: Program):
        running = self.pool.running
        server = program.server if program.server in running else running[0]
        confirm: dict[str, int] = {}
        for _ in range(2):
            sent_s = self.loop.time()
            answer = await self.pool.heartbeat(server, program.token, confirm=confirm)
            if not isinstance(answer, list):
                return
            (result,) = answer
            if result.status != "confirm" or sent_s >= program.sent_s + TTL_S:
                break
            confirm = {result.id: result.down_index or 0}
        if result.status == "lost":
            self.programs = [one for one in self.programs if one is not program]
        elif result.status in ("renewed", "adopted", "converted"):
            self.programs = [one for one in self.programs if one is not program]
            token = result.token or program.token
            self.programs.append(replace(program, server=server, token=token, sent_s=sent_s))
            if result.status == "converted":
                self.granted(program.version)

    # -- failures and time

    @precondition(lambda self: len(self.pool.running) == 3)
    @rule(server=servers)
    def crash(self, server):
        self.pool.crash(server)

    @rule(forgets=st.booleans())
    def start(self, forgets):
        """What has crashed comes back, perhaps without knowing what it had granted."""

        async def start():
            for name in set(self.pool.names) - set(self.pool.running):
                if forgets:
                    (self.pool.data_dir(name) / "record.log").unlink(missing_ok=True)
                self.pool.start(name)

        self.run(start())

    @rule(seconds=st.sampled_from([0.01, 0.3, 2.0, 2.0, 15.0, 40.0]))
    def pause(self, seconds):
        self.run(self.pool.advance(seconds))

    @rule(licensed=st.sampled_from(LICENSES), expiring=st.sampled_from(({}, *LICENSES[:4])))
    def license(self, licensed, expiring):
        """Another license file; some of its codes expire with the day."""
        self.run(self.change(licensed, expiring))

    async def change(self, licensed: License, expiring: License):
        codes = [
            make_code(
                KEY,
                feature="cad",
                count=seats,
                version=None if version == ALL else str(version),
                expires=last_day,
            )
            for part, last_day in ((licensed, None), (expiring, TODAY + timedelta(self.day)))
            for version, seats in part.items()
        ]
        self.pool.sequence += 1
        sequence = self.pool.sequence
        text = write_license_file(None, sequence, [read_code(c, [KEY.public]) for c in codes])
        both = {v: licensed.get(v, 0) + expiring.get(v, 0) for v in {**licensed, **expiring}}
        self.licenses.append(both)
        await self.wait_for_leader()
        await self.pool.server(self.pool.leader).admin.change_handlers.install_license(text)
        await self.pool.until(
            lambda: all(
                self.pool.server(name).state.license.sequence == sequence
                for name in self.pool.running
            ),
            "all have the license",
        )
        self.licenses, self.expiring = [both], licensed

    async def wait_for_leader(self):
        # A leader that restarted without its ledger grants nothing for a whole TTL.
        await self.pool.until(self.led, "somebody leads", within_s=2 * TTL_S)

    def led(self) -> bool:
        try:
            return self.pool.server(self.pool.leader).may_grant()
        except LookupError:
            return False

    @rule()
    def next_day(self):
        """Advance the date, so that the one-day codes expire."""

        async def pass_midnight():
            self.day += 1
            self.licenses.append(self.expiring)
            for clock in self.pool.clocks.values():
                clock.set_wall(clock.wall() + DAY_S)
            today = TODAY + timedelta(days=self.day)
            await self.pool.until(
                lambda: all(
                    self.pool.server(name).state.pool_day == today for name in self.pool.running
                ),
                "all know the day",
            )
            self.licenses = [self.expiring]

        self.run(pass_midnight())

    @rule()
    def change_policy(self):
        async def install():
            self.policy += 1
            await self.wait_for_leader()
            request = PolicyRequest(POLICY.format(self.policy))
            await self.pool.server(self.pool.leader).admin.change_handlers.install_policy(request)

        self.run(install())

    @rule()
    def all_is_settled(self):
        """When nobody has a seat, nothing is counted, and each version has all its seats."""

        async def settle():
            for task in self.waiting:
                task.cancel()
            self.waiting.clear()
            self.programs.clear()
            for name in set(self.pool.names) - set(self.pool.running):
                self.pool.start(name)
            await self.pool.until(self.pool.serving, "all serve", within_s=200.0)
            await self.pool.advance(2.5 * TTL_S)
            rights = self.pool.server(self.pool.leader).state.quotas
            assert (rights.claims, rights.counts, rights.versions) == ({}, {}, {})
            for version, seats in self.licenses[0].items():
                asked = 3000 if version == ALL else version
                answers = [await self.ask(self.pool.leader, asked) for _ in range(seats + 1)]
                newer = any(other > version for other in self.licenses[0])
                assert answers == [True] * seats + [newer] or newer
                self.programs, gone = [], self.programs
                for program in gone:
                    await self.pool.checkin(program.server, program.token)
                await self.pool.advance(1.0)

        self.run(settle())


def has_room(license: License, held: list[int], version: int) -> bool:
    """Whether all who have seats, the new one among them, fit into the licensed versions."""
    return all(
        sum(one > bound for one in held) <= sum(n for v, n in license.items() if v > bound)
        for bound in (-1, *license)
        if bound < version or bound == -1
    )


TestVersions = pytest.mark.gate(VersionMachine.TestCase)
TestVersions.settings = examples(0.1, steps=30)


# Mutants that the machine must kill. A random search would take long to find these stories.


def another_policy(pool: VersionMachine):
    pool.rush(2026, 4)
    pool.change_policy()
    pool.pause(2.0)


def a_lost_server(pool: VersionMachine):
    pool.take("gamma", 2026)
    pool.crash("gamma")
    for _ in range(10):
        pool.pause(8.0)
        pool.heartbeats()


def two_checkouts(pool: VersionMachine):
    pool.repeat(2026)
    pool.pause(2.0)


def all_of_one_version_are_taken(pool: VersionMachine):
    pool.license({2026: 2}, {})
    pool.pause(2.0)  # No seat is granted until the pool has shrunk to the new license.
    pool.rush(2026, 4)
    assert len(pool.programs) == 2


def an_older_version(pool: VersionMachine):
    all_of_one_version_are_taken(pool)
    pool.license({2025: 3, 2026: 2}, {})


def somebody_waits(pool: VersionMachine):
    all_of_one_version_are_taken(pool)
    pool.wait_for("alpha", 2026)
    pool.pause(0.3)
    pool.license({2025: 3, 2026: 2}, {})


def a_lost_ledger(pool: VersionMachine):
    pool.take("gamma", 2026)
    pool.crash("gamma")
    pool.start(forgets=True)
    pool.pause(15.0)


def play(story: Callable[[VersionMachine], None]):
    pool = VersionMachine()
    pool.begin({2025: 3, 2026: 1})
    try:
        story(pool)
        pool.rush(2026, 4)
    finally:
        pool.teardown()


_start_recovery = GrantManager.start_recovery


def recover_without_claims(self, ceilings):
    _start_recovery(self, ceilings)
    self.unconfirmed_claims.clear()


_ways = WaitEvaluator.plan_all


def plans_from_before_the_wait(self, attempt):
    """A request that needed no quota claim when it arrived is not admitted again."""
    first = vars(attempt).setdefault("first_ways", _ways(self, attempt))
    is_plain = isinstance(first, list) and all(way.demand is None for _, way in first)
    return first if is_plain else _ways(self, attempt)


MUTANTS = [
    Mutation(
        "another policy forgets versions",
        {
            (QuotaState, "copy_for_new_policy"): lambda self, policy, index: QuotaState(
                policy, index
            )
        },
        scenario=partial(play, another_policy),
    ),
    Mutation(
        "a checkout moves without its right",
        {(checkout_moves, "move_claim"): lambda state, seats, id, count, issuer, server: None},
        scenario=partial(play, a_lost_server),
    ),
    Mutation(
        "a right ends with the first of two checkouts",
        {(QuotaState, "remove_server_from_claim"): lambda self, id, server: self.remove_claim(id)},
        scenario=partial(play, two_checkouts),
    ),
    Mutation(
        "who has a seat when an older version comes is not counted",
        {
            (FeatureSeats, "set_licensed_versions"): lambda self, versions: setattr(
                self, "versions", versions
            )
        },
        scenario=partial(play, an_older_version),
    ),
    Mutation(
        "who waits when an older version comes gets its seat",
        {(WaitEvaluator, "plan_all"): plans_from_before_the_wait},
        scenario=partial(play, somebody_waits),
    ),
    Mutation(
        "rights end while a server does not know what it has granted",
        {(GrantManager, "start_recovery"): recover_without_claims},
        scenario=partial(play, a_lost_ledger),
    ),
]


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.scenario.args[0].__name__)
def test_the_product_passes_each_scenario(mutant):
    mutant.scenario()


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed(mutant, mutant.scenario)
