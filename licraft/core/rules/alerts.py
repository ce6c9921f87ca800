"""The rule that records alerts and the progress of their notifications.

`core.pool.alerts` defines the state.
"""

from licraft.core.command_outcomes import DONE, CommandOutcome
from licraft.core.log.commands import RecordAlerts
from licraft.core.log.events import Event
from licraft.core.pool.alerts import DeliveryReceipt, TrackedAlert
from licraft.core.pool.state import PoolState
from licraft.core.rules.registry import rule_for

MAX_TRACKED_ALERTS = 200
DETAILS_SINCE = 4
"""The first state version in which alerts have details and per-channel delivery progress."""


@rule_for(RecordAlerts)
def record_alerts(state: PoolState, command: RecordAlerts, events: list[Event]) -> CommandOutcome:
    """Record raised and resolved alerts, and the notifications that were sent."""
    tracked_alerts = state.tracked_alerts
    if state.version < DETAILS_SINCE:  # A snapshot would lose the newer fields.
        command = RecordAlerts(command.server, command.begun, command.over, command.told)
    details = {each.key: each for each in command.details}
    for key, text in command.begun:
        if key in tracked_alerts or len(tracked_alerts) < MAX_TRACKED_ALERTS:
            tracked_alerts[key] = TrackedAlert(
                text, state.index, state.time_s, details=details.get(key), changed_s=command.time_s
            )
    for key in command.over:
        if (tracked := tracked_alerts.get(key)) is not None and not tracked.is_resolved:
            tracked.is_resolved = True
            tracked.changed_s = command.time_s
            tracked.progress = {}
    for receipt in command.receipts:
        _record_delivery_receipt(tracked_alerts.get(receipt.key), receipt)
    for key, was_over in command.told:
        if (tracked := tracked_alerts.get(key)) is None:
            continue
        if not was_over:
            tracked.is_notified = True
            if not tracked.is_resolved:
                tracked.progress = {}
        elif tracked.is_resolved:
            del tracked_alerts[key]
    return DONE


def _record_delivery_receipt(tracked: TrackedAlert | None, receipt: DeliveryReceipt) -> None:
    if tracked is None or (tracked.index, tracked.is_resolved) != (receipt.index, receipt.over):
        return  # The alert has changed since this notification was sent.
    if tracked.needs_notification and tracked.progress.get(receipt.channel) != ():
        tracked.progress[receipt.channel] = receipt.retry_to
