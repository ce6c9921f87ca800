"""What Slurm's controller says about its cluster and its jobs."""

import os
import re
from enum import IntEnum
from typing import NamedTuple

from licraft.cli.slurm.job_booking import has_license_alternatives, parse_time_limit
from licraft.cli.slurm.slurm_tools import SlurmError, run_slurm_command

_FIELDS = ("Cluster", "HetJobID", "JobID", "State", "TimeLeft", "Licenses")
_UNKNOWN_JOB = "Invalid job id"


class JobPhase(IntEnum):
    """A group of Slurm's job states. A heterogeneous job has the highest of its components."""

    ENDED = 0
    QUEUED = 1
    CHANGING = 2
    """About to start or end, or in a state that licraft does not know."""
    RUNNING = 3


_PHASES = {
    **dict.fromkeys(("CONFIGURING", "RUNNING", "STOPPED", "SUSPENDED"), JobPhase.RUNNING),
    **dict.fromkeys(("PENDING", "REQUEUED", "REQUEUE_HOLD", "SPECIAL_EXIT"), JobPhase.QUEUED),
    **dict.fromkeys(("BOOT_FAIL", "CANCELLED", "COMPLETED", "DEADLINE"), JobPhase.ENDED),
    **dict.fromkeys(("FAILED", "NODE_FAIL", "OUT_OF_MEMORY", "PREEMPTED"), JobPhase.ENDED),
    "TIMEOUT": JobPhase.ENDED,
}


class SlurmJob(NamedTuple):
    """A job listed by `squeue`: its phase, its remaining time, and its licenses."""

    phase: JobPhase
    left_s: float = 0.0
    licenses: str = ""


class Cluster(NamedTuple):
    """The settings of the cluster that Slurm's commands on this machine talk to."""

    name: str
    shows_all_jobs: bool
    """Whether this user sees other users' jobs. A hidden job looks like one that has ended."""
    books_jobs: bool
    """Whether the controller runs licraft's booking script."""


def read_cluster() -> Cluster:
    """Read the cluster's settings from its controller."""
    text = run_slurm_command(["scontrol", "show", "config"])
    settings = dict(re.findall(r"^(\S+) += (.*)$", text, re.MULTILINE))
    if not settings.get("ClusterName"):
        raise SlurmError("`scontrol show config` does not show the ClusterName")
    user = os.geteuid()
    is_privileged = user == 0 or settings.get("SlurmUser", "").endswith(f"({user})")
    # Newer versions allow several scripts, and print `PrologSlurmctld[0]`.
    prologs = [path for name, path in settings.items() if name.startswith("PrologSlurmctld")]
    return Cluster(
        settings["ClusterName"].strip(),
        is_privileged or "jobs" not in settings.get("PrivateData", "jobs"),
        any("licraft-booking" in path for path in prologs),
    )


def parse_squeue_jobs(text: str) -> dict[str, SlurmJob]:
    """Parse `squeue` output into jobs keyed by booking name, such as `fluid.4711`.

    The components of a heterogeneous job are merged.
    """
    found: dict[str, SlurmJob] = {}
    for line in text.splitlines():
        parts = line.removesuffix("|").split("|", len(_FIELDS) - 1)
        if len(parts) < len(_FIELDS) or not line.endswith("|"):
            raise SlurmError(f"squeue printed {line[:80]!r}; expected {', '.join(_FIELDS)}")
        cluster, leader, number, state, left, licenses = parts
        name = f"{cluster}.{leader if leader.isdigit() and leader != '0' else number}"
        left_s = 0.0 if left == "INVALID" else parse_time_limit(left)
        job = SlurmJob(_PHASES.get(state, JobPhase.CHANGING), left_s, licenses)
        if known := found.get(name):
            both = f"{known.licenses},{licenses}"
            job = SlurmJob(max(known.phase, job.phase), max(known.left_s, left_s), both)
        found[name] = job
    return found


def list_jobs(*filters: str) -> dict[str, SlurmJob]:
    """Return the jobs that Slurm knows, including those in hidden partitions.

    A running job that requested alternative licenses has the ones that Slurm chose, if it says so.
    """

    def query(licenses_field: str) -> dict[str, SlurmJob]:
        fields = ",".join(f"{name}:|" for name in (*_FIELDS[:-1], licenses_field))
        options = ["--noheader", "--all", "--states=all", *filters, f"--Format={fields}"]
        return parse_squeue_jobs(run_slurm_command(["squeue", *options]))

    jobs = query("Licenses")
    undecided = [
        name
        for name, job in jobs.items()
        if job.phase is JobPhase.RUNNING and has_license_alternatives(job.licenses)
    ]
    # Only Slurm versions with alternatives know this field.
    allocated = query("LicensesAlloc") if undecided else {}
    for name in undecided:
        job = allocated.get(name)
        is_known = job is not None and job.licenses not in ("", "(null)")
        jobs[name] = job if job and is_known else SlurmJob(JobPhase.CHANGING)
    return jobs


def find_job(name: str) -> SlurmJob | None:
    """Ask Slurm for the job of one booking, such as `fluid.4711`. Return None if it has none."""
    try:
        return list_jobs(_select_job(name)).get(name)
    except SlurmError as error:
        if _UNKNOWN_JOB in str(error):
            return None
        raise


def find_job_user(name: str) -> str:
    """Return the user who owns the job of a booking."""
    users = run_slurm_command(["squeue", "--noheader", _select_job(name), "--format=%u"]).split()
    return users[0] if users else ""


def _select_job(name: str) -> str:
    return f"--jobs={name.rpartition('.')[2]}"
