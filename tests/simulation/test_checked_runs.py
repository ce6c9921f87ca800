"""The simulation's checkers detect real violations in whole runs, and raise no false alarms."""

import asyncio
from collections.abc import Sequence
from unittest.mock import patch

import pytest
from support.runner.mutants import Mutant, assert_killed
from support.virtual.scenario_helpers import must_checkout

from licraft.core.licenses.license import pack_license
from licraft.core.log.commands import Audited, InstallLicense
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.licensing.license_file import parse_license_file
from licraft.schema.checkouts import HeartbeatResult
from licraft.server.checkout.failover import FailoverHandler
from licraft.testing import InProcessPool, run_virtual
from simulation.checkers import Checker
from simulation.holders import Holders
from simulation.mutants.mutations import MOVES
from simulation.run import plan, run_plan

pytestmark = pytest.mark.gate

SEATS = 4

_grow = FeatureSeats.deploy_missing_seats


def grow_too_far(self: FeatureSeats, servers: Sequence[str]) -> int:
    with patch.object(
        FeatureSeats, "desired_seats_in_service", self.entitled + (self.entitled == 9)
    ):
        return _grow(self, servers)


GROWS_TOO_FAR = Mutant(
    "deploys one seat too many",
    {(FeatureSeats, "deploy_missing_seats"): grow_too_far},
    killed_by="10 of cad deployed",
)
LOSES_SEATS = Mutant(
    "rejects the heartbeats for other servers' checkouts",
    {
        (FailoverHandler, "heartbeat"): lambda self, fields, heartbeat, confirm: HeartbeatResult(
            "", "lost"
        )
    },
    killed_by="were lost though all faults were mended",
)
RECOVERS_LATE = Mutant(
    "recovers an hour late",
    {
        ("licraft.server.consensus.server_lease", "ledger_recovery_end"): (
            lambda renewed_s, ttl_s, drift: renewed_s + 3600.0
        )
    },
    killed_by="not all servers serve again",
)
MUTANTS = [GROWS_TOO_FAR, LOSES_SEATS, RECOVERS_LATE]


def test_seats_that_an_earlier_license_of_the_same_entry_deployed_may_stay():
    run_virtual(_licenses_in_one_entry((1, 8), (2, 1)))


@pytest.mark.parametrize(
    "licenses",
    [
        pytest.param([(1, 9)], id="by the license in force"),
        pytest.param([(1, 9), (2, 1)], id="by an earlier one of the same entry"),
        pytest.param([(2, 9), (1, 20)], id="by one of the same entry that was refused"),
    ],
)
@pytest.mark.mutant
def test_a_mutant_that_deploys_too_many_seats_is_killed(licenses):
    assert_killed(GROWS_TOO_FAR, lambda: run_virtual(_licenses_in_one_entry(*licenses)))


@pytest.mark.mutant
def test_a_mutant_that_loses_seats_without_any_fault_is_killed():
    chosen = plan(1, servers=3, clients=9, calm_s=1e9, wanders=1.0, hedges=0.0, duration_s=10.0)
    assert_killed(LOSES_SEATS, lambda: run_plan(chosen))


def test_client_that_never_contacts_its_own_server_may_lose_its_seat():
    """Its server has lost its ledger, and the client tries only the others until the seat
    expires.
    """
    faults = {"faults": ("crash", "restart"), "records": ("removed",)}
    strays = {"wanders": 1.0, "hedges": 0.0}
    run_plan(plan(16, **{**MOVES, **faults, **strays, "calm_s": 4.0, "duration_s": 20.0}))


@pytest.mark.mutant
def test_a_mutant_that_does_not_serve_again_is_killed():
    chosen = plan(
        1, servers=3, clients=5, calm_s=5.0, faults=("crash",), records=("torn",), duration_s=20.0
    )
    assert_killed(RECOVERS_LATE, lambda: run_plan(chosen))


async def _licenses_in_one_entry(*licenses: tuple[int, int]):
    """Install licenses, each (newer by, seats), at once. Raise what the checker has found."""
    async with InProcessPool(3, threshold=1.0) as pool:
        checker = Checker(pool, Holders())
        await pool.install({"cad": SEATS})
        pool.log.on_applied = checker.applied
        await pool.install({"cad": SEATS})
        await must_checkout(pool, "beta", 2)
        server = pool.server("alpha")
        now = pool.sequence + 1
        texts = [
            pool.license_text({"cad": seats}, sequence=now + by)
            for by, seats in ((0, SEATS), *licenses)
        ]
        files = [pack_license(parse_license_file(text, [pool.key.public])) for text in texts]
        # A server proposes one license after the other, but an entry may bring several. While
        # the first one is proposed the others wait, and then they are one entry.
        before = pool.log.index
        await asyncio.gather(
            *(
                server.proposer.submit(Audited("ann", "10.0.0.7", InstallLicense(file)))
                for file in files
            )
        )
        entries = [pool.log.entry(index) for index in range(before + 1, pool.log.index + 1)]
        counts = [entry.count(b"InstallLicense") for entry in entries if entry is not None]
        assert sum(counts) == 1 + len(licenses)
        assert max(counts) >= len(licenses)
        assert server.state.license.sequence == now + max(by for by, _ in licenses)
        if checker.fault is not None:
            raise checker.fault
