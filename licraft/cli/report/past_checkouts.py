"""Selection of past checkouts from the usage log, for `licraft report checkouts`."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import takewhile
from pathlib import Path

import click

from licraft.cli.common.parameters.options import PoolOptions
from licraft.cli.common.parameters.time_options import PartialDateTime
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.report.usage_logs import (
    UsageLogs,
    fetch_logs_from_pool,
    load_logs_from_directories,
    replay_logs,
    run_with_progress,
)
from licraft.errors import UnknownFeature
from licraft.reports.checkouts import CheckoutHistory
from licraft.reports.log.log_events import UsageLogReader
from licraft.reports.model.checkout_rows import CheckoutReport
from licraft.reports.model.periods import (
    EARLIEST_DATE,
    ReportPeriod,
    default_first_day,
    period_end,
    start_of_day,
)
from licraft.reports.model.site_usage import describe_missing_usage

_SECOND = timedelta(seconds=1)
_LOOK_BACK = timedelta(days=7)
"""The log is first read from this long before the period, since most checkouts are shorter than
this.
"""


@dataclass(frozen=True, slots=True)
class CheckoutSelection:
    """The options that select checkouts by time, feature, user and site.

    An empty feature, user or site matches all.
    """

    at: PartialDateTime | None
    first: PartialDateTime | None
    last: PartialDateTime | None
    feature: str
    user: str
    site: str = ""

    def resolve_period(self, now: datetime) -> ReportPeriod:
        """Return the time period that the report options select.

        `--at` selects a period of one second, because the report shows times to the second.
        """
        today = now.date()
        first = self.first
        last = self.last
        if self.at is not None:
            if self.at.time_of_day is None:
                raise click.UsageError(
                    f"--at {self.at.day}: add a time, or list the whole day with --from and --to"
                )
            at = self.at.to_datetime(today, "--at")
            if at > now:
                raise click.UsageError(
                    f"--at '{_format_local_time(at)}': the usage log ends at "
                    f"{_format_local_time(now)}; give an earlier time, including its date"
                )
            return ReportPeriod(at, at + _SECOND)
        if last is not None and last.time_of_day is not None:
            end = min(now, last.to_datetime(first.day or today if first else today, "--to"))
        else:
            end = period_end(last.day if last else None, now)
        if first is not None and (first.time_of_day is not None or (first.day or today) > today):
            begin = first.to_datetime(last.day or today if last else today, "--from")
        else:
            begin = start_of_day(first.day if first and first.day else default_first_day(end, ""))
        if begin >= end:
            raise click.UsageError(
                f"--from '{_format_local_time(begin)}': expected a time before "
                f"{_format_local_time(end)}"
            )
        return ReportPeriod(begin, end)


def list_checkouts(
    pool_options: PoolOptions, directories: Sequence[Path], selection: CheckoutSelection
) -> CheckoutReport:
    """Return the past checkouts that match the selection.

    They are read from local copies of the usage log if any are given, and otherwise from the pool.
    """
    now = datetime.now().astimezone()
    if directories:
        logs = load_logs_from_directories(directories)
        # The period excludes its end, and the last event may be a grant.
        period = selection.resolve_period(
            min(now, (logs.end + timedelta(microseconds=1)).astimezone())
        )
    else:
        period = selection.resolve_period(now)
        since = period.begin - _LOOK_BACK
        purpose = f"the checkouts of {selection.user[:256] or 'all users'}"
        logs = fetch_logs_from_pool(pool_options, since, purpose)
        if logs.begin < since:
            # An attempt with more than half of the log costs more than it is likely to save.
            if logs.end - since < since - logs.begin and (
                found := _build_checkout_report(logs, period, selection, is_whole=False)
            ):
                return found
            del logs  # Close that download: a server sends only two at a time.
            logs = fetch_logs_from_pool(pool_options, start_of_day(EARLIEST_DATE))
    found = _build_checkout_report(logs, period, selection, is_whole=True)
    assert found is not None
    return found


def _build_checkout_report(
    logs: UsageLogs, period: ReportPeriod, selection: CheckoutSelection, *, is_whole: bool
) -> CheckoutReport | None:
    """Build the report of past checkouts from the usage logs.

    `is_whole` is false if only the recent part of the logs was fetched. Return None if that part is
    not enough for the report.
    """
    logs = logs.select_site(selection.site)
    if logs.begin >= period.end:
        raise CommandError(
            f"the usage log begins at {_format_local_time(logs.begin)}: give a later time"
        )
    history = CheckoutHistory(period, selection.feature, selection.user, logs.current_checkouts)
    lines = UsageLogReader()

    def is_enough() -> bool:
        return is_whole or not history.needs_earlier_events

    steps = takewhile(lambda _: is_enough(), replay_logs(logs, period, history, lines))
    run_with_progress(steps, ReportPeriod(logs.begin, logs.end))
    found = history.build_report(logs.end, lines.damaged)
    feature = selection.feature
    is_unknown = (
        feature
        and not history.has_checkouts
        and feature not in (*(logs.seats or ()), *logs.paid_with)
    )
    if not is_enough() or (is_unknown and not is_whole):
        return None
    if is_unknown:
        raise UnknownFeature(f"{feature}: no such feature in the usage log or in the pool")
    found.notes += describe_missing_usage(logs.sites, period)
    if logs.begin > period.begin:
        if selection.first is None:
            found.begin = logs.begin.astimezone().isoformat(timespec="seconds")
        else:
            found.notes.append(
                f"the usage log begins at {_format_local_time(logs.begin)}: checkouts that ended "
                "earlier are not listed"
            )
    return found


def _format_local_time(time: datetime) -> str:
    return f"{time.astimezone():%Y-%m-%d %H:%M:%S}"
