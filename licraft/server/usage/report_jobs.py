"""The jobs that the server sends to its report process.

They are not in `report_worker` because that module imports NumPy, which the server does not need.
"""

from datetime import date

import msgspec

from licraft.core.site_records.site_membership import SiteGap
from licraft.schema.checkouts import AuthorizationList
from licraft.schema.named_users import NamedUserCounts
from licraft.schema.offline import OfflineView
from licraft.server.events.retention import RetentionPeriod

EXIT_OUT_OF_MEMORY = 3
"""The exit status of the report process when a job exceeds the memory limit."""


class ReportDateRange(msgspec.Struct, frozen=True):
    """The date range of a usage report.

    The dates are in the time zone `zone`, or in the machine's time zone if `zone` is empty.
    """

    first: date
    last: date
    zone: str
    denials_of: date | None
    """The single day for which denials are listed, or None to list the denials of all days."""
    site: str = ""
    """The only site to report on, or `OWN_USAGE`."""
    by: str = ""
    """The field by which to break usage down, instead of by site."""
    names_from: str = ""
    """The first day whose names may be shown."""


class ReportJob(msgspec.Struct, tag=True):
    """A request for a report: the date range, and data that only the server has."""

    days: ReportDateRange
    server: str
    folder: str
    now_s: float
    seats: dict[str, int]
    licensed: dict[str, int]
    listed: AuthorizationList | None
    offline: list[OfflineView]
    licenses: list[bytes]
    """The latest license events, which reach the usage log only after a few seconds."""
    trouble: list[str]
    """Problems with the usage log. If there are any, the log may be missing the latest events."""
    sites: dict[str, dict[str, int] | None] = {}
    """The pool's sites, each with its leased seats by feature, or None if it is out of contact."""
    parent: str = ""
    """The name of the parent pool, if this pool is a site."""
    named_users: dict[str, NamedUserCounts] = {}
    products: dict[str, list[str]] = {}
    """The licensed products of each counted feature."""


class StatementJob(msgspec.Struct, tag=True):
    """A request for the figures of a usage statement, with data that only the server has."""

    month: str
    features: tuple[str, ...]
    """The features to include. If there are none, all are included."""
    folder: str
    now_s: float
    licensed: dict[str, int]
    listed: AuthorizationList | None
    offline: list[OfflineView]
    unreachable: list[str]
    restores: list[tuple[int, int]]
    """For each restore of the pool: the time of the backup, and the time of the restore."""
    is_log_failing: bool
    sites: dict[str, dict[str, int] | None] = {}
    places: dict[str, int] = {}
    """The named-user places of each feature."""
    site_gaps: tuple[SiteGap, ...] = ()


class SummaryJob(msgspec.Struct, tag=True):
    """A request to build the summaries of these log files."""

    files: list[str]


class NameRemovalJob(msgspec.Struct, tag=True):
    """A request to remove the names outside `period` from a usage log and its sites' copies."""

    folder: str
    period: RetentionPeriod
