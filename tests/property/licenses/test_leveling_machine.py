"""A state machine for products: units, caps and leveling, while checkouts move and servers fail.

The reference model prices the running programs. The replicated state must hold exactly the charge
of their groups, and must accept a claim if and only if the model has room for it.
"""

from dataclasses import dataclass, replace

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from support.runner.mutants import assert_killed_by_machine
from support.runner.profiles import examples
from support.state import pools
from support.tokens.token_model import (
    UNAFFORDABLE,
    Code,
    Use,
    exceeded_caps,
    group_charges,
    units_in_use,
)
from support.tokens.token_mutants import STATE_MUTANTS

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandEffect
from licraft.core.leveling import make_member
from licraft.core.log.commands import Adopt, ClaimQuota, EndClaims, HandOver
from licraft.core.prices import Product, ProductClaim, ProductDemand
from licraft.licensing.prices import build_price

UNITS = "units"
CODES = (
    Code("solve", 3, UNITS, "1:0,2:3,3:4"),
    Code("view", None, UNITS, 1, "user"),
    Code("mesh", 4, UNITS, "3:5", "user"),
    Code("batch", None, UNITS, "1:3,2:5,4:7", "user", add_up=True),
    Code("cores", None, UNITS, 2, "user", add_up=True),
)
CLIENT = ClientIdentity("c", "ann", "ws1", 1, "app")

servers = st.sampled_from(pools.NAMES)
picks = st.integers(0, 20)


def parse_price(code):
    return build_price(UNITS, str(code.price), code.count, code.level, code.add_up, code.order)


@dataclass
class Program:
    """A running program, and the server that has its checkout."""

    use: Use
    server: str

    @property
    def own_units(self) -> int:
        """The units that it takes from its server's allocation."""
        return 0 if self.use.group else self.use.code.units_for(self.use.seats)


class LevelingMachine(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.pool = pools.Pool(knows=4)
        for name in pools.NAMES:
            self.pool.renew(name)
        self.programs: dict[str, Program] = {}
        self.install_license(30)

    @property
    def state(self):
        return self.pool.state

    @property
    def units(self):
        return self.pool.feature(UNITS)

    @property
    def uses(self):
        return [program.use for program in self.programs.values()]

    def unused(self, server):
        mine = (each.own_units for each in self.programs.values() if each.server == server)
        return self.units.allocations.get(server, 0) - sum(mine)

    def is_up(self, server):
        return self.state.servers[server].is_active

    def pick(self, number):
        return list(self.programs.items())[number % len(self.programs)]

    @rule(
        server=servers,
        user=st.sampled_from(["ann", "ann", "bob"]),
        code=st.sampled_from(CODES),
        seats=st.sampled_from([1, 1, 2, 3]),
        error=st.sampled_from([0, 0, 0, -1, 2]),
    )
    def check_out(self, server, user, code, seats, error):
        """The server's view of the group may be outdated, so its offer is off by `error` units."""
        use, id = Use(code, seats, user), f"c{self.state.index}"
        uses = [*self.uses, use]
        cost = units_in_use(uses)[UNITS] - units_in_use(self.uses)[UNITS]
        offer = max(0, min(cost + error, self.unused(server))) if use.group else cost
        if not self.is_up(server) or offer > self.unused(server):
            return
        if self.units.excess_seats or self.units.recounts_terms:
            return  # Servers grant nothing until the pool has caught up with the license.
        claim = ProductClaim(code.feature, seats)
        if use.group:
            claim = make_member(code.feature, seats, parse_price(code), user)
        demand = ProductDemand(claim, cap=code.count, owner=(user, "") if use.group else ())
        sequence = self.state.license.sequence
        command = ClaimQuota(
            server, id, UNITS, offer, 0, (), (), (), sequence=sequence, product=demand
        )
        (outcome,) = self.pool.ask(server, command).outcomes
        if outcome.effect is CommandEffect.DONE:
            self.programs[id] = Program(use, server)
        else:
            assert offer < cost or exceeded_caps(CODES, uses), f"{use} fits, but was refused"

    @precondition(lambda self: self.programs)
    @rule(number=picks, sender=st.none() | servers)
    def check_in(self, number, sender):
        """A release by a `sender` that does not have the checkout must change nothing."""
        id, program = self.pick(number)
        sender = sender or program.server
        if self.is_up(sender):
            self.pool.ask(sender, EndClaims(sender, (id,)))
            if sender == program.server:
                del self.programs[id]

    @precondition(lambda self: self.programs)
    @rule(number=picks, to=servers)
    def move_checkout(self, number, to):
        id, program = self.pick(number)
        if to == program.server or not self.is_up(to):
            return
        use, issuer = program.use, self.state.servers[program.server]
        product = Product(use.code.feature, use.seats, use.user if use.group else "")
        moved = id, UNITS, program.own_units, CLIENT, issuer.name
        if issuer.is_active:
            incarnation = self.state.servers[to].incarnation
            applied = self.pool.ask(issuer.name, HandOver(*moved, to, incarnation, product=product))
        else:
            applied = self.pool.ask(to, Adopt(*moved, issuer.down_index, to, product))
        assert applied.outcomes[0].effect is CommandEffect.DONE, f"{use} cannot fail over"
        program.server = to

    @rule(server=servers, is_reclaimed=st.booleans())
    def fail_or_recover(self, server, is_reclaimed):
        if self.is_up(server):
            self.pool.down(server)
            return
        if is_reclaimed:  # Its clients have timed out.
            self.pool.reclaim(server)
            self.programs = {
                id: each for id, each in self.programs.items() if each.server != server
            }
        self.pool.up(server)

    @rule(giver=servers, taker=servers)
    def move_unused_units(self, giver, taker):
        if self.is_up(giver) and self.is_up(taker) and (count := self.unused(giver)):
            self.pool.give(giver, count, "", feature=UNITS)
            self.pool.borrow(taker, count, 0, id=f"b{self.state.index}", feature=UNITS)

    @rule(count=st.sampled_from([9, 18, 30, 45]))
    def install_license(self, count):
        prices = (replace(pools.code(0, "", c.feature), price=parse_price(c)) for c in CODES)
        self.pool.install(pools.code(count, "", UNITS, replaces=""), *prices)

    @invariant()
    def programs_are_paid_for(self):
        needed = units_in_use(self.uses)[UNITS]
        assert needed < UNAFFORDABLE, "a group is beyond the last step of its price table"
        assert needed <= self.units.deployed, f"{needed} units are needed"
        assert min(map(self.unused, pools.NAMES)) >= 0
        assert not exceeded_caps(CODES, self.uses), "a cap is exceeded"

    @invariant()
    def each_group_pays_once(self):
        charges, leveled = sum(group_charges(self.uses).values()), self.units.leveled
        assert leveled >= charges, f"the groups hold only {leveled} of {charges} units"
        assert leveled <= charges, f"the groups hold {leveled} units, but cost {charges}"
        assert self.state.quotas.claims.keys() == self.programs.keys()


TestLeveling = LevelingMachine.TestCase
TestLeveling.settings = examples(1, steps=60)


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", STATE_MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_machine(mutant, LevelingMachine)
