"""The subjects of administrators' commands, and the rule that detects a conflicting change.

To make another command conditional, give it a subject in `read_subjects`. The subjects' names are
replicated state, so they must never change. Their values are only compared and shown.
"""

import hashlib
import json
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass

from licraft.core.log.commands import (
    AddAdministrator,
    AddAllocations,
    AddSite,
    Command,
    Drain,
    EndBooking,
    EndOfflineCheckout,
    InstallLicense,
    InstallPolicy,
    RemoveAdministrator,
    RemoveSite,
    RemoveUser,
    RestorePool,
    RevokeSite,
    ServeFirst,
    SetBorrowing,
    SetDistribution,
    SetLeaderPriority,
    SetPool,
    SetSiteLimits,
    SignalServer,
    WriteOffSite,
)
from licraft.core.pool.revisions import Revision
from licraft.core.pool.state import PoolState

POLICY = "the policy"


@dataclass(frozen=True, slots=True)
class Conflict:
    """A change that the author of a command has not seen."""

    subject: str
    """Empty if it is only known that the change may have affected one of the command's subjects."""
    revision: Revision | None
    """None if the change is no longer on record."""


def find_conflict(state: PoolState, command: Command, seen: int) -> Conflict | None:
    """Return the change to a subject of `command` that came after audit record `seen`, if any."""
    subjects = read_subjects(state, command)
    revisions = state.revisions
    for name in subjects:
        if (revision := revisions.latest.get(name)) and revision.number > seen:
            return Conflict(name, revision)
    until = state.audit.count if revisions.since is None else revisions.since
    if not subjects or seen >= until:
        return None
    # The revisions do not reach back that far, so any command of the same kind is a conflict.
    records = state.audit.records_after(seen)
    for record in reversed(records):
        is_similar = record.what.startswith((command.audited_name(), RestorePool.audited_name()))
        if record.number <= until and is_similar and record.outcome == "done":
            name = (
                next(iter(subjects)) if isinstance(command, InstallLicense | InstallPolicy) else ""
            )
            return Conflict(name, Revision(record.number, record.time, record.who))
    return None if len(records) == state.audit.count - seen else Conflict("", None)


def read_subjects(state: PoolState, command: Command) -> dict[str, str]:
    """Return the current value of each subject that `command` changes or relies on, by name."""
    match command:
        case InstallLicense():
            return {"the license": f"file {state.license.sequence}"}
        case InstallPolicy():
            return {POLICY: f"policy {state.policy.number}"}
        case SetPool():
            return _read_settings(state, command)
        case SetLeaderPriority():
            return {"the leader priority": ", ".join(state.configured_priority)}
        case SetDistribution() | SetBorrowing() | AddAllocations():
            return _read_feature(state, command)
        case AddAdministrator(name=name) | RemoveAdministrator(name=name):
            known = state.administrators.get(name)
            return {
                f"the administrator {name}": f"token {known.sha256[:8]}" if known else "removed"
            }
        case AddSite() | SetSiteLimits() | RevokeSite() | WriteOffSite() | RemoveSite():
            return _read_site(state, command)
        case Drain(server=name) if name in state.servers:
            return {
                f"the server {name}": "drained" if state.servers[name].drained else "in service"
            }
        case ServeFirst(who=who):
            feature = who.partition(" of ")[2].partition(", ")[0]
            moved = next(reversed(state.waiting.first), "")
            return {f"the queue for {feature}": f"request {moved} was moved last"}
        case SignalServer(to="stop" | "restart"):
            # Whether the pool keeps its quorum depends on every other stop and restart.
            return {"the set of running servers": _read_last_stop(state)}
    return {}


def digest_facts(facts: object) -> str:
    """Return a short digest of plain values, which is the same on every server."""
    return hashlib.sha256(json.dumps(facts).encode()).hexdigest()[:16]


def digest_subjects(state: PoolState, command: Command) -> str:
    """Return a digest of what a command's preview relies on, or "" if it has no such preview.

    Clients and failures change these facts too, so revisions cannot track them.
    """
    match command:
        case Drain(server=name):
            is_drained = name in state.servers and state.servers[name].drained
            is_last = command.on and not state.list_granting_servers(besides=name)
            return digest_facts((name, is_drained, is_last))
        case EndBooking(job=job):
            booking = state.bookings.get(job)
            return digest_facts(
                booking and (job, sorted(booking.features.items()), booking.index, booking.from_s)
            )
        case EndOfflineCheckout(id=id):
            held = state.pool_held.get(id)
            return digest_facts(held and (id, held.since_s, held.until_s, held.written_off))
        case RemoveUser(feature=feature, user=name):
            listed = state.named_users.get(feature)
            user = listed and listed.users.get(name)
            return digest_facts(user and (feature, name, user.is_removed, user.first_used_s))
    return ""


def matches_digest(state: PoolState, command: Command, digest: str) -> bool:
    """Return whether what a command relies on is as it was when its preview had `digest`."""
    return digest_subjects(state, command) in ("", digest)


def _read_last_stop(state: PoolState) -> str:
    for record in reversed(state.audit.recent):
        found = re.fullmatch(r"signal server server=(\S+) to=(stop|restart)", record.what)
        if found and record.outcome == "done":
            return f"{found[1]} was told to {found[2]} at {record.time}"
    return ""


def _read_settings(state: PoolState, command: SetPool) -> dict[str, str]:
    guests = (
        "closed" if not state.public else f"open with{'' if state.public_names else 'out'} names"
    )
    settings = (
        ("the ttl", command.ttl_s, f"{state.ttl_s:.10g} s"),
        ("the grace", command.grace_s, f"{state.grace_s:.10g} s"),
        ("the pool's display name", command.shown_as, state.shown_as),
        ("guest access", command.public, guests),
        ("guest access", command.public_names, guests),
        ("what desktops see", command.client_names, "names" if state.client_names else "seats"),
        ("the muted topics", command.muted, ", ".join(sorted(state.muted))),
        ("the email recipients", command.mail_to, ", ".join(sorted(state.mail_to))),
        (
            "the backup interval",
            command.backup_interval_s,
            f"{state.backup_interval_s or 0:.10g} s",
        ),
    )
    return {name: value for name, given, value in settings if given is not None} | {
        f"the contact for {feature or 'the pool'}": state.contacts.get(feature, "")
        for feature, _ in command.contacts
    }


def _read_feature(
    state: PoolState, command: SetDistribution | SetBorrowing | AddAllocations
) -> dict[str, str]:
    name = command.feature
    seats = state.table.features.get(name)
    if seats is None:
        return {}
    if isinstance(command, SetDistribution):
        return {f"the distribution of {name}": _format_pairs(seats.target or {})}
    if isinstance(command, AddAllocations):
        return {f"the retired seats of {name}": str(seats.retired + sum(seats.retiring.values()))}
    limits = seats.limits.get(command.server)
    subject = f"the borrowing limits of {name} at {command.server or 'all servers'}"
    return {subject: _format_pairs(asdict(limits) if limits else {})}


def _read_site(
    state: PoolState, command: AddSite | SetSiteLimits | RevokeSite | WriteOffSite | RemoveSite
) -> dict[str, str]:
    name = command.site
    site = state.sites.get(name)
    credential = site and (f"credential {site.credential[:8]}" if site.credential else "revoked")
    found = {f"the site {name}": credential or "removed"}
    for feature in command.limits if isinstance(command, AddSite | SetSiteLimits) else ():
        limits = site and site.limits.get(feature)
        found[f"the limits of the site {name} for {feature or 'all features'}"] = _format_pairs(
            {"floor": limits.floor, "cap": limits.cap, "lease seconds": limits.lease_s}
            if limits
            else {}
        )
    return found


def _format_pairs(values: Mapping[str, object]) -> str:
    return ", ".join(f"{name} {value}" for name, value in values.items() if value is not None)
