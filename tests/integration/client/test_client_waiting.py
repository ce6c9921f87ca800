"""The Python client against a scripted pool: waiting for seats and for servers."""

import threading
import time

import pytest
from integration.helpers.client_fakes import FakePool, Reply
from integration.helpers.client_responses import GRANT, problem
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.polling import wait_for

from licraft.client import (
    Client,
    InvalidRequest,
    NoSeatsAvailable,
    PoolUnavailable,
    place,
)
from licraft.client.checkouts import checkout_state

SLICE_S = 0.2


@pytest.fixture(name="slices", autouse=True)
def slices_fixture(monkeypatch):
    """Split waits into short slices, and report the elapsed wait with each slice."""
    monkeypatch.setattr(checkout_state, "SLICE_S", SLICE_S)
    monkeypatch.setattr(checkout_state, "TELL_WAITED_S", SLICE_S / 2)


def deny_after_each_slice(pool: FakePool):
    """Make every server hold each request for one slice and then deny it."""
    for server in pool.members:
        server.always[GRANT] = Reply(
            409, {"status": 409, "code": "no_seats", "detail": "none left"}, after_s=SLICE_S
        )


def stop(pool: FakePool):
    for server in pool.members:
        server.stop()


def test_a_long_wait_is_cut_into_slices_at_one_server(pool):
    """Each slice resends the same request, with the time that it has waited so far."""
    deny_after_each_slice(pool)
    alpha = pool.members[0]
    with Client(pool.urls) as client:
        alpha.plan(GRANT, *[alpha.always[GRANT]] * 4, None)
        with client.checkout("cad", wait=7 * 86400) as seat:
            asked = alpha.calls(GRANT)
            assert {body["id"] for body in asked} == {seat.id}
            assert all(body["wait"] <= SLICE_S for body in asked)
            waited = [body.get("waited", 0.0) for body in asked]
            assert waited == sorted(waited)
            assert waited[0] == 0
            assert waited[-1] >= 4 * SLICE_S
    assert not pool.members[1].calls(GRANT)


def test_wait_times_out(pool):
    deny_after_each_slice(pool)
    before = time.monotonic()
    with Client(pool.urls) as client, pytest.raises(NoSeatsAvailable):
        client.checkout("cad", wait=3 * SLICE_S)
    assert time.monotonic() - before >= 3 * SLICE_S


def test_client_does_not_wait_for_a_request_that_can_never_be_granted(pool):
    for server in pool.members:
        server.always[GRANT] = problem(409, "no_seats")
    with Client(pool.urls) as client, pytest.raises(NoSeatsAvailable):
        client.checkout("cad", 1000, wait=3600)
    assert len(pool.members[0].calls(GRANT)) == 1


@pytest.mark.parametrize("queued", [True, False])
def test_a_wait_outlives_a_restart_of_the_whole_pool(pool, queued):
    """This holds for queued requests and for requests that start while all servers are down."""
    deny_after_each_slice(pool)
    with Client(pool.urls) as client:
        if not queued:
            stop(pool)
        seats = []
        waiting = threading.Thread(target=lambda: seats.append(client.checkout("cad", wait=60)))
        waiting.start()
        if queued:
            wait_for(lambda: len(pool.members[0].calls(GRANT)) > 2)
            stop(pool)
        for server in pool.members:
            server.always.clear()
            pool.run(server.start())
        wait_for(lambda: seats, 20)
        waiting.join()
        assert seats[0].valid


@pytest.mark.parametrize("status", [502, 503, 504])
def test_proxy_timeout_does_not_end_a_wait(pool, status):
    for server in pool.members:
        server.plan(GRANT, Reply(status, b"<html>nginx", after_s=SLICE_S))
    with Client(pool.urls) as client, client.checkout("cad", wait=60) as seat:
        assert seat.valid


def test_without_wait_an_unreachable_pool_fails_immediately(pool):
    stop(pool)
    with Client(pool.urls) as client, pytest.raises(PoolUnavailable):
        client.checkout("cad")


@pytest.mark.parametrize("wait", [-1, float("inf"), float("nan"), "soon"])
def test_invalid_wait_or_grace_is_refused(pool, wait):
    with Client(pool.urls) as client, pytest.raises(InvalidRequest, match="wait"):
        client.checkout("cad", wait=wait)
    with Client(pool.urls) as client, pytest.raises(InvalidRequest, match="grace"):
        client.checkout("cad", grace=wait)


@pytest.fixture(name="quick_words")
def quick_words_fixture(monkeypatch):
    monkeypatch.setattr(place, "FIRST_S", 0.05)
    monkeypatch.setattr(place, "EACH_S", 0.05)


def queue_replies(*places: int) -> list[Reply]:
    """Return successive `/v1/queue` responses with the given queue positions."""
    who = {"id": "c", "feature": "cad", "count": 1, "client": {}, "server": "alpha", "since": ""}
    return [
        Reply(200, {"waiting": [{"place": n, **who}], "total": 1, "usual": usual, "silent": []})
        for n, usual in zip(places, [{}, *[{"cad": 90.0}] * len(places)], strict=False)
    ]


@pytest.mark.usefixtures("quick_words")
def test_on_waiting_is_called_whenever_the_queue_position_changes(pool):
    deny_after_each_slice(pool)
    alpha = pool.members[0]
    alpha.plan(GRANT, *[alpha.always[GRANT]] * 4, None)
    alpha.plan("/v1/queue", problem(503, "draining"), *queue_replies(3, 3, 1))
    said = []
    with Client([alpha.url]) as client:
        with client.checkout("cad", wait=60, on_waiting=lambda *told: said.append(told)):
            wait_for(lambda: len(said) > 1)
        (first, *_) = alpha.calls("/v1/queue")
        assert f"feature=cad&id={alpha.calls(GRANT)[0]['client']['id']}" in first["_target"]
    assert said == [(3, None), (1, 90.0)]
    asked = len(alpha.calls("/v1/queue"))
    time.sleep(0.2)  # Several polling intervals.
    assert len(alpha.calls("/v1/queue")) == asked
