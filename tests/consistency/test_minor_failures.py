"""The soak tolerates a pool that is late or unfair, but not one that also does something worse."""

import asyncio
from math import inf

import pytest

from consistency import vocabulary as v
from consistency.generator import Configuration
from consistency.run import Run, find_failure, is_minor
from licraft.core.seats.quota import QuotaState
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.quota_waiters import QuotaWaiterRegistry

pytestmark = pytest.mark.gate

ANN = v.Client("ann", "ws1")


def take(at, id, **more):
    return v.Checkout(at, id, ANN, {"cad": 1}, **more)


def fail(servers, *operations):
    return find_failure(Run(Configuration(0, servers, operations, ends_empty=False)))


@pytest.mark.parametrize(("delay_s", "is_tolerated"), [(40, True), (inf, False)])
def test_a_late_grant_is_minor_but_a_missing_one_is_not(monkeypatch, delay_s, is_tolerated):
    check_in, serve_queue = GrantManager.checkin, GrantManager.serve_queue

    def pause_the_queue(self, *arguments):
        self.resumes_s = asyncio.get_running_loop().time() + delay_s
        return check_in(self, *arguments)

    def serve_unless_paused(self, queue):
        if asyncio.get_running_loop().time() >= vars(self).get("resumes_s", 0):
            serve_queue(self, queue)

    monkeypatch.setattr(GrantManager, "checkin", pause_the_queue)
    monkeypatch.setattr(GrantManager, "serve_queue", serve_unless_paused)
    license = v.InstallLicense(0, (v.Code("a", "cad", 1),))
    failure = fail(1, license, take(0, "r1"), take(0, "r2", waits=True), v.Checkin(0, "r1"))
    assert failure.kind == "left waiting for no reason"
    assert is_minor(failure) == is_tolerated


@pytest.mark.parametrize("exceeds_later", [False, True])
def test_a_wrong_order_is_minor_unless_it_hides_a_later_excess(monkeypatch, exceeds_later):
    monkeypatch.setattr(QuotaWaiterRegistry, "seats_ahead", lambda *_, **__: 0)
    if exceeds_later:
        monkeypatch.setattr(QuotaState, "count_newer_version_seats", lambda *_: 0)
    versions = v.Code("b", "sim", 3, version=1), v.Code("c", "sim", 1, version=2)
    failure = fail(
        3,
        v.InstallLicense(0, (v.Code("a", "cad", 6), *versions)),
        v.InstallPolicy(0, (v.Rule("limit", "cad", each=1),)),
        take(0, "r1"),
        *(take(at, id, waits=True) for at, id in ((2, "r2"), (1, "r3"), (0, "r4"))),
        v.Checkin(0, "r1"),
        *(v.Checkout(0, id, ANN, {"sim": 1}, version=2) for id in ("r5", "r6")),
    )
    assert failure.kind == "served out of turn"
    assert is_minor(failure) != exceeds_later
