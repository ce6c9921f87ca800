"""Handler for usage reports and statements, which are computed one at a time in a child process.

A one-year report takes seconds of CPU time, or a minute if the log has no summaries yet. In the
server process that would delay checkouts and lease renewals, even in a separate thread. The thread
used here only waits for the child's output. Between reports, the child builds missing summaries,
and removes expired names.
"""

import asyncio
import logging
import os
import subprocess
from collections import deque
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import msgspec

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.price_schedules import current_prices, group_products
from licraft.core.counting.site_seats import list_site_seats
from licraft.core.licenses.license import UNCOUNTED_SEATS
from licraft.errors import LicenseError, ProposalError
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.statements import sign_statement
from licraft.reports.log.log_events import CurrentCheckouts
from licraft.reports.log.log_summary import SINGLE_THREADED_NUMPY
from licraft.reports.model.periods import EARLIEST_DATE, default_first_day, period_end
from licraft.reports.numpy_support import find_cpu_problem
from licraft.schema.checkouts import AuthorizationList
from licraft.schema.events import EventKind
from licraft.schema.named_users import NamedUserCounts
from licraft.schema.offline import OfflineList
from licraft.schema.problems import Problem
from licraft.schema.usage_report import OWN_USAGE, Counting
from licraft.schema.usage_statement import (
    STATEMENT_VERSION,
    MonthlyUsage,
    SignedStatement,
    UsageStatement,
    add_months,
)
from licraft.server.admin.views.pool_views import PoolViews
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.pool_key import PoolKey
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.server.sites.status import SiteState, find_site_state
from licraft.server.usage.held_checkouts import collect_held_checkouts
from licraft.server.usage.name_expiry import NameExpiry
from licraft.server.usage.report_jobs import (
    EXIT_OUT_OF_MEMORY,
    ReportDateRange,
    ReportJob,
    StatementJob,
    SummaryJob,
)
from licraft.server.usage.site_log_files import SITES, describe_site_logs, list_site_directories
from licraft.server.usage.statement_vendors import Vendor, find_vendor, list_readers, list_vendors
from licraft.server.usage.summary_files import (
    is_disk_nearly_full,
    list_unsummarized_files,
    remove_orphaned_summaries,
)
from licraft.server.usage.usage_log import UsageLog
from licraft.util.clock import format_timestamp
from licraft.util.portable.files import ignore_broken_pipe
from licraft.util.python_process import python_command

log = logging.getLogger(__name__)

RESPONSE_WAIT_S = 2.0
"""How long a request waits for its report before the server responds that it is still in
progress.
"""
REPORT_TIMEOUT_S = 900.0
MOST_OPEN = 4
MOST_KEPT = 8
KEPT_S, KEPT_TIMES = 30.0, 30
"""A report is cached for 30 times as long as it took to compute, so repeat requests are cheap."""
COMMAND = python_command("licraft.server.usage.report_worker")
FIRST_SUMMARY_CHECK_S = 5.0
SUMMARY_CHECK_S = 60.0
SUMMARY_RETRY_S = 3600.0
MIN_BACKLOG_BYTES, MIN_BACKLOG_FILES = 1 << 20, 8
"""A report reads a smaller backlog of files without summaries faster than a process can start."""
_PACKAGES = Path(__file__).parents[4]
"""The child's working directory, from which it imports this same licraft, even if it is not
installed.
"""
_LICENSES = 10
_MAX_REASON_BYTES = 500
_WORKAROUND_HINT = "request fewer days, or run `licraft report usage` on another machine"

ReportResult = msgspec.Raw | SignedStatement | Problem


@dataclass(frozen=True, slots=True)
class _StatementRequest:
    """All that a caller chooses about a usage statement. The figures come only from the log."""

    month: str
    previous: str
    named: tuple[str, ...]
    """The features that the caller has named."""
    vendors: tuple[Vendor, ...]
    chosen: Vendor | None

    @property
    def features(self) -> tuple[str, ...]:
        """The features to include. If there are none, all are included."""
        return (*self.named, *(self.chosen.features if self.chosen else ()))


type _ReportKey = tuple[ReportDateRange | _StatementRequest, int]


@dataclass(slots=True)
class _CachedReport:
    """A usage report that is queued, being computed, or cached."""

    task: asyncio.Task[ReportResult]
    expires_s: float = float("inf")


class _ReportProcess:
    """The child process that runs one job."""

    def __init__(self) -> None:
        self.progress = 0.0
        self._process: subprocess.Popen[bytes] | None = None
        self.is_killed = False

    def run(self, job: bytes) -> tuple[int, bytes]:
        """Run a job in a child process, and return its exit status and last line of output.

        Raises OSError if the process cannot be started.
        """
        if problem := find_cpu_problem():
            return 1, problem.encode()
        pipe = subprocess.PIPE
        last = b""
        with subprocess.Popen(
            COMMAND,
            stdin=pipe,
            stdout=pipe,
            stderr=subprocess.STDOUT,
            cwd=_PACKAGES,
            env=os.environ | SINGLE_THREADED_NUMPY,
        ) as process:
            self._process = process
            if self.is_killed:
                process.kill()
            assert process.stdin is not None
            assert process.stdout is not None
            with ignore_broken_pipe(), process.stdin:
                process.stdin.write(job)
            for last in process.stdout:
                with suppress(ValueError):
                    self.progress = float(last[:8])
        return process.returncode, last.rstrip()

    def kill(self) -> None:
        """Kill the process, even if it is still being started."""
        self.is_killed = True
        if self._process is not None:
            self._process.kill()


class UsageReportService:
    """Queues, computes and caches the usage reports that are requested from this server."""

    def __init__(
        self,
        context: ServerContext,
        views: PoolViews,
        offline: Callable[[], OfflineList],
        events: EventStream,
        usage_log: UsageLog,
        name_expiry: NameExpiry,
        check_can_serve: Callable[[], Problem | None],
        vendor_keys: Callable[[], Sequence[VendorPublicKey]],
    ) -> None:
        self._vendor_keys = vendor_keys
        self._check_can_serve = check_can_serve
        self._context = context
        self._views = views
        self._offline = offline
        self._usage_log = usage_log
        self._name_expiry = name_expiry
        self._reports: dict[_ReportKey, _CachedReport] = {}
        """Keyed by request and license sequence number, in the order in which they were
        requested.
        """
        self._lock = asyncio.Lock()
        self._child = _ReportProcess()
        self._licenses: deque[bytes] = deque(maxlen=_LICENSES)
        self._directory = (context.config.data_dir / "usage").absolute()
        self._summary_timer = IntervalTimer(SUMMARY_CHECK_S, context.now() + FIRST_SUMMARY_CHECK_S)
        self._summary_child = _ReportProcess()
        self._removal_child = _ReportProcess()
        self._failed_files: set[Path] = set()
        """The log files that got no summary in the last attempt, for example corrupt ones."""
        self._retry_timer = IntervalTimer(SUMMARY_RETRY_S)
        events.listeners.append(self._record_license_event)

    async def get_report(
        self, parameters: Mapping[str, str]
    ) -> ReportResult | tuple[int, Counting]:
        """Return the usage report for the period `span`, or for the days `from` to `to`.

        While the report is still being computed, respond with status 202.
        """
        days = parse_date_range(parameters, self._context.clock.wall())
        if isinstance(days, Problem):
            return days
        state = self._context.state
        site = parameters.get("site", "")
        if (
            site not in ("", OWN_USAGE, *state.sites)
            and not (self._directory / SITES / site).is_dir()
        ):
            return Problem(404, DenialCode.NOT_FOUND, f"this pool has no site {site}", field="site")
        # At a site, the sequence number changes with every change of the lease.
        sequence = 0 if state.uplink else state.license.sequence
        days = msgspec.structs.replace(days, site=site, by=parameters.get("by", ""))
        days = msgspec.structs.replace(days, site=site, names_from=self._usage_log.names_from())
        return await self._await_report((days, sequence))

    async def list_site_logs(self) -> AsyncGenerator[bytes]:
        """Yield a `SiteUsageLog` as a line of JSON for each site, including removed ones."""
        now_s = self._context.clock.wall()
        logs = describe_site_logs(
            self._directory, now_s, self._list_sites(), self._usage_log.names_from()
        )
        while (site := await asyncio.to_thread(next, logs, None)) is not None:
            yield msgspec.json.encode(site) + b"\n"

    def _list_sites(self) -> dict[str, dict[str, int] | None]:
        """Return each site's leased seats by feature, or None if it is out of contact."""
        state = self._context.state
        now_s = state.median_wall_clock_s
        features = state.table.features.values()
        unlimited = {
            seats.feature: UNCOUNTED_SEATS for seats in features if seats.has_unlimited_seats
        }
        return {
            name: {feature: at.leased for feature, at in list_site_seats(state, site).items()}
            | unlimited
            if find_site_state(state, site, now_s) is SiteState.CONNECTED
            else None
            for name, site in state.sites.items()
        }

    async def get_statement(
        self, parameters: Mapping[str, str]
    ) -> ReportResult | tuple[int, Counting]:
        """Return the signed usage statement for a `month`, or 202 while it is being computed."""
        if (uplink := self._context.state.uplink) is not None:
            detail = (
                f"this pool is a site of {uplink.connection.parent} and has no license of its own: "
                "write the statement there, where it includes all sites"
            )
            return Problem(409, DenialCode.INVALID_REQUEST, detail)
        # A server without a quorum may be missing the events of the others.
        if (problem := self._check_can_serve()) is not None:
            return problem
        current = format_timestamp(self._context.clock.wall())[:7]
        month = parameters.get("month") or add_months(current, -1)
        if month > current:
            return _invalid_parameter_error(
                "month", f"{month} has not begun: it is {current} (UTC)"
            )
        features = tuple(filter(None, parameters.get("features", "").split("\n")))
        state = self._context.state
        sources = state.license.codes, list(state.past_licenses.texts.values()), self._vendor_keys()
        vendors = tuple(await asyncio.to_thread(list_vendors, *sources))
        try:
            chosen = find_vendor(vendors, name) if (name := parameters.get("vendor")) else None
        except LicenseError as error:
            return _invalid_parameter_error("vendor", str(error))
        key = _StatementRequest(month, parameters.get("previous", ""), features, vendors, chosen), 0
        found = await self._await_report(key)
        if not isinstance(found, tuple):
            self._reports.pop(key, None)  # Whoever asks again may have fixed the cause of a gap.
        return found

    async def _await_report(self, key: _ReportKey) -> ReportResult | tuple[int, Counting]:
        self._evict_cached_reports()
        if key not in self._reports:
            if len(self._pending_tasks()) >= MOST_OPEN:
                detail = f"{MOST_OPEN} other reports are being computed: try again shortly"
                return Problem(429, DenialCode.OVERLOADED, detail, retry_after=10.0)
            self._reports[key] = _CachedReport(asyncio.create_task(self._compute_report(key)))
        task = self._reports[key].task
        await asyncio.wait([task], timeout=RESPONSE_WAIT_S)
        if task.cancelled():
            return Problem(
                503, DenialCode.DRAINING, f"{self._context.name} is stopping: try another server"
            )
        if task.done():
            return task.result()
        behind = self._pending_tasks().index(task)
        return 202, Counting(0.0 if behind else self._child.progress, behind)

    async def list_held_checkouts(self) -> CurrentCheckouts | None:
        """Return the pool's open checkouts, or None if they cannot all be listed."""
        listing = await self._list_checkouts()
        return collect_held_checkouts(listing, self._offline().seats) if listing else None

    def tick(self) -> None:
        """Start to bring the summaries of the usage log up to date, if that is due."""
        tasks = self._context.tasks
        if self._summary_timer.start_if_due(self._context.now()) and not tasks.is_running(self):
            tasks.start(self._update_summaries(), self)

    def close(self) -> None:
        """Cancel all pending reports and kill the child process."""
        for task in self._pending_tasks():
            task.cancel()
        self._child.kill()
        self._summary_child.kill()
        self._removal_child.kill()

    async def _update_summaries(self) -> None:
        await self._name_expiry.rewrite_files(self._run_name_removal)
        directories = [self._directory]
        try:
            if self._retry_timer.start_if_due(self._context.now()):
                self._failed_files.clear()
                # There may be hundreds of these, so they are checked less often.
                directories += await asyncio.to_thread(list_site_directories, self._directory)
            backlog = await asyncio.to_thread(self._tidy_and_list_backlog, directories)
            if not backlog or self._pending_tasks():
                return
            async with self._lock:
                self._summary_child = child = _ReportProcess()
                job = msgspec.json.encode(SummaryJob(list(map(str, backlog))))
                status, last = await asyncio.to_thread(child.run, job)
            if child.is_killed:
                return
            if status:
                reason = _describe_failure(status, last)
                log.error("cannot summarize the usage log, so reports are slower: %s", reason)
            left = await asyncio.to_thread(_list_unsummarized, directories)
            self._failed_files.update(set(backlog).intersection(left))
        except OSError as error:
            log.info("cannot summarize the usage log, will retry: %s", error)

    async def _run_name_removal(self, job: bytes) -> str:
        async with self._lock:  # A report could store a summary of a file that is being replaced.
            self._removal_child = child = _ReportProcess()
            status, last = await asyncio.to_thread(child.run, job)
        # A report that was computed from the files as they were may show small groups.
        self._reports = {key: each for key, each in self._reports.items() if not each.task.done()}
        return _describe_failure(status, last) if status and not child.is_killed else ""

    def _tidy_and_list_backlog(self, directories: list[Path]) -> list[Path]:
        """Delete orphaned summaries, and return the log files to summarize now, newest first."""
        for directory in directories:
            remove_orphaned_summaries(directory)
        missing = _list_unsummarized(directories)
        backlog = [path for path in missing if path not in self._failed_files]
        size = sum(path.stat().st_size for path in backlog)
        is_large = size >= MIN_BACKLOG_BYTES or len(backlog) >= MIN_BACKLOG_FILES
        return backlog if is_large and not is_disk_nearly_full(self._directory) else []

    def _record_license_event(self, stored_event: StoredEvent) -> None:
        if stored_event.event.kind is EventKind.LICENSE:
            self._licenses.append(stored_event.line)

    def _pending_tasks(self) -> list[asyncio.Task[ReportResult]]:
        return [report.task for report in self._reports.values() if not report.task.done()]

    def _evict_cached_reports(self) -> None:
        """Drop expired reports from the cache, and the oldest reports if there are too many."""
        retained = [key for key, report in self._reports.items() if report.task.done()]
        for key in retained:
            if key in retained[:-MOST_KEPT] or self._reports[key].expires_s <= self._context.now():
                del self._reports[key]

    async def _compute_report(self, key: _ReportKey) -> ReportResult:
        request = key[0]
        hint = f"; {_WORKAROUND_HINT}" if isinstance(request, ReportDateRange) else ""
        self._summary_child.kill()  # The report comes first, and builds any summaries it needs.
        async with self._lock:
            begun_s = self._context.now()
            self._child = child = _ReportProcess()
            try:
                async with asyncio.timeout(REPORT_TIMEOUT_S):
                    job = await (
                        self._build_statement_job(request)
                        if isinstance(request, _StatementRequest)
                        else self._build_report_job(request)
                    )
                    status, last = await asyncio.to_thread(child.run, msgspec.json.encode(job))
            except TimeoutError:
                return self._log_failure_and_build_error(
                    f"it takes over {REPORT_TIMEOUT_S / 60:g} minutes{hint}"
                )
            except OSError as error:
                return self._log_failure_and_build_error(
                    f"the report process could not be started: {error.strerror}"
                )
            finally:
                child.kill()
                self._reports[key].expires_s = self._context.now() + KEPT_S
        if status == EXIT_OUT_OF_MEMORY:
            return self._log_failure_and_build_error(f"it needs too much memory{hint}")
        if status < 0:
            return self._log_failure_and_build_error(
                f"the report process was killed by signal {-status}{hint}"
            )
        if status or not last.startswith(b"{"):
            return self._log_failure_and_build_error(_describe_failure(status, last))
        self._reports[key].expires_s += min(3600, KEPT_TIMES * (self._context.now() - begun_s))
        if isinstance(request, _StatementRequest) and isinstance(job, StatementJob):
            return self._sign_statement(request, job, msgspec.json.decode(last, type=MonthlyUsage))
        return msgspec.Raw(last)

    async def _list_checkouts(self) -> AuthorizationList | None:
        # On failure, the usage log alone determines which checkouts are still held.
        with suppress(ProposalError):
            listed = await self._views.list_checkouts(None, None, None)
            return listed if isinstance(listed, AuthorizationList) else None
        return None

    async def _build_statement_job(self, request: _StatementRequest) -> StatementJob:
        context = self._context
        listing = await self._list_checkouts()
        await self._usage_log.flush()
        state = context.state
        reachable = {context.name, *context.raft_status().connected}
        return StatementJob(
            request.month,
            request.features,
            str(self._directory),
            context.clock.wall(),
            {seats.feature: seats.entitled for seats in state.table.features.values()},
            listing,
            self._offline().seats,
            [name for name in state.voters if name not in reachable],
            [(each.backup_s, each.restored_s) for each in state.instances if each.restored_s],
            bool(self._usage_log.alerts),
            self._list_sites(),
            {feature: names.limit for feature, names in state.named_users.items()},
            state.site_gaps,
        )

    def _sign_statement(
        self, request: _StatementRequest, job: StatementJob, usage: MonthlyUsage
    ) -> SignedStatement | Problem:
        state = self._context.state
        known = {*job.licensed, *(use.feature for use in usage.features)}
        if unknown := [name for name in request.named if name not in known]:
            detail = f"the pool has no feature {unknown[0]}; for a product, name what pays for it"
            return _invalid_parameter_error("features", detail)
        included = [use.feature for use in usage.features]
        try:
            readers = list_readers(request.vendors, included, request.features)
        except LicenseError as error:
            return _invalid_parameter_error("vendor", str(error))
        foreign = set[str]().union(*(each.features for each in request.vendors))
        foreign.difference_update(*(each.features for each in readers))
        for use in usage.features:  # Another vendor's product may be paid with these units.
            use.products = [each for each in use.products if each.product not in foreign]
            if use.versions:
                use.versions = [each for each in use.versions if each.product not in foreign]
        key = PoolKey(state.secret)
        statement = UsageStatement(
            STATEMENT_VERSION,
            state.pool,
            key.public,
            state.instances[-1].id,
            request.month,
            format_timestamp(job.now_s),
            request.previous,
            usage.features,
            usage.gaps,
        )
        return sign_statement(statement, key.sign)

    async def _build_report_job(self, days: ReportDateRange) -> ReportJob:
        context = self._context
        now_s = self._context.clock.wall()
        listing = await self._list_checkouts()
        with suppress(TimeoutError):  # A report can do without a log that is stuck.
            await asyncio.wait_for(self._usage_log.flush(), RESPONSE_WAIT_S)
        state = context.state
        features = [
            seats for seats in context.state.table.features.values() if not seats.is_removed
        ]
        return ReportJob(
            days,
            context.name,
            str(self._directory),
            now_s,
            {seats.feature: seats.shown_in_service for seats in features},
            {seats.feature: seats.entitled for seats in features},
            listing,
            self._offline().seats,
            list(self._licenses),
            self._usage_log.problem_notes,
            self._list_sites(),
            context.state.uplink.connection.parent if context.state.uplink else "",
            {
                name: NamedUserCounts(each.limit, each.taken)
                for name, each in state.named_users.items()
            },
            group_products(
                current_prices(state.license, state.pool, state.pool_day, state.pool_key)
            ),
        )

    def _log_failure_and_build_error(self, reason: str) -> Problem:
        log.error("cannot compute a usage report: %s", reason)
        return Problem(
            500, DenialCode.INTERNAL, f"{self._context.name} cannot compute the report: {reason}"
        )


def _describe_failure(status: int, last_line: bytes) -> str:
    return last_line[:_MAX_REASON_BYTES].decode(errors="replace") or f"status {status}"


def _list_unsummarized(directories: list[Path]) -> list[Path]:
    return [path for each in directories for path in reversed(list_unsummarized_files(each))]


def parse_date_range(parameters: Mapping[str, str], now_s: float) -> ReportDateRange | Problem:
    """Parse a report's date range from the query parameters of a request."""
    name = parameters.get("zone", "")
    try:
        zone = ZoneInfo(name) if name else None
    except KeyError, ValueError, OSError:
        return _invalid_parameter_error(
            "zone", f"unknown time zone {name}; omit it to use the server's time zone"
        )
    now = datetime.fromtimestamp(now_s, zone)
    today = now.date()
    yesterday = now.date() - timedelta(days=1)
    given: dict[str, date] = {}
    for field in parameters.keys() & {"from", "to"}:
        try:
            given[field] = max(date.fromisoformat(parameters[field]), EARLIEST_DATE)
        except ValueError:
            return _invalid_parameter_error(field, f"{parameters[field]} is not a valid date")
    span = parameters.get("span")
    if span == "yesterday" and not given:
        return ReportDateRange(yesterday, yesterday, name, None)
    if span == "7d" and not given:
        return ReportDateRange(today - timedelta(days=7), today, name, None)
    if span == "18m" and not given:
        year, month = divmod(today.year * 12 + today.month - 18, 12)
        return ReportDateRange(date(year, month + 1, 1), today, name, yesterday)
    if not given:
        return ReportDateRange(
            default_first_day(now, "month" if span == "12m" else ""), today, name, yesterday
        )
    if span:
        return _invalid_parameter_error("span", "give either `span`, or `from` and `to`")
    last = min(given.get("to", today), today)
    first = given.get("from") or default_first_day(period_end(last, now, zone), "")
    if first > last:
        return _invalid_parameter_error("from", f"the start must be {last} or earlier")
    return ReportDateRange(first, last, name, None)


def _invalid_parameter_error(field: str, detail: str) -> Problem:
    return Problem(400, DenialCode.INVALID_REQUEST, detail, field=field)
