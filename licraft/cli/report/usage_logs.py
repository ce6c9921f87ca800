"""Loading of usage logs for reports, from a server or from local directories."""

import gc
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlencode

import msgspec

from licraft.cli.common.checkout_paging import fetch_checkouts
from licraft.cli.common.parameters.options import PoolOptions
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.messages import is_stderr_terminal
from licraft.config.demo import DEMO_POOL
from licraft.errors import InvalidRequest, LicraftError, PoolUnavailable
from licraft.reports.log.log_events import CurrentCheckouts, UsageLogReader
from licraft.reports.log.log_summary import LogPart
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.model.site_usage import list_first_events
from licraft.schema.checkouts import AuthorizationList
from licraft.schema.named_users import NamedUserCounts
from licraft.schema.pool import PoolView
from licraft.schema.usage_report import OWN_USAGE, SiteUsageLog, UsageLogFile
from licraft.server.usage.held_checkouts import collect_held_checkouts
from licraft.util.clock import format_timestamp
from licraft.util.value_parsing import relay_url

if TYPE_CHECKING:
    from licraft.server.usage.site_replay import CompanyReportBuilder

_RESPONSE_TIMEOUT_S = 120.0
"""This is generous because a server sends its log to only two readers at a time while others
wait.
"""

_CONNECT_TIMEOUT_S = 5.0
_MAX_SITES_NAMED = 10
_CHUNK_BYTES = 256 * 1024
_TAIL_LINES = 100
"""The number of lines read from the end of a log, since the very last lines may be corrupt."""


@dataclass(frozen=True, slots=True)
class UsageLogs:
    """The usage logs of one pool, with its current checkouts and seat counts.

    `begin` and `end` delimit the time that the logs cover. `current_checkouts` contains the pool's
    open checkouts. `seats` has the seats in service and `licensed` the licensed seats, both by
    feature. If there is only one log, `parts` may hold the same lines as `logs`, with summaries.
    `paid_with` has the counted features of each product in the license.

    A parent also has the logs of its `sites`, which `read_site` reads by name. A site has the name
    of its `parent`. `has_license` is false if the logs are only those of one site.
    """

    begin: datetime
    end: datetime
    logs: list[Iterable[bytes]]
    current_checkouts: CurrentCheckouts | None = None
    seats: Mapping[str, int] | None = None
    licensed: Mapping[str, int] | None = None
    parts: Iterable[LogPart] | None = None
    paid_with: Mapping[str, list[str]] = field(default_factory=dict)
    sites: Sequence[SiteUsageLog] = ()
    read_site: Callable[[str], Iterable[LogPart]] = lambda _: ()
    parent: str = ""
    has_license: bool = True
    named_users: Mapping[str, NamedUserCounts] | None = None
    has_simulated: bool = False

    def select_site(self, name: str) -> UsageLogs:
        """Return only the log of one site, or the pool's own for `OWN_USAGE`, or all for ""."""
        if not name:
            return self
        if name == OWN_USAGE:
            return replace(self, sites=(), has_license=False)
        if not (sites := [site for site in self.sites if site.site == name]):
            known = ", ".join(site.site for site in self.sites[:_MAX_SITES_NAMED]) or "no sites"
            more = ", ..." if self.sites[_MAX_SITES_NAMED:] else ""
            raise CommandError(f"--site {name}: no such site; this pool has {known}{more}")
        return replace(
            self,
            logs=[],
            parts=(),
            current_checkouts=None,
            sites=sites,
            has_license=False,
            has_simulated=False,
        )


def load_logs_from_directories(
    directories: Iterable[Path], *, one_pool_until: datetime | None = None
) -> UsageLogs:
    """Open the usage logs in copies of servers' `usage` directories.

    Refuse logs whose licenses would be mistaken for each other before `one_pool_until`.
    """
    from licraft.cli.report.mixed_pools import LogCopy, require_one_pool
    from licraft.server.usage.log_files import UsageFiles, list_usage_files, read_time_range
    from licraft.server.usage.log_parts import read_log_parts
    from licraft.server.usage.site_log_files import LATE_S, SITES, describe_site_logs

    times = []
    opened = []
    copies: dict[str, tuple[SiteUsageLog, Path]] = {}
    logs: list[Iterable[bytes]] = []
    for directory in directories:
        found = directory if list_usage_files(directory) else directory / "usage"
        try:
            last = b"\n".join(UsageFiles(found).read_last_lines(_TAIL_LINES))
        except OSError as error:
            raise CommandError(f"{error.filename}: {error.strerror}") from None
        known = [
            *first_and_last_event_times(next(read_time_range(found, "", ""), b"")),
            *first_and_last_event_times(last),
        ]
        if not known:
            raise CommandError(
                f"{directory}: no usage log found; give a copy of the `usage` directory from a "
                "server's data directory"
            )
        times += known
        opened.append(LogCopy(found, min(known), max(known)))
        logs.append(read_time_range(found, "", ""))
        for site in describe_site_logs(found, 0, None):
            if site.site not in copies or (site.until or "") > (copies[site.site][0].until or ""):
                copies[site.site] = site, found / SITES / site.site
    if one_pool_until:
        require_one_pool(opened, one_pool_until)
    # Several logs are merged event by event, because each may lack events that another one has.
    parts = read_log_parts(found) if len(logs) == 1 else None
    sites = [site for site, _ in copies.values()]
    for _, path in copies.values():
        with suppress(OSError):  # The report notes a file that cannot be read.
            times += first_and_last_event_times(b"\n".join(UsageFiles(path).read_last_lines(1)))
    times += list_first_events(sites)
    for site in sites:
        site.is_late = (site.until or "") < format_timestamp(max(times).timestamp() - LATE_S)
    return UsageLogs(
        min(times),
        max(times),
        logs,
        parts=parts,
        sites=sites,
        read_site=lambda name: read_log_parts(copies[name][1]),
    )


def fetch_logs_from_pool(
    pool_options: PoolOptions, begin: datetime, purpose: str = "", *, with_simulated: bool = False
) -> UsageLogs:
    """Fetch the usage log since `begin`, and the pool's current checkouts and seat counts.

    With `with_simulated`, a demo's log begins with its simulated history. The audit log records
    the `purpose` of a report by name.
    """
    with pool_options.create_client() as client:
        view = client.pool()
        features = client.features()
        found = fetch_checkouts(client, features)
        offline = client.offline()
    listing = AuthorizationList(found.checkouts, bool(found.truncated), found.as_of)
    seats = {feature.feature: feature.deployed for feature in features}
    licensed = {feature.feature: feature.entitled for feature in features}
    current_checkouts = collect_held_checkouts(listing, offline)
    paid_with: dict[str, list[str]] = {}
    for feature in features:
        for product in feature.products or ():
            paid_with.setdefault(product.name, []).append(feature.feature)
    logs = fetch_longest_log(
        pool_options.with_one_url_per_server(view), begin, purpose, with_sites=True
    )
    logs = replace(logs, parent=view.parent or "", has_license=not view.parent)
    if with_simulated and view.pool == DEMO_POOL:
        logs = _prepend_simulated_usage(
            logs, pool_options.for_server(view, view.server), view.server, begin
        )
    named = {each.feature: each.named_users for each in features if each.named_users}
    return replace(
        logs,
        named_users=named,
        current_checkouts=current_checkouts,
        seats=seats,
        licensed=licensed,
        paid_with=paid_with,
    )


def _prepend_simulated_usage(
    logs: UsageLogs, pool_options: PoolOptions, server: str, begin: datetime
) -> UsageLogs:
    from licraft.server.usage.simulated_usage import SIMULATED

    read = partial(_stream_lines, pool_options, pool_options.urls[0], "/v1/usage")
    query = {"file": f"{server}/{SIMULATED}"}
    try:
        oldest = list(read(query))[:1]  # The log covers a period even before its first event.
        blocks = list(read(query | {"from": format_timestamp(begin.timestamp())}))
    except LicraftError:
        return logs  # A real pool with the demo's name may be older, or behind a proxy.
    if not blocks:
        return logs
    return replace(
        logs,
        begin=min(logs.begin, *first_and_last_event_times(oldest[0])),
        logs=[chain(blocks, *logs.logs)],
        parts=chain([LogPart(blocks)], logs.parts or ()),
        has_simulated=True,
    )


def fetch_longest_log(
    pool_options: PoolOptions, begin: datetime, purpose: str = "", *, with_sites: bool = False
) -> UsageLogs:
    """Fetch the usage log since `begin`, from a server whose log reaches back furthest.

    A server that is cut off or removed misses the latest events, so it is the last choice.
    """
    now = datetime.now(UTC)
    begun: dict[str, datetime] = {}
    cut_off = set()
    errors = []
    for url in pool_options.urls:
        try:
            if len(pool_options.urls) > 1 and _is_cut_off(pool_options, url):
                cut_off.add(url)
            begun[url] = min(
                first_and_last_event_times(_fetch_first_lines(pool_options, url, purpose)),
                default=now,
            )
        except PoolUnavailable as error:
            errors.append(str(error))
            continue
        if begun[url] <= begin and url not in cut_off:
            break
    if not begun:
        raise PoolUnavailable("; ".join(errors))
    url = min(begun, key=lambda each: (each in cut_off, begun[each]))
    since = begin.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    log = _stream_log_lines(pool_options, url, since)
    sites = _fetch_site_logs(pool_options, url) if with_sites else []
    return UsageLogs(
        min([begun[url], *list_first_events(sites)]),
        now,
        [log],
        parts=_fetch_log_parts(pool_options, url, since),
        sites=sites,
        read_site=lambda name: _fetch_log_parts(pool_options, url, since, name),
    )


def _is_cut_off(pool_options: PoolOptions, url: str) -> bool:
    body = b"".join(stream_response_body(pool_options, url, "/v1/pool"))
    try:
        view = msgspec.json.decode(body, type=PoolView)
    except msgspec.DecodeError:
        raise PoolUnavailable(f"{url}: is not a license server") from None
    return view.leader is None or view.state in ("removed", "refused")


def _fetch_first_lines(pool_options: PoolOptions, url: str, purpose: str) -> bytes:
    if purpose:
        with suppress(InvalidRequest):  # A server of 1.2 does not know the parameter.
            return next(_stream_lines(pool_options, url, "/v1/usage", {"purpose": purpose}), b"")
    return next(_stream_log_lines(pool_options, url, ""), b"")


def replay_logs(
    logs: UsageLogs, period: ReportPeriod, builder: CompanyReportBuilder, reader: UsageLogReader
) -> Iterator[float]:
    """Pass the logs to `builder` step by step, and yield the Unix time that each step reaches."""
    from licraft.reports.log.log_replay import replay_events, replay_log
    from licraft.server.usage.site_replay import replay_sites

    if logs.parts is not None:
        yield from replay_log(logs.parts, reader, builder)
    else:
        yield from replay_events(reader.read(logs.logs), builder)
    yield from replay_sites(logs.sites, logs.read_site, period, reader, builder)


def run_with_progress(times: Iterable[float], period: ReportPeriod) -> None:
    """Run the steps from `replay_logs`. Progress is shown on a terminal."""
    gc.disable()  # The collector would scan millions of events that contain no cycles.
    try:
        if not is_stderr_terminal():
            for _ in times:
                pass
            return
        from rich.console import Console
        from rich.progress import Progress

        with Progress(console=Console(stderr=True), transient=True) as progress:
            task = progress.add_task("Reading the usage log", total=period.length_ms / 1000)
            for time in times:
                progress.update(task, completed=time - period.begin.timestamp())
    finally:
        gc.enable()


def _fetch_site_logs(pool_options: PoolOptions, url: str) -> list[SiteUsageLog]:
    decode = msgspec.json.Decoder(SiteUsageLog).decode_lines
    listing = _stream_lines(pool_options, url, "/v1/usage/sites", {})
    return [site for lines in listing for site in decode(lines)]


def _fetch_log_parts(
    pool_options: PoolOptions, url: str, begin: str, site: str = ""
) -> Iterator[LogPart]:
    """Download the summaries of one server's usage log. Events are downloaded only when read."""
    from licraft.server.usage.summary_files import decode_summary

    decode = msgspec.json.Decoder(UsageLogFile).decode_lines
    query = {"from": begin, **({"site": site} if site else {})}
    try:
        # Finish this download before starting another: a server sends only two at a time.
        listing = _stream_lines(pool_options, url, "/v1/usage/summaries", query)
        files = [(f.file, decode_summary(f.summary)) for lines in listing for f in decode(lines)]
    except LicraftError, msgspec.MsgspecError:
        files = []  # The events make up for damaged summaries. Any other error recurs below.
    if not any(stored for _, stored in files):
        yield LogPart(_stream_lines(pool_options, url, "/v1/usage", query))
        return
    for name, stored in files:
        lines = _stream_file_lines(pool_options, url, query, name)
        yield LogPart(lines, stored.summary, stored.damaged) if stored else LogPart(lines)


def _stream_file_lines(
    pool_options: PoolOptions, url: str, query: dict[str, str], name: str
) -> Iterator[bytes]:
    """Stream one log file. Its `name` begins with the name of its server."""
    query = {**query, "file": name}
    try:
        yield from _stream_lines(pool_options, url, "/v1/usage", query)
    except InvalidRequest:
        # Another server responded: `url` is a load balancer that is not set as `public_url`.
        yield from _stream_lines(
            pool_options, relay_url(url, name.partition("/")[0]), "/v1/usage", query
        )


def _stream_log_lines(pool_options: PoolOptions, url: str, begin: str) -> Iterator[bytes]:
    return _stream_lines(pool_options, url, "/v1/usage", {"from": begin} if begin else {})


def _stream_lines(
    pool_options: PoolOptions, url: str, path: str, query: dict[str, str]
) -> Iterator[bytes]:
    """Stream a response from one server in chunks of whole lines.

    Raise PoolUnavailable on failure.
    """
    from licraft.server.usage.log_files import split_into_whole_line_chunks

    target = f"{path}?{urlencode(query)}" if query else path
    return split_into_whole_line_chunks(stream_response_body(pool_options, url, target))


def stream_response_body(pool_options: PoolOptions, url: str, path: str) -> Iterator[bytes]:
    """GET `path` from one server, and yield the body in chunks.

    Raise PoolUnavailable on failure.
    """
    from http.client import HTTPException

    from licraft.cli.common.connection.plain_http import PlainHttp
    from licraft.client.network.transport import tls_context

    http = PlainHttp(
        lambda: tls_context(pool_options.verify), _CONNECT_TIMEOUT_S, _RESPONSE_TIMEOUT_S
    )
    try:
        with http.open("GET", url, path, pool_options.token) as response:
            if response.status not in (200, 202):
                raise _error_from_response(url, response.status, response.read())
            if response.headers.get_content_type() == "text/html":
                raise PoolUnavailable(f"{url}: sent an HTML page instead of the usage log")
            yield from iter(lambda: response.read(_CHUNK_BYTES), b"")
            if response.length:  # `read` does not notice a body that ends too early.
                raise PoolUnavailable(
                    f"{url}: the connection was closed before the end of the usage log"
                )
    except (OSError, HTTPException) as error:
        raise PoolUnavailable(f"{url}: {str(error) or type(error).__name__}") from error


def _error_from_response(url: str, status: int, body: bytes) -> LicraftError:
    from licraft.client.network.answers import RetryableFailure, classify_response
    from licraft.client.network.transport import ReceivedResponse

    found = classify_response(ReceivedResponse(url, 0.0, status, body), type(None))
    if isinstance(found, RetryableFailure):
        return PoolUnavailable(f"{url}: {found.detail}")
    assert isinstance(found, LicraftError)
    return found


def first_and_last_event_times(lines: bytes) -> list[datetime]:
    """Return the times of the first and last events in a chunk of usage log lines."""
    events = UsageLogReader().decode(lines)
    return [event.time for event in (*events[:1], *events[-1:])]
