"""The days for which a server keeps usage events, the names in them, and audit records."""

from datetime import date, timedelta
from math import ceil
from typing import TYPE_CHECKING

from msgspec import Struct

from licraft.util.clock import format_timestamp

if TYPE_CHECKING:
    from licraft.server.context import ServerContext

_DAY_S = 86_400


class RetentionPeriod(Struct, frozen=True):
    """A range of UTC days, which is unlimited by default.

    It ends tomorrow, because a record from a clock that was years ahead would never expire.
    """

    first_day: str = ""
    last_day: str = "~"

    @classmethod
    def agreed(cls, context: ServerContext, keep_s: float | None) -> RetentionPeriod:
        """Return the period outside which data may be destroyed. One wrong clock cannot move it."""
        if keep_s is None:
            return cls()
        tomorrow_s = max(context.state.time_s, context.clock.wall()) + _DAY_S
        first = first_retained_day(context.state.pool_day, keep_s)
        return cls(first.isoformat(), format_timestamp(tomorrow_s)[:10])

    @classmethod
    def visible(cls, context: ServerContext, keep_s: float | None) -> RetentionPeriod:
        """Return the period outside which data is hidden.

        After an outage, the pool clock stays behind for hours, so this also trusts the wall clock.
        """
        agreed = cls.agreed(context, keep_s)
        if keep_s is None:
            return agreed
        today = date.fromisoformat(agreed.last_day) - timedelta(1)
        return cls(first_retained_day(today, keep_s).isoformat(), agreed.last_day)

    def includes(self, timestamp: str) -> bool:
        """Return whether a UTC timestamp or day is in the period."""
        return self.first_day <= timestamp[:10] <= self.last_day


UNLIMITED = RetentionPeriod()


def first_retained_day(today: date, keep_s: float | None) -> date:
    """Return the first day that can have events within the retention period `keep_s`."""
    days = None if keep_s is None else ceil(keep_s / _DAY_S)
    return date.min if days is None or days >= (today - date.min).days else today - timedelta(days)
