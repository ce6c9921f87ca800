"""The alert about bookings whose jobs seem to be gone."""

from collections.abc import Iterator

from licraft.alerts.alerts import MAX_LISTED, make_alert
from licraft.core.pool.state import PoolState
from licraft.core.seats.pool_held_seats import booked_seats_id
from licraft.schema.pool import Concern
from licraft.server.license.expiry import format_truncated_list

_IDLE_S = 86_400


def idle_booking_alerts(state: PoolState) -> Iterator[Concern]:
    """Yield a warning if bookings hold seats that nothing has used or confirmed for a day."""
    jobs = sorted(
        job
        for job, booking in state.bookings.items()
        if booking.is_held
        and booking.last_active_s + _IDLE_S <= state.time_s
        and not any(state.pool_held[booked_seats_id(job, name)].lent for name in booking.features)
    )
    if jobs:
        text = (
            f"nothing has used or confirmed the seats booked for {format_truncated_list(jobs)} for "
            "a day: if a job is gone, run `licraft booking end JOB`; for Slurm jobs, check that "
            "`licraft slurm --apply` runs"
        )
        more = max(0, len(jobs) - MAX_LISTED)
        yield make_alert("bookings_idle", text, jobs=",".join(jobs[:MAX_LISTED]), more=more)
