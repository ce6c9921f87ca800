"""Distribution, allocations and borrowing on real servers: claims B7 to B12, B21 to B26, B32.

Every change is sent to a follower. Changes sent while there is no leader are tested in
`test_pool_elections`.
"""

import json
from typing import Any

import pytest
from support.real.processes import ServerPool, ServerResponse, wait_for

from licraft.client import Client
from licraft.errors import Denied, UnknownFeature

pytest_plugins = ["support.real.pool_fixtures"]

CAD = "/v1/features/cad"
EVEN = {"alpha": 34, "beta": 33, "gamma": 33}


def distribute(
    pool: ServerPool, at: str, distribution: Any, feature: str = "cad"
) -> ServerResponse:
    body = {"distribution": distribution}
    return pool.ask(at, "PUT", f"/v1/features/{feature}/distribution", body)


def add_allocations(pool: ServerPool, at: str, count: int, to: str | None = None) -> ServerResponse:
    return pool.ask(at, "POST", f"{CAD}/allocations", {"count": count, "to": to})


def successful_body(answer: ServerResponse) -> Any:
    assert answer.status == 200, answer
    return answer.body


def wait_for_allocation(pool: ServerPool, seats: dict[str, int], names: tuple[str, ...] = ()):
    """Wait until the named servers (default: all) report the allocation `seats`."""

    def seen() -> bool:
        return all(pool.allocated(name) == seats for name in names or pool.names)

    wait_for(seen, 20, f"all see cad at {seats}")


def assert_applied(pool: ServerPool, index: int, names: tuple[str, ...] = ()):
    """Check read-your-writes: each server responds with state that is at least as new as
    `index`.
    """
    for name in names or pool.names:
        answer = pool.ask(name, "GET", f"{CAD}?index={index}")
        assert answer.status == 200, answer
        assert answer["index"] >= index


# -- B7, B8, B21, B22, B32: distribution criteria -------------------------------------------


def test_b7_a_change_of_distribution_at_any_server_is_everywhere(make_pool):
    pool = make_pool({"cad": 100})
    assert pool.allocated("alpha") == EVEN
    first, second = pool.followers()
    shown = successful_body(distribute(pool, first, "alpha:10^beta:20^gamma:60"))
    assert shown["servers"]["gamma"]["target"] == 60
    wait_for_allocation(pool, {"alpha": 10, "beta": 20, "gamma": 60})
    assert pool.feature(second)["free"] == 10
    # B32: zero or more for each server, by a map as well.
    shown = successful_body(distribute(pool, second, {"alpha": 0, "beta": 100}))
    wait_for_allocation(pool, {"alpha": 0, "beta": 100, "gamma": 0})
    assert_applied(pool, shown["index"])
    assert {n: pool.feature(n)["to_give"] for n in pool.names} == dict.fromkeys(pool.names, 0)


# -- B9, B10, B23, B24: allocations -----------------------------------------------------------


def test_b9_allocations_are_added_and_retired_at_any_server(make_pool):
    pool = make_pool({"cad": 100})
    first, second = pool.followers()
    refused = add_allocations(pool, first, 1)
    assert (refused.status, refused.code) == (409, "exceeds_entitlement")
    assert (refused["entitled"], refused["deployed"]) == (100, 100)
    assert "0 can be added" in refused["detail"]
    successful_body(add_allocations(pool, first, -10, "beta"))
    wait_for_allocation(pool, EVEN | {"beta": 23})
    shown = successful_body(add_allocations(pool, second, -7))
    assert_applied(pool, shown["index"])
    wait_for(lambda: pool.feature(first)["over"] == 0, 20, "seven seats retired")
    # Every server could give up the seats at once, but no more than requested are retired.
    assert (pool.feature(first)["deployed"], pool.feature(first)["free"]) == (83, 0)
    shown = successful_body(add_allocations(pool, first, 17, "gamma"))
    assert_applied(pool, shown["index"])
    seen = pool.feature(second)
    assert (seen["deployed"], seen["entitled"]) == (100, 100)
    parts = [part["allocated"] for part in seen["servers"].values()]
    assert seen["free"] + sum(parts) == 100


# -- Validation, the client and the command line ----------------------------------------------


@pytest.mark.parametrize(
    ("path", "method", "body", "field"),
    [
        ("distribution", "PUT", {}, "distribution"),
        ("distribution", "PUT", {"distribution": 7}, "distribution"),
        ("distribution", "PUT", {"distribution": {"alpha": -1}}, "distribution"),
        ("distribution", "PUT", {"distribution": "alpha:1^alpha:2"}, "distribution"),
        ("distribution", "PUT", {"distribution": "x" * 2000}, "distribution"),
        ("allocations", "POST", {"count": 0}, "count"),
        ("allocations", "POST", {"count": 1.5}, "count"),
        ("allocations", "POST", {"count": 10**12}, "count"),
        ("allocations", "POST", {"count": 1, "to": "../beta"}, "to"),
        ("borrowing", "PUT", {"threshold": 0}, "threshold"),
        ("borrowing", "PUT", {"threshold": 1.1}, "threshold"),
        ("borrowing", "PUT", {"floor": -1}, "floor"),
        ("borrowing", "PUT", {"flor": 1}, "flor"),
    ],
)
def test_malformed_request_is_rejected_and_names_the_field(calm, path, method, body, field):
    answer = calm.ask("gamma", method, f"{CAD}/{path}", body)
    assert (answer.status, answer.code) == (400, "invalid_request")
    assert field in json.dumps(answer.body)


def test_the_client_module_changes_criteria(make_pool):
    pool = make_pool({"cad": 10})
    first, _ = pool.followers()
    with Client([pool.urls[first]], token=pool.admin) as client:
        assert client.distribute("cad", {"beta": 10}).servers["beta"].target == 10
        assert client.add_allocations("cad", -2).entitled == 10
        shown = client.set_borrowing("cad", "beta", floor=2, enabled=False)
        assert (shown.servers["beta"].floor, shown.servers["beta"].borrowing) == (2, False)
        shown = client.set_borrowing("cad", "beta", floor=None, enabled=None)
        assert (shown.servers["beta"].floor, shown.servers["beta"].borrowing) == (None, True)
        assert client.distribute("cad", None).servers["beta"].target is None
        with pytest.raises(Denied, match="10") as denied:
            client.distribute("cad", "alpha:11")
        assert denied.value.code == "exceeds_entitlement"
        with pytest.raises(UnknownFeature):
            client.add_allocations("nope", 1)


def test_the_command_line_changes_criteria_and_shows_them(make_pool):
    pool = make_pool({"cad": 10})
    first, second = pool.followers()
    token = pool.grant(first, count=3)["token"]
    # Seats that it borrowed during the move would stay there.
    still = pool.licraft("seats", "borrowing", "cad", "--at", first, "--off", at=first)
    assert still.returncode == 0, still.stderr

    set_ = pool.licraft("seats", "distribute", "cad", f"{second}:10", at=first)
    assert set_.returncode == 0, set_.stderr
    assert set_.stdout.startswith("cad: ")
    assert len(set_.stdout.splitlines()) == 1
    wait_for(lambda: pool.allocated(first)[second] == 7, 20, "what is unused has moved")
    # A server learns another's seats in use from that server's next lease renewal.
    wait_for(lambda: pool.feature(second)["servers"][first]["in_use"] == 3, 20, "it is known")
    shown = pool.licraft("seats", "show", "cad", at=second, token=pool.client)
    assert "3 seats are in use and move when they are checked in" in shown.stdout
    assert all(word in shown.stdout for word in ("TARGET", "TO GIVE", *pool.names))
    pool.checkin(first, token)
    wait_for(lambda: pool.allocated(second)[second] == 10, 20, "all has moved")
    shown = pool.licraft("seats", "show", "cad", at=second)
    assert "done: every server has the seats that it should have" in shown.stdout

    refused = pool.licraft("seats", "distribute", "cad", "alpha:11", at=first)
    assert refused.returncode == 1
    assert "alpha:11 is 11 seats, but only 10 can be distributed" in refused.stderr
    assert pool.licraft("seats", "distribute", "cad", "alpha", at=first).returncode == 2
    assert pool.licraft("seats", "distribute", "cad", "none", at=first).returncode == 0

    retired = pool.licraft("seats", "retire", "cad", "4", "--at", second, at=first)
    assert retired.returncode == 0, retired.stderr
    wait_for(lambda: pool.feature(first)["deployed"] == 6, 20, "four seats have retired")
    added = pool.licraft("seats", "add", "cad", "4", at=second)
    assert added.stdout == "cad: 10 of 10 licensed seats are in service\n"
    assert pool.licraft("seats", "add", "cad", "1", at=second).returncode == 1

    limits = ("--threshold", "0.7", "--floor", "2", "--off")
    bounded = pool.licraft("seats", "borrowing", "cad", "--at", first, *limits, at=second)
    assert bounded.stdout == f"cad: borrowing off at {first}, threshold 0.7, floor 2\n"
    back = ("--threshold", "default", "--floor", "default", "--on", "--json")
    bounded = pool.licraft("seats", "borrowing", "cad", "--at", first, *back, at=second)
    part = json.loads(bounded.stdout)["servers"][first]
    assert (part["threshold"], part["floor"], part["borrowing"]) == (0.8, None, True)
    assert pool.licraft("seats", "borrowing", "cad", at=first).returncode == 2
    done_without = pool.licraft("seats", "borrowing", "cad", "--on", at=first, token=pool.client)
    assert done_without.returncode == 5
