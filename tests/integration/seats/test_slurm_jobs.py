"""Bookings for Slurm jobs on a real pool, with simulated Slurm variables and commands.

The simulation follows Slurm 22.05 and 24.11.
"""

import os
import subprocess
import sys
import time
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from support.real.processes import wait_for

from licraft.cli.slurm.command import compute_desired_resources
from licraft.cli.slurm.job_booking import (
    DEFAULT_BOOKING_S,
    MAX_BOOKING_S,
    parse_license_request,
    parse_time_limit,
)
from licraft.client import Client

pytestmark = pytest.mark.gate

pytest_plugins = ["support.real.pool_fixtures"]

SCRIPTS = Path(__file__).resolve().parents[3] / "config/slurm"
BEFORE, AFTER = "prolog_slurmctld", "epilog_slurmctld"
CONFIG = "ClusterName             = fluid\nPrivateData             = none"


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("", {}),
        ("cad", {"cad": 1}),
        ("cad:2,sim@licraft:3", {"cad": 2, "sim": 3}),
        ("cad@flexlm:2,sim:0", {}),
        ("cad:2;sim:1", {"cad": 2, "sim": 1}),
        ("cad=2,sim@LiCraft=3", {"cad": 2, "sim": 3}),
        ("power(node[1,2]):3;cad:+2,", {"cad": 2}),
        ("(null)", {}),
    ],
)
def test_only_licenses_of_this_pool_are_parsed(text, found, capsys):
    assert parse_license_request(text, "licraft") == found
    assert capsys.readouterr().err == ""


def test_a_license_that_cannot_be_parsed_is_logged(capsys):
    assert parse_license_request("cad*2:x,sim", "licraft") == {"sim": 1}
    assert "cannot parse the Slurm license 'cad*2:x'" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("limit", "found"),
    [
        ("30:00\n", 1800),
        ("2:00:00", 7200),
        ("1-12:00:00", 129_600),
        ("UNLIMITED", MAX_BOOKING_S),
        ("999-00:00:00", MAX_BOOKING_S),
        ("INVALID", DEFAULT_BOOKING_S),
    ],
)
def test_a_time_limit_is_read_as_slurm_prints_it(limit, found):
    assert parse_time_limit(limit) == found


SQUEUE = """
for option; do
    case $option in
        --format=%l) cat limits ;;
        --format=%u) echo ann ;;
        --format=%W) cat licenses ;;
        --Format=Requeue*) cat requeue ;;
        --jobs=*) job=${option#*=} ;;
        --Format=LicensesAlloc*) cat "allocated_$job" ;;
        --Format=Cluster*LicensesAlloc*) cat allocated_jobs ;;
        --Format=Cluster*) cat jobs ;;
    esac
done
"""


@pytest.fixture(name="slurm")
def slurm_fixture(calm, tmp_path):
    """Run the controller's script for a job. `said` returns what the script has logged.

    `tell` sets what `squeue` prints: time limits, licenses, whether jobs can be requeued, and the
    job list.
    """
    for name, text in {
        "squeue": f"cd {tmp_path}\n{SQUEUE}",
        "scontrol": f"cat {tmp_path}/config",
        "logger": f'echo "$3" >> {tmp_path}/said',
    }.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    there = Path(sys.executable).parent
    script = (SCRIPTS / "licraft-booking").read_text()
    for old, new in {
        "/etc/default/licraft-slurm": f"{tmp_path}/settings",
        "/opt/licraft/bin": f"{tmp_path}:{there}",
    }.items():
        assert old in script
        script = script.replace(old, new)
    (tmp_path / "script").write_text(script)

    def tell(**texts):
        for name, text in texts.items():
            (tmp_path / name).write_text(f"{text}\n" if text else "")

    def run(context, licenses, job="4711", user="ann", **more):
        variables = {
            "SLURM_CLUSTER_NAME": "fluid",
            "SLURM_SCRIPT_CONTEXT": context,
            "SLURM_JOB_ID": job,
            "SLURM_JOB_USER": user,
            "SLURM_JOB_LICENSES": licenses,
            "LICRAFT_TOKEN": calm.client,
            **more,
        }
        return subprocess.run(["sh", tmp_path / "script"], env=variables, check=False).returncode

    tell(limits="2:00:00", licenses="", requeue="1|1|", jobs="", said="", config=CONFIG)
    tell(settings=f"LICRAFT_SERVERS={','.join(calm.urls.values())}")
    run.tell, run.folder = tell, tmp_path
    run.said = lambda: (tmp_path / "said").read_text()
    path = f"{tmp_path}:{there}:{os.environ['PATH']}"
    run.follow = lambda *words: calm.licraft("slurm", "--bookings", *words, PATH=path)
    return run


def booked(pool):
    found = pool.get(pool.leader(), "/v1/bookings")["bookings"]
    return {
        job["id"]: (
            {each["name"]: each["count"] for each in job["features"]},
            job["client"]["user"],
        )
        for job in found
    }


def test_seats_are_booked_until_the_job_ends(calm, slurm):
    assert slurm(BEFORE, "cad:2,sim@licraft:1,matlab:3") == 0
    assert booked(calm) == {"fluid.4711": ({"cad": 2, "sim": 1}, "ann")}
    assert slurm(BEFORE, "cad:2,sim@licraft:1") == 0, "the controller was restarted"
    assert slurm(BEFORE, "cad:101", job="4712") == 1
    assert "job fluid.4712 has to wait: cad: 101 requested" in slurm.said()
    assert slurm(AFTER, "cad:2,sim@licraft:1") == 0
    assert slurm(AFTER, "cad:2,sim@licraft:1") == 0
    assert booked(calm) == {}


def test_of_alternatives_the_license_that_slurm_chose_is_booked(calm, slurm):
    either = "cad@licraft:2|sim@licraft:1"
    task = {"SLURM_ARRAY_JOB_ID": "4711", "SLURM_ARRAY_TASK_ID": "3"}
    slurm.tell(allocated_4711_3="sim@licraft:1|")
    assert slurm(BEFORE, either, **task) == 0
    assert booked(calm) == {"fluid.4711": ({"sim": 1}, "ann")}
    running = "fluid|N/A|4711|RUNNING|2:00:00|{}|"
    slurm.tell(jobs=running.format(either), allocated_jobs=running.format("cad@licraft:2"))
    assert slurm.follow("--apply").returncode == 0
    assert booked(calm) == {"fluid.4711": ({"cad": 2}, "ann")}
    assert slurm(AFTER, either, **task) == 0
    slurm.tell(allocated_4712="(null)|")
    assert slurm(BEFORE, either, job="4712") == 0
    assert f"job 4712 starts without a booking for one of {either}" in slurm.said()
    assert booked(calm) == {}


def test_two_clusters_have_jobs_with_the_same_number(calm, slurm):
    assert slurm(BEFORE, "cad:2") == 0
    assert slurm(BEFORE, "cad:1", SLURM_CLUSTER_NAME="pdf") == 0
    both = {"fluid.4711": ({"cad": 2}, "ann"), "pdf.4711": ({"cad": 1}, "ann")}
    assert booked(calm) == both
    slurm.tell(config=CONFIG.replace("fluid", "pdf"))
    assert slurm.follow("--apply").returncode == 0
    assert booked(calm).keys() == {"fluid.4711"}
    assert slurm(AFTER, "cad:2") == 0


def test_job_starts_when_no_booking_applies_or_its_id_is_invalid(calm, slurm):
    assert slurm(BEFORE, "") == 0
    assert slurm(BEFORE, "matlab:3") == 0
    assert slurm(BEFORE, "cad:1", job="no job/id") == 0
    assert "starts without a booking" in slurm.said()
    assert booked(calm) == {}


def test_job_starts_if_no_server_responds(tmp_path):
    variables = {"SLURM_JOB_ID": "1", "SLURM_JOB_LICENSES": "cad:1", "PATH": os.environ["PATH"]}
    licraft = Path(sys.executable).with_name("licraft")
    done = subprocess.run(
        [licraft, "booking", "slurm-job", "--server", "http://127.0.0.1:9"],
        env=variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0
    assert "job 1 starts without a booking: no license server could answer" in done.stderr


def remaining_s(pool, job):
    """Return how much longer a job's seats are booked."""
    found = {
        each["id"]: each["until"] for each in pool.get(pool.leader(), "/v1/bookings")["bookings"]
    }
    return datetime.fromisoformat(found[job]).timestamp() - time.time()


def test_the_seats_of_a_long_job_are_booked_until_its_end(calm, slurm):
    """Slurm 22.05 prints a line for each task of an array, and 24.11 provides the end time."""
    slurm.tell(limits="\n".join(3 * ["3-00:00:00"]))
    assert slurm(BEFORE, "cad:1", job="36") == 0
    assert remaining_s(calm, "fluid.36") == pytest.approx(3 * 86_400, abs=120)
    end = f"{time.time() + 9 * 86_400:.0f}"
    assert slurm(BEFORE, "cad:1", job="37", SLURM_JOB_END_TIME=end) == 0
    assert remaining_s(calm, "fluid.37") == pytest.approx(9 * 86_400, abs=120)
    (slurm.folder / "squeue").write_text("#!/bin/sh\nexit 1\n")
    assert slurm(BEFORE, "cad:1", job="38") == 0
    assert "job 38 gets its seats for 24 h, regardless of its time limit" in slurm.said()
    for job in ("36", "37", "38"):
        assert slurm(AFTER, "cad:1", job=job) == 0


@pytest.mark.parametrize("flags", ["0|1|", "1|0|"], ids=["no requeue", "srun"])
def test_job_that_cannot_be_requeued_starts_without_a_booking(calm, slurm, flags):
    slurm.tell(requeue=flags)
    assert slurm(BEFORE, "cad:101") == 0
    assert "starts without a booking, since Slurm cannot requeue it" in slurm.said()
    assert booked(calm) == {}


def test_requeued_job_is_booked_for_its_new_time_limit(calm, slurm):
    """Slurm can requeue a job at any time, so the prolog may find the booking of an earlier run."""
    assert slurm(BEFORE, "cad:1") == 0
    with Client(list(calm.urls.values()), calm.client) as client:
        soon = datetime.now().astimezone() + timedelta(minutes=2)
        client.change_booking("fluid.4711", until=soon, user="ann")
    assert slurm(BEFORE, "cad:2") == 0
    assert booked(calm) == {"fluid.4711": ({"cad": 2}, "ann")}
    assert remaining_s(calm, "fluid.4711") > 7000
    assert slurm(AFTER, "cad:2") == 0


def test_first_component_of_a_heterogeneous_job_books_for_all(calm, slurm):
    slurm.tell(licenses="cad:1\nsim:1", limits="10:00\n2:00:00")
    parts = {"SLURM_HET_JOB_ID": "10"}
    assert slurm(BEFORE, "sim:1", job="11", **parts) == 0
    assert slurm(BEFORE, "cad:1", job="10", **parts) == 0
    assert booked(calm) == {"fluid.10": ({"cad": 1, "sim": 1}, "ann")}
    assert remaining_s(calm, "fluid.10") > 7000
    assert slurm(AFTER, "sim:1", job="11", **parts) == 0
    assert len(booked(calm)) == 1
    assert slurm(AFTER, "", job="10", **parts) == 0
    assert booked(calm) == {}


def test_bookings_follow_the_jobs_that_run(calm, slurm):
    assert slurm(BEFORE, "cad:1") == 0
    assert slurm(BEFORE, "sim:1", job="4712") == 0
    running = "fluid|N/A|4711|RUNNING|{}|{}|\nfluid|N/A|4712|{}|2:00:00|sim:1|"
    slurm.tell(jobs=running.format("2:00:00", "cad:1", "RUNNING"))
    assert slurm.follow().stdout == ""
    slurm.tell(jobs=running.format("3-00:00:00", "cad:3,sim@licraft:1", "FAILED"))
    shown = [line.split()[:4] for line in slurm.follow().stdout.splitlines()]
    change = ["licraft", "booking", "change", "fluid.4711"]
    assert sorted(shown) == [change, change, ["licraft", "booking", "end", "fluid.4712"]]
    done = slurm.follow("--apply")
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    assert booked(calm) == {"fluid.4711": ({"cad": 3, "sim": 1}, "ann")}
    assert remaining_s(calm, "fluid.4711") == pytest.approx(3 * 86_400, abs=120)
    slurm.tell(jobs=running.format("2-23:59:30", "cad:3,sim@licraft:1", "FAILED"))  # Time passes.
    assert slurm.follow().stdout == ""
    slurm.tell(jobs=running.format("0:10", "cad:3,sim:1", "COMPLETED"))
    assert slurm.follow("--apply").returncode == 0
    assert 0 < remaining_s(calm, "fluid.4711") < 300, "it may go on for a moment"
    assert slurm(AFTER, "cad:3,sim:1") == 0


def test_a_running_job_gets_its_missing_booking_unless_it_has_seats(calm, slurm):
    slurm.tell(jobs="fluid|N/A|4711|RUNNING|2:00:00|cad@licraft:2|")
    assert slurm.follow().stdout == "", "the cluster does not use the booking script"
    slurm.tell(config=f"{CONFIG}\nPrologSlurmctld[0]      = /usr/libexec/licraft/licraft-booking")
    with Client(list(calm.urls.values()), calm.client, user="ann") as ann, ann.checkout("cad", 2):
        wait_for(lambda: slurm.follow().stdout == "", 20, "the job's checkout is seen")
    wait_for(lambda: slurm.follow("--apply") and booked(calm), 20, "the job has a booking")
    assert booked(calm) == {"fluid.4711": ({"cad": 2}, "ann")}
    assert slurm(AFTER, "cad:2") == 0


def test_a_mistake_in_the_settings_does_not_stop_jobs(slurm):
    slurm.tell(settings="LICRAFT_SLURM_WAIT=soon")
    assert slurm(BEFORE, "cad:1") == 0
    assert "--wait" in slurm.said()


def test_task_prolog_exports_the_booking_id():
    script = SCRIPTS / "licraft-task-prolog"
    job = {"SLURM_CLUSTER_NAME": "fluid", "SLURM_JOB_ID": "4711"}
    done = subprocess.run([script], env=job, capture_output=True, check=True)
    assert done.stdout == b"export LICRAFT_BOOKING=fluid.4711\n"


def test_slurm_counts_each_booked_seat_once(calm, monkeypatch):
    """Whether or not a step of the job is using the seat."""
    with Client(list(calm.urls.values()), calm.client) as client:

        def in_use():
            return compute_desired_resources(client.features(), client.pool())[0]["cad"].in_use

        client.book("4711", {"cad": 3})
        wait_for(lambda: in_use() == 3, 20, "three are in use")
        monkeypatch.setenv("LICRAFT_BOOKING", "4711")
        with client.checkout("cad", 2):
            wait_for(lambda: client.feature("cad").in_use == 2, 20, "its server reports the use")
            assert in_use() == 3
        client.end_booking("4711")
        wait_for(lambda: in_use() == 0, 20, "none is in use")
