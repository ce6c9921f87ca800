"""Alerts about the policy's LDAP groups, all derived from the replicated state."""

from collections.abc import Iterator

from licraft.alerts.alerts import make_alert
from licraft.core.pool.state import PoolState
from licraft.schema.pool import Concern
from licraft.util.clock import format_known_time

_GRACE_S = 600
"""How late a synchronization may be: enough for the last server in line to read the directory."""
_MAX_GROUP_ALERTS = 10


def ldap_alerts(state: PoolState) -> Iterator[Concern]:
    """Yield an alert if the directory cannot be read, and one for each group that is held back."""
    ldap = state.ldap
    if not state.policy.ldap_groups or state.uplink is not None:
        return
    error = ldap.error
    if not error and state.median_wall_clock_s > ldap.synced_s + 2 * ldap.interval_s + _GRACE_S:
        error = "check that a running server has an `ldap` section in its configuration"
    if error:
        since = format_known_time(ldap.synced_s) or ""
        text = "the LDAP groups are not being synchronized"
        text += f", and keep their members of {since}" if since else ""
        yield make_alert("ldap_sync_failing", f"{text}: {error}", since=since, detail=error)
    held = [(name, group.status) for name, group in ldap.groups.items() if group.status.problem]
    for name, status in held[:_MAX_GROUP_ALERTS]:
        text = f"LDAP group `{name}` keeps its members: {status.problem}"
        if status.pending_removals:
            text += "; if that is intended, accept it with `licraft policy sync --accept`"
            yield make_alert("ldap_group_shrank", text, group=name, count=status.pending_removals)
        else:
            yield make_alert("ldap_group_missing", text, group=name, detail=status.problem)
