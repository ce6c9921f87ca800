"""An application that reports being idle is warned, and loses its seat as the policy specifies."""

import time

from support.polling import wait_for
from support.real.processes import SHORT_LEASE_S

from licraft.client import Client

pytest_plugins = ["support.real.pool_fixtures"]
POLICY = """
number: 1
rules:
- idle: cad
  for: everyone
  time: 3s
"""


def test_idle_seat_is_reclaimed_after_a_warning(make_pool):
    pool = make_pool({"cad": 1}, servers=1, ttl_s=6.0)
    with Client(pool.urls.values(), token=pool.admin) as client:
        client.install_policy(POLICY)
        told = []
        seat = client.checkout("cad", on_suspended=lambda seat, left_s: told.append(left_s))
        assert 2.5 < seat.idle() <= 3.0
        seat.used()
        time.sleep(4.0)  # Exceed the idle timeout. There is no event to wait for.
        assert seat.valid, "it was used"
        assert seat.idle() > 2.5
        wait_for(lambda: seat.lost)
        assert seat.lost_reason == "idle"
        assert told
        client.checkout("cad").checkin()


def test_without_a_rule_a_seat_may_be_idle(make_pool):
    pool = make_pool({"cad": 1}, servers=1, lease_s=SHORT_LEASE_S)
    with Client(pool.urls.values(), token=pool.admin) as client, client.checkout("cad") as seat:
        assert seat.idle() is None


def test_a_features_first_rule_reclaims_a_seat_that_is_already_idle(make_pool):
    pool = make_pool({"cad": 1}, servers=1, ttl_s=6.0)
    with Client(pool.urls.values(), token=pool.admin) as client:
        told = []
        seat = client.checkout("cad", on_suspended=lambda seat, left_s: told.append(left_s))
        assert seat.idle() is None
        client.install_policy(POLICY)
        wait_for(lambda: seat.lost)
        assert (seat.lost_reason, bool(told)) == ("idle", True)
