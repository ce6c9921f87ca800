"""Flap damping: restarts in quick succession mark a server as flapping, and lease renewals clear
the penalty.
"""

from support.state.pools import BETA, Pool

from licraft.core.log.commands import RenewLease, ServerUp
from licraft.core.pool import flap_damping
from licraft.core.state_version import OLDEST_SERVED_VERSION


def restart(pool, times, knows=OLDEST_SERVED_VERSION):
    for _ in range(times):
        pool.now(ServerUp(BETA, pool.state.servers[BETA].incarnation + 1, 0.8, "nonce", knows))
    return pool.state.servers[BETA]


def test_the_probation_doubles_until_the_seats_can_be_reclaimed():
    pool = Pool(knows=OLDEST_SERVED_VERSION)
    waits_s = [
        flap_damping.required_stable_time_s(restart(pool, 1).penalty, 3.0, 60.0) for _ in range(8)
    ]
    assert waits_s == [0.0, 0.0, 6.0, 12.0, 24.0, 48.0, 72.0, 72.0]


def test_a_server_that_has_flapped_for_long_is_healthy_after_36_renewals():
    pool = Pool(knows=OLDEST_SERVED_VERSION)
    beta = restart(pool, 100)
    for serial in range(1, 37):
        assert not beta.is_healthy
        pool.now(RenewLease(BETA, beta.incarnation, serial, {}, 1))
    assert beta.is_healthy


def test_nothing_is_counted_while_a_server_of_an_earlier_release_is_in_the_pool():
    assert restart(Pool(knows=3), 5).penalty == 0
