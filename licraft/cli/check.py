"""`licraft check`: tells each trouble of a pool once, for timers and for monitoring."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path

import click

from licraft.cli.common.failures import DENIED, OK, UNAVAILABLE, NotPossible
from licraft.cli.common.headline import trouble
from licraft.cli.common.options import PoolOptions, pool_options
from licraft.cli.common.output import print_json, printable
from licraft.errors import LicraftError, PoolUnavailable
from licraft.monitoring.troubles import is_more_urgent, key_of, may_last, topic_of
from licraft.offline.folder import folder
from licraft.wire import PoolView

_AT_ONCE = 9
_NOTICED_S = 5.0
_ADVICE = "* "


@click.command()
@click.option("--all", "again", is_flag=True, help="Print also what was told before.")
@click.option(
    "--seen",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The file that remembers what was told. Default: one for each user and pool.",
)
@pool_options
def check(pool: PoolOptions, again: bool, seen: Path | None) -> int:
    """Tell each trouble of the pool once, for timers and monitoring.

    It asks every server, and tells once more when a trouble is over. The exit status is 0 if
    all is well, 1 if there is trouble, also trouble that was told before, and 3 if no server
    answers. Advice begins with `*`, and is no trouble. Nothing is printed if
    nothing is new. So a timer can run it and mail its output:

    \b
    */5 * * * *  licraft check
    licraft check --all
    """
    found, seen_pool = _trouble(pool)
    advice = seen_pool.advice if seen_pool else []
    path = seen or _usual_file(pool)
    lines = _read(path)
    before = {key_of(line): line for line in lines if not line.startswith(_ADVICE)}
    advised = {topic_of(line) for line in lines if line.startswith(_ADVICE)}
    marked = [_ADVICE + line for line in advice]
    now = {key_of(line): line for line in found}
    news = [
        line for key, line in now.items() if key not in before or is_more_urgent(line, before[key])
    ]
    over = [line for key, line in before.items() if key not in now and _is_over(line, seen_pool)]
    told = [f"! {line}" for line in (found if again else news)]
    told += [line for line in marked if again or topic_of(line) not in advised]
    if pool.as_json:
        print_json(
            {"well": not found, "trouble": found, "new": news, "over": over, "advice": advice}
        )
    else:
        for line in [*told, *(f"over: {line}" for line in over)]:
            click.echo(printable(line))
        if sys.stdout.isatty() and not (told or over):
            known = "nothing new; `licraft check --all` repeats what was told before"
            click.echo(known if found else "all is well")
    if news or over or advised != set(map(topic_of, marked)):
        lasting = {key: line for key, line in before.items() if line not in over}
        _write(path, [*(lasting | {key_of(line): line for line in news}).values(), *marked])
    return UNAVAILABLE if seen_pool is None else DENIED if found else OK


def _is_over(line: str, seen: PoolView | None) -> bool:
    """Whether a trouble that no server tells any more is known to be over."""
    if seen is None:
        return False
    return not may_last(line, [server.name for server in seen.servers if server.state == "down"])


def _trouble(pool: PoolOptions) -> tuple[list[str], PoolView | None]:
    """The trouble of the pool, also servers that cannot be reached from here, and the pool."""
    try:
        seen, found, silent = _look(pool)
        if silent:
            time.sleep(_NOTICED_S)  # A server that has just failed is soon down for the pool, too.
            seen, found, silent = _look(pool)
    except PoolUnavailable as fault:
        return [str(fault)], None
    return list({key_of(line): line for line in [*found, *silent]}.values()), seen


def _look(pool: PoolOptions) -> tuple[PoolView, list[str], list[str]]:
    """The pool, the trouble that all servers tell, and a line for each that is up and silent."""
    with pool.client() as client:
        seen = client.pool()
    found, silent = trouble(seen), []
    others = [server for server in seen.servers if server.state == "up"]
    with ThreadPoolExecutor(_AT_ONCE) as threads:
        views = list(threads.map(lambda server: _view(pool.at(server.url)), others))
    for server, view in zip(others, views, strict=True):
        if isinstance(view, PoolView):
            found += trouble(view)
        else:
            silent.append(f"server {server.name} does not answer here: {view}")
    return seen, found, silent


def _view(pool: PoolOptions) -> PoolView | LicraftError:
    """The pool as one server sees it, or why that does not answer."""
    try:
        with pool.client() as client:
            return client.pool()
    except LicraftError as fault:
        return fault


def _usual_file(pool: PoolOptions) -> Path:
    name = sha256(" ".join(sorted(pool.urls)).encode()).hexdigest()[:16]
    return Path(folder()).parent / "checked" / f"{name}.json"


def _read(path: Path) -> list[str]:
    """The lines that were told and are not over; none if the file is damaged."""
    try:
        told = json.loads(path.read_text("utf-8"))
    except (OSError, ValueError):
        return []
    lines: Iterable[object] = told if isinstance(told, list) else ()
    return [line for line in lines if isinstance(line, str)]


def _write(path: Path, told: list[str]) -> None:
    aside = path.with_name(f"{path.name}.new")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        aside.write_text(json.dumps(told), "utf-8")
        aside.replace(path)
    except OSError as fault:
        raise NotPossible(
            f"{path}: what was told cannot be kept: {fault.strerror}; --seen names another file"
        ) from fault
