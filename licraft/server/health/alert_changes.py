"""Decides which alerts to raise or resolve, by comparing current and stored alerts.

A raised alert is stored in the replicated state as a *notice*.

Releases before 0.4 stored a notice as text only. It matches no alert, so it is dropped without an
all-clear, and an alert that still applies is raised again.
"""

import json
from collections.abc import Iterable
from dataclasses import dataclass, field

from msgspec.structs import replace

from licraft.alerts import alerts
from licraft.core.pool.alerts import AlertDetails, TrackedAlert
from licraft.core.pool.state import PoolState, ServerStatus
from licraft.core.rules.alerts import MAX_TRACKED_ALERTS
from licraft.schema.pool import Concern

ADVICE_INTERVAL_S = 7 * 86_400
GROUP_WAIT_S = 15.0
"""How long a change that is ready waits for further changes, so that they are sent in one
message.
"""
MAX_CHANGES = 50
"""The maximum number of alerts that one command raises or resolves."""


@dataclass(frozen=True, slots=True)
class RaisedAlert:
    """A newly raised alert, with the key and text under which it will be stored."""

    key: str
    text: str
    concern: Concern

    @property
    def details(self) -> AlertDetails:
        """The alert's structured fields, as stored in the replicated state."""
        c = self.concern
        params = json.dumps(c.params, ensure_ascii=False)
        return AlertDetails(self.key, c.code, c.about, c.topic, c.severity, params, c.fix)


@dataclass(slots=True)
class AlertDiff:
    """The differences between the current alerts and those stored in the replicated state."""

    current: dict[str, Concern] = field(default_factory=dict)
    """The current alert for each notice that still applies."""
    new: dict[str, RaisedAlert] = field(default_factory=dict)
    """Alerts that are new, have recurred or have escalated, keyed by alert identity."""
    resolved_keys: list[str] = field(default_factory=list)
    """The keys of open notices whose alert no longer applies."""
    superseded: set[str] = field(default_factory=set)
    """The keys of resolved notices whose alert is open again under a different key."""


def alert_from_notice(tracked: TrackedAlert) -> Concern:
    """Reconstruct an alert as it was when raised, from its record in the replicated state."""
    if (d := tracked.details) is None:
        return alerts.make_alert("other", tracked.text)
    alert = Concern(tracked.text, d.topic, d.subject, d.code, params=json.loads(d.params))
    return replace(alert, severity=d.severity, fix=d.fix)


def diff_alerts(state: PoolState, current_alerts: Iterable[Concern]) -> AlertDiff:
    """Compare the current alerts and advice with those stored in the replicated state."""
    stored = {key: alert_from_notice(tracked) for key, tracked in state.tracked_alerts.items()}
    keys_by_identity: dict[str, list[str]] = {}
    for key, alert in stored.items():
        keys_by_identity.setdefault(alerts.alert_identity_key(alert), []).append(key)
    diff = AlertDiff()
    for alert in alerts.deduplicate_alerts(current_alerts):
        identity = alerts.alert_identity_key(alert)
        keys = keys_by_identity.get(identity, [])
        diff.current |= dict.fromkeys(keys, alert)
        is_news = all(
            state.tracked_alerts[key].is_resolved or alerts.has_escalated(alert, stored[key])
            for key in keys
        )
        if is_news and _should_notify(state, alert):
            diff.new[identity] = RaisedAlert(keys[0] if keys else identity, alert.text, alert)
    still_open = {
        alerts.alert_identity_key(stored[key])
        for key, n in state.tracked_alerts.items()
        if not n.is_resolved
    }
    for key, tracked in state.tracked_alerts.items():
        if tracked.is_resolved:
            if tracked.details is None or alerts.alert_identity_key(stored[key]) in still_open:
                diff.superseded.add(key)
        elif _is_resolved(state, tracked, stored[key], is_current=key in diff.current):
            diff.resolved_keys.append(key)
    return diff


def _should_notify(state: PoolState, alert: Concern) -> bool:
    is_sent = alerts.needs_attention(alert) or alerts.alert_type_of(alert).advice
    return is_sent and alert.topic not in state.muted


def _is_resolved(
    state: PoolState, tracked: TrackedAlert, alert: Concern, *, is_current: bool
) -> bool:
    # The stored notice prevents the advice from being repeated for a week.
    if alerts.alert_type_of(alert).advice:
        return state.time_s >= tracked.since_s + ADVICE_INTERVAL_S
    down = {s.name for s in state.servers.values() if s.status is ServerStatus.DOWN}
    return not is_current and not down & alerts.reporting_servers(alert)


class AlertDebouncer:
    """Delays alert changes until they have persisted for a while.

    Changes that become due at about the same time are released together.
    """

    def __init__(self, after_s: float) -> None:
        self._after_s = after_s
        self._seen_s: dict[str, float] = {}

    def select_due_changes(self, changes: Iterable[str], now_s: float) -> list[str]:
        """Return the alert changes that have persisted long enough to be acted on now."""
        self._seen_s = {change: self._seen_s.get(change, now_s) for change in changes}
        overdue_s = {change: now_s - at_s - self._after_s for change, at_s in self._seen_s.items()}
        is_one_near = any(-GROUP_WAIT_S < late_s < 0 for late_s in overdue_s.values())
        if is_one_near and max(overdue_s.values()) < GROUP_WAIT_S:
            return []
        return [change for change, late_s in overdue_s.items() if late_s >= 0][:MAX_CHANGES]


def select_resolved_alerts_to_evict(state: PoolState, needed: int) -> list[str]:
    """Return the keys of the stored alerts to drop, to make room for `needed` new ones.

    The oldest resolved alerts are dropped, even though their notifications have not been sent.
    """
    resolved = sorted((n.index, key) for key, n in state.tracked_alerts.items() if n.is_resolved)
    return [
        key
        for _, key in resolved[: max(0, len(state.tracked_alerts) + needed - MAX_TRACKED_ALERTS)]
    ]
