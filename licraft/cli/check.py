"""`licraft check`: report a pool's new and resolved alerts, for cron and monitoring."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import click
import msgspec

from licraft.alerts.alerts import (
    alert_identity_key,
    alert_type_of,
    deduplicate_alerts,
    has_escalated,
    make_alert,
    needs_attention,
    reporting_servers,
)
from licraft.alerts.pool_alerts import collect_alerts, collect_health_items
from licraft.alerts.verdict import judge_health, read_verdict, sort_by_severity
from licraft.cli.common.connection.waiting_servers import find_waiting_servers
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.terminal.errors import DENIED, OK, UNAVAILABLE, CommandError
from licraft.cli.common.terminal.output import print_json, sanitize_for_terminal
from licraft.errors import LicraftError, PoolUnavailable
from licraft.offline.storage_directory import offline_directory
from licraft.schema.pool import Concern, PoolView
from licraft.util.atomic_files import write_atomically

_MAX_PARALLEL_REQUESTS = 9
_FAILURE_DETECTION_S = 5.0


@click.command()
@click.option("--all", "again", is_flag=True, help="Also print alerts that were already reported.")
@click.option(
    "--seen",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The state file that records reported alerts. Default: one per user and server list.",
)
@with_pool_options
def check(pool_options: PoolOptions, again: bool, seen: Path | None) -> int:
    """Report new and resolved alerts, for cron jobs and monitoring.

    This queries every server that is up: at its own URL or, if the pool has a public URL, through
    the URL that you give. An alert is reported when it is new, when it gets worse and when it is
    resolved. The exit status is 0 if there are no alerts, 1 if any alert is active (even one that
    was already reported), and 3 if no server responds.

    By default, reported alerts are recorded in ~/.local/state/licraft/checked. JSON fields: `well`,
    `health`, `trouble`, `new`, `over`, `advice` and `concerns`.

    Recommendations and planned maintenance, such as a drain, begin with `*` and are not alerts.
    Only --all shows planned maintenance. Except on a terminal, nothing is printed if nothing has
    changed, so cron can email the output:

    \b
    */5 * * * *  licraft check
    licraft check --all
    """
    if seen and not _may_hold_state(seen):
        raise CommandError(
            f"{seen} is not a state file of this command, and would be overwritten: give --seen "
            "another file, or delete this one"
        )
    found, view = _collect_alerts(pool_options)
    path = seen or _default_state_file(pool_options)
    reported = {alert_identity_key(alert): alert for alert in _load_reported_alerts(path)}
    current = {alert_identity_key(alert): alert for alert in found}
    problems = [alert for alert in found if needs_attention(alert)]
    advice = [alert for alert in found if alert_type_of(alert).advice]
    new_alerts = [
        alert
        for alert in (*problems, *advice)
        if alert_identity_key(alert) not in reported
        or has_escalated(alert, reported[alert_identity_key(alert)])
    ]
    gone = {k: c for k, c in reported.items() if k not in current and _is_alert_resolved(c, view)}
    resolved = [alert.text for alert in gone.values() if not alert_type_of(alert).advice]
    verdict = read_verdict(view, found) if view else judge_health(found)
    if pool_options.as_json:
        print_json(
            {
                "well": not problems,
                "health": verdict,
                "trouble": [alert.text for alert in problems],
                "new": [alert.text for alert in new_alerts if needs_attention(alert)],
                "over": resolved,
                "advice": [alert.text for alert in advice],
                "concerns": found,
            }
        )
    else:
        if sys.stdout.isatty() and problems:
            click.echo(sanitize_for_terminal(verdict.summary))
        shown = sort_by_severity(found if again else new_alerts)
        for alert in shown:
            click.echo(
                sanitize_for_terminal(f"{'!' if needs_attention(alert) else '*'} {alert.text}")
            )
        for text in resolved:
            click.echo(sanitize_for_terminal(f"resolved: {text}"))
        if sys.stdout.isatty() and not (shown or resolved):
            known = "nothing new; `licraft check --all` lists the alerts that were already reported"
            click.echo(known if problems else "all is well")
    if new_alerts or gone:
        _save_reported_alerts(
            path,
            deduplicate_alerts([*new_alerts, *(c for k, c in reported.items() if k not in gone)]),
        )
    return UNAVAILABLE if view is None else DENIED if problems else OK


def _is_alert_resolved(alert: Concern, view: PoolView | None) -> bool:
    """Return whether an alert that is no longer listed can be reported as resolved.

    The result is False if the pool is unreachable or a server that would report the alert is down,
    because the problem may then still exist.
    """
    if view is None:
        return False
    return reporting_servers(alert).isdisjoint(s.name for s in view.servers if s.state == "down")


def _collect_alerts(pool_options: PoolOptions) -> tuple[list[Concern], PoolView | None]:
    """Return all alerts, and the pool's status if any server responded.

    Each unreachable server also produces an alert.
    """
    try:
        view, found, unreachable = _collect_server_alerts(pool_options)
        if unreachable:
            # Give the pool time to mark a server that has just failed as down.
            time.sleep(_FAILURE_DETECTION_S)
            view, found, unreachable = _collect_server_alerts(pool_options)
    except PoolUnavailable as error:
        return [make_alert("pool_unreachable", str(error))], None
    waiting = find_waiting_servers(pool_options, view)
    return deduplicate_alerts([*found, *unreachable, *waiting]), view


def _collect_server_alerts(
    pool_options: PoolOptions,
) -> tuple[PoolView, list[Concern], list[Concern]]:
    """Query every server that is up.

    Return the pool's status, the alerts that the servers report, and one alert for each server that
    does not respond.
    """
    with pool_options.create_client() as client:
        seen = client.pool()
    found = collect_health_items(seen)
    unreachable = []
    others = [server for server in seen.servers if server.state == "up"]
    with ThreadPoolExecutor(_MAX_PARALLEL_REQUESTS) as threads:
        views = list(
            threads.map(
                lambda server: _fetch_pool_view(pool_options.for_server(seen, server.name)), others
            )
        )
    for server, view in zip(others, views, strict=True):
        if isinstance(view, PoolView):
            found += collect_alerts(view)
        else:
            text = f"server {server.name} is unreachable from this machine: {view}"
            unreachable.append(
                make_alert("server_unreachable", text, server.name, detail=str(view))
            )
    return seen, found, unreachable


def _fetch_pool_view(pool_options: PoolOptions) -> PoolView | LicraftError:
    """Return the pool's status as one server sees it, or the error if the request fails."""
    try:
        with pool_options.create_client() as client:
            return client.pool()
    except LicraftError as error:
        return error


def _default_state_file(pool_options: PoolOptions) -> Path:
    name = sha256(" ".join(sorted(pool_options.urls)).encode()).hexdigest()[:16]
    return Path(offline_directory()).parent / "checked" / f"{name}.json"


def _may_hold_state(path: Path) -> bool:
    """Return whether nothing but reported alerts would be lost by replacing `path`."""
    if not path.exists():
        return True
    with suppress(OSError, ValueError, msgspec.MsgspecError):
        if path.is_file():  # Not a device, such as /dev/null.
            # Release 0.3 saved only the texts.
            msgspec.json.decode(path.read_bytes().strip() or b"[]", type=list[Concern | str])
            return True
    return False


def _load_reported_alerts(path: Path) -> list[Concern]:
    """Load the unresolved alerts that were already reported.

    Return an empty list if the state file is unreadable.
    """
    with suppress(OSError, ValueError, msgspec.MsgspecError):
        return msgspec.json.decode(path.read_bytes(), type=list[Concern])
    return []


def _save_reported_alerts(path: Path, reported: list[Concern]) -> None:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(path, msgspec.json.encode(reported), 0o666)
    except OSError as error:
        raise CommandError(
            f"cannot write the state file {path}: {error.strerror}; choose another file with --seen"
        ) from error
