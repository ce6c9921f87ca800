"""Synchronization of seat bookings with their Slurm jobs, done by `licraft slurm`.

Normally, Slurm's prolog script books the seats before a job, and its epilog script ends the booking
afterward. These scripts can fail or be killed, and Slurm runs neither when a job's time limit or
licenses change. Each run therefore compares all bookings with the jobs that Slurm has now, and
remembers nothing.

No running job may lose its booking:

* Bookings are read before jobs, so a new booking is never matched with an older list of jobs.
* The list may be incomplete or stale, so Slurm is asked about a job again before each update.
* A job that Slurm does not know has ended only if it is of this cluster, and cannot be hidden.
* A queued job may start at any moment with the booking of its earlier run. That booking is not
  ended but left to expire soon, so that the prolog or the next run can still extend it.
"""

import math
import time
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, NamedTuple

from licraft.cli.slurm.cluster import (
    Cluster,
    JobPhase,
    SlurmJob,
    find_job,
    find_job_user,
    list_jobs,
    read_cluster,
)
from licraft.cli.slurm.job_booking import MAX_BOOKING_S, parse_license_request
from licraft.cli.slurm.slurm_tools import SlurmError
from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.schema.bookings import CONFIRM_INTERVAL_S

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.schema.bookings import BookingView

_MINUTE_S = 60
_OVERRUN_MARGIN_S = 2 * _MINUTE_S
"""How long a job keeps its seats past its time limit, since Slurm may let it keep running."""
_MONTH_S = 30 * 86_400.0


class BookingUpdate(NamedTuple):
    """A change to a booking: a command line to print, and a function that applies it."""

    job: str
    command_line: list[str]
    apply: Callable[[Client], object]


def plan_booking_updates(
    booking: BookingView, job: SlurmJob, wanted_seats: dict[str, int], now_s: float
) -> Iterator[BookingUpdate]:
    """Yield the updates that bring a seat booking in line with its Slurm job.

    `wanted_seats` has the seat counts that the job currently requests, by feature.
    """
    id = booking.id
    user = booking.client.user
    whose = ["--user", user or ""]
    if job.phase is JobPhase.ENDED:
        end = ["licraft", "booking", "end", id, *whose]
        yield BookingUpdate(id, end, lambda client: client.end_booking(id, user))
    if job.phase in (JobPhase.ENDED, JobPhase.CHANGING):
        return
    is_running = job.phase is JobPhase.RUNNING
    change = ["licraft", "booking", "change", id]
    until_s = datetime.fromisoformat(booking.until).timestamp()
    ends_s = now_s + max(job.left_s if is_running else 0, _OVERRUN_MARGIN_S)
    least_s = now_s + _MONTH_S if job.left_s == MAX_BOOKING_S else ends_s
    if (is_running and until_s < least_s) or until_s > ends_s + _OVERRUN_MARGIN_S:
        until = datetime.fromtimestamp(math.ceil(ends_s / _MINUTE_S) * _MINUTE_S).astimezone()
        yield BookingUpdate(
            id,
            [*change, "--until", f"{until:%Y-%m-%dT%H:%M}", *whose],
            lambda client: client.change_booking(id, None, until, user=user),
        )
    booked = {each.name: each.count for each in booking.features}
    seats = dict.fromkeys(booked, 0) | (wanted_seats or booked)
    if is_running and (seats != booked or _needs_confirmation(booking, now_s)):
        yield BookingUpdate(
            id,
            [*change, *_format_seats(seats), *whose],
            lambda client: client.change_booking(id, seats, user=user),
        )


def _needs_confirmation(booking: BookingView, now_s: float) -> bool:
    """Return whether to repeat the booked seats, which keeps the booking from being called idle."""
    if not booking.last_active:
        return False
    return datetime.fromisoformat(booking.last_active).timestamp() + CONFIRM_INTERVAL_S < now_s


def _format_seats(seats: Mapping[str, int]) -> list[str]:
    return [f"{name}={count}" for name, count in seats.items()]


class BookingSync:
    """One comparison of the pool's bookings with Slurm's jobs.

    `features` maps Slurm's license names to the pool's feature names, and `free` maps them to the
    number of free seats. Only bookings with a name of the form CLUSTER.JOB are considered.
    """

    def __init__(
        self, client: Client, label: str, features: Mapping[str, str], free: Mapping[str, int]
    ) -> None:
        self._client = client
        self._label = label
        self._features = features
        self._free = dict(free)

    def find_updates(self) -> Iterator[BookingUpdate]:
        """Yield the updates that are needed. Each should be applied before the next is requested.

        After the last one, raise SlurmError if it remains unknown whether some jobs have ended.
        """
        bookings = {each.id: each for each in self._client.bookings()}
        held = [each for each in bookings.values() if each.state == "booked" and _is_job(each.id)]
        problem = ""
        try:
            cluster = read_cluster()
        except SlurmError as error:
            cluster = Cluster("", shows_all_jobs=False, books_jobs=False)
            problem = str(error)
        if not held and not cluster.books_jobs:
            return
        jobs = list_jobs()
        for booking in held:
            if any(self._plan_updates(cluster, booking, jobs.get(booking.id))):
                job = find_job(booking.id)
                if job is not None or booking.id not in jobs:  # Both answers must omit a job.
                    yield from self._plan_updates(cluster, booking, job)
        for name, job in jobs.items() if cluster.books_jobs else ():
            # A script that omits --cluster names its bookings by the job ID alone.
            own, _, number = name.rpartition(".")
            if own == cluster.name and not bookings.keys() & {name, number} and self._fits(job):
                yield from self._plan_missing_booking(name)
        unlisted = [each.id for each in held if each.id not in jobs]
        if unlisted and problem:
            raise SlurmError(problem)
        if not cluster.shows_all_jobs and any(_is_job_of(cluster, id) for id in unlisted):
            raise SlurmError(
                "Slurm's PrivateData hides other users' jobs, so it is unknown whether they have "
                "ended: run this command as SlurmUser or root"
            )

    def _plan_updates(
        self, cluster: Cluster, booking: BookingView, job: SlurmJob | None
    ) -> Iterator[BookingUpdate]:
        if job is None:
            is_gone = cluster.shows_all_jobs and _is_job_of(cluster, booking.id)
            job = SlurmJob(JobPhase.ENDED if is_gone else JobPhase.CHANGING)
        wanted = self._count_wanted_seats(job)
        is_requested = any(each.name.lower() in job.licenses.lower() for each in booking.features)
        if job.phase is JobPhase.RUNNING and cluster.books_jobs and not (wanted or is_requested):
            job = SlurmJob(JobPhase.ENDED)  # `scontrol update` has taken its licenses away.
        return plan_booking_updates(booking, job, wanted, time.time())

    def _count_wanted_seats(self, job: SlurmJob) -> dict[str, int]:
        if job.phase is not JobPhase.RUNNING:
            return {}
        asked = parse_license_request(job.licenses, self._label)
        return {self._features[name]: n for name, n in asked.items() if name in self._features}

    def _fits(self, job: SlurmJob) -> bool:
        """Return whether a job wants seats that are free, since a denial would be recorded."""
        wanted = self._count_wanted_seats(job)
        return bool(wanted) and all(
            count <= self._free.get(name.lower(), 0) for name, count in wanted.items()
        )

    def _plan_missing_booking(self, name: str) -> Iterator[BookingUpdate]:
        """Yield the booking of a running job that has none, unless it may already have seats."""
        job = find_job(name)
        if job is None or not self._fits(job) or not (user := find_job_user(name)):
            return
        wanted = self._count_wanted_seats(job)
        duration_s = job.left_s + _OVERRUN_MARGIN_S
        for feature in wanted:
            held = self._client.authorizations(feature, user).authorizations
            if not all(is_step_checkout(each.id) for each in held):
                return
        for feature, count in wanted.items():
            self._free[feature.lower()] -= count
        make = ["licraft", "booking", "make", name, *_format_seats(wanted)]
        yield BookingUpdate(
            name,
            [*make, "--for", f"{duration_s:.0f}s", "--user", user],
            lambda client: client.book(name, wanted, duration_s, user=user),
        )


def _is_job(id: str) -> bool:
    cluster, _, number = id.rpartition(".")
    return bool(cluster) and number.isdigit()


def _is_job_of(cluster: Cluster, id: str) -> bool:
    return id.rpartition(".")[0] == cluster.name
