"""Functions that create and compare alerts. None of them depends on an alert's wording."""

import shlex
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import get_args

from msgspec.structs import replace

from licraft.alerts.codes import CODES, AlertType
from licraft.schema.pool import Concern, PoolView, Severity
from licraft.util.text_input import to_safe_line

Value = str | int | float

MAX_CHARS = 1000
MAX_LISTED = 5
"""How many features an alert lists by name. Any further features are only counted."""
_REMINDER_DAYS = (1, 7, 14)
_SEVERITIES = get_args(Severity)
_FROM_NEWER_RELEASE = AlertType("files", "warning")


def make_alert(code: str, text: str, about: str = "", /, **params: Value) -> Concern:
    """Create an alert of the type that `code` names in the alert table `CODES`.

    The alert is critical if its `expired` parameter is set. All strings are reduced to one
    printable line, because they may contain user-supplied names.
    """
    alert_type = CODES[code]
    about = _sanitize_text(about)
    params = {k: _sanitize_text(v) if isinstance(v, str) else v for k, v in params.items()}
    arguments = {k: shlex.quote(str(v)) for k, v in {**params, "about": about}.items()}
    fix = alert_type.fix.format_map(defaultdict(lambda: "...", arguments))
    severity = "critical" if params.get("expired") else alert_type.severity
    return Concern(_sanitize_text(text), alert_type.topic, about, code, severity, params, fix)


def multi_feature_alert_params(
    features: Sequence[str], **columns: Sequence[Value]
) -> dict[str, Value]:
    """Return the parameters of an alert that covers several features.

    `features` and each sequence in `columns` become one comma-separated string, limited to
    `MAX_LISTED` items. The extra parameter `more` is the number of features that were left out.
    """
    lists: dict[str, Sequence[Value]] = {"features": features, **columns}
    params: dict[str, Value] = {
        name: ",".join(map(str, values[:MAX_LISTED])) for name, values in lists.items()
    }
    return {**params, "more": max(0, len(features) - MAX_LISTED)}


def alert_type_of(alert: Concern) -> AlertType:
    """Return the `AlertType` for an alert's code, as listed in the table `CODES`.

    A code that only a newer licraft release defines gets a default type.
    """
    return CODES.get(alert.code, _FROM_NEWER_RELEASE)


def alert_identity_key(alert: Concern) -> str:
    """Return the key by which two reports are recognized as the same alert.

    The key is the alert's code, subject and identifying parameters, joined by `/`.
    """
    alert_type = alert_type_of(alert)
    subject = "" if alert_type.pool_wide else alert.about
    parts = [alert.code, subject, *(alert.params.get(n, "") for n in alert_type.identity)]
    return "/".join(str(p).replace("%", "%25").replace("/", "%2F") for p in parts).rstrip("/")


def deduplicate_alerts(alerts: Iterable[Concern]) -> list[Concern]:
    """Remove duplicate alerts, keeping the first alert with each identity key."""
    found: dict[str, Concern] = {}
    for alert in alerts:
        found.setdefault(alert_identity_key(alert), alert)
    return list(found.values())


def needs_attention(alert: Concern) -> bool:
    """Return whether an alert is a warning or critical, as opposed to planned work or advice."""
    return alert.severity != "info"


def has_escalated(current: Concern, notified: Concern) -> bool:
    """Return whether an alert has become worse since its last notification.

    `notified` is the alert as it was last sent. An alert is worse, and needs a new notification, if
    its severity has risen, if a deadline has come within 14, 7 or 1 days, or if it affects more
    features.
    """
    if not needs_attention(current):
        return False
    return (
        _SEVERITIES.index(current.severity) > _SEVERITIES.index(notified.severity)
        or _reminder_period_days(current) < _reminder_period_days(notified)
        or ("features" in current.params and _affects_more_features(current, notified))
    )


def reporting_servers(alert: Concern) -> frozenset[str]:
    """Return the names of the servers that detected and reported an alert.

    If one of these servers goes down, it stops reporting the alert. Callers use the names to avoid
    mistaking that silence for a resolved problem.
    """
    if alert_type_of(alert).local:
        return frozenset({alert.about} - {""})
    return _parse_name_list_param(alert, "reported_by")


def redact_admin_alerts(pool: PoolView) -> PoolView:
    """Replace all administrator-only alerts with one generic alert.

    The result is shown to callers that have only the client access token, not an administrator's.
    """
    shown = [alert for alert in pool.concerns if not alert_type_of(alert).admin_only]
    if len(shown) == len(pool.concerns):
        return pool
    shown.append(make_alert("admin_warning", "there is a warning for administrators"))
    alerts = [alert.text for alert in shown if not alert_type_of(alert).advice]
    return replace(pool, trouble=alerts, concerns=shown)


def _affects_more_features(current: Concern, notified: Concern) -> bool:
    more, more_before = (int(c.params.get("more", 0)) for c in (current, notified))
    if more_before:  # Not all features were named, so only their number can be compared.
        return more > more_before
    return more > 0 or not _parse_name_list_param(current, "features") <= _parse_name_list_param(
        notified, "features"
    )


def _reminder_period_days(alert: Concern) -> float:
    """Return the days left until an alert's deadline, rounded up to 1, 7 or 14.

    Reminders are sent at these thresholds. Return infinity if more than 14 days are left or the
    alert has no deadline.
    """
    days = float(alert.params.get("days", "inf"))
    return next((period for period in _REMINDER_DAYS if days <= period), float("inf"))


def _parse_name_list_param(alert: Concern, param: str) -> frozenset[str]:
    return frozenset(str(alert.params.get(param, "")).split(",")) - {""}


def _sanitize_text(text: str) -> str:
    return to_safe_line(text[:MAX_CHARS])
