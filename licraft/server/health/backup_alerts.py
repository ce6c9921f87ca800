"""The alert about a missed backup, derived from the replicated state."""

from collections.abc import Iterator

from licraft.alerts.alerts import make_alert
from licraft.core.pool.state import PoolState
from licraft.schema.pool import Concern
from licraft.util.clock import format_known_time, format_timestamp
from licraft.util.value_parsing import format_duration

_TOLERANCE = 1 / 8
"""How late a backup may be, as a part of the interval. A daily one then survives a 25-hour day."""


def backup_alerts(state: PoolState) -> Iterator[Concern]:
    """Yield an alert if the pool expects scheduled backups, and one is overdue."""
    if not state.backup_interval_s:
        return
    # A time in the future came from a wrong clock, and must not hide failures until then.
    waited_s = abs(state.median_wall_clock_s - state.backups_expected_since_s)
    if waited_s <= state.backup_interval_s * (1 + _TOLERANCE):
        return
    interval = format_duration(state.backup_interval_s)
    last = format_known_time(state.last_backup_s) or ""
    found = f"the last one was written at {last}"
    if not last:
        found = f"none has succeeded since {format_timestamp(state.backups_expected_since_s)}"
    text = (
        f"a backup is expected every {interval}, but {found}: check the backup job, or run "
        "`licraft pool set --backup-interval 0` if it was removed on purpose"
    )
    yield make_alert("backup_overdue", text, interval=interval, last_backup=last)
