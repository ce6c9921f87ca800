"""The time that this server trusts, and reports to the pool with each lease renewal.

The pool's shared clock advances with the servers' monotonic clocks, which nobody can set. Setting a
wall clock back therefore has no effect on it.

A wall clock that jumps ahead is not trusted until it has run steadily for hours. Otherwise a brief
error, such as after a boot with a dead clock battery, could expire licenses. `SkewTracker` counts
those hours, and saves the count to a file so that it survives restarts.
"""

import asyncio
import logging
from datetime import UTC, datetime, time
from pathlib import Path

import msgspec

from licraft.core.licenses.license_expiry import latest_start_date_of_new_codes
from licraft.core.rules.pool_clock import MAX_TIMESTAMP_S
from licraft.replication.data_directory import SYSTEM_DISK, read_file_or_none
from licraft.server.consensus.clock_skew import SKEW_TOLERANCE_S, SkewTracker
from licraft.server.context import ServerContext
from licraft.system.task_error_logging import log_task_failure
from licraft.util.atomic_files import write_atomically

log = logging.getLogger(__name__)

_SAVE_INTERVAL_S = 60.0
"""How often the skew tracker is saved while the wall clock is ahead."""

_WRONG_S = 3600.0
"""How far the pool clock must be ahead of a wall clock before one of the two is considered
wrong.
"""

_SLOWER = 0.01
"""The fraction by which the pool clock runs slower than a monotonic clock, so small errors correct
themselves.
"""


class PoolTimeEstimator:
    """Computes the time that this server reports for the pool clock (`PoolState.clock_s`)."""

    def __init__(self, context: ServerContext) -> None:
        """Load the clock skew history that earlier runs of this server saved."""
        self._context = context
        self._clock = context.clock
        self._believed_after_s = context.config.wall_believed_after_s
        self._path = context.config.data_dir / "clock"
        self._skew = _load_skew_tracker(self._path)
        self._written = self._skew.change_marker
        self._write_due_s = 0.0
        self._writing: asyncio.Task[None] | None = None
        # The pool clock when it was last ahead of this server's estimate, and the monotonic time
        # then.
        self._pool_s = 0
        self._at_s = 0.0
        # The wall clock minus the monotonic clock at the last reading, and the license at the last
        # jump.
        self._offset_s = float("inf")
        self._checked_s = 0.0
        self._license = context.state.license

    def time_to_report_s(self, now_s: float) -> int:
        """Return the time to report to the pool, given the monotonic time `now_s`.

        This must be called frequently, so that jumps of the wall clock are detected.
        """
        state = self._context.state
        wall_s = self._clock.wall()
        stood_s = now_s - self._checked_s
        if abs(wall_s - now_s - self._offset_s) > SKEW_TOLERANCE_S:
            stood_s = 0.0
            self._license = state.license
        self._offset_s = wall_s - now_s
        self._checked_s = now_s
        if not state.clock_s:
            return int(wall_s)
        counted_s = self._pool_s + (now_s - self._at_s) * (1 - _SLOWER)
        if state.clock_s > counted_s:
            self._pool_s = state.clock_s
            self._at_s = now_s
            counted_s = state.clock_s
        ahead_s = wall_s + state.set_back_s - counted_s
        self._skew.record_reading(wall_s, ahead_s, stood_s, self._believed_after_s)
        self._save_if_due(now_s)
        if ahead_s > SKEW_TOLERANCE_S:
            wall_s = max(
                self._confirmed_start_time_s(wall_s),
                self._skew.trusted_time_s(self._believed_after_s),
            )
        return int(max(counted_s, wall_s + state.set_back_s))

    def seconds_until_trusted(self) -> float:
        """Return the seconds until a wall clock that disagrees with the pool clock is trusted."""
        return self._skew.seconds_until_trusted(self._believed_after_s)

    def _save_if_due(self, now_s: float) -> None:
        """Start saving the skew tracker after a clock jump, and periodically while it changes."""
        size = self._skew.change_marker
        if self._writing is not None or size == self._written:
            return
        if size[0] == self._written[0] and now_s < self._write_due_s:
            return
        self._written = size
        self._write_due_s = now_s + _SAVE_INTERVAL_S
        self._writing = log_task_failure(asyncio.create_task(self._save_skew_tracker()))

    async def _save_skew_tracker(self) -> None:
        """Save the skew tracker in a thread, so that a hung disk does not block the event loop."""
        text = msgspec.json.encode(self._skew)
        try:
            await asyncio.to_thread(write_atomically, self._path, text)
        except OSError as error:
            log.warning("%s cannot be written: %s", self._path, error.strerror)
        finally:
            self._writing = None

    async def close(self) -> None:
        """Save the final state of the skew tracker."""
        if self._writing is not None:
            await asyncio.wait([self._writing])
        if self._skew.shown:
            await self._save_skew_tracker()

    @property
    def wall_s(self) -> int:
        """This server's wall clock, as a Unix time."""
        return int(self._clock.wall())

    def pool_clock_lag_s(self) -> float:
        """Return how far the pool clock is behind this server's wall clock; negative if ahead."""
        return self._clock.wall() - self._context.state.time_s

    def is_pool_clock_ahead(self) -> bool:
        """Return whether the pool's shared clock is far ahead of this server's wall clock.

        In that case one of the two clocks must be wrong.
        """
        return self.pool_clock_lag_s() < -_WRONG_S

    def _confirmed_start_time_s(self, wall_s: float) -> float:
        """Return a Unix time that a newly installed license code confirms has passed, or 0.

        A wall clock that is ahead of the pool clock is normally distrusted for hours. The vendor's
        signed start date is independent evidence, so a start date that the wall clock has reached
        is trusted immediately. Return the latest such date that would not make any license expire.
        """
        state = self._context.state
        if state.license is self._license:
            return 0.0
        today = datetime.fromtimestamp(min(wall_s, MAX_TIMESTAMP_S), UTC).date()
        day = latest_start_date_of_new_codes(
            state.license, self._license, state.pool, state.pool_day, today, state.pool_key
        )
        return datetime.combine(day, time(), UTC).timestamp() if day else 0.0


def _load_skew_tracker(path: Path) -> SkewTracker:
    """Load the saved skew tracker, or return a new one if the file is missing or corrupt."""
    try:
        return msgspec.json.decode(read_file_or_none(SYSTEM_DISK, path) or b"{}", type=SkewTracker)
    except (OSError, msgspec.DecodeError) as error:
        log.warning("ignoring %s, which cannot be read: %s", path, error)
        return SkewTracker()
