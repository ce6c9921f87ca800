"""The working day and the leak check notice what they are meant to notice."""

from collections import Counter

import msgspec
import pytest

from benchmarks.new_users import Sample, find_leaks
from benchmarks.support.observers import Observations
from benchmarks.support.seat_holders import HolderReport, TimedCheckout
from benchmarks.working_day import plan_demand, summarize_day

pytestmark = pytest.mark.gate


def _report(*checkouts, **fields):
    empty = {field.name: field.type() for field in msgspec.structs.fields(HolderReport)}
    return HolderReport(**empty | {"checkouts": list(checkouts)} | fields)


def _summarize(*checkouts, others_lost=0, **fields):
    at_pool = _report(*checkouts, **{"last_takeover_s": 20.0, "last_move_s": 48.0} | fields)
    return summarize_day(100, 1.0, 100, others_lost, at_pool, _report())


def _checkout(at_s, took_ms=3.0, problem=""):
    return TimedCheckout("cad", at_s, took_ms, 1.0, problem)


def test_only_checkouts_that_overlap_the_failover_are_set_apart():
    day = _summarize(
        _checkout(-5, 4), _checkout(-0.1, 500), _checkout(19, 900), _checkout(21, took_ms=6)
    )
    found = {kind: (ms.count, ms.worst) for kind, ms in day.latencies_ms.items()}
    assert (found["all"], found["during the failover"]) == ((2, 6), (2, 900))
    assert day.violations == []


def test_a_request_may_fail_only_during_the_failover():
    assert _summarize(_checkout(1, problem="checkout 503 no_quorum")).violations == []
    assert _summarize(_checkout(30, problem="checkout 503 no_quorum")).violations


@pytest.mark.parametrize(
    "fault",
    [{"lost": {"expired": 1}}, {"others_lost": 1}, {"bad_proofs": 1}, {"last_takeover_s": 0}],
)
def test_a_lost_seat_a_bad_proof_and_a_harmless_kill_are_violations(fault):
    assert len(_summarize(**fault).violations) == 1


def test_an_observer_that_never_got_a_response_is_a_problem():
    assert "no response to /metrics" in Observations().find_problems()


@pytest.mark.parametrize("hundreds", [1, 5])
def test_pools_of_all_sizes_have_the_same_mix_of_users(hundreds):
    demand = plan_demand(100 * hundreds, 300, 370, ["a", "b", "c"], "site")
    users = Counter(feature for feature, _ in {(app.feature, app.user) for app in demand.at_pool})
    percent = {"cad": 90, "viewer": 15, "sim": 20, "solve": 15, "mesh": 5}
    assert users == {feature: share * hundreds for feature, share in percent.items()}
    assert (len(demand.at_site), len(demand.offline)) == (10 * hundreds, hundreds)


@pytest.mark.parametrize(
    ("memory", "state", "leaks"),
    [
        (lambda n: 1e8 + min(n, 750_000) * 100, lambda n: 5000, 0),
        (lambda n: 1e8 + n * 50, lambda n: 5000, 1),
        (lambda n: 1e8, lambda n: n, 1),
    ],
    ids=["a cache fills", "memory grows", "state grows"],
)
def test_the_leak_check_tells_a_cache_from_a_leak(memory, state, leaks):
    counts = range(50_000, 1_000_001, 50_000)
    assert len(find_leaks([Sample(n, {"a": memory(n)}, state(n)) for n in counts])) == leaks
