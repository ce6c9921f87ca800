"""`licraft demo`: run a complete pool on this machine until Ctrl-C.

The servers are ordinary server processes, which the demo reaches over HTTP and with signals.
"""

import errno
import json
import os
import random
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from urllib.parse import urlsplit

import click

from licraft.cli.common.parameters.param_types import (
    CountParam,
    DurationParam,
    collect_name_value_options,
)
from licraft.cli.common.terminal.errors import UNAVAILABLE, CommandError
from licraft.cli.common.terminal.next_steps import licraft_shell_command
from licraft.cli.demo.controls import ControlServer, DemoControls
from licraft.cli.demo.history import write_history
from licraft.cli.demo.processes import DemoServer, ServerProcesses
from licraft.cli.demo.rush import RushRunner
from licraft.cli.demo.sites import NAMES as SITE_NAMES
from licraft.cli.demo.sites import DemoSite, DemoSites, has_sites, load_or_create_sites
from licraft.cli.demo.users import choose_oversubscribed_feature, create_simulated_users, run_users
from licraft.cli.init import LAST_PORT
from licraft.client import Client, LicraftError
from licraft.config.demo import CONTROLS_PORT_VARIABLE, DEMO_POOL, is_demo_pool
from licraft.config.loading import PER_SERVER_VARIABLES, load_settings
from licraft.config.settings import MAX_SERVERS, Settings
from licraft.core.prices import Price
from licraft.daemon.child_processes import (
    ChildServer,
    build_run_command,
    describe_exit,
    start_child_server,
    stop_child_servers,
)
from licraft.errors import LicenseError
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import PRIVATE_NAME, PUBLIC_NAME, load_private_key, write_keys
from licraft.licensing.license_file import write_license_file
from licraft.licensing.prices import build_price
from licraft.provisioning.pool_files import (
    PlannedPool,
    create_file,
    plan_local_servers,
    write_new_pool_files,
)
from licraft.server.usage.simulated_usage import simulated_usage_path
from licraft.util.plurals import format_count
from licraft.util.portable.demo_ports import mark_demo_port

LICENSE_NAME = "demo.lic"
READY_WITHIN_S = 60.0
STOP_WITHIN_S = 5.0
DEFAULT_SERVERS = 3
DEFAULT_PORT = 7700
SAMPLE_SEATS = {"cad": 100, "sim": 50, "render": 20}
"""The number of seats of each feature in the sample license."""
_LEASE_S = 3.0
_SIMULATION_TTL_S = 15.0
"""Clients detect a dead server at their next heartbeat, so a short TTL shows failover sooner."""
_LEADER_POLL_S = 1.0
_MIN_FAILOVER_SERVERS = 3
EXPIRES_SOON = timedelta(days=14)
_POLL_S = 0.1
_LOG_LINES = 10


class _DemoFailed(click.ClickException):
    """The demo's servers failed to start or have all exited."""

    exit_code = UNAVAILABLE


class _DemoInterrupted(Exception):
    """The demo was stopped by a signal: Ctrl-C, SIGTERM or a closed terminal."""


@click.command()
@click.option(
    "--servers", "count", type=CountParam(1, MAX_SERVERS), help="The number of servers; default: 3."
)
@click.option(
    "--port",
    type=CountParam(0, LAST_PORT),
    help="The API port of the first server, or 0 for any free port; default: 7700.",
)
@click.option(
    "--feature",
    "features",
    multiple=True,
    metavar="NAME=SEATS",
    help="License this feature instead of the three sample features; may be repeated.",
)
@click.option(
    "--product",
    "products",
    multiple=True,
    metavar="NAME=PRICE",
    help=(
        "Sell this product for units of the first feature, at a price per seat such as 25, or in "
        "steps such as 1:5,4:8; may be repeated."
    ),
)
@click.option(
    "--ttl",
    type=DurationParam(1.0, 86400.0),
    metavar="TIME",
    help="How long seats stay valid without a heartbeat.",
)
@click.option(
    "--json", "as_json", is_flag=True, help=("Print the servers and features as one line of JSON.")
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path, file_okay=False),
    help=(
        "Store the pool in this directory so that it can be restarted; default: a temporary "
        "directory."
    ),
)
@click.option(
    "--simulate",
    is_flag=True,
    help="Add simulated users and weeks of simulated usage, and show how to try a failover.",
)
@click.option(
    "--sites",
    "with_sites",
    is_flag=True,
    help="Add two sites that lease seats from the pool, and show how to cut a site's link.",
)
@click.option(
    "--lease",
    type=DurationParam(10.0, 30 * 86400.0),
    metavar="TIME",
    help="How long a site keeps its seats while its link is cut; default: 5m.",
)
def demo(
    count: int | None,
    port: int | None,
    directory: Path | None,
    features: tuple[str, ...],
    products: tuple[str, ...],
    ttl: float | None,
    as_json: bool,
    simulate: bool,
    with_sites: bool,
    lease: float | None,
) -> None:
    """Try licraft: run a complete pool on this machine.

    The pool has a sample license and no access tokens. It runs until Ctrl-C. The Servers view of
    its web UI can kill and restart each server, and send it a rush of users so that it borrows.

    The sample features are cad, sim and render. The license is bound to this pool, and the command
    prints the path of the vendor key. --json prints one line with `servers` (URLs by name),
    `features` and `vendor_key`. A pool that is restarted from --dir keeps its license.

    --simulate adds up to 30 users, who always leave some seats of the first feature free, and queue
    for the other feature with the fewest seats. With at least 3 servers, the demo prints a command
    that kills the leader, and a line for each failover (with --json, on standard error). --ttl
    defaults to 60s, or to 15s with --simulate and without --dir. Usage reports also get five weeks
    of simulated history, which usage statements and backups never include.

    --sites adds lyon and pune, each with one server on the next API port, a floor of 10% of each
    feature and a third of the simulated users. A site's link is cut while the file lyon.cut or
    pune.cut exists in the demo's directory, and is restored when the demo restarts. --json adds
    `sites`, with the `url` and `cut_file` of each.

    \b
    licraft demo
    licraft demo --simulate
    licraft demo --sites --simulate --lease 1m
    licraft demo --dir demo-pool --port 7800
    licraft demo --feature units=100 --product sim=25 --product solve=1:5,4:8
    licraft demo --servers 1 --port 0 --feature cad=3 --ttl 6s --json
    """
    licensed = _parse_feature_options(features)
    prices = _parse_product_options(products, next(iter(licensed or SAMPLE_SEATS)))
    if simulate and ttl is None and directory is None:
        ttl = _SIMULATION_TTL_S
    with_sites = with_sites or (directory is not None and has_sites(directory))
    if lease is not None and not with_sites:
        raise click.UsageError("--lease is the length of a site's lease: add --sites")
    if port == 0:
        ports = (count or DEFAULT_SERVERS) + (len(SITE_NAMES) if with_sites else 0)
        port = _find_free_base_port(ports, random.randrange(20_000, 30_000))
    with ExitStack() as stack:
        pool_dir = stack.enter_context(_use_given_or_temporary_directory(directory))
        stopped = stack.enter_context(_catch_stop_signals())
        members = _load_or_create_pool(pool_dir, count, port)
        next_port = max(member.settings.api.listen.port for member in members) + 1
        sites = load_or_create_sites(pool_dir, next_port) if with_sites else []
        everyone = [*members, *(DemoServer(site.settings, site.config) for site in sites)]
        _require_free_ports(everyone)
        report = partial(click.echo, err=as_json)
        control_server = stack.enter_context(ControlServer())
        environ = _build_server_environment(ttl, control_server.port)
        processes = ServerProcesses(everyone, partial(_start_demo_server, pool_dir, environ))
        stack.enter_context(_stop_servers_on_exit(processes))
        started = datetime.now(UTC)
        processes.start_all()
        for member in members:
            stack.enter_context(mark_demo_port(member.settings.api.listen.port))
        servers = list(processes.children.values())
        _wait_until_ready(everyone, servers, stopped)
        if installed := _install_license(pool_dir, members, licensed, prices):
            licensed = installed
            prices = {}
        demo_sites = stack.enter_context(DemoSites(sites, report))
        if sites:
            demo_sites.connect([m.settings for m in members], int(lease) if lease else None)
            _wait_until_connected(demo_sites, servers[len(members) :], stopped)
        seats = _fetch_seats_in_service(members, licensed) if simulate else {}
        usage_logs = [member.settings.data_dir / "usage" for member in members]
        if seats:
            write_history(usage_logs, seats, started)
        has_history = simulated_usage_path(usage_logs[0]).exists()
        # The environment can give the pool access tokens, which the controls must not bypass.
        if is_demo_pool(load_settings(members[0].config, environ)):
            rushes = stack.enter_context(RushRunner(report))
            controls = DemoControls(
                members, processes, rushes, report, has_simulated_usage=has_history
            )
            stack.enter_context(control_server.serve(controls))
        kept = directory is not None
        welcome = (
            [_format_json_summary(pool_dir, members, licensed, sites)]
            if as_json
            else list(
                _welcome_lines(
                    pool_dir,
                    members,
                    licensed,
                    prices,
                    demo_sites,
                    keeps_files=kept,
                    has_history=has_history,
                )
            )
        )
        if simulate:
            _run_simulation(
                members, processes, stopped, welcome, seats, demo_sites, as_json=as_json
            )
        else:
            click.echo("\n".join(welcome))
            sys.stdout.flush()
            _monitor_servers(processes, stopped, demo_sites.report_changes)


@contextmanager
def _stop_servers_on_exit(processes: ServerProcesses) -> Iterator[None]:
    """Stop the servers on exit, and treat a stop signal as the demo's normal end."""
    try:
        yield
    except _DemoInterrupted:
        click.echo("stopping the servers")
    finally:
        if stubborn := stop_child_servers(list(processes.children.values()), STOP_WITHIN_S):
            click.echo(f"killed servers that did not stop in time: {', '.join(stubborn)}")


@contextmanager
def _use_given_or_temporary_directory(chosen: Path | None) -> Iterator[Path]:
    if chosen is not None:
        yield chosen.absolute()
        return
    with tempfile.TemporaryDirectory(prefix="licraft-demo-") as temporary:
        yield Path(temporary)


class _StopFlag:
    """A flag that records whether a signal has requested shutdown.

    The signal handler sets this flag instead of raising an exception, which could interrupt
    cleanup.
    """

    def __init__(self) -> None:
        self.is_set = False

    def sleep(self) -> None:
        """Sleep for one poll interval, then raise _DemoInterrupted if a signal has arrived."""
        time.sleep(_POLL_S)
        if self.is_set:
            raise _DemoInterrupted


@contextmanager
def _catch_stop_signals() -> Iterator[_StopFlag]:
    """Make SIGINT, SIGTERM and SIGHUP set a stop flag instead of terminating the process."""
    stop = _StopFlag()

    def set_stop_flag(number: int, frame: object) -> None:
        stop.is_set = True

    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    before = {number: signal.signal(number, set_stop_flag) for number in numbers}
    try:
        yield stop
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


# --- Files ---


def _parse_feature_options(features: Sequence[str]) -> dict[str, int]:
    """Parse --feature values such as `cad=3` into seat counts by feature."""
    seats = []
    for text in features:
        name, _, count = text.rpartition("=")
        if not name or "=" in name or not count.isascii() or not count.isdigit() or not int(count):
            raise click.BadParameter(f"{text!r}: expected a name and a count, as in cad=3")
        seats.append((name, int(count)))
    return collect_name_value_options(seats)


def _parse_product_options(products: Sequence[str], paid_with: str) -> dict[str, Price]:
    """Parse --product values such as `sim=25` into prices by product."""
    prices = []
    for text in products:
        name, _, price = text.partition("=")
        if not name or not price:
            raise click.BadParameter(f"{text!r}: expected a name and a price, as in sim=25")
        if name == paid_with:
            raise click.BadParameter(f"{text!r}: {name} pays for the products, and cannot be one")
        try:
            prices.append((name, build_price(paid_with, price, None, "", False, 1)))
        except LicenseError as error:
            raise click.BadParameter(f"{text!r}: {error}") from None
    return collect_name_value_options(prices)


def _load_or_create_pool(directory: Path, count: int | None, port: int | None) -> list[DemoServer]:
    """Return the servers of the pool in `directory`, creating the pool if needed.

    The servers are in priority order.
    """
    if not any(directory.glob("*.yaml")):
        servers = plan_local_servers(count or DEFAULT_SERVERS, port or DEFAULT_PORT)
        write_new_pool_files(
            directory, PlannedPool(DEMO_POOL, servers, tokens=False), datetime.now(UTC)
        )
        write_keys(directory)
        return _load_demo_servers(directory)
    members = _load_demo_servers(directory)
    first = members[0].settings
    if count not in (None, len(members)) or port not in (None, first.api.listen.port):
        raise CommandError(
            f"{directory} already contains a demo pool of {format_count(len(members), 'server')} "
            "on port "
            f"{first.api.listen.port}: omit --servers and --port, or choose another --dir",
        )
    return members


def _load_demo_servers(directory: Path) -> list[DemoServer]:
    """Load the servers in `directory`.

    Raise CommandError unless the directory contains a complete demo pool.
    """
    found = {}
    for config in directory.glob("*.yaml"):
        settings = load_settings(config, {})
        if not is_demo_pool(settings):
            raise CommandError(f"{config} does not belong to a demo pool: choose another --dir")
        found[settings.server] = DemoServer(settings, config)
    names = [entry.name for entry in next(iter(found.values())).settings.servers]
    missing = [name for name in names if name not in found]
    if missing:
        raise CommandError(f"{missing[0]}.yaml is missing in {directory}: choose another --dir")
    return [found[name] for name in names]


def _create_license_file(
    directory: Path, pool_key: str, licensed: Mapping[str, int], prices: Mapping[str, Price]
) -> str:
    """Return a license file for `prices` and the `licensed` seats, by default the sample seats.

    The license codes are bound to the demo pool's public key, `pool_key`. Applications that have
    the vendor's public key (`vendor.pub`) can then verify that the pool is licensed.
    """
    key = load_private_key(directory / PRIVATE_NAME)
    made = partial(make_code, key, pool_key=pool_key)
    soon = (datetime.now(UTC) + EXPIRES_SOON).date()
    sample = [
        made(feature="cad", count=SAMPLE_SEATS["cad"]),
        made(feature="sim", count=SAMPLE_SEATS["sim"], version="2026", options={"module": "flow"}),
        made(feature="render", count=SAMPLE_SEATS["render"], expires=soon),
    ]
    asked = [made(feature=name, count=seats) for name, seats in licensed.items()]
    priced = [made(feature=name, paid_with=p.paid_with, price=p.text) for name, p in prices.items()]
    codes = [read_code(text, [key.public]) for text in (asked or sample) + priced]
    return write_license_file(DEMO_POOL, 1, codes)


# --- Servers ---


def _require_free_ports(members: Sequence[DemoServer]) -> None:
    """Raise CommandError if a port is taken, before any server starts."""
    for member in members:
        settings = member.settings
        for host, port in (settings.api.listen, settings.peer_address):
            error = _probe_port(host, port)
            if error:
                raise CommandError(
                    f"port {port} {error}; choose others with --port, for example"
                    f" `licraft demo --port {_find_free_base_port(len(members))}`",
                )


def _probe_port(host: str, port: int) -> str | None:
    """Try to bind a port. Return the reason for the failure, or None if the port is available."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        # Servers set this option too. Without it, a port stays unavailable for a minute after its
        # last connection closes.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return "is in use"
            return f"cannot be used ({error.strerror})"
    return None


def _find_free_base_port(count: int, first: int = DEFAULT_PORT + 300) -> int:
    """Return a base port for which all API and peer ports of `count` servers are free.

    Return the default port if there is none.
    """
    for base in range(first, LAST_PORT, 300):
        servers = plan_local_servers(count, base)
        ports = [port for server in servers for port in (server.api_port, server.peer_port)]
        if not any(_probe_port("127.0.0.1", port) for port in ports):
            return base
    return DEFAULT_PORT


def _build_server_environment(ttl_s: float | None, controls_port: int) -> dict[str, str]:
    environ = {key: value for key, value in os.environ.items() if key not in PER_SERVER_VARIABLES}
    environ[CONTROLS_PORT_VARIABLE] = str(controls_port)
    if ttl_s is not None:
        environ["LICRAFT_TTL"] = f"{ttl_s:g}s"
        environ["LICRAFT_LEASE"] = f"{min(_LEASE_S, ttl_s / 4):g}s"
    return environ


def _start_demo_server(
    directory: Path, environ: Mapping[str, str], server: DemoServer
) -> ChildServer:
    log = directory / f"{server.name}.log"
    return start_child_server(server.name, build_run_command(server.config), log, environ)


def _wait_until_ready(
    members: Sequence[DemoServer], servers: Sequence[ChildServer], stop: _StopFlag
) -> None:
    """Wait until every server is ready. On failure, print the log tails and raise _DemoFailed."""
    deadline = time.monotonic() + READY_WITHIN_S
    waiting = {member.name: member for member in members}
    while True:
        waiting = {n: m for n, m in waiting.items() if not _is_server_ready(m.settings)}
        if not waiting:
            return
        dead = [server for server in servers if server.process.poll() is not None]
        if dead or time.monotonic() > deadline:
            suspects = dead or [server for server in servers if server.name in waiting]
            click.echo("\n".join(_format_log_tails(suspects)), err=True)
            raise _DemoFailed(
                "the pool did not become ready: see the last lines of the server logs above"
            )
        stop.sleep()


def _wait_until_connected(
    demo_sites: DemoSites, servers: Sequence[ChildServer], stop: _StopFlag
) -> None:
    """Wait until the sites have a lease. On failure, print their logs and raise _DemoFailed."""
    deadline = time.monotonic() + READY_WITHIN_S
    while not demo_sites.are_connected():
        if time.monotonic() > deadline:
            click.echo("\n".join(_format_log_tails(servers)), err=True)
            raise _DemoFailed("the sites got no lease: see the last lines of their logs above")
        stop.sleep()


def _is_server_ready(settings: Settings) -> bool:
    http = HTTPConnection(urlsplit(settings.own_server_entry.api).netloc, timeout=1.0)
    try:
        http.request("GET", "/readyz")
        return http.getresponse().status == 200
    except OSError, HTTPException:
        return False
    finally:
        http.close()


def _format_log_tails(servers: Sequence[ChildServer]) -> Iterator[str]:
    for server in servers:
        code = server.process.poll()
        state = f"not ready within {READY_WITHIN_S:g} s" if code is None else describe_exit(code)
        yield f"server {server.name}: {state}; the end of its log:"
        yield from (f"  {line}" for line in server.read_log_tail(_LOG_LINES) or ["(empty)"])


def _install_license(
    directory: Path,
    members: Sequence[DemoServer],
    licensed: Mapping[str, int],
    prices: Mapping[str, Price],
) -> dict[str, int]:
    """Install the demo's license. If the pool already has one, return its features' seats."""
    with Client([members[0].url], proxy="") as client:
        if (found := client.license()).sequence:
            own = {code.feature for code in found.codes if not code.paid_with}
            counted = (view for view in client.features() if not view.uncounted)
            return {view.feature: view.entitled for view in counted if view.feature in own}
        path = directory / LICENSE_NAME
        if not path.exists():
            pool_key = client.pool().pool_key
            create_file(path, _create_license_file(directory, pool_key, licensed, prices))
        client.install_license(path.read_text(encoding="utf-8"))
    return {}


def _monitor_servers(
    processes: ServerProcesses, stop: _StopFlag, on_poll: Callable[[], None]
) -> None:
    """Report servers that exit or restart, and call `on_poll` once per poll interval.

    Raise _DemoInterrupted after a signal, or _DemoFailed when all servers have exited.
    """
    while True:
        is_over = processes.have_all_exited
        for message in processes.poll():
            click.echo(message)
        if is_over:
            raise _DemoFailed("all servers have exited")
        on_poll()
        stop.sleep()


# --- Simulation ---


def _fetch_seats_in_service(
    members: Sequence[DemoServer], licensed: Mapping[str, int]
) -> dict[str, int]:
    """Return the seats of each counted feature, beginning with that of the example commands."""
    # Query the pool: one that was restarted from --dir keeps its earlier license.
    with Client([member.url for member in members], proxy="") as client:
        counted = [view for view in client.features() if view.deployed and not view.uncounted]
    example = next(iter(licensed or SAMPLE_SEATS))
    counted.sort(key=lambda view: view.feature != example)
    return {view.feature: view.deployed for view in counted}


def _run_simulation(
    members: Sequence[DemoServer],
    processes: ServerProcesses,
    stop: _StopFlag,
    welcome: Sequence[str],
    seats: Mapping[str, int],
    demo_sites: DemoSites,
    *,
    as_json: bool,
) -> None:
    """Print the startup message, then run simulated users until the demo is stopped.

    With --json, the messages of the simulation go to standard error.
    """
    report = partial(click.echo, err=as_json)
    urls = [member.url for member in members]
    with Client(urls, read_timeout_s=_LEADER_POLL_S, proxy="") as client:
        users = create_simulated_users(seats)
        oversubscribed = choose_oversubscribed_feature(seats)
        leaders = _LeaderReporter(client, members, processes, report)
        queue = f"; {oversubscribed} is full and has a queue" if oversubscribed else ""
        intro = [f"{len(users)} simulated users are checking seats out and in{queue}"]
        intro += leaders.poll_leader_announcement()
        if as_json:
            click.echo("\n".join(welcome))
            report("\n".join(intro))
        else:
            # Scripts wait for the last line of the startup message, so that line stays last.
            click.echo("\n".join([*welcome[:-1], *intro, welcome[-1]]))

        def report_changes() -> None:
            leaders.report_change()
            demo_sites.report_changes()

        offices = {"": urls} | {f"{site.name}-": [site.url] for site in demo_sites.sites}
        with ExitStack() as running:
            for number, (prefix, office_urls) in enumerate(offices.items()):
                local = [replace(u, host=prefix + u.host) for u in users[number :: len(offices)]]
                running.enter_context(run_users(local, office_urls, report))
            _monitor_servers(processes, stop, report_changes)


class _LeaderReporter:
    """A reporter that announces each new leader of the demo pool, and the loss of its quorum.

    If the pool would keep its quorum without the leader, it also prints the command that kills the
    leader.
    """

    def __init__(
        self,
        client: Client,
        members: Sequence[DemoServer],
        processes: ServerProcesses,
        report: Callable[[str], None],
    ) -> None:
        self._client = client
        self._urls = {member.name: member.url for member in members}
        self._processes = processes
        self._report = report
        self._announced: list[str] = []
        self._next_poll_at = 0.0

    def report_change(self) -> None:
        """Report the leader if it has changed. Queries the pool at most once per second."""
        if time.monotonic() >= self._next_poll_at and (lines := self.poll_leader_announcement()):
            self._report("\n".join(lines))

    def poll_leader_announcement(self) -> list[str]:
        """Query the pool, and return the lines that announce a change, if there is one."""
        self._next_poll_at = time.monotonic() + _LEADER_POLL_S
        lines = self._describe_leader()
        if not lines or lines == self._announced:
            return []
        self._announced = lines
        return lines

    def _describe_leader(self) -> list[str]:
        running = list(filter(self._processes.is_running, self._urls))
        if len(running) <= len(self._urls) // 2:
            return ["the pool has lost its quorum: restart a server in the web UI's Servers view"]
        try:
            leader = self._client.pool().leader
        except LicraftError:
            return []
        if leader is None or leader not in running:
            return []
        if len(self._urls) < _MIN_FAILOVER_SERVERS:
            return [f"{leader} is the leader; to try a failover, use at least 3 servers"]
        web_ui = [] if next(iter(self._urls)) in running else [f"web UI: {self._urls[leader]}"]
        if len(running) - 1 <= len(self._urls) // 2:
            needs = "the pool needs all remaining servers for its quorum"
            return [f"{leader} is the leader; {needs}", *web_ui]
        return [
            f"{leader} is the leader; kill it from another terminal and watch the seats survive:",
            f"  kill -9 {self._processes.children[leader].process.pid}",
            *web_ui,
        ]


# --- Output ---


def _format_json_summary(
    directory: Path,
    members: Sequence[DemoServer],
    licensed: Mapping[str, int],
    sites: Sequence[DemoSite],
) -> str:
    """Return the demo's servers, features, sites and vendor key path as one line of JSON."""
    servers = {member.name: member.url for member in members}
    features = dict(licensed) or SAMPLE_SEATS
    key = str(directory / PUBLIC_NAME)
    summary: dict[str, object] = {"servers": servers, "features": features, "vendor_key": key}
    if sites:
        summary["sites"] = {s.name: {"url": s.url, "cut_file": str(s.cut_file)} for s in sites}
    return json.dumps(summary)


def _welcome_lines(
    directory: Path,
    members: Sequence[DemoServer],
    licensed: Mapping[str, int],
    prices: Mapping[str, Price],
    demo_sites: DemoSites,
    *,
    keeps_files: bool,
    has_history: bool,
) -> Iterator[str]:
    """Yield the startup message: the server URLs and some commands to try."""
    first = members[0].url
    names = " and ".join(", ".join(licensed or SAMPLE_SEATS).rsplit(", ", 1))
    which = "features" if len(licensed or SAMPLE_SEATS) > 1 else "feature"
    yield f"pool ready: {format_count(len(members), 'server')}, {which} {names}"
    for member in members:
        yield f"  {member.name:8} {member.url}"
    if keeps_files:
        yield f"  stored in {directory}"
    yield (
        f"vendor public key, for applications that verify license proofs: {directory / PUBLIC_NAME}"
    )
    yield f"web UI: {first}"
    yield "  its Servers view has buttons that kill and restart servers"
    yield "try, in another terminal:"
    # Without the variable, commands would know only one server, or use an installed connection.
    urls = ",".join(member.url for member in members)
    yield f"  export LICRAFT_SERVERS={urls}"
    licraft = licraft_shell_command()
    yield f"  {licraft} status"
    feature = next(iter(prices or licensed or SAMPLE_SEATS))
    if prices:
        yield f"  {licraft} why {feature}"
    yield f"  {licraft} exec {feature} -- sh -c 'echo working; sleep 30'"
    if has_history:
        yield f"  {licraft} report usage"
    if demo_sites.sites:
        yield from demo_sites.welcome_lines(feature)
    yield "Ctrl-C stops the pool"
