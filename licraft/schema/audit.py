"""Responses that list the audit log."""

from __future__ import annotations

import re

from msgspec import Struct


class AuditValue(Struct, frozen=True, omit_defaults=True):
    """One value of the pool's state, before or after a change."""

    name: str
    """The name of the value."""
    value: str = ""
    """The value; empty if there is none."""
    feature: str = ""
    """The feature that the value belongs to, if any."""


class AuditChange(Struct, frozen=True, omit_defaults=True):
    """An administrator's change from the audit log, parsed into machine-readable fields.

    It is derived from the audit record, and is not covered by the record's hash.
    """

    action: str = ""
    """The command, such as drain or install_license."""
    params: dict[str, str] = {}
    """The arguments of the command, by name."""
    user: str = ""
    """The name of the token's owner, or any name sent with a shared token; without a token, `who`.
    """
    role: str = ""
    """Either admin or client, if a shared token was used."""
    effect: str = ""
    """The outcome of the command, such as done or refused."""
    code: str = ""
    """The error code, if the change was refused."""
    before: list[AuditValue] = []
    """The state before the change."""
    after: list[AuditValue] = []
    """The state after the change."""


class AuditText(Struct, frozen=True):
    """An audit record in words, which may be reworded. It is not covered by the record's hash."""

    actor: str
    """Who made the change, without the token's fingerprint."""
    action: str
    """What was done, such as: drained beta."""
    before: str
    """The values that changed, as they were before."""
    after: str
    """The values that changed, as they are afterward."""
    outcome: str
    """The outcome, such as: done."""


class AuditLine(Struct, frozen=True):
    """One record of the audit log, describing a change made by an administrator."""

    number: int
    """The sequence number of the audit record."""
    index: int
    """The log index of the change."""
    time: str
    """When the change was made, in UTC: the median of the servers' wall clocks."""
    who: str
    """Who made the change: a token's role and fingerprint with any name, or another source, such as
    a license file.
    """
    where: str
    """The address from which the change was made, or the server that made it automatically."""
    what: str
    """A description of the change."""
    before: str
    """The values that changed, as they were before."""
    after: str
    """The values that changed, as they are afterward."""
    outcome: str
    """The outcome of the change."""
    previous: str
    """The SHA-256 of the previous record; all zeros for the first."""
    sha256: str
    """The SHA-256 of this record, in hexadecimal."""
    change: AuditChange | None = None
    """The structured form of an audit record."""
    text: AuditText | None = None
    """The record in words."""


class AuditView(Struct):
    """Response of `GET /v1/audit`: the requested audit records."""

    count: int
    """The total number of audit records."""
    sha256: str
    """The SHA-256 of the last record, in hexadecimal."""
    records: list[AuditLine]
    """The requested records, as far as they are among the latest 256."""


_ACTION = re.compile(r"[a-z ]+?(?= \w+=|\Z)")
_SETTINGS = (
    "ttl_s",
    "shown_as",
    "contacts",
    "public",
    "public_names",
    "client_names",
    "muted",
    "mail_to",
    "grace_s",
    "backup_interval_s",
)
_HOLDER = r"(?P<count>\d+) of (?P<feature>.*?), (?P<holder>.*)"
_NAMED_USER = r"feature=(?P<feature>.*?) user=(?P<user>.*)"
_SITE = r"site=(?P<site>\S+)"

_PARAMS = {
    "install_license": r"license=number (?P<sequence>\d+) of (?P<codes>\d+) codes"
    r"(?:.* rollback_to=(?P<rollback_to>\d+))?",
    "install_policy": r"policy=number (?P<number>\d+)",
    "sync_ldap_groups": r"accepted=(?P<accepted>.*)",
    "add_administrator": r"name=(?P<name>.*) role=(?P<role>\w+)",
    "record_refused_tokens": r"at=(?P<server>\S+) count=(?P<tokens>\d+) reason=(?P<reason>.*)",
    "remove_administrator": r"name=(?P<name>.*)",
    "assign_user": _NAMED_USER,
    "remove_user": _NAMED_USER,
    "remove_authorization": rf"id=.* holder={_HOLDER}",
    "serve_first": rf"id=.* who={_HOLDER}",
    "end_kept": r"id=(?P<id>.*) feature=(?P<feature>.*) why=written off\Z",
    "read_names": r"purpose=(?P<purpose>.*)",
    "expire_audit_records": r"through=(?P<through>\d+)",
    "end_booking": r"job=(?P<job>.*) why=",
    "drain": r"server=(?P<server>\S+) on=(?P<on>True|False)\Z",
    "signal_server": r"server=(?P<server>\S+) to=(?P<signal>\w+)\Z",
    "prefer_leader": r"server=(?P<server>\S+)\Z",
    "set_leader_priority": r"servers=(?P<servers>\S+)\Z",
    "add_server": r"member=\(name=(?P<server>\S+)",
    "remove_server": r"server=(?P<server>\S+)\Z",
    "set_distribution": r"feature=(?P<feature>.*?)(?: target=(?P<distribution>\S*))?\Z",
    "add_allocations": r"feature=(?P<feature>.*) count=(?P<count>-?\d+)(?: to=(?P<server>\S+))?\Z",
    "set_borrowing": r"feature=(?P<feature>.*?)(?: server=(?P<server>\S+))? limits=",
    "restore_pool": r"saved=(?P<pool>\S+) ",
    **dict.fromkeys(("add_site", "set_site_limits", "revoke_site", "remove_site"), _SITE),
    "write_off_site": rf"{_SITE}(?: earlier=(?P<earlier>True))?",
    "join_parent": rf"{_SITE} parent=(?P<parent>.*?) urls=",
}
"""For each command, a pattern for the fields that follow the command's name in an audit record."""

_SHARED_TOKEN = re.compile(r"(admin|client) [0-9a-f]{8}(?: \((.*)\))?", re.DOTALL)
_PERSONAL_TOKEN = re.compile(r" \((?:administers|reads|helpdesk) [0-9a-f]{8}\)\Z")

_LDAP_GROUP = re.compile(r"(.+?) (\d+ members \(\w+\))(?:, |\Z)")
_SETTING_NAMES = (
    "ttl|grace|shown as|contact|client names|public names|public|muted|mail to|backup interval"
)
_NEXT_SETTING = re.compile(rf", (?=(?:{_SETTING_NAMES}) )")
_VALUE = re.compile(
    rf"(?P<name>{_SETTING_NAMES}|leader by wish|\S+)(?:(?<=entitled) (?P<feature>.*))?"
    r" (?P<value>.*)",
    re.DOTALL,
)


def parse_audit_change(
    who: str, description: str, outcome: str, before: str = "", after: str = ""
) -> AuditChange:
    """Parse an audit record into fields. Truncated or unknown parts of the record are omitted."""
    name = found[0] if (found := _ACTION.match(description)) else ""
    action = name.replace(" ", "_")
    shared = _SHARED_TOKEN.fullmatch(who)
    effect, _, code = outcome.partition(" ")
    return AuditChange(
        action=action,
        params=_parse_audit_params(action, description[len(name) + 1 :]),
        user=(shared[2] or "") if shared else _PERSONAL_TOKEN.sub("", who),
        role=shared[1] if shared else "",
        effect=effect,
        code=code,
        before=_parse_audit_state_values(action, before),
        after=_parse_audit_state_values(action, after),
    )


def describe_actor(who: str) -> str:
    """Return the `who` of an audit record as the subject of a sentence."""
    if shared := _SHARED_TOKEN.fullmatch(who):
        return shared[2] or f"someone with the {shared[1]} token"
    if anybody := re.fullmatch(r"anybody(?: \((.*)\))?", who, re.DOTALL):
        return anybody[1] or "someone"
    return _PERSONAL_TOKEN.sub("", who)


def _parse_audit_params(action: str, fields: str) -> dict[str, str]:
    if action == "set_pool":
        return {"settings": ",".join(name for name in _SETTINGS if f" {name}=" in f" {fields}")}
    found = re.match(_PARAMS.get(action, ""), fields, re.DOTALL)
    return {name: value for name, value in found.groupdict().items() if value} if found else {}


def _parse_audit_state_values(action: str, state: str) -> list[AuditValue]:
    if action == "sync_ldap_groups":
        return [AuditValue(name, value, "") for name, value in _LDAP_GROUP.findall(state)]
    # Only the pool's settings are free text, which may contain the separator.
    parts = _NEXT_SETTING.split(state) if action == "set_pool" else state.split(", ")
    return [
        AuditValue(
            found["name"].replace(" ", "_"),
            "" if found["value"] == "-" else found["value"],
            found["feature"] or "",
        )
        for found in map(_VALUE.fullmatch, parts)
        if found
    ]
