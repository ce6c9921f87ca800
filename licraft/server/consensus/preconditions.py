"""Entity tags, and the `If-Match` precondition of an administrator's request.

A tag names the pool's instance and its latest audit record, so it is valid on every server. It
matches for as long as the subjects of the requested change have not changed since that record.

The committed command has the final say (`core.rules.audit`). The check before the commit gives the
same answer sooner. It is the only check in a pool whose state version has no conditional commands.
"""

import re

from licraft.core.command_outcomes import CommandEffect, CommandOutcome, DenialCode
from licraft.core.log.commands import Command
from licraft.core.pool.state import PoolState
from licraft.core.rules.preconditions import Conflict, find_conflict, matches_digest, read_subjects
from licraft.schema.audit import describe_actor
from licraft.schema.problems import Problem
from licraft.server.consensus.admin_identity import REQUESTER, Precondition, get_precondition


def format_etag(state: PoolState, number: int, digest: str = "") -> str:
    """Return the entity tag of the state as of the audit record `number`, and of a preview."""
    return f'"{_instance_id(state)}-{number}{digest and f".{digest}"}"'


def parse_if_match(state: PoolState, header: str) -> Precondition:
    """Parse an `If-Match` header. Proxies that compress responses add `W/` or a suffix to tags."""
    numbers = re.findall(rf"{_instance_id(state)}-([0-9]{{1,15}})", header)
    is_foreign = not numbers and header.strip() != "*"
    found = re.search(r"-[0-9]+\.([0-9a-f]{16})", header)
    seen = max(map(int, numbers), default=None)
    return Precondition(seen, is_foreign, digest=found[1] if found else "")


def check_precondition(state: PoolState, *commands: Command) -> Problem | None:
    """Return the 412 response if the current request has a precondition that `commands` fail."""
    precondition = get_precondition()
    if precondition.committed is not None:
        return None  # Without revisions, a request would conflict with its own earlier commands.
    return _explain_conflict(state, precondition, commands)


def check_outcome(
    state: PoolState, command: Command, outcome: CommandOutcome, earlier_records: int
) -> Problem | None:
    """Return the 412 response if a committed command failed its precondition, or note its record.

    `earlier_records` is the length of the audit log before the command was proposed.
    """
    precondition = get_precondition()
    if outcome.code == DenialCode.PRECONDITION_FAILED:
        return _explain_conflict(state, precondition, (command,)) or _refuse("the pool has changed")
    if outcome.effect is not CommandEffect.DONE:
        return None
    # The last record may be a colleague's, which this request's Undo must not overwrite.
    who = requester.who if (requester := REQUESTER.get()) else ""
    records = state.audit.records_after(earlier_records)
    precondition.committed = next(
        (r.number for r in records if r.who == who and r.what.startswith(command.audited_name())),
        earlier_records,
    )
    return None


def refuse_outdated(state: PoolState, seen: int | None, id: str, reason: str = "") -> Problem:
    """Return the 412 response if `id` is not as previewed, naming a colleague who changed it."""
    reason = reason or "its preview is out of date"
    names_id = re.compile(rf"\b(id|job|user|server)={re.escape(id)}( |$)")
    for record in reversed(state.audit.records_after(seen) if seen is not None else ()):
        if record.outcome == "done" and names_id.search(record.what):
            who = describe_actor(record.who)
            return _refuse(f"{reason} ({who} changed it at {record.time})")
    return _refuse(reason)


def _instance_id(state: PoolState) -> str:
    return state.instances[-1].id if state.secret else "unformed"


def _explain_conflict(
    state: PoolState, precondition: Precondition, commands: tuple[Command, ...]
) -> Problem | None:
    for command in commands:
        if precondition.is_foreign and (precondition.digest or read_subjects(state, command)):
            return _refuse("it was prepared for another pool, or before this one was restored")
        if precondition.seen is not None and (
            conflict := find_conflict(state, command, precondition.seen)
        ):
            return _refuse(_describe_conflict(conflict, read_subjects(state, command)))
        if precondition.digest and not matches_digest(state, command, precondition.digest):
            id = next(
                filter(None, (getattr(command, n, "") for n in ("id", "job", "user", "server")))
            )
            return refuse_outdated(state, precondition.seen, id)
    return None


def _describe_conflict(conflict: Conflict, values: dict[str, str]) -> str:
    if (revision := conflict.revision) is None:
        return "the pool has had too many changes since to rule out a conflict"
    who = describe_actor(revision.who)
    if not conflict.subject:
        return f"{who} made a similar change at {revision.time}"
    value = values[conflict.subject] or "none"
    return f"{who} changed {conflict.subject} at {revision.time} (now: {value})"


def _refuse(reason: str) -> Problem:
    detail = f"your change was not made, because {reason}. Review it, and try again"
    return Problem(412, DenialCode.PRECONDITION_FAILED, detail)
