"""Programs leave no seat behind when responses take so long that they repeat their requests."""

import signal
import subprocess
import sys
import time

import pytest
from support.network.relays import Network
from support.real.processes import wait_for

from licraft.client import Client

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate


def relay(network, pool):
    port = network.relay("pool", pool.planned["alpha"].api_port, lambda _: "client")
    return f"http://127.0.0.1:{port}"


def test_short_programs_get_the_only_seat_one_after_another(make_pool):
    pool = make_pool({"cad": 1}, lease_s=3.0, ttl_s=120.0)
    with Network("client", "pool", round_trip_s=0.55) as network:
        url = relay(network, pool)
        for _ in range(8):
            with Client([url], pool.client) as client, client.checkout("cad"):
                pass
        time.sleep(2)  # A retry that is still on its way could take the seat again.
        wait_for(lambda: not pool.holders("alpha"), what="the last checkin has arrived")
    assert pool.holders("alpha") == []


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.parametrize("round_trip_s", [0.0, 0.4], ids=["running", "before the response"])
def test_a_step_that_gets_a_signal_returns_its_seat(make_pool, round_trip_s, number):
    pool = make_pool({"cad": 1}, servers=1, lease_s=3.0, ttl_s=120.0)
    assert pool.licraft("booking", "make", "4711", "cad=1", "--for", "1h").returncode == 0
    command = [sys.executable, "-m", "licraft", "exec", "cad", "--wait", "60", "--", "sleep", "60"]
    with Network("client", "pool", round_trip_s=round_trip_s) as network:
        environ = {"LICRAFT_SERVERS": relay(network, pool), "LICRAFT_TOKEN": pool.client}
        environ |= pool.environ | {"LICRAFT_BOOKING": "4711"}
        with subprocess.Popen(command, env=environ) as step:
            try:
                wait_for(lambda: pool.holders("alpha"), 30, "the step is granted")
            finally:
                step.send_signal(number)
        assert step.returncode == 128 + number
        wait_for(lambda: not pool.holders("alpha"), 10, "the seat is back")
