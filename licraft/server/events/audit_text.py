"""Puts audit records into words, for the web UI, the command line and the event stream."""

import re
from collections.abc import Callable

from licraft.core.pool.audit import AuditRecord
from licraft.schema.audit import AuditLine, AuditText, AuditValue, parse_audit_change
from licraft.util.plurals import format_count, format_list

_ACTIONS = {
    "install_license": "installed license file {sequence} with {codes}",
    "install_license rollback_to": "rolled back to license file {rollback_to}, as file {sequence}",
    "install_policy": "installed policy {number}",
    "sync_ldap_groups": "synchronized the LDAP groups",
    "sync_ldap_groups accepted": "accepted the removals from the LDAP groups {accepted}",
    "set_pool": "set {settings}",
    "add_administrator": "created a token for {name} ({role})",
    "remove_administrator": "revoked the token of {name}",
    "record_refused_tokens": "was refused {tokens} at {server}, most recently because {reason}",
    "assign_user": "added {user} to the named users of {feature}",
    "remove_user": "removed {user} from the named users of {feature}",
    "remove_authorization": "tried to revoke a checkout that no server reported",
    "remove_authorization holder": "revoked {seats} from {holder}",
    "serve_first": "moved {holder} to the front of the queue for {feature}",
    "end_kept": "wrote off the offline seats {id} of {feature}",
    "end_booking": "ended the booking of job {job}",
    "drain": "{on} {server}",
    "signal_server": "{signal} {server}",
    "prefer_leader": "made {server} the leader",
    "set_leader_priority": "set the leader priority to {servers}",
    "record_backup": "backed up the pool",
    "read_names": "read {purpose}",
    "expire_audit_records": "deleted the audit records up to number {through}",
    "add_server": "added the server {server}",
    "remove_server": "removed the server {server}",
    "set_distribution": "cleared the distribution of {feature}",
    "set_distribution distribution": "distributed {feature}: {distribution}",
    "add_allocations": "{direction} {seats}",
    "add_allocations server": "{direction} {seats} on {server}",
    "set_borrowing": "set the borrowing limits for {feature}",
    "add_site": "added the site {site}",
    "set_site_limits": "changed the limits of the site {site}",
    "revoke_site": "revoked the credential of the site {site}",
    "write_off_site": "wrote off the site {site}",
    "write_off_site earlier": "wrote off the earlier pool of the site {site}",
    "remove_site": "removed the site {site}",
    "leave_parent": "began to leave the parent pool",
    "join_parent": "joined the parent pool {parent} as the site {site}",
    "set_clock": "set the pool's clock back",
    "restore_pool": "restored a backup of the pool {pool}",
}
"""By action. A key with a second word applies instead if the record has that parameter."""
_WORDS = {
    "on": {"True": "drained", "False": "undrained"},
    "signal": {"reload": "reloaded the files of", "restart": "restarted", "stop": "shut down"},
    "role": {"administers": "full access", "reads": "read-only"},
}
_SETTINGS = {
    "ttl_s": "the checkout TTL",
    "grace_s": "the grace period of jobs",
    "shown_as": "the pool's name",
    "contacts": "the contacts",
    "public": "guest access",
    "public_names": "guest access to names",
    "client_names": "what desktops see",
    "muted": "the notification topics",
    "mail_to": "the email recipients",
    "backup_interval_s": "the backup interval",
}
_HIDDEN = ("sha256", "license", "codes", "policy", "role", "changing", "credential")
"""Digests, internal flags, and values that the action's description has already."""
_LABELS = {"entitled": "licensed", "commuters": "offline or booked", "free": "in the free pool"}


def describe_record(record: AuditRecord | AuditLine, unit_of: Callable[[str], str]) -> AuditText:
    """Describe a record. An unknown or truncated action is shown as stored, without notation."""
    change = parse_audit_change(
        record.who, record.what, record.outcome, record.before, record.after
    )
    try:
        action = _describe_action(change.action, change.params, unit_of)
    except KeyError:
        action = _remove_notation(record.what)
    token = change.role and f"{change.role} token"
    outcome = "no effect" if change.effect in ("none", "stale") else change.effect
    return AuditText(
        f"{change.user} ({token})" if change.user and token else change.user or token,
        action,
        _describe_values(change.before),
        _describe_values(change.after),
        f"{change.effect}: {change.code.replace('_', ' ')}" if change.code else outcome,
    )


def _describe_action(action: str, params: dict[str, str], unit_of: Callable[[str], str]) -> str:
    words = {name: _WORDS.get(name, {}).get(value, value) for name, value in params.items()}
    for name in params.keys() & {"accepted", "servers", "distribution"}:
        words[name] = _remove_notation(params[name])
    if "count" in params:
        count, feature = int(params["count"]), params["feature"]
        words["seats"] = f"{format_count(abs(count), unit_of(feature))} of {feature}"
        words["direction"] = "retired" if count < 0 else "put into service"
    if "tokens" in params:
        words["tokens"] = format_count(int(params["tokens"]), "time")
    if "codes" in params:
        words["codes"] = format_count(int(params["codes"]), "code")
    if "settings" in params:
        names = filter(None, map(_SETTINGS.get, params["settings"].split(",")))
        words["settings"] = format_list([*names]) or "the pool's settings"
    key = next((key for name in params if (key := f"{action} {name}") in _ACTIONS), action)
    return _ACTIONS[key].format_map(words)


def _describe_values(values: list[AuditValue]) -> str:
    shown = (each for each in values if each.value.strip(":()") and each.name not in _HIDDEN)
    return "; ".join(map(_describe_value, shown))


def _describe_value(stored: AuditValue) -> str:
    name, text = stored.name, stored.value
    if name == "mail_to":
        text = re.sub(r"(@[^+]*)\+", r"\1, ", text)
    elif name not in ("contact", "shown_as"):  # These are free text.
        text = _remove_notation(text.replace("_", " ") if name == "muted" else text)
    return " ".join(filter(None, (_LABELS.get(name, name.replace("_", " ")), stored.feature, text)))


def _remove_notation(stored: str) -> str:
    """Turn the log's maps, lists and fields, such as `alpha:9^beta:1`, into `alpha 9, beta 1`."""
    text = re.sub(r"\^:?|\+", ", ", re.sub(r"_s=([\d.]+)", r" \1 s", stored))
    text = re.sub(r"=|:(?!\d\d[:Z])", " ", text).strip()
    return {"True": "yes", "False": "no"}.get(text, text)
