"""Applying log entries: which entries take effect, deduplication, and which rule applies each
command.
"""

from dataclasses import is_dataclass
from importlib import import_module
from pkgutil import iter_modules
from typing import get_type_hints

import pytest
from support.state.pools import ALPHA, BETA, CAD, GAMMA, Pool, licensed

from licraft.core import log
from licraft.core.command_outcomes import NO_EFFECT, STALE, CommandEffect, CommandOutcome
from licraft.core.log.commands import Audited, Borrow, Command, LogEntry, Release
from licraft.core.rules import RULES
from licraft.core.seats.borrow_types import BorrowReason, LendLevel

BORROW = Borrow("b1", CAD, ALPHA, 2, 2, BorrowReason.REQUEST, 0, False)
GIVE = Release(CAD, ALPHA, 2, "", "", LendLevel.OFFERED, False)
THIRDS = {ALPHA: 10, BETA: 10, GAMMA: 10}


def test_every_command_has_a_rule():
    found = [
        kind
        for module in (
            import_module(each.name) for each in iter_modules(log.__path__, "licraft.core.log.")
        )
        for kind in vars(module).values()
        if isinstance(kind, type) and issubclass(kind, Command) and is_dataclass(kind)
    ]
    assert set(found) == RULES.keys()


@pytest.mark.parametrize("kind", RULES, ids=lambda kind: kind.__name__)
def test_a_rule_takes_the_command_that_it_is_for(kind):
    assert get_type_hints(RULES[kind])["command"] is kind


def test_an_entry_from_before_a_restart_has_no_effect():
    """Its server may have granted the seats since."""
    pool = licensed(30)
    pool.up(ALPHA)
    late = pool.apply(LogEntry(ALPHA, 1, 1, (GIVE, BORROW)))
    assert (late.outcomes, late.events) == ((STALE, STALE), ())
    assert pool.seats() == THIRDS


def test_an_entry_of_a_server_without_a_valid_lease_has_no_effect():
    pool, new = licensed(30), Pool(up=False)
    pool.down(ALPHA)
    assert pool.apply(LogEntry(ALPHA, 1, 1, (GIVE,))).outcomes == (STALE,)
    assert pool.apply(LogEntry("nobody", 1, 1, (GIVE, BORROW))).outcomes == (STALE, STALE)
    assert new.apply(LogEntry(ALPHA, 0, 1, (GIVE,))).outcomes == (STALE,)
    assert pool.seats() == THIRDS


def test_a_repeated_entry_returns_its_first_outcomes_and_moves_nothing():
    pool = licensed(30)
    entry = LogEntry(ALPHA, 1, 1, (GIVE, Release(CAD, ALPHA, 3, "", "", LendLevel.OFFERED, False)))
    first = pool.apply(entry)
    assert first.outcomes == (
        CommandOutcome(CommandEffect.DONE, 2),
        CommandOutcome(CommandEffect.DONE, 3),
    )
    again = pool.apply(entry)
    assert (again.outcomes, again.events) == (first.outcomes, ())
    assert pool.seats() == {"free": 5, ALPHA: 5, BETA: 10, GAMMA: 10}


def test_an_entry_with_an_older_serial_is_superseded():
    pool = licensed(30)
    pool.apply(LogEntry(ALPHA, 1, 2, (GIVE,)))
    assert pool.apply(LogEntry(ALPHA, 1, 1, (GIVE, GIVE))).outcomes == (NO_EFFECT, NO_EFFECT)
    assert pool.seats() == {"free": 2, ALPHA: 8, BETA: 10, GAMMA: 10}


def test_each_incarnation_of_each_server_numbers_its_entries_from_1():
    pool = licensed(30)
    give = Release(CAD, BETA, 1, "", "", LendLevel.OFFERED, False)
    assert pool.apply(LogEntry(ALPHA, 1, 1, (GIVE,))).outcomes == (
        CommandOutcome(CommandEffect.DONE, 2),
    )
    assert pool.apply(LogEntry(BETA, 1, 1, (give,))).outcomes == (
        CommandOutcome(CommandEffect.DONE, 1),
    )
    pool.up(ALPHA)
    assert pool.apply(LogEntry(ALPHA, 2, 1, (GIVE,))).outcomes == (
        CommandOutcome(CommandEffect.DONE, 2),
    )
    assert pool.seats() == {"free": 5, ALPHA: 6, BETA: 9, GAMMA: 10}


@pytest.mark.parametrize("command", [GIVE, BORROW], ids=lambda command: type(command).__name__)
def test_only_a_server_itself_moves_its_seats_and_only_in_a_numbered_entry(command):
    pool = licensed(40, "alpha:10^beta:10^gamma:10")
    assert pool.ask(BETA, command).outcomes == (STALE,)
    assert pool.now(command).outcomes == (STALE,)
    assert pool.ask(ALPHA, Audited("ann", "10.0.0.7", command)).outcomes == (STALE,)
    assert pool.seats() == THIRDS | {"free": 10}
    assert pool.ask(ALPHA, command).outcomes == (CommandOutcome(CommandEffect.DONE, 2),)
