"""Rules that apply an administrator's command and append a record to the audit log.

The record is generated from the replicated state before and after the change, so the requester
cannot influence its wording. Records are replicated state too: servers of different releases must
produce identical text, even if names in the code change.
"""

import hashlib
from collections.abc import Iterator
from dataclasses import fields, is_dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.counting.price_schedules import current_prices
from licraft.core.licenses.license import LicenseFile
from licraft.core.log.commands import (
    AddAdministrator,
    AssignUser,
    Audited,
    Command,
    ExpireAuditRecords,
    InstallPolicy,
    JoinParent,
    ReadNames,
    RecordRevocation,
    RemoveAdministrator,
    RemoveUser,
    RestorePool,
    SetClock,
    SetLeaderPriority,
    SetPool,
    SignalServer,
    SyncLdapGroups,
)
from licraft.core.log.events import Event
from licraft.core.pool import revisions
from licraft.core.pool.audit import MAX_RECENT_RECORDS, AuditRecord, AuditTail, find_last_expired
from licraft.core.pool.policy import PastPolicy, PolicyFile
from licraft.core.pool.revisions import Revision, Revisions
from licraft.core.pool.state import PoolState
from licraft.core.rules.policies import describe_installed_policy
from licraft.core.rules.pool_clock import MAX_TIMESTAMP_S
from licraft.core.rules.preconditions import find_conflict, matches_digest, read_subjects
from licraft.core.rules.registry import RULES, rule_for

MAX_TEXT = 400
_MAX_WHO = 200
_MAX_WHERE = 64
_EPOCH = datetime(1970, 1, 1)
_UNAUDITED_FIELDS = ("pending", "own_target")
_SEAT_COUNT_FIELDS = ("deployed", "free", "allocations", "above_target")
_WRITTEN_AS = {"above_target": "surplus", "pool_held": "commuters", "recount_version": "uncounted"}
_UNCOUNTED_SINCE = 4
"""The state version from which records show "uncounted" instead of a number of seats."""


@rule_for(Audited)
def apply_and_audit(state: PoolState, command: Audited, events: list[Event]) -> CommandOutcome:
    """Apply an administrator's command if its precondition holds, and record its effect."""
    subjects = read_subjects(state, command.command)
    before = _describe_affected_state(state, command.command)
    is_outdated = command.digest and not matches_digest(state, command.command, command.digest)
    if is_outdated or (
        command.seen is not None and find_conflict(state, command.command, command.seen)
    ):
        outcome = refused_outcome(DenialCode.PRECONDITION_FAILED)
    else:
        outcome = RULES[type(command.command)](state, command.command, events)
    after = _describe_affected_state(state, command.command)
    changed = [name for name in before | after if before.get(name) != after.get(name)]
    record = _append_record(
        state,
        who=command.who,
        where=command.where,
        what=_describe_command(command.command),
        before=_format_changed_values(before, changed),
        after=_format_changed_values(after, changed),
        outcome=f"{outcome.effect} {outcome.code}".strip(),
    )
    if state.version >= revisions.SINCE:
        _record_revision(state, command.command, subjects, record)
    return outcome


def _append_record(
    state: PoolState, *, who: str, where: str, what: str, before: str, after: str, outcome: str
) -> AuditRecord:
    record = AuditRecord(
        number=state.audit.count + 1,
        index=state.index,
        time=_format_timestamp(state.median_wall_clock_s),
        who=_truncate(who, _MAX_WHO),
        where=_truncate(where, _MAX_WHERE),
        what=_truncate(what),
        before=before,
        after=after,
        outcome=outcome,
        previous=state.audit.sha256,
    )
    recent = (*state.audit.recent, record)[-MAX_RECENT_RECORDS:]
    state.audit = AuditTail(record.number, record.sha256, recent)
    return record


def _record_revision(
    state: PoolState, command: Command, before: dict[str, str], record: AuditRecord
) -> None:
    if isinstance(command, RestorePool) and record.outcome == "done":
        state.revisions = Revisions(record.number)  # Any subject may have changed.
        return
    after = read_subjects(state, command)
    changed = (name for name, value in after.items() if value != before.get(name))
    state.revisions = state.revisions.record(
        changed, Revision(record.number, record.time, record.who)
    )


@rule_for(ExpireAuditRecords)
def expire_audit_records(
    state: PoolState, command: ExpireAuditRecords, events: list[Event]
) -> CommandOutcome:
    """Drop old audit records, and the revisions and replaced policies that are as old.

    The expiry is recorded itself, so that the chain says how much of its start may be missing.
    """
    audit = state.audit
    if not find_last_expired(audit.recent) < command.through <= audit.count:
        return NO_EFFECT
    past = state.past_policies
    policies = [*past.values(), describe_installed_policy(state)]
    for (number, policy), successor in zip(list(past.items()), policies[1:], strict=True):
        # A restore forgets when the policy was installed.
        if (successor.time or _format_timestamp(state.restored[1])) < command.before:
            del past[number]
        elif policy.time < command.before:
            past[number] = PastPolicy(policy.text)
    state.revisions = state.revisions.drop_through(command.through)
    state.audit = replace(audit, recent=audit.records_after(command.through))
    what = f"{command.audited_name()} through={command.through} before={command.before}"
    _append_record(
        state,
        who="audit_keep",
        where=command.server,
        what=what,
        before="",
        after="",
        outcome="done",
    )
    return DONE


@rule_for(ReadNames)
def audit_reading(state: PoolState, command: ReadNames, events: list[Event]) -> CommandOutcome:
    """Do nothing: `ReadNames` exists only to produce an audit record."""
    return DONE


@rule_for(RecordRevocation)
def audit_revocation(
    state: PoolState, command: RecordRevocation, events: list[Event]
) -> CommandOutcome:
    """Do nothing: `RecordRevocation` exists only to produce an audit record."""
    return DONE


@rule_for(SignalServer)
def audit_server_signal(
    state: PoolState, command: SignalServer, events: list[Event]
) -> CommandOutcome:
    """Do nothing: `SignalServer` exists only to produce an audit record."""
    return DONE


def _describe_command(command: Command) -> str:
    """Describe a command for the audit log: its stored name in lowercase words, and its fields."""
    if isinstance(command, RestorePool) and command.saved_s is not None:
        return f"restore pool saved={command.saved.pool} of {_format_timestamp(command.saved_s)}"
    if isinstance(command, SyncLdapGroups):
        accepted = _format_value(command.accepted)
        return f"sync ldap groups accepted={accepted}" if accepted else "sync ldap groups"
    if isinstance(command, JoinParent):  # The proxy's URL may contain a password.
        link = command.connection
        text = f"join parent site={link.site} parent={link.parent} urls={_format_value(link.urls)}"
        return f"{text} replaces=True" if command.replaces else text
    if isinstance(command, InstallPolicy):
        command = replace(command, ldap=None)
    return " ".join([command.audited_name(), *_format_fields(command)])


def _describe_affected_state(state: PoolState, command: Command) -> dict[str, str]:
    """Return the state that `command` may change, as short strings keyed by name.

    Most commands affect only the license file, the feature or the server that they refer to.
    """
    if isinstance(getattr(command, "license", None), LicenseFile):
        return _describe_license(state)
    if isinstance(command, InstallPolicy):
        return {"policy": _format_value(state.policy)}
    if isinstance(command, SyncLdapGroups):
        return {
            name: f"{group.size} members ({hashlib.sha256(group.members.encode()).hexdigest()[:8]})"
            for name, group in state.ldap.groups.items()
        }
    if isinstance(command, SetPool):
        return {
            "ttl": f"{state.ttl_s:g}",
            "grace": f"{state.grace_s:g}",
            "shown as": state.shown_as,
            **{f"contact {n}".strip(): state.contacts.get(n, "") for n, _ in command.contacts},
            "public": _format_value(state.public),
            "public names": _format_value(state.public_names),
            "client names": _format_value(state.client_names),
            "muted": _format_value(state.muted),
            "mail to": _format_value(state.mail_to),
            "backup interval": f"{state.backup_interval_s or 0:.0f}",
        }
    if isinstance(command, SetLeaderPriority):
        return {
            "priority": _format_value(tuple(state.configured_priority)),
            "leader by wish": state.preferred_leader,
        }
    if isinstance(command, AddAdministrator | RemoveAdministrator):
        known = state.administrators.get(command.name)
        return {"role": known.role if known else ""}
    if isinstance(command, AssignUser | RemoveUser):
        listed = state.named_users.get(command.feature)
        users = listed.users if listed else {}
        user = users.get(command.user)
        return {"status": user.status if user else "", "assigned": str(len(users))}
    if isinstance(name := getattr(command, "site", None), str):
        return _describe_site(state, name)
    if isinstance(command, SetClock):
        return {"clock": _format_pool_time(state)}
    feature = getattr(command, "feature", None)
    if feature is not None:
        return _describe_feature(state, feature)
    name = getattr(command, "server", None) or getattr(
        getattr(command, "member", None), "name", None
    )
    server = state.servers.get(name) if isinstance(name, str) else None
    found = {"leader by wish": state.preferred_leader}
    if server is not None:
        found |= {"state": server.state_name, "drained": _format_value(server.drained)}
    return found


def _describe_feature(state: PoolState, feature: str) -> dict[str, str]:
    """Return the audited fields of a feature's seats, under their released names."""
    seats = state.table.features.get(feature)
    names = [f.name for f in fields(seats) if f.name not in _UNAUDITED_FIELDS] if seats else []
    values = {name: _format_value(getattr(seats, name)) for name in names}
    if seats and state.version >= _UNCOUNTED_SINCE and seats.has_unlimited_seats:
        values |= dict.fromkeys(_SEAT_COUNT_FIELDS, "uncounted")
    return {_WRITTEN_AS.get(name, name): value for name, value in values.items()}


def _describe_site(state: PoolState, name: str) -> dict[str, str]:
    site = state.sites.get(name)
    if site is None:
        return {}
    seats = sum(state.pool_held[id].count for id in site.leases if id in state.pool_held)
    found = {"credential": site.credential[:8] or "revoked", "leased": str(seats)}
    return found | {"limits": _format_value(site.limits)}


def _format_pool_time(state: PoolState) -> str:
    """Format the current pool clock time as an ISO 8601 UTC timestamp."""
    return _format_timestamp(state.time_s)


def _format_timestamp(time_s: int) -> str:
    time_s = max(0, min(time_s, MAX_TIMESTAMP_S))  # A backup may contain any value.
    return (_EPOCH + timedelta(seconds=time_s)).isoformat() + "Z"


def _describe_license(state: PoolState) -> dict[str, str]:
    installed = state.license
    found = {"license": str(installed.sequence), "sha256": installed.sha256[:12]}
    found["codes"] = str(len(installed.codes))
    for feature, seats in state.table.features.items():
        found[f"entitled {feature}"] = "uncounted" if seats.is_unlimited else str(seats.entitled)
    prices = current_prices(installed, state.pool, state.pool_day, state.pool_key)
    for product, codes in prices.items():
        found[f"price {product}"] = " or ".join(f"{p.text} {p.paid_with}" for _, p in codes)
    return found


def _format_changed_values(values: dict[str, str], names: list[str]) -> str:
    return _truncate(", ".join(f"{name} {values[name] or '-'}" for name in names if name in values))


def _format_fields(value: Any) -> Iterator[str]:
    """Yield `name=value` for each nonempty field of a dataclass instance."""
    for field in fields(value):
        text = _format_value(getattr(value, field.name))
        if text:
            yield f"{field.name}={text}"


def _format_value(value: Any) -> str:
    """Format a command or state value compactly, for example a dict as `alpha:10^beta:20`."""
    match value:
        case None:
            return ""
        case StrEnum():
            return value.value
        case str() | int() | float():
            return str(value)
        case LicenseFile():
            digest = hashlib.sha256(value.text.encode()).hexdigest()[:12]
            return f"number {value.sequence} of {len(value.codes)} codes ({digest})"
        case PolicyFile():
            digest = hashlib.sha256(value.text.encode()).hexdigest()[:12]
            return f"number {value.number} ({digest})"
        case PoolState():
            return f"{value.pool} of {_format_pool_time(value)}"
        case dict():
            return "^".join(f"{name}:{_format_value(part)}" for name, part in value.items())
        case (_, *_) if all(isinstance(part, tuple) and len(part) == 2 for part in value):
            return "^".join(f"{name}:{_format_value(part)}" for name, part in value)
        case tuple():
            return "+".join(_format_value(part) for part in value)
        case _ if is_dataclass(value):
            return f"({' '.join(_format_fields(value))})"
        case _:
            return str(value)


def _truncate(text: str, limit: int = MAX_TEXT) -> str:
    return text if len(text) <= limit else f"{text[: limit - 3]}..."
