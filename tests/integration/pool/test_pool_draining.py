"""Draining on real servers, with the client module: nobody loses a seat, and nothing is left."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from support.real.processes import SHORT_LEASE_S, ServerPool, wait_for

from licraft.client import Client, Seat

pytest_plugins = ["support.real.pool_fixtures"]

SEATS = 30


@contextmanager
def holders(pool: ServerPool, each: int) -> Iterator[dict[str, list[Seat]]]:
    """Hold `each` seats at every server, and yield the seats by server."""
    clients = {
        name: Client([pool.urls[name], *pool.urls.values()], pool.client) for name in pool.names
    }
    try:
        yield {
            name: [client.checkout("cad") for _ in range(each)] for name, client in clients.items()
        }
    finally:
        for client in clients.values():
            client.close()


def all_valid(seats: dict[str, list[Seat]]) -> bool:
    return all(seat.valid for each in seats.values() for seat in each)


def is_drained(pool: ServerPool, name: str, by: str) -> bool:
    return pool.allocated(by)[name] == 0


def test_a_server_full_of_holders_is_drained_and_nobody_loses_a_seat(make_pool):
    pool = make_pool({"cad": SEATS}, lease_s=SHORT_LEASE_S)
    victim = pool.leader()  # So that it hands over leadership too.
    other = next(name for name in pool.names if name != victim)
    with holders(pool, SEATS // 3) as seats:
        assert {seat.server for seat in seats[victim]} == {victim}
        done = pool.licraft("server", "drain", victim, "--timeout", "60", at=victim)
        assert done.returncode == 0, done.stderr
        assert done.stdout == f"{victim} is draining and empty\n"
        assert re.search(r"is draining: \d+ seats? left", done.stderr)
        assert all_valid(seats)
        assert victim not in {seat.server for seat in seats[victim]}
        assert pool.state_of(victim, by=other) == "draining"
        wait_for(lambda: pool.leader() != victim, 20, "another leads")
        refused = pool.checkout(victim)
        assert (refused.status, refused.code) == (503, "draining")
        assert refused["servers"]["list"][0]["name"] != victim

        # Draining survives a restart, and stopping the server costs its former holders nothing.
        pool.stop(victim)
        pool.start(victim)
        wait_for(
            lambda: pool.get(victim, "/readyz").body.get("state") == "draining", 20, "it drains on"
        )
        assert pool.checkout(victim).code == "draining"
        assert is_drained(pool, victim, other)
        shown = pool.licraft("server", "list", at=other)
        assert "draining" in shown.stdout
        trouble = pool.licraft("status", at=other)
        assert f"server {victim} is being drained" in trouble.stdout

        back = pool.licraft("server", "undrain", victim, at=victim)
        assert (back.returncode, back.stdout) == (0, f"{victim} is up\n")
        pool.wait_ready(victim)
        seats[other].pop().checkin()
        pool.grant(victim, wait=10)
        assert all_valid(seats)
        assert pool.unbalanced() == []


@pytest.mark.gate
@pytest.mark.parametrize("how", ["stop", "kill"])
def test_rolling_restart_keeps_every_seat_valid(make_pool, how):
    pool = make_pool({"cad": SEATS}, lease_s=SHORT_LEASE_S)
    with holders(pool, SEATS // 3) as seats:
        for name in pool.names:
            if how == "stop":
                pool.stop(name)
            else:
                done = pool.licraft("server", "drain", name, "--timeout", "60", at=name)
                assert done.returncode == 0, done.stderr
                pool.kill(name)
            pool.start(name)
            if how == "kill":
                pool.licraft("server", "undrain", name, at=pool.names[pool.names.index(name) - 1])
            pool.wait_ready(name)
            assert all_valid(seats)
        held = sum(len(each) for each in seats.values())
        wait_for(lambda: pool.feature("alpha")["in_use"] == held, 20, "every seat is in a ledger")
        assert pool.unbalanced() == []


@pytest.mark.gate
def test_a_drained_server_is_ready_only_while_the_others_have_failed(make_pool):
    pool = make_pool({"cad": SEATS}, lease_s=SHORT_LEASE_S)
    *drained, last = pool.names

    def wait_for_status(status):
        def has_status():
            replies = [pool.get(name, "/readyz") for name in drained]
            found = {(each.status, each.body["ready"], each.body["state"]) for each in replies}
            return found == {(status, False, "draining")}

        wait_for(has_status, 30, f"the drained servers respond with {status}")

    for name in drained:
        assert pool.licraft("server", "drain", name, at=last).returncode == 0
    wait_for_status(503)
    pool.kill(last)
    wait_for_status(200)
    pool.start(last)
    wait_for_status(503)
    wait_for(lambda: pool.get(last, "/readyz").status == 200, 30, "it is back")
    refused = pool.licraft("server", "drain", last, "--no-wait", at=last)
    assert (refused.returncode, pool.state_of(last, by=last)) == (1, "up")
    assert "all new checkouts are denied" in refused.stderr
    pool.licraft("server", "drain", last, "--no-wait", "--yes", at=last)
    for name in pool.names:
        wait_for(lambda by=name: pool.state_of(last, by=by) == "draining", 30, "all are drained")
    wait_for(lambda: not pool.get(last, "/readyz").body["ready"], 30, "it stops granting")
    assert {pool.get(name, "/readyz").status for name in pool.names} == {503}
