"""`licraft booking slurm-job`: books the seats that jobs of Slurm ask for with `--licenses`.

Slurm's controller runs it before and after each job, as PrologSlurmctld and EpilogSlurmctld. Seats
that are not there are a reason to put the job back into the queue, if Slurm can do that. Nothing
else is: a job whose seats could not be booked begins, and its programs check out as always.

`slurm_running` follows a job while it runs.
"""

from __future__ import annotations

import os
import re
import time
from collections import Counter
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

import click

from licraft.cli.common.failures import DENIED, OK
from licraft.cli.common.options import PoolOptions, pool_options
from licraft.cli.common.output import say
from licraft.cli.common.types import Duration
from licraft.cli.common.unattended import with_token
from licraft.cli.slurm_commands import Doubt, run
from licraft.errors import Denied, InvalidRequest, LicraftError

if TYPE_CHECKING:
    from licraft.client import Client

USUAL_S, MOST_S = 86_400.0, 365 * 86_400.0
_SPARE_S = 60.0
"""The time of a job begins when this command has ended."""
_LATER = ("no_seats", "limit_reached")
"""The denials that do not last."""
_LICENSE = re.compile(r"([^@:=|]+)(?:@([^@:=|]+))?(?:[:=]\+?(\d+))?")
_NO_LICENSE = re.compile(r"[^,;|(]*\([^)]*\)[^,;|]*")
"""A hierarchical resource such as `power(node[1,2]):3`, or the `(null)` that squeue prints."""
_LIMIT = re.compile(r"(?:(\d+)-)?(?:(\d+):)?(\d+):(\d+)")


def asked_for(text: str, label: str) -> dict[str, int]:
    """Count the seats by feature in `cad@licraft:2,cad;sim=3`, only those of the server `label`.

    A part that cannot be parsed is logged and skipped.
    """
    found: Counter[str] = Counter()
    for part in filter(None, map(str.strip, re.split("[,;]", _NO_LICENSE.sub("", text)))):
        license = _LICENSE.fullmatch(part)
        if license is None:
            say(f"cannot parse the Slurm license {part[:80]!r}: no seats are booked for it")
        elif (license[2] or label).lower() == label.lower():
            found[license[1].lower()] += int(license[3] or 1)
    return {name: count for name, count in found.items() if count}


def has_alternatives(licenses: str) -> bool:
    """Whether a job asks for one license or another, as in `cad:2|sim` (Slurm 25.05 and later)."""
    return "|" in licenses


def seconds(limit: str) -> float:
    """The seconds of a time limit as Slurm prints it, such as `1-12:00:00` or `30:00`."""
    parts = _LIMIT.fullmatch(limit.strip())
    if parts is None:
        return MOST_S if limit.strip() == "UNLIMITED" else USUAL_S
    days, hours, minutes, rest = (int(part or 0) for part in parts.groups())
    return min(MOST_S, max(1.0, ((days * 24 + hours) * 60 + minutes) * 60.0 + rest))


class _Job:
    """The job for which Slurm runs this command, by Slurm's variables.

    A heterogeneous job has parts with numbers of their own. Its programs know the number of the
    first part, so this part books for all.
    """

    def __init__(self, number: str) -> None:
        self.number = number
        self.user = os.environ.get("SLURM_JOB_USER")
        first = os.environ.get("SLURM_HET_JOB_ID", "0")
        self.has_parts = first not in ("", "0")
        self.is_later_part = self.has_parts and first != number
        self.ends = os.environ.get("SLURM_SCRIPT_CONTEXT", "").startswith("epilog")

    def licenses(self) -> str:
        """The licenses of all its parts; of alternatives, the one that Slurm has chosen."""
        requested = self._requested()
        if self.ends or not has_alternatives(requested):
            return requested.replace("|", ",")
        # The number of an array's last task is also that of the whole array.
        array, task = (os.environ.get(f"SLURM_ARRAY_{name}_ID") for name in ("JOB", "TASK"))
        number = f"{array}_{task}" if array and task else self.number
        try:
            chosen = self._lines("--Format=LicensesAlloc:|", number)
            allocated = ",".join(line.removesuffix("|") for line in chosen)
            if not _NO_LICENSE.sub("", allocated).strip(","):
                raise Doubt("squeue shows none as allocated")
        except Doubt as doubt:
            say(f"job {self.number} begins without a booking for one of {requested}: {doubt}")
            return ""
        return allocated

    def _requested(self) -> str:
        own = os.environ.get("SLURM_JOB_LICENSES", "")
        if not self.has_parts or self.ends:
            return own
        try:
            return ",".join(self._lines("--format=%W"))
        except Doubt as doubt:
            say(f"job {self.number} has parts, and only the first one gets its seats: {doubt}")
            return own

    def limit_s(self) -> float:
        """The seconds until it ends; the longest of its parts, and of the tasks of an array."""
        end = os.environ.get("SLURM_JOB_END_TIME", "")  # From version 23.02 on.
        if end.isdigit() and not self.has_parts:
            return min(MOST_S, max(1.0, int(end) - time.time()) + _SPARE_S)
        try:
            return max(map(seconds, self._lines("--format=%l"))) + _SPARE_S
        except Doubt as doubt:
            say(f"job {self.number} has its seats for 24 h, whatever its time limit: {doubt}")
            return USUAL_S

    def may_wait(self) -> bool:
        """Whether Slurm can put it back into the queue; else it would kill the job."""
        try:
            flags = self._lines("--Format=Requeue:|,BatchFlag:|")
        except Doubt:
            return True
        return not any(re.fullmatch(r"0\|\d\||\d\|0\|", each) for each in flags)

    def _lines(self, what: str, number: str = "") -> list[str]:
        found = run(["squeue", "--noheader", f"--jobs={number or self.number}", what]).split()
        if not found:
            raise Doubt("squeue does not show it")
        return found


def _client(pool: PoolOptions) -> Client:
    """A client that gives up soon: the whole job waits."""
    from licraft.client import Client

    pool = with_token(pool)
    return Client(pool.urls, pool.token, verify=pool.ca, connect_timeout_s=1.0, read_timeout_s=2.0)


@click.command("slurm-job")
@click.option(
    "--label",
    metavar="NAME",
    default="licraft",
    show_default=True,
    help="What the pool is called in Slurm: jobs ask for cad@licraft, or for cad.",
)
@click.option(
    "--cluster",
    metavar="NAME",
    help="Book as NAME.4711 in place of 4711: the numbers of two clusters are alike.",
)
@click.option(
    "--wait",
    type=Duration(),
    default=0.0,
    metavar="TIME",
    help="Wait for so long until the seats are there, before the job goes back into the queue.",
)
@pool_options
def slurm_job(pool: PoolOptions, label: str, cluster: str | None, wait: float) -> int:
    """Book the seats of a Slurm job, or free them after it.

    For PrologSlurmctld and EpilogSlurmctld: the job, its user and its licenses are in Slurm's
    variables. The exit status is 1 if the seats are not there, or the feature is closed at this
    hour: Slurm puts the job back into its queue. One that it cannot put back begins.

    \b
    licraft booking slurm-job --cluster "$SLURM_CLUSTER_NAME" --wait 1m
    """
    number = os.environ.get("SLURM_JOB_ID")
    if number is None:
        raise click.UsageError("SLURM_JOB_ID is not set: Slurm calls this before and after a job")
    job, name = _Job(number), f"{cluster}.{number}" if cluster else number
    asked = {} if job.is_later_part else asked_for(job.licenses(), label)
    if job.is_later_part or not (asked or (job.has_parts and job.ends)):
        return OK
    try:
        with _client(pool) as client:
            if job.ends:
                client.end_booking(name, job.user)
            else:
                _book(client, name, job, asked, wait)
    except LicraftError as fault:
        what = (
            "keeps its booking until its time is over" if job.ends else "begins without a booking"
        )
        if isinstance(fault, Denied) and (fault.code in _LATER or fault.opens):
            if job.may_wait():
                say(f"job {name} has to wait: {fault}")
                return DENIED
            what += ", since Slurm cannot put it back into the queue"
        say(f"job {name} {what}: {fault}")
    return OK


def _book(client: Client, name: str, job: _Job, asked: dict[str, int], wait_s: float) -> None:
    """Book the seats that the pool has; an earlier run of the job may have left its booking."""
    features = {seats.feature.lower(): seats.feature for seats in client.features()}
    wanted = {features[name]: count for name, count in asked.items() if name in features}
    if not wanted:
        return
    limit_s = job.limit_s()
    until = datetime.now().astimezone() + timedelta(seconds=limit_s)
    try:
        made = client.book(name, wanted, limit_s, None, wait_s, job.user)
        if datetime.fromisoformat(made.until) > until - timedelta(seconds=2 * _SPARE_S):
            return
    except InvalidRequest:  # It had other seats.
        pass
    client.change_booking(name, wanted, until, wait_s, job.user)
