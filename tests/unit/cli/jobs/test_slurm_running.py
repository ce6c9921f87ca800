"""Bookings for running Slurm jobs. The sample lines are from `squeue` 22.05 and 24.11."""

import shlex
import time

import pytest

from licraft.cli.slurm.booking_sync import plan_booking_updates
from licraft.cli.slurm.cluster import JobPhase, SlurmJob, parse_squeue_jobs
from licraft.cli.slurm.job_booking import MAX_BOOKING_S
from licraft.cli.slurm.slurm_tools import SlurmError
from licraft.schema.bookings import BookedFeature, BookingView
from licraft.schema.checkouts import ClientInfo
from licraft.util.clock import format_timestamp

NOW_S = 1_798_142_400.0
HOUR_S = 3600.0


def needed(job: SlurmJob, left_s: float, idle_s: float = 0.0, **wanted: int) -> list[str]:
    """Return the changes needed for a booking of one seat of cad with the given duration."""
    until = format_timestamp(NOW_S + left_s)
    features = [BookedFeature("cad", 1, 0)]
    booking = BookingView("fluid.7", "booked", features, ClientInfo(user="ann"), until)
    booking.last_active = format_timestamp(NOW_S - idle_s)
    return [
        shlex.join(order.command_line)
        for order in plan_booking_updates(booking, job, wanted, NOW_S)
    ]


@pytest.fixture(autouse=True)
def utc(monkeypatch):
    """The machine's zone is UTC."""
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


def test_jobs_are_read_by_the_names_of_their_bookings():
    text = """\
fluid|N/A|6|RUNNING|9:57|cad:1,sim@licraft:12|
fluid|N/A|7|SUSPENDED|1-00:00:00|(null)|
fluid|N/A|8|RUNNING|INVALID|cad:1|sim:1|
fluid|N/A|5|PENDING|10:00|cad:1|
fluid|N/A|9|COMPLETING|10:00|cad:1|
"""
    assert parse_squeue_jobs(text) == {
        "fluid.6": SlurmJob(JobPhase.RUNNING, 597, "cad:1,sim@licraft:12"),
        "fluid.7": SlurmJob(JobPhase.RUNNING, 86_400, "(null)"),
        "fluid.8": SlurmJob(JobPhase.RUNNING, 0, "cad:1|sim:1"),
        "fluid.5": SlurmJob(JobPhase.QUEUED, 600, "cad:1"),
        "fluid.9": SlurmJob(JobPhase.CHANGING, 600, "cad:1"),
    }
    with pytest.raises(SlurmError, match="squeue printed"):
        parse_squeue_jobs("slurm_load_jobs error: Unable to contact slurm controller")


def test_heterogeneous_job_is_one_booking_that_ends_with_its_last_part():
    text = "fluid|10|10|COMPLETED|10:00|cad:1|\nfluid|10|11|RUNNING|20:00|sim:1|"
    assert parse_squeue_jobs(text) == {"fluid.10": SlurmJob(JobPhase.RUNNING, 1200, "cad:1,sim:1")}


def test_a_booking_ends_with_its_job_and_not_before():
    change = "licraft booking change fluid.7"
    assert needed(SlurmJob(JobPhase.RUNNING, HOUR_S, ""), HOUR_S + 60) == []
    assert needed(SlurmJob(JobPhase.RUNNING, 2 * HOUR_S, ""), HOUR_S) == [
        f"{change} --until 2026-12-24T22:00 --user ann"
    ]
    assert needed(SlurmJob(JobPhase.RUNNING, HOUR_S / 2, ""), HOUR_S) == [
        f"{change} --until 2026-12-24T20:30 --user ann"
    ]
    assert needed(SlurmJob(JobPhase.ENDED, HOUR_S, ""), HOUR_S) == [
        "licraft booking end fluid.7 --user ann"
    ]


def test_a_job_beyond_its_time_keeps_its_seats():
    """With OverTimeLimit in slurm.conf it may go on."""
    over = SlurmJob(JobPhase.RUNNING, 0, "")
    assert needed(over, 180) == []
    assert len(needed(over, 60)) == 1


def test_booking_of_a_job_without_a_time_limit_is_rarely_extended():
    assert needed(SlurmJob(JobPhase.RUNNING, MAX_BOOKING_S, ""), MAX_BOOKING_S - 90 * 86_400) == []
    assert len(needed(SlurmJob(JobPhase.RUNNING, MAX_BOOKING_S, ""), 20 * 86_400)) == 1


def test_a_booking_has_the_seats_of_the_job():
    job = SlurmJob(JobPhase.RUNNING, HOUR_S, "")
    change = "licraft booking change fluid.7"
    assert needed(job, HOUR_S + 60, cad=1) == []
    assert needed(job, HOUR_S + 60, cad=3, sim=1) == [f"{change} cad=3 sim=1 --user ann"]
    assert needed(job, HOUR_S + 60, sim=1) == [f"{change} cad=0 sim=1 --user ann"]


def test_only_a_running_job_confirms_its_booking():
    confirm = ["licraft booking change fluid.7 cad=1 --user ann"]
    running = SlurmJob(JobPhase.RUNNING, HOUR_S)
    assert needed(running, HOUR_S + 60, idle_s=HOUR_S + 1, cad=1) == confirm
    assert needed(running, HOUR_S + 60, idle_s=HOUR_S - 1, cad=1) == []
    assert needed(SlurmJob(JobPhase.CHANGING), HOUR_S, idle_s=2 * HOUR_S) == []
