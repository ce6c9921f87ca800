"""No more people rely on seats than the vendor named, while names change hands and servers fail.

A client relies on its seat for `ttl` from the moment that it sent its last successful request.
"""

import asyncio
from dataclasses import dataclass
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.runner.mutants import Mutant, assert_killed_by_a_seed
from support.runner.profiles import examples
from support.virtual.named_users import install, request_for, sign

from licraft.core.licenses import named_places
from licraft.core.log.commands import AssignUser, RemoveUser
from licraft.core.rules import named_users as rules
from licraft.schema.checkouts import Authorization
from licraft.schema.problems import Problem
from licraft.server.checkout.ending import termination
from licraft.testing import InProcessPool, run_virtual

PLACES, TTL_S, REASSIGN_S, STEPS = 2, 12.0, 5, 120
USERS = ("ann", "bob", "cy", "di")


@dataclass
class Holder:
    user: str
    token: str
    until_s: float
    confirm: dict | None = None


class Office:
    def __init__(self, pool, seed):
        self.pool, self.random = pool, Random(seed)
        self.holders: list[Holder] = []
        self.stopped = ""
        self.is_paused = False

    def pick_server(self):
        return self.random.choice([name for name in self.pool.names if name != self.stopped])

    def check(self):
        self.holders = [each for each in self.holders if each.until_s > self.pool.now()]
        users = {each.user for each in self.holders}
        assert len(users) <= PLACES, f"{sorted(users)} rely on seats"

    async def check_out(self, user):
        sent_s = self.pool.now()
        _, seat = await self.pool.checkout(self.pick_server(), request_for(user))
        if isinstance(seat, Authorization):
            self.holders.append(Holder(user, seat.token, sent_s + seat.ttl))
            self.check()

    async def renew(self, holder):
        sent_s = self.pool.now()
        results = await self.pool.heartbeat(
            self.pick_server(), holder.token, confirm=holder.confirm
        )
        if isinstance(results, Problem) or holder.until_s <= self.pool.now():
            return
        (result,) = results
        if result.ttl is not None:
            holder.token, holder.until_s = result.token or holder.token, sent_s + result.ttl
        elif result.status == "confirm":
            holder.confirm = {result.id: result.down_index}
        elif result.status == "lost":
            holder.until_s = 0.0

    def change_list(self):
        kind = self.random.choice([RemoveUser, RemoveUser, AssignUser])
        proposer = self.pool.server(self.pick_server()).proposer
        outcome = proposer.submit(kind("cad", self.random.choice(USERS)))
        outcome.add_done_callback(lambda done: done.cancelled() or done.exception())

    def fail_or_recover(self):
        if not self.stopped:
            self.stopped, self.is_paused = self.pick_server(), self.random.random() < 0.5
            (self.pool.pause if self.is_paused else self.pool.crash)(self.stopped)
            return
        if self.is_paused:
            self.pool.resume(self.stopped)
        else:
            self.pool.start(self.stopped, reboot=self.random.random() < 0.3)
        self.stopped = ""

    async def play(self):
        for _ in range(STEPS):
            if self.random.random() < 0.15:
                self.change_list()
            if self.random.random() < 0.08:
                self.fail_or_recover()
            newcomers = self.random.sample(USERS, self.random.randint(0, 2))
            renewing = [each for each in self.holders[-6:] if self.random.random() < 0.3]
            await asyncio.gather(*map(self.check_out, newcomers), *map(self.renew, renewing))
            await self.pool.advance(self.random.uniform(0.1, 1.5))
            self.check()


def play(seed):
    async def main():
        async with InProcessPool(ttl_s=TTL_S, seed=seed) as pool:
            await install(pool, sign(pool, named_users=PLACES, reassign_after=REASSIGN_S))
            await Office(pool, seed).play()

    run_virtual(main())


@pytest.mark.gate
@examples(0.1)
@given(st.integers(0, 2**32))
def test_no_more_people_rely_on_seats_than_were_named(seed):
    play(seed)


MUTANTS = [
    Mutant(
        "a removed user's place is free too early", {(rules, "_longest_hold_s"): lambda state: 1}
    ),
    Mutant(
        "a removed user's programs go on",
        {(termination, "is_removed"): lambda state, feature, user: False},
    ),
    Mutant(
        "seats are granted before the place is committed",
        {(named_places, "is_recorded"): lambda names, request: True},
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_a_seed(mutant, play, range(30))
