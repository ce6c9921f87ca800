"""The leader priority list, and that its version grows with every change."""

import pytest
from support.state.pools import ALPHA, BETA, GAMMA, Pool

from licraft.core.log.commands import Drain, RemoveServer
from licraft.core.pool.server_priority_list import priority_list, priority_list_version
from licraft.core.pool.state import ServerStatus


def names(pool: Pool, leader: str | None) -> list[str]:
    return [place.name for place in priority_list(pool.state, leader)]


@pytest.mark.parametrize(
    ("leader", "order"),
    [
        (ALPHA, [ALPHA, BETA, GAMMA]),
        (BETA, [BETA, ALPHA, GAMMA]),
        (GAMMA, [GAMMA, ALPHA, BETA]),
        (None, [ALPHA, BETA, GAMMA]),
    ],
)
def test_the_leader_first_then_the_order_of_the_configuration(leader, order):
    assert names(Pool(), leader) == order


def test_servers_that_are_up_come_before_draining_new_and_down_ones():
    pool = Pool(("a", "b", "c", "d", "e"), up=False)
    for name in "abde":
        pool.up(name)
    pool.down("a")
    pool.state.servers["b"].status = ServerStatus.DRAINING
    assert names(pool, "e") == ["e", "d", "b", "c", "a"]
    leads = [place.leads for place in priority_list(pool.state, "e")]
    assert leads == [True, False, False, False, False]


def test_a_leader_that_drains_comes_after_servers_that_grant():
    pool = Pool(("a", "b", "c", "d"))
    pool.now(Drain("d", on=True))
    assert names(pool, "d") == ["a", "b", "c", "d"]
    pool.now(Drain("b", on=True))
    assert names(pool, "d") == ["a", "c", "d", "b"]
    pool.now(Drain("d", on=False))
    assert names(pool, "d") == ["d", "a", "c", "b"]


def test_a_leader_that_is_removed_or_down_is_not_first_either():
    leaving, down = Pool(), Pool()
    leaving.now(RemoveServer(ALPHA))
    down.down(ALPHA)
    assert names(leaving, ALPHA) == names(down, ALPHA) == [BETA, GAMMA, ALPHA]


def test_the_leader_is_first_where_no_server_is_up():
    pool = Pool(up=False)
    assert names(pool, BETA) == [BETA, ALPHA, GAMMA]
    pool = Pool()
    for name in (ALPHA, BETA, GAMMA):
        pool.now(Drain(name, on=True))
    assert names(pool, GAMMA) == [GAMMA, ALPHA, BETA]


def test_a_drained_server_that_is_down_comes_last():
    pool = Pool()
    pool.now(Drain(ALPHA, on=True))
    pool.down(ALPHA)
    assert names(pool, GAMMA) == [GAMMA, BETA, ALPHA]


def test_the_list_has_addresses_and_states():
    pool = Pool()
    pool.down(BETA)
    last = priority_list(pool.state, ALPHA)[-1]
    assert (last.name, last.api, last.status) == (BETA, "http://beta:7700", ServerStatus.DOWN)


def test_the_version_grows_with_every_change():
    pool = Pool()
    versions = [
        priority_list_version(pool.state, None, 1),
        priority_list_version(pool.state, ALPHA, 1),
    ]
    for change, server in (
        (pool.down, BETA),
        (pool.up, BETA),
        (pool.up, GAMMA),
        (lambda name: pool.now(Drain(name, on=True)), GAMMA),
        (lambda name: pool.now(Drain(name, on=False)), GAMMA),
        (pool.down, ALPHA),
    ):
        change(server)
        versions.append(priority_list_version(pool.state, ALPHA, 1))
    versions.append(priority_list_version(pool.state, None, 2))
    versions.append(priority_list_version(pool.state, BETA, 2))
    assert versions == sorted(set(versions))


def test_the_version_stays_while_the_list_does():
    pool = Pool()
    before = priority_list_version(pool.state, ALPHA, 1)
    pool.renew(ALPHA)
    pool.down(BETA)
    down = priority_list_version(pool.state, ALPHA, 1)
    pool.down(BETA)
    pool.reclaim(BETA)
    assert before < down == priority_list_version(pool.state, ALPHA, 1)
