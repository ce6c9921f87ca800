"""`licraft slurm`: synchronization of Slurm's license counts with the pool.

Slurm does not query license servers. Instead, its database has one *resource* per license, with the
total number of seats (`count`) and the number in use (`lastconsumed`). From these, Slurm calculates
how many seats its own jobs may take. This module updates both values with `sacctmgr`. If a value
cannot be determined reliably, it is left unchanged.

`lastconsumed` is also set periodically when it has not changed, because only then does Slurm
recalculate the seats used outside its own jobs. That number can change while the total in use stays
the same, for example when a job takes over seats from an interactive user.
"""

import re
import shlex
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

import click

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.terminal.errors import DENIED, OK
from licraft.cli.common.terminal.output import print_message
from licraft.cli.common.unattended_connections import (
    connect_with_leader,
    describe_error,
    with_machine_token,
)
from licraft.cli.common.views.site_seats import count_seats_in_other_pools, count_total_seats
from licraft.cli.slurm.booking_sync import BookingSync
from licraft.cli.slurm.products import count_payable_seats, list_names, map_license_names
from licraft.cli.slurm.slurm_tools import SlurmError, run_slurm_command
from licraft.errors import LicraftError
from licraft.schema.events import EventKind
from licraft.schema.features import FeatureView, ProductView
from licraft.schema.fields import MAX_COUNT
from licraft.schema.pool import PoolView

if TYPE_CHECKING:
    from licraft.client import Client

SACCTMGR = "sacctmgr"
MIN_UPDATE_INTERVAL_S = 1.0
"""The interval between updates of Slurm while seats change constantly."""
MAX_UPDATE_INTERVAL_S = 60.0
"""The interval between updates of Slurm while nothing changes."""

_PEER_REPORT_DELAY_S = 5.0
"""The time within which servers report their seat usage to each other."""
_RELEVANT_EVENTS = (
    *(EventKind.GRANTED, EventKind.RETURNED, EventKind.EXPIRED, EventKind.REVOKED),
    *(EventKind.ADOPTED, EventKind.RECLAIMED, EventKind.LICENSE, EventKind.ADMINISTRATION),
)
_COUNTS_UNCHANGED = "Slurm keeps the last value"
_BOOKINGS_UNCHANGED = "jobs keep what they have booked"
_FIELDS = "name,count,lastconsumed,flags,allocated"
_VALID_LICENSE_NAME = re.compile(r"[a-z0-9][a-z0-9_.-]*")
"""The names that Slurm accepts in a license request such as `cad@licraft:2`."""


class DesiredResource(NamedTuple):
    """The values that a Slurm license resource should have: total seats and seats in use."""

    seats: int
    in_use: int


class CurrentResource(NamedTuple):
    """A license resource as currently stored in Slurm's database.

    `shared` is the amount allocated to all clusters together: a number of seats if `is_absolute`,
    otherwise a percentage. See `AllResourcesAbsolute` in slurmdbd.conf(5).
    """

    seats: int
    in_use: int
    shared: int = 100
    is_absolute: bool = False


def compute_desired_resources(
    features: Iterable[FeatureView], view: PoolView
) -> tuple[dict[str, DesiredResource], list[str]]:
    """Return the resources that Slurm should have, by name, and a warning for each skipped
    feature or product.
    """
    down_servers = {server.name for server in view.servers if server.state == "down"}
    parts: dict[str, list[DesiredResource]] = defaultdict(list)
    unsure: dict[str, str] = {}
    for seats in features:
        own = DesiredResource(
            count_total_seats(seats),
            seats.seat_counts.blocked_here + count_seats_in_other_pools(seats),
        )
        # Slurm needs a count, so give it the most that one booking may ask for.
        listed = (
            own if seats.seat_counts.is_counted else own._replace(seats=max(MAX_COUNT, own.in_use))
        )
        parts[seats.feature].append(listed)
        for product in seats.products or ():
            parts[product.name].append(_compute_product_resource(product, own))
        down = [name for name in down_servers & seats.servers.keys() if seats.servers[name].in_use]
        if down:
            unsure |= dict.fromkeys(list_names(seats), min(down))
    times = Counter(feature.lower() for feature in parts)
    found = {}
    warnings = []
    for feature, resources in parts.items():
        name = feature.lower()
        if times[name] > 1:
            warnings.append(f"{feature} has the same name as another feature in lower case")
        elif not _VALID_LICENSE_NAME.fullmatch(name):
            warnings.append(f"{feature} is not a valid license name in Slurm")
        elif feature in unsure:
            warnings.append(f"{feature}: seats are still held at {unsure[feature]}, which is down")
        else:
            found[name] = DesiredResource(
                sum(each.seats for each in resources), sum(each.in_use for each in resources)
            )
    return found, warnings


def _compute_product_resource(product: ProductView, units: DesiredResource) -> DesiredResource:
    """Return a product's resource, in which all seats are in use that cannot be paid for now."""
    free = count_payable_seats(product, units.seats - units.in_use, product.in_use)
    # Leveling and free steps can put more seats in use than the units would pay for.
    seats = max(count_payable_seats(product, units.seats), product.in_use + free)
    return DesiredResource(seats, seats - free)


def plan_resource_updates(
    desired: Mapping[str, DesiredResource],
    existing: Mapping[str, CurrentResource],
    label: str,
    cluster: str,
    force_refresh: bool = True,
) -> Iterator[list[str]]:
    """Yield the `sacctmgr` commands that update the licenses in Slurm's database.

    `existing` has the licenses that Slurm has now, and `desired` has the values that they should
    have. With `force_refresh`, the number of seats in use is set even if it is unchanged, so that
    Slurm recalculates the seats used outside its own jobs.

    Adding a license takes two calls: the first creates the license, and the second assigns it to
    the cluster. The assignment must be given either as a seat count or as a percentage, and Slurm
    shows which form it expects only after the license exists.
    """
    for name, resource in desired.items():
        own = [f"name={name}", f"server={label}"]
        before = existing.get(name)
        if before is None:
            if resource.seats:
                values = [f"count={resource.seats}", f"lastconsumed={resource.in_use}"]
                kind = ["servertype=licraft", "type=license"]
                yield [SACCTMGR, "-i", "add", "resource", *own, *kind, *values]
            continue
        changes = [f"count={resource.seats}"] * (resource.seats != before.seats)
        if resource.in_use != before.in_use or (force_refresh and resource.in_use):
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


def parse_resources(text: str) -> dict[str, CurrentResource]:
    """Parse the output of `sacctmgr show resource`, which has one line of `_FIELDS` per
    resource.
    """
    found = {}
    for line in text.splitlines():
        parts = re.fullmatch(r"([^|]+)\|(\d+)\|(\d+)\|([^|]*)\|(\d+)", line)
        if parts is None:
            raise SlurmError(f"{SACCTMGR} printed {line[:80]!r}; expected {_FIELDS}")
        is_absolute = "absolute" in parts[4].lower()
        found[parts[1]] = CurrentResource(int(parts[2]), int(parts[3]), int(parts[5]), is_absolute)
    return found


def _run_sacctmgr_show(description: str, *words: str) -> str:
    return run_slurm_command([SACCTMGR, "--noheader", "--parsable2", "show", description, *words])


def _choose_cluster(
    named: str | None,
    desired: Mapping[str, DesiredResource],
    existing: Mapping[str, CurrentResource],
) -> str:
    """Return the cluster that receives new licenses: the one given by --cluster, or Slurm's only
    cluster.
    """
    missing = any(
        each.seats and not (name in existing and existing[name].shared)
        for name, each in desired.items()
    )
    if not missing and not any(each.is_absolute for each in existing.values()):
        return named or ""
    clusters = _run_sacctmgr_show("cluster", "format=cluster").split()
    names = ", ".join(clusters) or "no cluster"
    if missing and named and named not in clusters:
        raise SlurmError(f"Slurm has {names}, but no cluster named {named}")
    if missing and not named and len(clusters) != 1:
        raise SlurmError(
            f"Slurm has {names}: use --cluster to choose the cluster that gets the seats"
        )
    return named or (clusters[0] if len(clusters) == 1 else "")


def sync_license_counts(
    pool_options: PoolOptions,
    label: str,
    cluster: str | None,
    apply: bool,
    force_refresh: bool = True,
) -> str:
    """Update Slurm's license counts, or only print the commands; return any problems as one
    message.
    """
    problems: list[str] = []
    try:
        with connect_with_leader(pool_options) as (client, view):
            wanted, problems = compute_desired_resources(client.features(view.applied_index), view)
        for _ in range(2 if apply else 1):  # Once more for new resources.
            known = parse_resources(
                _run_sacctmgr_show("resource", f"server={label}", f"format={_FIELDS}")
            )
            commands = list(
                plan_resource_updates(
                    wanted, known, label, _choose_cluster(cluster, wanted, known), force_refresh
                )
            )
            for command in commands:
                if apply:
                    run_slurm_command(command)
                else:
                    click.echo(shlex.join(command))
            if all(name in known or not each.seats for name, each in wanted.items()):
                break
            force_refresh = False
    except (SlurmError, LicraftError) as error:
        problems.append(describe_error(error))
    return "; ".join(problems)


def sync_job_bookings(pool_options: PoolOptions, label: str, apply: bool) -> str:
    """Update bookings to match their Slurm jobs, or only print the commands; return any error
    messages.
    """
    errors: list[str] = []
    try:
        with connect_with_leader(pool_options) as (client, view):
            # The second pass corrects an update whose job started or ended at the same moment.
            for _ in range(2 if apply else 1):
                errors.clear()
                if not _update_bookings(client, view, label, apply, errors):
                    break
    except (SlurmError, LicraftError) as error:
        errors.append(describe_error(error))
    return "; ".join(errors)


def _update_bookings(
    client: Client, view: PoolView, label: str, apply: bool, errors: list[str]
) -> bool:
    """Apply or print each update, and add failures to `errors`. Return whether any was applied."""
    features = client.features(view.applied_index)
    resources, _ = compute_desired_resources(features, view)
    free = {name: each.seats - each.in_use for name, each in resources.items()}
    has_changed = False
    for update in BookingSync(client, label, map_license_names(features), free).find_updates():
        if not apply:
            click.echo(shlex.join(update.command_line))
            continue
        try:
            update.apply(client)
            has_changed = True
        except LicraftError as error:
            # Without a booking, the job has ended in the meantime or checks out seats as usual.
            if any(each.id == update.job for each in client.bookings()):
                errors.append(f"{update.job}: {error}")
    return has_changed


def wait_for_changes(pool_options: PoolOptions) -> Iterator[None]:
    """Yield immediately, then shortly after each seat or license change, and at least once a
    minute.
    """
    changed = threading.Event()

    def listen() -> None:
        while True:
            with pool_options.create_client() as client, suppress(LicraftError):
                for _ in client.events(_RELEVANT_EVENTS):
                    changed.set()
            time.sleep(_PEER_REPORT_DELAY_S)  # No server responded: wait before reconnecting.

    threading.Thread(target=listen, daemon=True).start()
    recent = False
    while True:
        yield
        recent = changed.wait(_PEER_REPORT_DELAY_S if recent else MAX_UPDATE_INTERVAL_S)
        time.sleep(MIN_UPDATE_INTERVAL_S)  # Batch further changes into the same update.
        changed.clear()


@click.command()
@click.option("--apply", is_flag=True, help="Run the commands instead of printing them.")
@click.option(
    "--follow", is_flag=True, help="Keep running, and update Slurm whenever anything changes."
)
@click.option(
    "--cluster", metavar="NAME", help="The cluster that gets new licenses, if Slurm has several."
)
@click.option(
    "--label",
    metavar="NAME",
    default="licraft",
    show_default=True,
    help="The pool's name in Slurm: jobs request cad@licraft.",
)
@click.option(
    "--bookings",
    "only_bookings",
    is_flag=True,
    help="Only update the bookings of jobs. This does not need Slurm's accounting database.",
)
@with_pool_options
def slurm(
    pool_options: PoolOptions,
    apply: bool,
    follow: bool,
    cluster: str | None,
    label: str,
    only_bookings: bool,
) -> int:
    """Update Slurm's license counts from the pool.

    Prints the sacctmgr commands that set the total seats and the seats in use in Slurm. If a value
    is uncertain, Slurm keeps the previous one and the exit status is 1. Further commands make,
    change or end the bookings of `licraft booking slurm-job` to match the jobs that Slurm has now.

    \b
    licraft slurm
    licraft slurm --apply
    licraft slurm --apply --follow
    """
    pool_options = with_machine_token(pool_options)
    label = label.lower()
    if pool_options.as_json:
        raise click.UsageError("--json is not supported: this command prints shell commands")
    if not _VALID_LICENSE_NAME.fullmatch(label):
        raise click.UsageError(f"--label {label}: expected letters, digits and `_`, `.` or `-`")
    last_message = ""
    stale = ""
    afresh_at = time.monotonic()
    for _ in wait_for_changes(pool_options) if follow else (None,):
        count_problems = ""
        afresh = time.monotonic() >= afresh_at
        if not only_bookings:
            count_problems = sync_license_counts(pool_options, label, cluster, apply, afresh)
        if afresh:  # Not on every change, because Slurm's database logs every command.
            afresh_at = time.monotonic() + MAX_UPDATE_INTERVAL_S
            stale = sync_job_bookings(pool_options, label, apply)
        problems = {_COUNTS_UNCHANGED: count_problems, _BOOKINGS_UNCHANGED: stale}
        text = "; ".join(f"{what}: {fault}" for what, fault in problems.items() if fault)
        if text != last_message:  # Report each problem only once, however long it lasts.
            print_message(text or "Slurm is in sync with the pool again")
        last_message = text
    return DENIED if last_message else OK
