"""Proposes this server's commands to Raft, with retries, so that each takes effect at most once.

`Proposer.submit` is for commands that must not take effect twice. It batches them into log entries
with serial numbers, and retries one entry at a time until it is committed. The replicated state
remembers each server's last serial number, so a duplicate entry has no effect.
`Proposer.try_commit_once` is for idempotent commands.

A log entry costs every server far more than a command does. During a burst, `submit_batched` and
`try_commit_batched` therefore delay their commands briefly, so that many share an entry.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine, MutableSequence
from dataclasses import dataclass

from licraft.core import state_version
from licraft.core.codec import encode_command, encode_entry, join_encoded_commands
from licraft.core.command_outcomes import CommandOutcome
from licraft.core.counting.proposed_claim import weigh_claim
from licraft.core.log.commands import (
    ClaimQuota,
    Command,
    FormPool,
    LogEntry,
    ServerUp,
    unwrap_audited,
)
from licraft.core.log.events import AppliedEntry
from licraft.core.pool.state import PoolState
from licraft.core.rules.upgrades import FORCES_ADVANCE_SINCE
from licraft.errors import NotExecuted, OutcomeUnknown, Overloaded, ProposalError, TooLarge
from licraft.replication.engine import MAX_COMMAND_BYTES, Engine

log = logging.getLogger(__name__)

COMMIT_TIMEOUT_S = 4.0
"""How long a client's request waits for a commit."""
_DRAIN_S = COMMIT_TIMEOUT_S / 2
"""The time within which the queued commands should be committed."""
_ATTEMPT_S = 1.0
_PAUSE_S = 0.05
_BATCH_DELAY_S = 0.025
_COMMIT_TIME_SAMPLES = 5
_MAX_COMMANDS = 256
"""How many ordinary commands share an entry. A slow one counts as several (see `weigh_claim`)."""
_MAX_QUEUE = 10_000
_MAX_BYTES = MAX_COMMAND_BYTES - 4096
"""The maximum total size of an entry's commands, leaving room for the entry's header."""


@dataclass(frozen=True, slots=True)
class _PendingCommand:
    """An encoded Raft command, its format version and weight, and the future for its outcome."""

    encoded: bytes
    version: int
    weight: int
    submitted_s: float
    future: asyncio.Future[CommandOutcome]


class Proposer:
    """Proposes this server's commands to the Raft log."""

    def __init__(
        self,
        server: str,
        engine: Engine,
        version: Callable[[], int],
        describe_upgrade: Callable[[int], str],
    ) -> None:
        """Create the proposer.

        `version` returns the format version in which the pool currently encodes commands (see
        `core.state_version`). `describe_upgrade` returns the steps that lead to a later version.
        """
        self._server = server
        self._version = version
        self._describe_upgrade = describe_upgrade
        self._engine = engine
        self._incarnation = 0
        self._serial = 0
        self._queue: deque[_PendingCommand] = deque()
        # The commands in the entry that is being proposed, whose serial number is `_serial`.
        self._entry: list[_PendingCommand] = []
        self._batched: list[_PendingCommand] = []
        self._batched_idempotent: list[Command] = []
        self._batch_timer: asyncio.Task[None] | None = None
        self._attempts: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._entry_proposed_s = 0.0
        self._idempotent_proposed_s: list[float] = []
        self.applied_age_s = 0.0
        """At most how long ago this server proposed the entry that is being applied, if it did."""
        self._commit_times_s: deque[float] = deque([0.0], maxlen=_COMMIT_TIME_SAMPLES)

    def recent_commit_time_s(self) -> float:
        """Return the median time from proposal to application of this server's latest entries."""
        return sorted(self._commit_times_s)[len(self._commit_times_s) // 2]

    def submit(self, command: Command) -> asyncio.Future[CommandOutcome]:
        """Commit a command to the Raft log exactly once, and return a future for its outcome.

        The future completes when this server has applied the command. It raises NotExecuted if the
        command will never take effect, for example because this server leaves service and reenters
        it first; TooLarge if the command does not fit in a log entry; and OutcomeUnknown if this
        server stops before the outcome is known, or the engine raises an unexpected error. After
        OutcomeUnknown the command may still take effect, so seats must stay set aside for it.
        """
        future = self._enqueue(command, self._queue)
        self._propose_next_entry()
        return future

    def submit_batched(self, command: Command) -> asyncio.Future[CommandOutcome]:
        """Like `submit`, but wait briefly for more commands. Other commands may overtake it."""
        self._start_batch_timer()
        return self._enqueue(command, self._batched)

    def try_commit_batched(self, command: Command) -> None:
        """Like `try_commit_once`, but wait briefly for more commands."""
        self._start_batch_timer()
        self._batched_idempotent.append(command)

    def _start_batch_timer(self) -> None:
        if self._batch_timer is None:
            self._batch_timer = self._spawn_task(self._propose_batches_after_delay())

    async def _propose_batches_after_delay(self) -> None:
        await asyncio.sleep(_BATCH_DELAY_S)  # Let more commands arrive.
        self._batch_timer = None
        commands = self._batched_idempotent
        self._batched_idempotent = []
        for start in range(0, len(commands), _MAX_COMMANDS):
            self.try_commit_once(*commands[start : start + _MAX_COMMANDS])
        self._move_batch_to_queue()
        self._propose_next_entry()

    def _move_batch_to_queue(self) -> None:
        self._queue += self._batched
        self._batched.clear()

    def _enqueue(
        self, command: Command, queue: MutableSequence[_PendingCommand]
    ) -> asyncio.Future[CommandOutcome]:
        """Encode a command and append it to `queue`, or else fail the future that is returned."""
        future: asyncio.Future[CommandOutcome] = asyncio.get_running_loop().create_future()
        future.add_done_callback(_consume_exception)
        if len(self._queue) >= _MAX_QUEUE:
            future.set_exception(Overloaded("too many commands are waiting to be committed"))
            return future
        name = type(unwrap_audited(command)).__name__
        version = self._version()
        if (needed := _minimum_state_version(command)) > version:
            reason = f"the pool does not support {name} yet: first {self._describe_upgrade(needed)}"
            future.set_exception(NotExecuted(reason))
            return future
        written = encode_command(command, version)
        if len(written) > _MAX_BYTES:
            reason = f"{name} is {len(written)} bytes, but a log entry holds at most {_MAX_BYTES}"
            future.set_exception(TooLarge(reason))
            return future
        weight = weigh_claim(command) if isinstance(command, ClaimQuota) else 1
        now = asyncio.get_running_loop().time()
        queue.append(_PendingCommand(written, version, weight, now, future))
        return future

    def try_commit_once(
        self, *commands: Command, timeout_s: float = _ATTEMPT_S
    ) -> asyncio.Task[None]:
        """Try once to commit idempotent commands in a single entry, ignoring any failure.

        Commands that are too new for some server in the pool are left out.
        """
        version = self._version()
        known = tuple(c for c in commands if _minimum_state_version(c) <= version)
        return self._spawn_task(
            self._propose_once(LogEntry(self._server, self._incarnation, 0, known), timeout_s)
        )

    async def probe(self, timeout_s: float) -> bool:
        """Commit an empty log entry, and return whether this server applied it in time."""
        entry = LogEntry(self._server, self._incarnation, 0, ())
        try:
            await self._engine.propose(encode_entry(entry, self._version()), timeout_s)
        except ProposalError:
            return False
        return True

    async def commit_membership_change(self, command: Command, timeout_s: float) -> CommandOutcome:
        """Commit a membership change, which may be audited.

        Raises NotExecuted or OutcomeUnknown on failure.
        """
        entry = LogEntry(self._server, self._incarnation, 0, (command,))
        data = encode_entry(entry, self._version())
        applied = await self._engine.change_members(data, timeout_s)
        if not isinstance(applied, AppliedEntry):
            raise TypeError(f"the engine returned {applied!r} for a change of members")
        return applied.outcomes[0]

    def begin_incarnation(self, incarnation: int) -> None:
        """Restart command serial numbers at 1, because this server has reentered service.

        Call this after applying the `ServerUp` that assigned `incarnation`. Commands that are still
        pending never take effect: `core.apply` ignores their entry from here on, and if it had been
        applied earlier, `on_entry_applied` or `on_snapshot_restored` would have resolved them.
        """
        self._cancel_commit_attempts()
        self._incarnation = incarnation
        self._serial = 0
        self._fail_all_commands(
            NotExecuted, "this server rejoined the pool before the command was committed"
        )

    def on_entry_applied(self, applied: AppliedEntry) -> None:
        """If the applied entry is the one being proposed, resolve the futures of its commands."""
        self.applied_age_s = 0.0
        if applied.server == self._server and not applied.serial and self._idempotent_proposed_s:
            self.applied_age_s = asyncio.get_running_loop().time() - self._idempotent_proposed_s[0]
        if (
            self._entry
            and applied.server == self._server
            and applied.incarnation == self._incarnation
            and applied.serial == self._serial
        ):
            self.applied_age_s = asyncio.get_running_loop().time() - self._entry_proposed_s
            self._resolve_command_futures(applied.outcomes)
        if self.applied_age_s:
            self._commit_times_s.append(self.applied_age_s)

    def on_snapshot_restored(self, state: PoolState) -> None:
        """Complete the pending commands' futures if a Raft snapshot shows them as applied."""
        server = state.servers.get(self._server)
        if (
            self._entry
            and server is not None
            and server.incarnation == self._incarnation
            and server.requests == self._serial
        ):
            self._resolve_command_futures(server.results)

    def close(self) -> None:
        """Stop proposing. Commands that have not been applied yet fail with OutcomeUnknown."""
        self._cancel_commit_attempts()
        for task in self._tasks:
            task.cancel()
        self._fail_all_commands(OutcomeUnknown, "the server is stopping")

    def _propose_next_entry(self) -> None:
        """Propose the queued commands, unless an entry is in flight or this server is not up."""
        if self._entry or not self._queue or not self._incarnation:
            return
        size = weight = 0
        version = self._queue[0].version
        due = self._count_due_commands()
        while self._queue and (weight < _MAX_COMMANDS or len(self._entry) < due):
            weight += self._queue[0].weight
            size += len(self._queue[0].encoded) + 1
            if self._entry and (size > _MAX_BYTES or self._queue[0].version != version):
                break
            self._entry.append(self._queue.popleft())
        self._serial += 1
        self._entry_proposed_s = asyncio.get_running_loop().time()
        commands = (each.encoded for each in self._entry)
        data = join_encoded_commands(
            self._server, self._incarnation, self._serial, commands, version
        )
        self._attempts = self._spawn_task(self._retry_until_committed(data))
        self._attempts.add_done_callback(self._on_commit_attempts_done)

    def _count_due_commands(self) -> float:
        """Return how many commands the next entry must take, whatever their weight.

        If commits are slow, small entries would make the end of the queue miss its timeout.
        """
        commit_s = max(self.recent_commit_time_s(), self.applied_age_s)
        left_s = self._queue[0].submitted_s + _DRAIN_S - asyncio.get_running_loop().time()
        share = commit_s / left_s if commit_s < left_s else 1.0
        return min(share * len(self._queue), _MAX_COMMANDS)

    async def _retry_until_committed(self, data: bytes) -> None:
        """Propose the same entry repeatedly until it is committed or has been applied locally.

        `on_entry_applied` then clears `_entry`, even if the entry was rejected: `core.apply`
        returns one outcome per command in every case, which is `STALE` for a rejected entry.
        """
        while True:
            try:
                await self._engine.propose(data, _ATTEMPT_S)
            except ProposalError:
                await asyncio.sleep(_PAUSE_S)
            else:
                return

    def _on_commit_attempts_done(self, attempts: asyncio.Task[None]) -> None:
        """If the Raft engine raised unexpectedly, fail the current entry and propose the next."""
        if attempts is not self._attempts or attempts.cancelled():
            return
        fault = attempts.exception()
        if fault is not None:
            log.error("an entry was not committed", exc_info=fault)
            # The state accepts a gap in the serial numbers, and ignores this entry if it is
            # committed after the next one.
            self._fail_current_entry(OutcomeUnknown, f"the engine failed: {fault!r}")
            self._propose_next_entry()

    async def _propose_once(self, entry: LogEntry, timeout_s: float) -> None:
        if not entry.commands:
            return
        self._idempotent_proposed_s.append(proposed_s := asyncio.get_running_loop().time())
        first = entry.commands[0]
        version = first.version if isinstance(first, FormPool) else self._version()
        if isinstance(first, ServerUp) and version < state_version.OLDEST_SERVED_VERSION:
            # A server of 1.2 would apply this entry without advancing. It must stop, not diverge.
            version = FORCES_ADVANCE_SINCE
        try:
            await self._engine.propose(encode_entry(entry, version), timeout_s)
        except ProposalError:
            return
        finally:
            self._idempotent_proposed_s.remove(proposed_s)

    def _resolve_command_futures(self, outcomes: tuple[CommandOutcome, ...]) -> None:
        entry = self._entry
        self._entry = []
        self._cancel_commit_attempts()
        for each, outcome in zip(entry, outcomes, strict=True):
            if not each.future.done():
                each.future.set_result(outcome)
        self._propose_next_entry()

    def _fail_all_commands(self, kind: type[ProposalError], reason: str) -> None:
        """Fail all submitted commands, both in flight and queued."""
        self._fail_current_entry(kind, reason)
        self._move_batch_to_queue()
        while self._queue:
            _fail_command(self._queue.popleft(), kind, reason)

    def _fail_current_entry(self, kind: type[ProposalError], reason: str) -> None:
        """Fail the commands in the entry that is being proposed."""
        entry = self._entry
        self._entry = []
        for each in entry:
            _fail_command(each, kind, reason)

    def _cancel_commit_attempts(self) -> None:
        if self._attempts is not None:
            self._attempts.cancel()
            self._attempts = None

    def _spawn_task(self, coroutine: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


def _fail_command(submitted: _PendingCommand, kind: type[ProposalError], reason: str) -> None:
    if not submitted.future.done():
        submitted.future.set_exception(kind(reason))


def _minimum_state_version(command: Command) -> int:
    """Return the oldest version of the replicated state format that supports a command.

    For a command wrapped in `Audited`, the inner command is considered.
    """
    return max(command.SINCE, unwrap_audited(command).SINCE)


def _consume_exception(pending_outcome: asyncio.Future[CommandOutcome]) -> None:
    """Retrieve a future's exception, so that asyncio does not log it as never retrieved."""
    if not pending_outcome.cancelled():
        pending_outcome.exception()


async def wait_for_outcome(
    submitted: asyncio.Future[CommandOutcome], timeout_s: float | None = COMMIT_TIMEOUT_S
) -> CommandOutcome | None:
    """Return the outcome of a submitted command, or None if it has failed or takes too long.

    The future is never canceled, because a transfer of seats is settled only by its outcome.
    """
    # This is `asyncio.wait` for one future, but cheaper. Every commit of a quota claim waits here.
    loop = submitted.get_loop()
    woken = loop.create_future()

    def wake(_: object) -> None:
        if not woken.done():
            woken.set_result(None)

    submitted.add_done_callback(wake)
    timer = None if timeout_s is None else loop.call_later(timeout_s, wake, None)
    try:
        await woken
    finally:
        if timer is not None:
            timer.cancel()
    has_outcome = submitted.done() and not submitted.cancelled() and not submitted.exception()
    return submitted.result() if has_outcome else None
