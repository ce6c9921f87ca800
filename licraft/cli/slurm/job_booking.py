"""`licraft booking slurm-job`: book the seats in a Slurm job's `--licenses` option.

The Slurm controller runs this command before and after each job, as PrologSlurmctld and
EpilogSlurmctld. If the seats are unavailable, the job is requeued where Slurm allows that. After
any other booking failure the job starts anyway, and its applications check out seats as usual.
`booking_sync` updates the booking while the job is running.
"""

import os
import re
import time
from collections import Counter
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

import click

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.param_types import DurationParam
from licraft.cli.common.terminal.errors import DENIED, OK
from licraft.cli.common.terminal.output import print_message
from licraft.cli.common.unattended_connections import describe_error, with_machine_token
from licraft.cli.slurm.products import map_license_names
from licraft.cli.slurm.slurm_tools import SlurmError, run_slurm_command
from licraft.errors import Denied, InvalidRequest, LicraftError

if TYPE_CHECKING:
    from licraft.client import Client

DEFAULT_BOOKING_S = 86_400.0
MAX_BOOKING_S = 365 * 86_400.0
_START_MARGIN_S = 60.0
"""Extra booking time, because a job's time limit starts only after this command has finished."""
_TEMPORARY_DENIALS = ("no_seats", "limit_reached")
"""The denial codes for which a later attempt may succeed."""
_LICENSE = re.compile(r"([^@:=|]+)(?:@([^@:=|]+))?(?:[:=]\+?(\d+))?")
_NON_LICENSE_ENTRY = re.compile(r"[^,;|(]*\([^)]*\)[^,;|]*")
"""A hierarchical resource such as `power(node[1,2]):3`, or the `(null)` that squeue prints."""
_TIME_LIMIT = re.compile(r"(?:(\d+)-)?(?:(\d+):)?(\d+):(\d+)")


def parse_license_request(text: str, label: str) -> dict[str, int]:
    """Parse a Slurm license list such as `cad@licraft:2,sim=3` into seat counts by feature.

    The part after `@` names a license server in Slurm's database. Entries that name a server other
    than `label` are ignored. An entry that cannot be parsed is logged and skipped.
    """
    found: Counter[str] = Counter()
    for part in filter(None, map(str.strip, re.split("[,;]", _NON_LICENSE_ENTRY.sub("", text)))):
        license = _LICENSE.fullmatch(part)
        if license is None:
            print_message(
                f"cannot parse the Slurm license {part[:80]!r}: no seats are booked for it"
            )
        elif (license[2] or label).lower() == label.lower():
            found[license[1].lower()] += int(license[3] or 1)
    return {name: count for name, count in found.items() if count}


def has_license_alternatives(licenses: str) -> bool:
    """Return whether a license request lists alternatives, as in `cad:2|sim`.

    Slurm supports this syntax from version 25.05.
    """
    return "|" in licenses


def parse_time_limit(limit: str) -> float:
    """Convert a Slurm time limit, such as `1-12:00:00` or `30:00`, to seconds."""
    parts = _TIME_LIMIT.fullmatch(limit.strip())
    if parts is None:
        return MAX_BOOKING_S if limit.strip() == "UNLIMITED" else DEFAULT_BOOKING_S
    days, hours, minutes, rest = (int(part or 0) for part in parts.groups())
    return min(MAX_BOOKING_S, max(1.0, ((days * 24 + hours) * 60 + minutes) * 60.0 + rest))


class _CurrentJob:
    """The Slurm job whose prolog or epilog is running, read from environment variables.

    A heterogeneous job consists of several components, each with its own job id. The seats for all
    components are booked under the first component's id, because that is the id that the job's
    applications know.
    """

    def __init__(self, number: str) -> None:
        self.number = number
        self.user = os.environ.get("SLURM_JOB_USER")
        first = os.environ.get("SLURM_HET_JOB_ID", "0")
        self.is_heterogeneous = first not in ("", "0")
        self.is_later_component = self.is_heterogeneous and first != number
        self.is_epilog = os.environ.get("SLURM_SCRIPT_CONTEXT", "").startswith("epilog")

    def resolve_licenses(self) -> str:
        """Return the licenses that the Slurm job needs, across all its components.

        If the job requested alternatives, as in `cad:2|sim`, return the ones that Slurm chose.
        """
        requested = self._read_requested_licenses()
        if self.is_epilog or not has_license_alternatives(requested):
            return requested.replace("|", ",")
        # The last task of a job array has the same id as the whole array.
        array, task = (os.environ.get(f"SLURM_ARRAY_{name}_ID") for name in ("JOB", "TASK"))
        number = f"{array}_{task}" if array and task else self.number
        try:
            chosen = self._query_squeue("--Format=LicensesAlloc:|", number)
            allocated = ",".join(line.removesuffix("|") for line in chosen)
            if not _NON_LICENSE_ENTRY.sub("", allocated).strip(","):
                raise SlurmError("squeue shows no allocated licenses")
        except SlurmError as error:
            print_message(
                f"job {self.number} starts without a booking for one of {requested}: {error}"
            )
            return ""
        return allocated

    def _read_requested_licenses(self) -> str:
        own = os.environ.get("SLURM_JOB_LICENSES", "")
        if not self.is_heterogeneous or self.is_epilog:
            return own
        try:
            return ",".join(self._query_squeue("--format=%W"))
        except SlurmError as error:
            print_message(
                f"job {self.number} is heterogeneous, and only its first component gets "
                f"seats: {error}"
            )
            return own

    def time_limit_s(self) -> float:
        """Return the number of seconds until the job ends.

        This is the longest time limit among its components or array tasks.
        """
        end = os.environ.get("SLURM_JOB_END_TIME", "")  # Slurm 23.02 and later.
        if end.isdigit() and not self.is_heterogeneous:
            return min(MAX_BOOKING_S, max(1.0, int(end) - time.time()) + _START_MARGIN_S)
        try:
            return max(map(parse_time_limit, self._query_squeue("--format=%l"))) + _START_MARGIN_S
        except SlurmError as error:
            print_message(
                f"job {self.number} gets its seats for 24 h, regardless of its time limit: {error}"
            )
            return DEFAULT_BOOKING_S

    def can_requeue(self) -> bool:
        """Return whether Slurm can put the job back in its queue if the prolog script fails.

        Slurm kills a job that cannot be requeued.
        """
        try:
            flags = self._query_squeue("--Format=Requeue:|,BatchFlag:|")
        except SlurmError:
            return True
        return not any(re.fullmatch(r"0\|\d\||\d\|0\|", each) for each in flags)

    def _query_squeue(self, description: str, number: str = "") -> list[str]:
        found = run_slurm_command(
            ["squeue", "--noheader", f"--jobs={number or self.number}", description]
        ).split()
        if not found:
            raise SlurmError("squeue does not list the job")
        return found


def _create_short_timeout_client(pool_options: PoolOptions) -> Client:
    """Create a client with short timeouts, because the whole job is waiting for this command."""
    return with_machine_token(pool_options).create_client(connect_timeout_s=1.0, read_timeout_s=2.0)


@click.command("slurm-job")
@click.option(
    "--label",
    metavar="NAME",
    default="licraft",
    show_default=True,
    help="The pool's name in Slurm: jobs request cad@licraft, or just cad.",
)
@click.option(
    "--cluster",
    metavar="NAME",
    help=(
        "Name the booking NAME.4711 instead of 4711, since two clusters can use the same job id."
    ),
)
@click.option(
    "--wait",
    type=DurationParam(),
    default=0.0,
    metavar="TIME",
    help="Wait up to this long for the seats before the job is requeued.",
)
@with_pool_options
def slurm_job(pool_options: PoolOptions, label: str, cluster: str | None, wait: float) -> int:
    """Book seats before a Slurm job, and free them after it.

    Use this command as PrologSlurmctld and EpilogSlurmctld. It reads the job, its user and its
    licenses from Slurm's environment variables. If the seats are unavailable or the feature is
    outside its opening hours, the exit status is 1 and Slurm requeues the job. A job that cannot be
    requeued starts without a booking.

    \b
    licraft booking slurm-job --cluster "$SLURM_CLUSTER_NAME" --wait 1m
    """
    number = os.environ.get("SLURM_JOB_ID")
    if number is None:
        raise click.UsageError("SLURM_JOB_ID is not set: Slurm calls this before and after a job")
    job = _CurrentJob(number)
    name = f"{cluster}.{number}" if cluster else number
    asked = {} if job.is_later_component else parse_license_request(job.resolve_licenses(), label)
    if job.is_later_component or not (asked or (job.is_heterogeneous and job.is_epilog)):
        return OK
    try:
        with _create_short_timeout_client(pool_options) as client:
            if job.is_epilog:
                client.end_booking(name, job.user)
            else:
                _book_job_seats(client, name, job, asked, wait)
    except LicraftError as error:
        what = (
            "keeps its booking until `licraft slurm` ends it"
            if job.is_epilog
            else "starts without a booking"
        )
        if isinstance(error, Denied) and (error.code in _TEMPORARY_DENIALS or error.opens):
            if job.can_requeue():
                print_message(f"job {name} has to wait: {error}")
                return DENIED
            what += ", since Slurm cannot requeue it"
        print_message(f"job {name} {what}: {describe_error(error)}")
    return OK


def _book_job_seats(
    client: Client, name: str, job: _CurrentJob, requested_seats: dict[str, int], wait_s: float
) -> None:
    """Book the job's seats, or update a booking left by an earlier run of the job.

    Requested features that the pool does not have are skipped.
    """
    features = map_license_names(client.features())
    wanted = {features[name]: count for name, count in requested_seats.items() if name in features}
    if not wanted:
        return
    limit_s = job.time_limit_s()
    until = datetime.now().astimezone() + timedelta(seconds=limit_s)
    try:
        made = client.book(name, wanted, limit_s, None, wait_s, job.user)
        if datetime.fromisoformat(made.until) > until - timedelta(seconds=2 * _START_MARGIN_S):
            return
    except InvalidRequest:  # The existing booking is for different seats.
        pass
    client.change_booking(name, wanted, until, wait_s, job.user)
