"""Passes the sites' usage logs to a report, on the server or in `licraft report`."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Protocol

from licraft.reports.log.log_events import CurrentCheckouts, UsageLogReader
from licraft.reports.log.log_replay import ReportBuilder, replay_log
from licraft.reports.log.log_summary import LogPart
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.model.site_usage import can_affect
from licraft.schema.usage_report import SiteUsageLog
from licraft.server.usage.site_log_files import decode_checkouts


class CompanyReportBuilder(ReportBuilder, Protocol):
    """A report that can include the logs of sites."""

    def add_site(
        self, log: SiteUsageLog, current_checkouts: CurrentCheckouts | None
    ) -> ReportBuilder:
        """Return the builder for a site's log, given its `current_checkouts` if they are known."""


def replay_sites(
    sites: Iterable[SiteUsageLog],
    read_parts: Callable[[str], Iterable[LogPart]],
    period: ReportPeriod,
    reader: UsageLogReader,
    builder: CompanyReportBuilder,
) -> Iterator[float]:
    """Replay one site's log after another, and yield the Unix time that each step reaches."""
    for site in sites:
        if can_affect(site, period):
            own = builder.add_site(site, decode_held(site))
            yield from replay_log(read_parts(site.site), reader, own)


def decode_held(site: SiteUsageLog) -> CurrentCheckouts | None:
    """Return the checkouts that a site last listed as open, or None if they are unknown."""
    with suppress(ValueError):
        return decode_checkouts(site.checkouts)
    return None
