"""Compatibility with old releases, whose alerts consisted only of English text.

Releases before state version 4 identify an alert by applying regular expressions to its text. Their
wording is frozen here and translated in both directions: `parse_legacy_alert` turns an old text
into a structured alert, and `legacy_text` and `legacy_key` return the text and key that an old
release would use for a structured alert.

Never reword the templates in this file. No other module may parse an alert's text.
"""

# ruff: noqa: E501

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache, lru_cache
from string import Formatter
from typing import Any
from urllib.parse import quote, unquote

from msgspec.structs import replace

from licraft.alerts import alerts
from licraft.alerts.alerts import MAX_CHARS, Value, alert_type_of, make_alert
from licraft.alerts.codes import CODES
from licraft.schema.pool import Concern, PoolView

ADVICE_PREFIX = "advice: "
"""The prefix of the key under which old releases store advice."""


@dataclass(frozen=True)
class _LegacyTemplate:
    """An old release's text template for an alert code.

    If a code has several templates, the first one that fits the alert is used.
    """

    code: str
    template: str
    when: Mapping[str, Value] = field(default_factory=dict)
    """The parameter values for which this template applies."""
    items: tuple[str, ...] = ("{features}",)
    """The templates for one feature in `{group}`."""


_W = _LegacyTemplate
_SERVER = "server {about} "
_FILE = "server {about}: "
_END_OF_DAY = ", at the end of the day (UTC)"
_EXPIRED = "{group}: expired on {day}: ask the vendor for a new code"
_SEATS = ("{features} ({seats} seats)",)
_SEATS_OF = ("{seats} of {features}",)
_BEHIND = "the pool's clock says {clock}, {offset} behind {about}'s: set {about}'s if it is wrong"
_NO_MAJORITY = _SERVER + "grants no seats: it hears no majority of the pool"
_UNBOUND = (
    " bound to this pool's key, and programs that check their vendor's key get no others: ask the"
    " vendor for bound codes that replace {codes}"
)
_WRITTEN_OFF = (
    " of {about} may be used beyond the license until {until}: what {holder} had offline was"
    " written off"
)
_POLICY = "policy {policy}, line {line}: {detail}"

# fmt: off
_WORDINGS = (
    _W("server_down", _SERVER + "is down: {detail}; its seats may be borrowed", {"reclaimed": 1}),
    _W("server_down", _SERVER + "is down: {detail}; its seats are kept for it", {"reclaimed": 0}),
    _W("server_down", _SERVER + "is down: its seats may be borrowed", {"reclaimed": 1}),
    _W("server_down", _SERVER + "is down: its seats are kept for it", {"reclaimed": 0}),
    _W("server_down", _SERVER + "is down"),
    _W("server_no_quorum", _SERVER + "does not hold its lease: it hears no majority of the pool"),
    _W("server_refused", _SERVER + "is refused by the others: {detail}"),
    _W("server_unreachable", _SERVER + "does not answer here: {detail}"),
    _W("server_starting", _SERVER + "is starting: it looks for the other servers"),
    _W("server_recovering", _SERVER + "grants nothing for another {seconds} s: its record was lost"),
    _W("server_draining", _SERVER + "is being drained: it grants nothing new, and sends its clients to the others"),
    _W("server_draining", _SERVER + "is draining"),
    _W("server_stopping", _SERVER + "is stopping"),
    _W("server_joining", _SERVER + "is joining the pool: it counts once the leader has sent it the log"),
    _W("server_removing", _SERVER + "is being removed from the pool: it grants nothing", {"self_reported": 1}),
    _W("server_removing", _SERVER + "is being removed: it leaves when no client relies on its seats"),
    _W("server_removed", _SERVER + "was removed from the pool and can be stopped"),
    _W("quorum_lost", _NO_MAJORITY + ", and misses {missing}"),
    _W("quorum_lost", _NO_MAJORITY),
    _W("no_leader", "no leader: seats cannot move between servers until one is elected"),
    _W("pool_unreachable", "no license server could answer{detail}"),
    _W("url_mismatch", "{about} is configured with the URL {url}, and the pool tells programs {pool_url}: it takes over a URL at whose port the server listens"),
    _W("setting_mismatch", "{about} is configured with {setting} {value}, the pool was formed with {pool_value}, which counts"),
    _W("port_mismatch", _FILE + "clients are told to use port 80, and {about} listens on port {port}: unless a proxy leads there, write `api: {url}` in `servers`"),
    _W("expiry_grace_short", _FILE + "`expiry_grace` is {grace}, after which holders lose the seats of an expired license: write `14d` for days"),
    _W("reload_failed", _FILE + "the certificate for programs stays as it was: {detail}", {"step": "api_certificate"}),
    _W("reload_failed", _FILE + "the access tokens stay as they were: {detail}", {"step": "tokens"}),
    _W("reload_failed", _FILE + "the certificates of peers stay as they were: {detail}", {"step": "peer_certificates"}),
    _W("data_dir_copied", _FILE + "{path} was copied since the last start: if that was a backup, {about} has forgotten seats that are offline, and may lack the latest license and policy"),
    _W("secret_readable", _FILE + "everybody on this machine may read {path} (`{setting}`): chmod o-rwx {path}"),
    _W("token_guessable", _FILE + "line {line} of {path} looks like a heading and counts as an access token, which anybody may guess: remove it"),
    _W("tokens_differ", "{groups} have different access tokens: give all servers the same files, and reload them"),
    _W("audit_unwritable", _FILE + "{path}: the audit cannot be written: {detail}"),
    _W("audit_unreadable", _FILE + "{path}: the audit cannot be read: {detail}"),
    _W("audit_altered", _FILE + "{path}: its record {record} is not the pool's: it was altered, or is another pool's; `licraft audit verify` tells more"),
    _W("audit_damaged", _FILE + "{path}: damaged near its end; `licraft audit verify` tells more"),
    _W("usage_log_unwritable", _FILE + "the usage log cannot be written: {detail}"),
    _W("usage_log_unreadable", _FILE + "the usage log cannot be read: {detail}"),
    _W("license_copy_unwritable", _FILE + "{path}: the license copy cannot be written: {detail}"),
    _W("license_file_rejected", _FILE + "license file {path} was not installed: {detail}"),
    _W("vendor_key_missing", "{group}: {about}'s vendor_keys do not verify the license codes, so it grants none; give it the vendor's public key and SIGHUP"),
    _W("certificate_expiry", _FILE + "its peer certificate has expired: give it a new one", {"certificate": "peer_tls", "expired": 1}),
    _W("certificate_expiry", _FILE + "its peer certificate expires on {day}: give it a new one", {"certificate": "peer_tls"}),
    _W("certificate_expiry", _FILE + "the certificate in `api.tls` has expired: give it a new one", {"certificate": "api.tls", "expired": 1}),
    _W("certificate_expiry", _FILE + "the certificate in `api.tls` expires on {day}: give it a new one", {"certificate": "api.tls"}),
    _W("ca_expiry", "server {reported_by}: the authority in `peer_tls.ca` has expired: give it a new one", {"expired": 1}),
    _W("ca_expiry", "server {reported_by}: the authority in `peer_tls.ca` expires on {day}: give it a new one"),
    _W("pool_clock_ahead", "the pool's clock says {clock}, {offset} ahead of {about}'s: if {about}'s is right, `licraft license set-clock` sets the pool's by it"),
    _W("pool_clock_behind", _BEHIND + "; else it counts in {accepted_in}"),
    _W("pool_clock_behind", _BEHIND),
    _W("notifications_failing", _FILE + "people are not told of trouble: the log says why"),
    _W("no_license", "no license is installed: licraft license install FILE"),
    _W("license_expiry", _EXPIRED + "; checkouts are renewed until {grace_until}", {"expired": 1}),
    _W("license_expiry", _EXPIRED, {"expired": 1}),
    _W("license_expiry", "{group}: expires on {day}, today" + _END_OF_DAY, {"days": 0}, _SEATS),
    _W("license_expiry", "{group}: expires on {day}, tomorrow" + _END_OF_DAY, {"days": 1}, _SEATS),
    _W("license_expiry", "{group}: expires on {day}, in {days} days" + _END_OF_DAY, {}, _SEATS),
    _W("license_invalid", "{group}: its license starts on {starts}", {"status": "not_started"}),
    _W("license_invalid", "{group}: its license code is bound to another pool", {"status": "other_pool"}),
    _W("license_invalid", "{group}: its license code is not signed by a trusted vendor", {"status": "bad_signature"}),
    _W("license_invalid", "{group}: it is no longer in the license file", {"status": "removed"}),
    _W("license_invalid", "{group}: its license code is {status}"),
    _W("license_conflict", _SERVER + "was given another license file than the pool's number {sequence}, which stays: `licraft license diff` shows how they differ; install a greater number, or mend that file and SIGHUP {about}"),
    _W("seats_unbound", "{about}: only 1 seat is" + _UNBOUND, {"bound": 1}),
    _W("seats_unbound", "{about}: only {bound} seats are" + _UNBOUND),
    _W("several_vendor_keys", "{about}: licensed by several vendor keys ({keys}), and programs that check their vendor's key get the seats of that key alone"),
    _W("seats_over", "{group}: falling as seats come back", {}, ("{features} at {servers} over by {seats}", "{features} over by {seats}")),
    _W("seats_written_off", "1 seat" + _WRITTEN_OFF, {"count": 1}),
    _W("seats_written_off", "{count} seats" + _WRITTEN_OFF),
    _W("policy_problem", _POLICY + ", and {more} more"),
    _W("policy_problem", _POLICY),
    _W("policy_overbooked", "policy {policy} reserves {group}: its last reservations get what is left", {}, ("{reserved} seats of {features}, of {seats}",)),
    _W("often_full", "full for long: {group}; `licraft report usage` says how many seats to buy", {}, ("{features} for {durations} in a day",)),
    _W("denials_rising", "denials rise: {group}; `licraft top` shows the reasons", {}, ("{denials} of {features} in an hour",)),
    _W("overdraft_used", "overdraft in use: {group}; the vendor may charge for it", {}, _SEATS_OF),
    _W("offline_shortage", "offline while others lack seats: {group}; `licraft offline list --all-machines` names the machines", {}, _SEATS_OF),
    _W("pool_restored", "this pool goes on from its state of {saved}: repeat later changes; seats that were taken offline later may be used beyond the license until their end"),
)
# fmt: on

_INTEGERS = frozenset(
    {"bound", "count", "days", "line", "more", "policy", "port", "record", "seconds", "sequence"}
)
_WORDS = frozenset({"about", "features", "reported_by", "reserved", "seats", "servers", "denials"})
_TAGGED = re.compile(r"(?P<text>.*) \[(?P<code>[a-z_]+)(?P<rest>(/\S*)?)\]")
_MORE = re.compile(r"(.*) and ([0-9]+) more")

_WHEN = re.compile(r"\b(?:in ([0-9]+) days|tomorrow|today)\b")
_DOWN = re.compile(r"\A(server \S+ is down):.*")
_TOKENS = re.compile(r"\A.* (have different access tokens)")
_NUMBER = re.compile(r"(?<!\Aserver )(?<=[ (])[0-9](?:[\w.:-]*\w)?")


def legacy_text(alert: Concern) -> str:
    """Return an alert's text as worded by old releases, which had only text alerts.

    If old releases did not have this type of alert, return its current text, followed by its
    identity key in brackets.
    """
    values: dict[str, Value] = {**alert.params, "about": alert.about}
    if "reported_by" in values:  # Old releases had one line for each server.
        values["reported_by"] = str(values["reported_by"]).partition(",")[0]
    for wording in _WORDINGS:
        if wording.code == alert.code and wording.when.items() <= values.items():
            group = (
                {"group": _format_feature_group(wording, values)} if "features" in values else {}
            )
            if line := _fill_template(wording.template, {**values, **group}):
                return line
    if alert.code in ("", "other"):
        return alert.text
    identity = f" [{quote(alerts.alert_identity_key(alert), safe='/%')}]"
    return alert.text[: MAX_CHARS - len(identity)] + identity


def legacy_key(alert: Concern) -> str:
    """Return the identifier that old licraft releases use for an alert.

    Those releases had only text alerts, and use this identifier to record that a notification was
    sent for the alert.
    """
    line = legacy_text(alert)
    return (
        ADVICE_PREFIX + line.partition(":")[0]
        if alert_type_of(alert).advice
        else _legacy_key_from_text(line)
    )


@lru_cache(maxsize=1024)
def parse_legacy_alert(line: str, server: str = "") -> Concern:
    """Convert an old release's alert text to a structured alert.

    `server` is the server that reported the text, if known.
    """
    line = line[:MAX_CHARS]
    if (tagged := _TAGGED.fullmatch(line)) and tagged["code"] in CODES:
        about, *parts = map(unquote, tagged["rest"].removeprefix("/").split("/"))
        identity = dict(zip(CODES[tagged["code"]].identity, parts, strict=False))
        return make_alert(tagged["code"], tagged["text"], about, **identity)
    for wording in _WORDINGS:
        if (values := _match_template(wording.template, line)) is None:
            continue
        if "group" in values:
            values |= _parse_feature_group(wording, values.pop("group"))
        values |= wording.when
        if wording.code == "tokens_differ":
            values["reported_by"] = ",".join(re.split(", | and ", values["groups"]))
        first = (
            values.get("features", "").partition(",")[0] if CODES[wording.code].pool_wide else ""
        )
        return make_alert(wording.code, line, values.pop("about", first), **values)
    named = re.match(r"server ([^\s:]+)", line)
    return make_alert("other", line, named[1] if named else server, key=_legacy_key_from_text(line))


def alerts_in_pool_view(pool: PoolView) -> list[Concern]:
    """Return the structured alerts and advice in a pool status response.

    The response may come from a server of any release.
    """
    if pool.concerns and all(alert.code for alert in pool.concerns):
        return pool.concerns
    advice = [replace(parse_legacy_alert(line), severity="info") for line in pool.advice]
    return [*map(parse_legacy_alert, pool.trouble), *advice]


def _legacy_key_from_text(line: str) -> str:
    line = _DOWN.sub(r"\1", _WHEN.sub("soon", line))
    return _NUMBER.sub("N", _TOKENS.sub(r"servers \1", line))


def _fill_template(template: str, values: Mapping[str, Value]) -> str:
    """Fill in an old release's alert text template. Return "" if a value is missing."""
    names = [name for _, name, _, _ in Formatter().parse(template) if name]
    if any(values.get(name, "") == "" for name in names):
        return ""
    return "" if "more" in names and not values["more"] else template.format_map(values)


def _format_feature_group(template: _LegacyTemplate, values: Mapping[str, Value]) -> str:
    columns = {name: str(value).split(",") for name, value in values.items()}
    items = []
    for index in range(len(columns["features"])):
        row = {name: column[index] for name, column in columns.items() if index < len(column)}
        items.append(next(filter(None, (_fill_template(item, row) for item in template.items)), ""))
    return ", ".join(items) + (f" and {values['more']} more" if values.get("more") else "")


def _parse_feature_group(wording: _LegacyTemplate, group: str) -> dict[str, Value]:
    more = _MORE.fullmatch(group)
    items = re.split(", (?!of )", more[1] if more else group)
    rows = [
        next(filter(None, (_match_template(template, item) for template in wording.items)), {})
        for item in items
    ]
    names = _compile_template(wording.items[0]).groupindex
    columns = {name: ",".join(row.get(name, "") for row in rows) for name in names}
    return {**columns, "more": int(more[2]) if more else 0}


def _match_template(template: str, line: str) -> dict[str, Any] | None:
    match = _compile_template(template).fullmatch(line)
    if match is None:
        return None
    return {k: int(v) if k in _INTEGERS else v for k, v in match.groupdict().items()}


@cache
def _compile_template(template: str) -> re.Pattern[str]:
    pattern = ""
    seen = set()
    for literal, name, _, _ in Formatter().parse(template):
        pattern += re.escape(literal)
        if name in seen:
            pattern += f"(?P={name})"
        elif name:
            seen.add(name)
            value = "[0-9]+" if name in _INTEGERS else r"[^\s,]+" if name in _WORDS else ".+?"
            pattern += f"(?P<{name}>{value})"
    return re.compile(pattern, re.DOTALL)
