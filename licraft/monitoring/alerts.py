"""Creates and compares alerts. Nothing here depends on the wording of an alert."""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Union, get_args

from msgspec.structs import replace

from licraft.monitoring.alert_codes import CODES, AlertType
from licraft.pool_bodies import Concern, Severity
from licraft.texts import one_line
from licraft.wire import PoolView

Value = Union[str, int, float]

MAX_CHARS = 1000
MAX_LISTED = 5
"""An alert about several features names this many, and counts the rest."""
_REMINDER_DAYS = (1, 7, 14)
_SEVERITIES = get_args(Severity)
_FROM_NEWER_RELEASE = AlertType("files", "warning")


def alert(code: str, text: str, about: str = "", /, **params: Value) -> Concern:
    """Create an alert with a code from `CODES`. An expiry becomes critical once it has `expired`.

    All strings are reduced to one printable line, because they may contain names from users.
    """
    alert_type, about = CODES[code], _clean(about)
    params = {k: _clean(v) if isinstance(v, str) else v for k, v in params.items()}
    arguments = {k: shlex.quote(str(v)) for k, v in {**params, "about": about}.items()}
    fix = alert_type.fix.format_map(defaultdict(lambda: "...", arguments))
    severity = "critical" if params.get("expired") else alert_type.severity
    return Concern(_clean(text), alert_type.topic, about, code, severity, params, fix)


def group_params(features: Sequence[str], **columns: Sequence[Value]) -> dict[str, Value]:
    """Parameters for several features: comma-separated lists, and how many `more` there are."""
    lists: dict[str, Sequence[Value]] = {"features": features, **columns}
    params: dict[str, Value] = {
        name: ",".join(map(str, values[:MAX_LISTED])) for name, values in lists.items()
    }
    return {**params, "more": max(0, len(features) - MAX_LISTED)}


def type_of(concern: Concern) -> AlertType:
    """The table's entry for an alert, or a default if its code is from a newer release."""
    return CODES.get(concern.code, _FROM_NEWER_RELEASE)


def key(concern: Concern) -> str:
    """The identity of an alert: its code, subject and identifying parameters, joined by `/`."""
    alert_type = type_of(concern)
    subject = "" if alert_type.pool_wide else concern.about
    parts = [concern.code, subject, *(concern.params.get(n, "") for n in alert_type.identity)]
    return "/".join(str(p).replace("%", "%25").replace("/", "%2F") for p in parts).rstrip("/")


def unique(concerns: Iterable[Concern]) -> list[Concern]:
    """The first alert with each identity."""
    found: dict[str, Concern] = {}
    for concern in concerns:
        found.setdefault(key(concern), concern)
    return list(found.values())


def is_alert(concern: Concern) -> bool:
    """Whether it needs attention. Planned work and advice do not."""
    return concern.severity != "info"


def has_escalated(current: Concern, notified: Concern) -> bool:
    """Whether an alert deserves another notification since it was sent as `notified`.

    It does if its severity has risen, if a deadline has come within 14, 7 or 1 days, or if it
    affects more features.
    """
    if not is_alert(current):
        return False
    return (
        _SEVERITIES.index(current.severity) > _SEVERITIES.index(notified.severity)
        or _reminder(current) < _reminder(notified)
        or ("features" in current.params and _has_grown(current, notified))
    )


def depends_on(concern: Concern) -> frozenset[str]:
    """The servers that report an alert. While one is down, its absence does not resolve it."""
    if type_of(concern).local:
        return frozenset({concern.about} - {""})
    return _names(concern, "reported_by")


def redacted(pool: PoolView) -> PoolView:
    """The pool for callers with the client token: one neutral alert replaces `admin_only` ones."""
    shown = [concern for concern in pool.concerns if not type_of(concern).admin_only]
    if len(shown) == len(pool.concerns):
        return pool
    shown.append(alert("admin_warning", "there is a warning for administrators"))
    trouble = [concern.text for concern in shown if not type_of(concern).advice]
    return replace(pool, trouble=trouble, concerns=shown)


def _has_grown(current: Concern, notified: Concern) -> bool:
    more, more_before = (int(c.params.get("more", 0)) for c in (current, notified))
    if more_before:  # Not all features were named, so only their number can be compared.
        return more > more_before
    return more > 0 or not _names(current, "features") <= _names(notified, "features")


def _reminder(concern: Concern) -> float:
    """The shortest reminder period that has begun; infinity if none has."""
    days = float(concern.params.get("days", "inf"))
    return next((period for period in _REMINDER_DAYS if days <= period), float("inf"))


def _names(concern: Concern, param: str) -> frozenset[str]:
    return frozenset(str(concern.params.get(param, "")).split(",")) - {""}


def _clean(text: str) -> str:
    return one_line(text[:MAX_CHARS])
