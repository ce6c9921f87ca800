"""The booking sync converges to Slurm's jobs, and never ends the booking of a running job.

A simulated Slurm starts, requeues, changes and forgets jobs between any two requests of the sync.
Its scripts and commands fail, one of two answers omits a job, and it may hide other users' jobs.
"""

import random
from contextlib import suppress
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from licraft.cli.slurm import booking_sync, cluster
from licraft.cli.slurm.cluster import JobPhase
from licraft.cli.slurm.slurm_tools import SlurmError
from licraft.errors import Denied, LicraftError
from licraft.schema.bookings import BookedFeature, BookingView
from licraft.schema.checkouts import ClientInfo
from licraft.util.clock import format_timestamp

FEATURES = {"cad": "cad", "sim": "sim"}
OTHERS = ("pdf.1", "pdf.2", "fluid.test", "fluid.x.1", "monday")
SEEDS = range(60)
SLURM_USER, OTHER_USER = 64030, 1000


@dataclass
class Job:
    seats: dict[str, int]
    limit_s: float
    is_partition_hidden: bool
    state: str = "PENDING"
    ends_s: float = 0.0


@dataclass
class Booking:
    seats: dict[str, int]
    until_s: float


class World:
    """A Slurm cluster named fluid, and a stand-in for the client of a pool."""

    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.now_s, self.user, self.is_calm = 1_798_142_400.0, SLURM_USER, False
        self.jobs, self.listed, self.last_number = {}, set(), 0
        self.booked = {name: Booking({"cad": 1}, self.now_s + 1e7) for name in OTHERS}

    def choose_seats(self):
        names = self.chance.sample(list(FEATURES), self.chance.randint(1, 2))
        return {name: self.chance.randint(1, 12) for name in names}

    def change_jobs(self):
        chance = self.chance
        while not self.is_calm and chance.random() < 0.6:
            if len(self.jobs) < 5:
                self.last_number += 1
                job = Job(self.choose_seats(), chance.choice((3600, 9e5)), chance.random() < 0.2)
                self.jobs[f"fluid.{self.last_number}"] = job
            name, job = chance.choice(list(self.jobs.items()))
            what, script_works = chance.random(), chance.random() < 0.5
            if job.state == "PENDING":
                job.state, job.ends_s = "RUNNING", self.now_s + job.limit_s
                if script_works and job.seats:
                    self.booked[name] = Booking(dict(job.seats), job.ends_s + 60)
            elif job.state == "COMPLETED":
                del self.jobs[name]
            elif job.state == "COMPLETING":
                job.state = chance.choice(("COMPLETED", "PENDING"))
            elif what < 0.6:
                job.state = "COMPLETING"
                if script_works:
                    self.booked.pop(name, None)
            elif what < 0.8:
                job.ends_s = self.now_s + chance.choice((3600, 7200, 9e5))
            elif job.seats:
                job.seats = self.choose_seats() if what < 0.95 else {}

    def is_faulty(self, rate):
        return not self.is_calm and self.chance.random() < rate

    def run_command(self, words):
        self.change_jobs()
        if self.is_faulty(0.1):
            raise SlurmError("Unable to contact slurm controller")
        if words[0] == "scontrol":
            return (
                f"ClusterName = fluid\nPrivateData = jobs,usage\nSlurmUser = slurm({SLURM_USER})\n"
                "PrologSlurmctld[0] = /usr/libexec/licraft/licraft-booking\n"
            )
        jobs = self.jobs if self.user == SLURM_USER else {}
        if asked := [f"fluid.{word[7:]}" for word in words if word.startswith("--jobs=")]:
            if asked[0] not in self.jobs:
                raise SlurmError("slurm_load_jobs error: Invalid job id specified")
            jobs = {name: job for name, job in jobs.items() if name in asked}
            if asked[0] in self.listed and self.is_faulty(0.2):
                return ""
        elif self.is_faulty(0.3):
            jobs = {name: job for name, job in jobs.items() if self.chance.random() < 0.5}
        self.listed = self.listed if asked else set(jobs)
        if "--format=%u" in words:
            return "ann\n" * len(jobs)
        text = "".join(
            f"fluid|N/A|{name[6:]}|{job.state}|{max(0, job.ends_s - self.now_s) // 60:.0f}:00|"
            f"{','.join(f'{n}@licraft:{count}' for n, count in job.seats.items()) or '(null)'}|\n"
            for name, job in jobs.items()
            if "--all" in words or not job.is_partition_hidden
        )
        return text[: -self.chance.randint(2, 9)] if self.is_faulty(0.1) else text

    def bookings(self):
        self.change_jobs()
        return [
            BookingView(
                name,
                "booked",
                [BookedFeature(feature, count, 0) for feature, count in each.seats.items()],
                ClientInfo(user="ann"),
                format_timestamp(each.until_s),
            )
            for name, each in self.booked.items()
        ]

    def authorizations(self, _feature, _user):
        return SimpleNamespace(authorizations=[])

    def book(self, name, seats, lasts_s, **_):
        self.change_jobs()
        self.booked.setdefault(name, Booking(seats, self.now_s + lasts_s))

    def change_booking(self, name, seats, until=None, **_):
        self.change_jobs()
        assert name not in OTHERS
        if (booking := self.booked.get(name)) is None:
            raise Denied("no such booking", "not_found")
        booking.seats = {n: count for n, count in (booking.seats | (seats or {})).items() if count}
        booking.until_s = until.timestamp() if until else booking.until_s
        assert booking.seats
        assert booking.until_s >= self.now_s + 120, "the next run can still extend it"

    def end_booking(self, name, _user):
        self.change_jobs()
        assert name not in OTHERS
        assert name not in self.list_running(), "a running job lost its booking"
        self.booked.pop(name, None)

    def list_running(self):
        return {
            name: job for name, job in self.jobs.items() if job.state == "RUNNING" and job.seats
        }

    def sync(self):
        """Let a minute pass, run the sync once, and return the number of updates."""
        self.now_s += 60
        self.booked = {name: b for name, b in self.booked.items() if b.until_s > self.now_s}
        free, count = dict.fromkeys(FEATURES, 1000), 0
        with suppress(*(() if self.is_calm else (SlurmError,))):
            for update in booking_sync.BookingSync(self, "licraft", FEATURES, free).find_updates():
                count += 1
                with suppress(LicraftError):
                    update.apply(self)
        return count


def check_seed(seed, monkeypatch):
    world = World(seed)
    monkeypatch.setattr(cluster, "run_slurm_command", world.run_command)
    monkeypatch.setattr(cluster, "os", SimpleNamespace(geteuid=lambda: world.user))
    monkeypatch.setattr(booking_sync, "time", SimpleNamespace(time=lambda: world.now_s))
    for _ in range(25):
        world.user = OTHER_USER if world.is_faulty(0.2) else SLURM_USER
        world.sync()
    world.is_calm, world.user = True, SLURM_USER
    for job in world.jobs.values():
        job.state = job.state.replace("COMPLETING", "COMPLETED")
    world.sync()
    for name, job in world.list_running().items():
        assert world.booked[name].seats == job.seats
        assert 0 <= world.booked[name].until_s - job.ends_s <= 180
    assert [world.sync() for _ in range(4)] == [0] * 4
    assert world.booked.keys() == {*OTHERS, *world.list_running()}


def test_bookings_converge_and_no_running_job_loses_one(monkeypatch):
    for seed in SEEDS:
        check_seed(seed, monkeypatch)


@pytest.mark.parametrize("mutant", ["trusts the list", "ignores PrivateData", "ends queued jobs"])
def test_each_safeguard_is_needed(mutant, monkeypatch):
    if mutant == "trusts the list":
        monkeypatch.setattr(booking_sync, "find_job", lambda name: cluster.list_jobs().get(name))
    elif mutant == "ignores PrivateData":
        monkeypatch.setattr(
            booking_sync, "read_cluster", lambda: cluster.Cluster("fluid", True, True)
        )
    else:
        monkeypatch.setitem(cluster._PHASES, "PENDING", JobPhase.ENDED)
    with pytest.raises(AssertionError, match="a running job lost its booking"):
        test_bookings_converge_and_no_running_job_loses_one(monkeypatch)
