"""Real clients lose their seats at a time limit, or because their user has released them."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.real.processes import wait_for

from licraft.client import Client
from licraft.errors import Denied

pytest_plugins = ["support.real.pool_fixtures"]
POLICY = """
number: 1
rules:
- max_time: sim
  for: everyone
  time: 2s
  warn: 1s
- self_release: cad
  for: ann
"""


@pytest.fixture
def pool(make_pool):
    pool = make_pool({"cad": 2, "sim": 3}, servers=1, ttl_s=3.0, lease_s=0.75)
    with Client(pool.urls.values(), pool.admin) as client:
        client.install_policy(POLICY)
    return pool


def licraft(pool, *words):
    variables = {"LICRAFT_SERVERS": pool.urls["alpha"], "LICRAFT_TOKEN": pool.client}
    command, environ = [sys.executable, "-m", "licraft", *words], pool.environ | variables
    return subprocess.run(
        command, env=environ | {"LOGNAME": "ann"}, capture_output=True, text=True, check=False
    )


def test_clients_are_warned_and_then_lose_their_seats_at_the_time_limit(pool):
    ending, asked = [], []
    with Client(pool.urls.values(), pool.client) as client:
        seat = client.checkout("sim", on_ending=lambda _, left_s: ending.append(left_s))
        other = client.checkout("sim", on_asked=lambda _, by, note: asked.append(by))
        assert seat.ends_in <= 2
        job = licraft(pool, "exec", "sim", "--", "sleep", "60")
        wait_for(lambda: seat.lost and other.lost, 30, "both have lost their seats")
    assert (len(ending), asked, seat.lost_reason) == (1, ["The license policy"], "time_limit")
    warning, loss = job.stderr.splitlines()
    assert warning.startswith("licraft: time limit: you will lose 1 seat of sim in ")
    assert "has reached the time limit" in loss
    assert job.returncode != 0


def test_the_seat_of_a_job_is_free_as_soon_as_the_job_has_stopped(make_pool, tmp_path):
    pool = make_pool({"cad": 1, "sim": 1}, servers=1, ttl_s=24.0)
    script = "trap 'sleep 1; touch stopped; exit' TERM; touch started; while :; do sleep 0.1; done"
    with Client(pool.urls.values(), pool.admin) as client, ThreadPoolExecutor() as threads:
        client.install_policy(POLICY)
        threads.submit(licraft, pool, "exec", "sim", "--", "sh", "-c", f"cd {tmp_path}; {script}")
        wait_for((tmp_path / "started").exists, 30, "the job runs")
        client.checkout("sim", wait=60)
        assert time.time() - (tmp_path / "stopped").stat().st_mtime < 8


def test_a_policy_check_names_the_holder_of_an_idle_seat(pool, tmp_path):
    text = "number: 2\nrules: [{idle: cad, for: everyone, time: 1h}]"
    (file := tmp_path / "policy.yaml").write_text(text.replace("2", "3").replace("1h", "1s"))
    with Client(pool.urls.values(), pool.admin, user="bob") as client:
        client.install_policy(text)
        seat = client.checkout("cad")
        seat.idle()
        wait_for(lambda: client.preview_policy(file.read_text()).rules[0].refused, 30, "it is idle")
        assert licraft(pool, "policy", "check", str(file)).stdout.split()[-1] == "bob"


def test_a_user_releases_the_seat_on_another_machine(pool):
    with (
        Client(pool.urls.values(), pool.client, user="ann", host="office") as office,
        Client(pool.urls.values(), pool.client, user="ann", host="lab") as lab,
        Client(pool.urls.values(), pool.client, user="bob") as bob,
    ):
        seat, other = office.checkout("cad"), lab.checkout("cad")
        assert "licraft release cad --host office" in licraft(pool, "why", "cad").stdout
        assert "select one with --host or --id" in licraft(pool, "release", "cad").stderr
        with pytest.raises(Denied, match="belongs to ann, not bob"):
            bob.release_seat(seat.id)
        refused = licraft(pool, "release", "cad", "--host", "office")
        assert (refused.returncode, "may exit without saving" in refused.stderr) == (1, True)
        released = licraft(pool, "release", "cad", "--host", "office", "--yes")
        result, free = released.stdout.splitlines()
        assert result.startswith("Released 1 seat of cad on office. The seat is free after the")
        assert (released.returncode, free) == (0, "The seat is free.")
        assert bob.checkout("cad").valid
        wait_for(lambda: seat.lost, 30, "its program knows")
        assert (seat.lost_reason, other.valid) == ("released", True)
