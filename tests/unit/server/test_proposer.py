"""The proposer applies each command exactly once, whatever outcome the engine reports."""

import asyncio
from dataclasses import dataclass, replace
from typing import ClassVar, cast

import pytest

from licraft.core.apply import apply
from licraft.core.codec import decode_entry, encode_state
from licraft.core.command_outcomes import CommandEffect
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.log.commands import Borrow, Command, FormPool, LogEntry, Member, ServerUp
from licraft.core.log.events import AppliedEntry
from licraft.core.pool.state import PoolState
from licraft.core.seats.borrow_types import BorrowReason
from licraft.core.state_version import LATEST_STATE_VERSION, OLDEST_SERVED_VERSION
from licraft.errors import NotExecuted, OutcomeUnknown, TooLarge
from licraft.replication.engine import MAX_COMMAND_BYTES
from licraft.server.consensus.proposer import Proposer
from licraft.testing import (
    COMMITTED,
    DROPPED,
    LOST,
    UNHEARD,
    Fate,
    ScriptedEngine,
    SharedLog,
    VirtualLoop,
    late,
)

FORM = FormPool("acme", (Member("alpha", "", ""),), 3.0, 60.0, 0.01, "00")


def describe_upgrade(version):
    return f"upgrade to version {version}"


class Machine:
    """Applies entries and notifies the proposer, as a license server does."""

    def __init__(self) -> None:
        self.state = PoolState()
        self.serials: list[int] = []
        self.entries: list[LogEntry] = []
        self.proposer: Proposer | None = None

    def apply(self, index: int, command: bytes) -> AppliedEntry:
        entry = decode_entry(command)
        self.entries.append(entry)
        if entry.serial:
            self.serials.append(entry.serial)
        applied = apply(self.state, index, entry)
        if self.proposer is not None:
            self.proposer.on_entry_applied(applied)
        return applied

    def snapshot(self) -> bytes:
        return encode_state(self.state)

    def restore(self, index: int, snapshot: bytes) -> None:
        raise NotImplementedError


def a_server() -> tuple[Machine, SharedLog, Proposer]:
    """The state of alpha, which is a pool by itself, the log below it and its proposer."""
    machine, log = Machine(), SharedLog(["alpha"])
    engine = ScriptedEngine(log, "alpha", machine)
    log.elect("alpha")
    machine.proposer = Proposer("alpha", engine, lambda: LATEST_STATE_VERSION, describe_upgrade)
    return machine, log, machine.proposer


async def a_proposer() -> tuple[Machine, SharedLog, Proposer]:
    """Return a proposer for alpha in its first incarnation."""
    machine, log, proposer = a_server()
    await proposer.try_commit_once(FORM, ServerUp("alpha", 1, 0.8, "n"))
    proposer.begin_incarnation(1)
    return machine, log, proposer


def have(log: SharedLog, fate: Fate) -> None:
    """Script the outcome of every command that is proposed from now on."""
    log.fate = lambda server, command: fate


def command(number: int = 1) -> Borrow:
    return Borrow(f"b{number}", "cad", "alpha", 1, 1, BorrowReason.REQUEST, 0, False)


async def test_commands_that_are_submitted_together_are_one_entry_and_have_their_own_outcomes():
    machine, _, proposer = await a_proposer()
    outcomes = await asyncio.gather(*(proposer.submit(command(n)) for n in range(3)))
    # The first goes alone, what comes while it is under way goes together.
    assert machine.serials == [1, 2]
    assert [outcome.effect for outcome in outcomes] == [CommandEffect.REFUSED] * 3


@pytest.mark.parametrize("fate", [DROPPED, UNHEARD, LOST, late(5.0)])
async def test_command_is_retried_until_its_outcome_is_known_and_applied_once(fate):
    machine, log, proposer = await a_proposer()
    have(log, fate)
    future = proposer.submit(command())
    await asyncio.sleep(2.5)
    assert future.done() is (fate is UNHEARD)
    have(log, COMMITTED)
    await future
    await asyncio.sleep(5.0)
    assert set(machine.serials) == {1}
    await proposer.submit(command(2))
    assert machine.state.servers["alpha"].requests == 2


async def test_nothing_is_proposed_before_the_server_is_up():
    machine, _, proposer = a_server()
    future = proposer.submit(command())
    await asyncio.sleep(1.0)
    assert machine.serials == []
    proposer.begin_incarnation(1)
    with pytest.raises(NotExecuted):
        await future


async def test_new_incarnation_voids_the_commands_of_the_previous_one():
    machine, log, proposer = await a_proposer()
    have(log, late(0.2))
    futures = [proposer.submit(command(n)) for n in range(3)]
    await asyncio.sleep(0.1)
    proposer.begin_incarnation(2)
    for future in futures:
        with pytest.raises(NotExecuted):
            await future
    have(log, COMMITTED)
    await proposer.try_commit_once(ServerUp("alpha", 2, 0.8, "m"))
    await proposer.submit(command())
    await asyncio.sleep(1.0)
    assert len(machine.serials) == 2  # That of the earlier start comes last.
    assert machine.state.servers["alpha"].requests == 1


async def test_when_it_stops_the_outcome_of_submitted_commands_is_unknown():
    _, log, proposer = await a_proposer()
    have(log, LOST)
    futures = [proposer.submit(command(n)) for n in range(3)]
    await asyncio.sleep(0.1)
    proposer.close()
    for future in futures:
        with pytest.raises(OutcomeUnknown):
            await future


async def test_snapshot_that_includes_the_outstanding_entry_resolves_it():
    machine, log, proposer = await a_proposer()
    machine.proposer = None  # The entry is applied unseen, as within a snapshot.
    have(log, UNHEARD)
    future = proposer.submit(command())
    await asyncio.sleep(0.1)
    assert not future.done()
    proposer.on_snapshot_restored(machine.state)
    assert (await future).effect is CommandEffect.REFUSED


async def test_the_queue_is_bounded():
    _, log, proposer = await a_proposer()
    have(log, LOST)
    futures = [proposer.submit(command(n)) for n in range(10_002)]
    with pytest.raises(NotExecuted, match="too many"):
        await futures[-1]
    assert not futures[0].done()
    proposer.close()
    await asyncio.sleep(0)


async def test_an_attempt_that_fails_is_not_repeated():
    machine, log, proposer = await a_proposer()
    have(log, DROPPED)
    await proposer.try_commit_once(ServerUp("alpha", 2, 0.8, "m"))
    have(log, COMMITTED)
    await asyncio.sleep(5.0)
    assert machine.state.servers["alpha"].incarnation == 1
    assert cast(VirtualLoop, asyncio.get_running_loop()).time() >= 5.0


async def test_engine_that_fails_immediately_does_not_starve_the_event_loop():
    class Hasty(ScriptedEngine):
        calls = 0

        async def propose(self, command: bytes, timeout_s: float) -> object:
            self.calls += 1
            if self.calls > 1000:
                await asyncio.sleep(timeout_s)
            raise OutcomeUnknown("at once")

    engine = Hasty(SharedLog(["alpha"]), "alpha", Machine())
    proposer = Proposer("alpha", engine, lambda: LATEST_STATE_VERSION, describe_upgrade)
    proposer.begin_incarnation(1)
    proposer.submit(command())
    for _ in range(10):
        await asyncio.sleep(0)
    proposer.close()
    assert engine.calls <= 10


@dataclass(frozen=True)
class New:
    """A command of the next version."""

    SINCE: ClassVar[int] = LATEST_STATE_VERSION + 1


async def test_a_command_that_some_server_cannot_read_is_not_proposed():
    machine, _, proposer = await a_proposer()
    before = len(machine.entries)
    new = cast(Command, New())
    with pytest.raises(NotExecuted, match="yet: first upgrade to version"):
        await proposer.submit(new)
    await proposer.try_commit_once(new)
    assert len(machine.entries) == before
    await proposer.try_commit_once(new, ServerUp("alpha", 2, 0.8, "m"))
    assert [type(c) for c in machine.entries[-1].commands] == [ServerUp]


def large(number: int, size: int) -> Borrow:
    return replace(command(number), feature="f" * size)


async def test_an_entry_has_no_more_bytes_than_the_engine_takes():
    machine, _, proposer = await a_proposer()
    outcomes = [proposer.submit(large(number, 1_500_000)) for number in range(6)]
    await asyncio.gather(*outcomes)
    assert [len(entry.commands) for entry in machine.entries[-4:]] == [1, 2, 2, 1]


@pytest.mark.parametrize(
    ("slow_part", "codes", "sizes"),
    [
        ("provable", 64, [1, 99]),
        ("licensed", 20, [1, 99]),
        ("licensed", 64, [1, *[18] * 5, 9]),
        ("sold", 64, [1, *[18] * 5, 9]),
    ],
)
async def test_fewer_claims_share_an_entry_if_they_are_slow_to_apply(slow_part, codes, sizes):
    machine, _, proposer = await a_proposer()
    terms = tuple((f"terms {number}", 1, 1) for number in range(codes))
    claim = ProposedClaim("cad", 1, terms=terms, **{slow_part: (("terms 0", 1),)})
    await asyncio.gather(*(proposer.submit(claim.to_command("alpha")) for _ in range(100)))
    assert [len(entry.commands) for entry in machine.entries if entry.serial] == sizes


async def test_a_command_that_never_fits_is_refused_at_once_and_no_other():
    machine, log, proposer = await a_proposer()
    have(log, LOST)
    first = proposer.submit(command(1))
    with pytest.raises(TooLarge, match="Borrow is 4194"):
        await proposer.submit(large(2, MAX_COMMAND_BYTES))
    last = proposer.submit(large(3, MAX_COMMAND_BYTES - 5000))
    have(log, COMMITTED)
    await asyncio.gather(first, last)
    assert machine.serials == [1, 2]


async def test_engine_error_fails_only_one_entry():
    class Failing(ScriptedEngine):
        async def propose(self, command: bytes, timeout_s: float) -> object:
            if b"b1" in command:
                raise RuntimeError("unheard of")
            return await super().propose(command, timeout_s)

    machine, log, _ = a_server()
    proposer = machine.proposer = Proposer(
        "alpha", Failing(log, "alpha", machine), lambda: LATEST_STATE_VERSION, describe_upgrade
    )
    await proposer.try_commit_once(FORM, ServerUp("alpha", 1, 0.8, "n"))
    proposer.begin_incarnation(1)
    outcomes = [proposer.submit(command(number)) for number in range(1, 4)]
    with pytest.raises(OutcomeUnknown, match="unheard of"):
        await outcomes[0]
    await asyncio.gather(*outcomes[1:])


async def test_commands_of_two_versions_are_not_in_one_entry():
    machine, log, _ = a_server()
    version, written = OLDEST_SERVED_VERSION, []
    log.on_proposed = lambda server, command: written.append(command[0])
    engine = ScriptedEngine(log, "alpha", machine)
    proposer = machine.proposer = Proposer("alpha", engine, lambda: version, describe_upgrade)
    await proposer.try_commit_once(FORM, ServerUp("alpha", 1, 0.8, "n"))
    proposer.begin_incarnation(1)
    outcomes = [proposer.submit(command(number)) for number in (1, 2)]
    version = LATEST_STATE_VERSION
    outcomes += [proposer.submit(command(number)) for number in (3, 4)]
    await asyncio.gather(*outcomes)
    assert written == [1, OLDEST_SERVED_VERSION, OLDEST_SERVED_VERSION, LATEST_STATE_VERSION]
    assert [len(entry.commands) for entry in machine.entries[-3:]] == [1, 1, 2]


async def test_batched_commands_share_an_entry_and_do_not_delay_others():
    machine, _, proposer = await a_proposer()
    batched = [proposer.submit_batched(command(n)) for n in range(3)]
    await proposer.submit(command(3))
    assert not any(future.done() for future in batched)
    await asyncio.gather(*batched)
    assert machine.serials == [1, 2]


async def test_batched_command_is_not_proposed_in_a_later_incarnation():
    machine, _, proposer = await a_proposer()
    future = proposer.submit_batched(command())
    proposer.begin_incarnation(2)
    await asyncio.sleep(1.0)
    assert isinstance(future.exception(), NotExecuted)
    assert not machine.serials
