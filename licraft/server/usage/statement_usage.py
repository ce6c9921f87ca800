"""Reads a usage log directory for a usage statement. This runs in the report process."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

from licraft.reports.log.log_events import UsageLogReader
from licraft.reports.log.log_replay import replay_log
from licraft.reports.metering import UsageMeter, make_gap
from licraft.reports.model.periods import ReportPeriod
from licraft.schema.usage_report import SiteUsageLog
from licraft.schema.usage_statement import MonthlyUsage, add_months
from licraft.server.usage.held_checkouts import collect_held_checkouts
from licraft.server.usage.log_files import find_missing_files, read_time_range
from licraft.server.usage.log_parts import read_log_parts
from licraft.server.usage.report_jobs import StatementJob
from licraft.server.usage.site_log_files import SITES, describe_site_logs
from licraft.server.usage.site_replay import decode_held


def compute_monthly_usage(job: StatementJob, on_progress: Callable[[float], None]) -> MonthlyUsage:
    """Compute the figures and gaps of a statement. `on_progress` gets a fraction from 0 to 1."""
    directory = Path(job.folder)
    now = datetime.fromtimestamp(job.now_s, UTC)
    begin, month_end = (_start_of_day(f"{add_months(job.month, n)}-01") for n in (0, 1))
    end = min(month_end, now)
    last_heartbeats = {
        each.id: datetime.fromisoformat(each.last_heartbeat)
        for each in (job.listed.authorizations if job.listed else ())
        if each.server not in job.unreachable  # The leader's copy has no recent heartbeats.
    }
    current_checkouts = collect_held_checkouts(job.listed, job.offline) if job.listed else None
    meter = UsageMeter(ReportPeriod(begin, end, UTC), current_checkouts, last_heartbeats)

    reached = _replay_with_gaps(directory, meter, begin, now, "no_log", on_progress)
    if job.is_log_failing:
        meter.declare_gap("log_unwritable", reached, now)
    for site in describe_site_logs(directory, job.now_s, job.sites):
        _add_site(
            directory / SITES / site.site, site, meter, ReportPeriod(begin, month_end, UTC), now
        )
    for gap in job.site_gaps:
        since_s = max(gap.begin_s, begin.timestamp())
        until_s = min(gap.end_s, job.now_s)
        if since_s <= until_s:
            since, until = (datetime.fromtimestamp(time_s, UTC) for time_s in (since_s, until_s))
            meter.declare_gap(gap.kind, since, until, gap.count)

    usage = meter.measure(now, job.licensed, job.places)
    if now < month_end:
        usage.gaps.insert(0, make_gap("month_not_finished", now, month_end))
    _add_pool_gaps(usage, job, begin, end, now)
    return usage


def _add_pool_gaps(
    usage: MonthlyUsage, job: StatementJob, begin: datetime, end: datetime, now: datetime
) -> None:
    """Declare unreachable servers and restores, and replace unselected features by a gap."""
    if job.unreachable:
        usage.gaps.append(make_gap("server_unreachable", now, now, len(job.unreachable)))
    for times in job.restores:
        backup, restored = (datetime.fromtimestamp(time_s, UTC) for time_s in times)
        if restored >= begin:
            usage.gaps.append(make_gap("restored", backup if times[0] else begin, restored))
    if job.features:
        if omitted := sum(use.feature not in job.features for use in usage.features):
            usage.gaps.append(make_gap("features_omitted", begin, end, omitted))
        usage.features = [use for use in usage.features if use.feature in job.features]


def _add_site(
    directory: Path, site: SiteUsageLog, meter: UsageMeter, month: ReportPeriod, now: datetime
) -> None:
    """Add a site's usage to `meter`, and declare the time that the site has not uploaded."""
    until = datetime.fromisoformat(site.until) if site.until else month.begin
    if site.is_removed and until <= month.begin:
        return
    # A provisional statement tolerates the usual delay of uploads.
    if until < month.end and (site.is_late or now >= month.end):
        meter.declare_gap("site_not_uploaded", until, now)
        now = until
    if until > month.begin:
        own = meter.create_site_meter(site, decode_held(site), now)
        _replay_with_gaps(directory, own, month.begin, now, "site_no_log", lambda _: None)
        own.finish(now)


def _replay_with_gaps(
    directory: Path,
    meter: UsageMeter,
    begin: datetime,
    now: datetime,
    no_log_kind: str,
    on_progress: Callable[[float], None],
) -> datetime:
    """Pass a whole log to `meter`, declare the gaps in its files, and return where it ends."""
    events = UsageLogReader().read([read_time_range(directory, "", "")])
    begun = next((event.time for event in events if event.id), now)
    if begun > begin:
        meter.declare_gap(no_log_kind, begin, begun)
    for before, after in find_missing_files(directory):
        until = _start_of_day(after) + timedelta(days=1)
        meter.declare_gap("log_file_missing", _start_of_day(before), until)

    # A checkout that was lost with its server has only a grant, which may be months old.
    reader = UsageLogReader()
    steps = [(begun, 0)]
    for reached_s in replay_log(read_log_parts(directory), reader, meter):
        steps.append((datetime.fromtimestamp(reached_s, UTC), reader.damaged))
        on_progress((reached_s - begun.timestamp()) / max((now - begun).total_seconds(), 1.0))
    steps += [(now, reader.damaged)] * 2
    # The reader decodes ahead, so a damaged line may belong to the next step.
    for (since, known), (_, damaged), (until, _) in zip(steps, steps[1:], steps[2:], strict=False):
        if damaged > known:
            meter.declare_gap("log_damaged", since, until, damaged - known)
    return steps[-3][0]


def _start_of_day(day: str) -> datetime:
    return datetime.fromisoformat(day).replace(tzinfo=UTC)
