"""The Python client sends the booking named in LICRAFT_BOOKING with each checkout."""

import pytest
from integration.helpers.client_fakes import Reply
from integration.helpers.client_responses import GRANT
from integration.helpers.client_responses import pool_fixture as pool_fixture

from licraft.client import Client, InvalidRequest, PoolUnavailable


@pytest.fixture(autouse=True)
def job(monkeypatch):
    """Run the test as a step of job 4711."""
    monkeypatch.setenv("LICRAFT_BOOKING", "4711")


def test_a_checkout_names_the_job(pool):
    alpha = pool.members[0]
    with Client(pool.urls) as client, client.checkout("cad"):
        assert [body["booking"] for body in alpha.calls(GRANT)] == ["4711"]


def test_a_refused_retry_does_not_hide_an_unknown_outcome(pool):
    codes = "outcome_unknown", *["no_quorum"] * 20
    replies = (Reply(503, {"status": 503, "code": code, "detail": code}) for code in codes)
    pool.members[0].plan("/v1/bookings", *replies)
    with Client(pool.urls[0]) as client, pytest.raises(PoolUnavailable) as caught:
        client.book("4711", {"cad": 1}, 60)
    assert caught.value.code == "outcome_unknown"


def test_invalid_booking_name_is_refused(pool, monkeypatch):
    monkeypatch.setenv("LICRAFT_BOOKING", "job 4711")
    with Client(pool.urls) as client, pytest.raises(InvalidRequest, match="booking"):
        client.checkout("cad")


@pytest.mark.parametrize(
    ("variables", "booking"),
    [
        ({}, "fluid.7"),
        ({"LICRAFT_BOOKING": "mine"}, "mine"),
        ({"SLURM_TASK_PID": "12"}, None),
        ({"SLURM_CLUSTER_NAME": "a+b"}, None),
        ({"SLURM_JOB_ID": ""}, None),
    ],
)
def test_the_command_of_salloc_uses_its_jobs_booking(pool, monkeypatch, variables, booking):
    salloc = {"LICRAFT_BOOKING": "", "SLURM_CLUSTER_NAME": "fluid", "SLURM_JOB_ID": "7"}
    for name, value in (salloc | variables).items():
        monkeypatch.setenv(name, value)
    with Client(pool.urls) as client, client.checkout("cad"):
        assert [body.get("booking") for body in pool.members[0].calls(GRANT)] == [booking]
