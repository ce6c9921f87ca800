"""`licraft slurm`: Slurm learns how many seats there are, and how many are in use.

Slurm asks no license server itself. Its database has *resources*, each with a `count` and with
`lastconsumed`, the seats in use by anybody: from these it works out how many seats its own jobs may
take. `plan` makes the commands of `sacctmgr` that bring both up to date, and runs nothing. Where
anything is in doubt, Slurm keeps the last value.

When `lastconsumed` is set, Slurm subtracts the seats of its own jobs, and keeps the difference: the
seats that others use. When a job takes over the seats of somebody at a desk, `lastconsumed` stays
the same and the difference does not. So `lastconsumed` is set again, although it has not changed.
"""

from __future__ import annotations

import re
import shlex
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

import click

from licraft.cli.common.failures import DENIED, OK
from licraft.cli.common.options import PoolOptions, pool_options
from licraft.cli.common.output import say
from licraft.cli.common.unattended import led, with_token
from licraft.cli.slurm_commands import Doubt, run
from licraft.cli.slurm_running import out_of_step
from licraft.errors import LicraftError
from licraft.monitoring.events import EventKind
from licraft.wire import FeatureView, PoolView

SACCTMGR = "sacctmgr"
AT_MOST_S, AT_LEAST_S = 1.0, 60.0
"""How often Slurm is told when seats change all the time, and when nothing happens."""

_REPORTED_S = 5.0
"""Servers have told each other by then how many of their seats are in use."""
_CHANGES = (
    *(EventKind.GRANTED, EventKind.RETURNED, EventKind.EXPIRED, EventKind.REVOKED),
    *(EventKind.ADOPTED, EventKind.RECLAIMED, EventKind.LICENSE, EventKind.ADMINISTRATION),
)
_KEEPS = "Slurm keeps the last value"
_STAYS = "jobs keep what they have booked"
_FIELDS = "name,count,lastconsumed,flags,allocated"
_NAME = re.compile(r"[a-z0-9][a-z0-9_.-]*")
"""The names that Slurm takes in a request for licenses, such as `cad@licraft:2`."""


class Resource(NamedTuple):
    """A resource of Slurm: the seats that there are, and those in use."""

    seats: int
    in_use: int


class Known(NamedTuple):
    """A resource as Slurm knows it, with the share of all its clusters together.

    The share is a number of seats if it `is_absolute`, and per cent otherwise: see
    `AllResourcesAbsolute` in slurmdbd.conf(5).
    """

    seats: int
    in_use: int
    shared: int = 100
    is_absolute: bool = False


def resources(
    features: Iterable[FeatureView], view: PoolView
) -> tuple[dict[str, Resource], list[str]]:
    """The resources that Slurm should have, by name, and the doubts about the other features."""
    features = list(features)
    silent = {server.name for server in view.servers if server.state == "down"}
    times = Counter(seats.feature.lower() for seats in features)
    found, doubts = {}, []
    for seats in features:
        name = seats.feature.lower()
        unsure = [
            server for server in silent & seats.servers.keys() if seats.servers[server].in_use
        ]
        if times[name] > 1:
            doubts.append(f"{seats.feature} has the same name as another feature in lower case")
        elif not _NAME.fullmatch(name):
            doubts.append(f"{seats.feature} is no name for a license in Slurm")
        elif unsure:
            doubts.append(f"{seats.feature}: seats are still held at {min(unsure)}, which is down")
        else:
            in_use = seats.in_use + seats.commuters
            found[name] = Resource(max(0, seats.entitled - seats.retired), in_use)
    return found, doubts


def plan(
    wanted: Mapping[str, Resource],
    known: Mapping[str, Known],
    label: str,
    cluster: str,
    afresh: bool = True,
) -> Iterator[list[str]]:
    """The next commands that bring Slurm's known resources in line with the wanted ones.

    A resource gets its cluster by a second command: only then does Slurm show how it counts shares.
    With `afresh`, Slurm works out anew how many seats others use, for each resource in use.
    """
    for name, resource in wanted.items():
        own = [f"name={name}", f"server={label}"]
        before = known.get(name)
        if before is None:
            if resource.seats:
                values = [f"count={resource.seats}", f"lastconsumed={resource.in_use}"]
                kind = ["servertype=licraft", "type=license"]
                yield [SACCTMGR, "-i", "add", "resource", *own, *kind, *values]
            continue
        changes = [f"count={resource.seats}"] * (resource.seats != before.seats)
        if resource.in_use != before.in_use or (afresh and resource.in_use):
            changes.append(f"lastconsumed={resource.in_use}")
        if changes:
            yield [SACCTMGR, "-i", "modify", "resource", *own, "set", *changes]
        allowed = f"allowed={resource.seats if before.is_absolute else 100}"
        if not before.shared:
            if resource.seats:
                yield [SACCTMGR, "-i", "add", "resource", *own, f"cluster={cluster}", allowed]
        elif before.is_absolute and before.shared == before.seats != resource.seats and cluster:
            to = [f"cluster={cluster}", "set", allowed]
            yield [SACCTMGR, "-i", "modify", "resource", *own, *to]


def read_resources(text: str) -> dict[str, Known]:
    """Read the output of `sacctmgr show resource`: a line with `_FIELDS` for each resource."""
    found = {}
    for line in text.splitlines():
        parts = re.fullmatch(r"([^|]+)\|(\d+)\|(\d+)\|([^|]*)\|(\d+)", line)
        if parts is None:
            raise Doubt(f"{SACCTMGR} prints {line[:80]!r}, and not {_FIELDS}")
        is_absolute = "absolute" in parts[4].lower()
        found[parts[1]] = Known(int(parts[2]), int(parts[3]), int(parts[5]), is_absolute)
    return found


def _show(what: str, *words: str) -> str:
    return run([SACCTMGR, "--noheader", "--parsable2", "show", what, *words])


def _cluster(named: str | None, wanted: Mapping[str, Resource], known: Mapping[str, Known]) -> str:
    """The cluster that gets the licenses: the one named, or the only one, if any lacks some."""
    lacking = any(
        each.seats and not (name in known and known[name].shared) for name, each in wanted.items()
    )
    if not lacking and not any(each.is_absolute for each in known.values()):
        return named or ""
    clusters = _show("cluster", "format=cluster").split()
    names = ", ".join(clusters) or "no cluster"
    if lacking and named and named not in clusters:
        raise Doubt(f"Slurm has {names}, and not {named}")
    if lacking and not named and len(clusters) != 1:
        raise Doubt(f"Slurm has {names}: say with --cluster which one gets the seats")
    return named or (clusters[0] if len(clusters) == 1 else "")


def agree(
    pool: PoolOptions, label: str, cluster: str | None, apply: bool, afresh: bool = True
) -> str:
    """Make Slurm agree with the pool, or print how; returns the doubts that remain."""
    doubts: list[str] = []
    try:
        with led(pool) as (client, view):
            wanted, doubts = resources(client.features(view.applied_index), view)
        for _ in range(2 if apply else 1):  # Once more for new resources.
            known = read_resources(_show("resource", f"server={label}", f"format={_FIELDS}"))
            commands = list(plan(wanted, known, label, _cluster(cluster, wanted, known), afresh))
            for command in commands:
                if apply:
                    run(command)
                else:
                    click.echo(shlex.join(command))
            if all(name in known or not each.seats for name, each in wanted.items()):
                break
            afresh = False
    except (Doubt, LicraftError) as fault:
        doubts.append(str(fault))
    return "; ".join(doubts)


def keep_in_step(pool: PoolOptions, label: str, apply: bool) -> str:
    """Change the bookings of Slurm's jobs as the jobs need it, or print how; returns faults."""
    faults = []
    try:
        with led(pool) as (client, _):
            features = {each.feature.lower(): each.feature for each in client.features()}
            for order in out_of_step(client, label, features):
                if not apply:
                    click.echo(shlex.join(order.words))
                    continue
                try:
                    order.give(client)
                except LicraftError as fault:
                    if any(each.id == order.job for each in client.bookings()):
                        faults.append(f"{order.job}: {fault}")  # Its job has not ended meanwhile.
    except (Doubt, LicraftError) as fault:
        faults.append(str(fault))
    return "; ".join(faults)


def changes(pool: PoolOptions) -> Iterator[None]:
    """Yield at once, then soon after seats or licenses have changed, and at least every minute."""
    changed = threading.Event()

    def listen() -> None:
        while True:
            with pool.client() as client, suppress(LicraftError):
                for _ in client.events(_CHANGES):
                    changed.set()
            time.sleep(_REPORTED_S)  # No server has answered: it is asked again, and not at once.

    threading.Thread(target=listen, daemon=True).start()
    recent = False
    while True:
        yield
        recent = changed.wait(_REPORTED_S if recent else AT_LEAST_S)
        time.sleep(AT_MOST_S)  # What changes meanwhile is seen with the rest.
        changed.clear()


@click.command()
@click.option("--apply", is_flag=True, help="Run the commands instead of printing them.")
@click.option("--follow", is_flag=True, help="Go on, and act as soon as anything changes.")
@click.option(
    "--cluster", metavar="NAME", help="The cluster that gets new licenses, if Slurm has several."
)
@click.option(
    "--label",
    metavar="NAME",
    default="licraft",
    show_default=True,
    help="What the pool is called in Slurm: jobs ask for cad@licraft.",
)
@click.option(
    "--bookings",
    "only_bookings",
    is_flag=True,
    help="Only follow the bookings of jobs: this needs no database of Slurm.",
)
@pool_options
def slurm(
    pool: PoolOptions,
    apply: bool,
    follow: bool,
    cluster: str | None,
    label: str,
    only_bookings: bool,
) -> int:
    """Tell Slurm how many seats there are and are in use.

    Prints the commands of sacctmgr that make Slurm agree with the pool. Where anything is in doubt,
    Slurm keeps the last value, and the exit status is 1. The bookings of
    `licraft booking slurm-job` follow the time limits and licenses of their jobs, and end with
    them.

    \b
    licraft slurm
    licraft slurm --apply
    licraft slurm --apply --follow
    """
    pool, label = with_token(pool), label.lower()
    if pool.as_json:
        raise click.UsageError("the commands are for a shell: there is no JSON of them")
    if not _NAME.fullmatch(label):
        raise click.UsageError(f"--label {label}: expected letters, digits and `_`, `.` or `-`")
    told, stale, afresh_at = "", "", time.monotonic()
    for _ in changes(pool) if follow else (None,):
        doubt = ""
        afresh = time.monotonic() >= afresh_at
        if not only_bookings:
            doubt = agree(pool, label, cluster, apply, afresh)
        if afresh:  # Not with each change: Slurm's database notes every command.
            afresh_at = time.monotonic() + AT_LEAST_S
            stale = keep_in_step(pool, label, apply)
        faults = {_KEEPS: doubt, _STAYS: stale}
        text = "; ".join(f"{what}: {fault}" for what, fault in faults.items() if fault)
        if text != told:  # Each reason once, however long it lasts.
            say(text or "Slurm agrees with the pool again")
        told = text
    return DENIED if told else OK
