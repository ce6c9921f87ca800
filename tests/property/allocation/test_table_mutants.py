"""Mutants that the state machine of `table_machine` must kill."""

from dataclasses import replace

import pytest
from support.runner.mutants import Mutant, assert_killed_by_machine
from table_machine import TableMachine

from licraft.core.command_outcomes import CommandOutcome
from licraft.core.log.commands import (
    Adopt,
    ForgetMoves,
)
from licraft.core.log.events import Event
from licraft.core.pool.state import PoolState
from licraft.core.rules import checkout_moves, seat_borrowing
from licraft.core.seats.allocation_table import FeatureSeats


def _adopts_by_any_down(state: PoolState, command: Adopt, events: list[Event]) -> CommandOutcome:
    """An adoption takes effect even if it refers to a different outage."""
    issuer = state.servers.get(command.issuer)
    down_index = issuer.down_index if issuer else 0
    return checkout_moves.adopt_checkout(state, replace(command, down_index=down_index), events)


def _forgets_too_much(
    state: PoolState, command: ForgetMoves, events: list[Event]
) -> CommandOutcome:
    """All moves are forgotten at once."""
    return checkout_moves.discard_move_history(state, replace(command, index=state.index), events)


def _retires_uncounted(self: FeatureSeats, server: str, count: int) -> int:
    """Retiring seats stay in service."""
    return 0


def _hides_its_surplus(self: FeatureSeats, target: dict[str, int] | None):
    """Seats above the target stay where they are."""
    self.target, self.changing, self.above_target = target, False, {}


MUTANTS = [
    Mutant(
        "an adoption names any down", {("licraft.core.rules:RULES", Adopt): _adopts_by_any_down}
    ),
    Mutant(
        "moves are forgotten too early",
        {("licraft.core.rules:RULES", ForgetMoves): _forgets_too_much},
    ),
    Mutant(
        "floors do not hold",
        {(FeatureSeats, "lendable_seats"): lambda self, server: self.allocations.get(server, 0)},
    ),
    Mutant(
        "retiring seats stay in service",
        {(FeatureSeats, "retire_scheduled_seats"): _retires_uncounted},
    ),
    Mutant(
        "seats above a target are not given up",
        {(FeatureSeats, "set_target_distribution"): _hides_its_surplus},
    ),
    Mutant(
        "the borrow of a lost server is served",
        {(seat_borrowing, "close_server_borrows"): lambda state, server, events: None},
    ),
    Mutant(
        "a borrow without hope goes on",
        {(seat_borrowing, "_close_borrows_at_limit"): lambda seats, events: None},
    ),
    Mutant(
        "free seats are given to no server",
        {(seat_borrowing, "distribute_available_seats"): lambda state, seats, events: None},
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_machine(mutant, TableMachine)
