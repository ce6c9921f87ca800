"""A simulated administrator who keeps changing the pool through random servers.

Each request has a unique requester name, which identifies it in the audit log and to the checker.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable

from licraft.schema.features import AllocationsRequest, BorrowingRequest, DistributionRequest
from licraft.schema.problems import Problem
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.server.license_server import LicenseServer
from licraft.testing.pool import InProcessPool
from simulation.checkers.acknowledged import AdminOutcome
from simulation.randomness import waiting_s
from simulation.trace import Trace

PATIENCE_S = 12.0
NOT_DONE = ("no_quorum", "overloaded", "draining", "exceeds_entitlement", "invalid_request")


class Administrator:
    """Sends administrative requests, and reports the outcome of each to the callback `told`."""

    def __init__(
        self,
        pool: InProcessPool,
        features: list[str],
        rng: random.Random,
        trace: Trace,
        told: Callable[[str, AdminOutcome], None],
    ):
        self.done: Counter[str] = Counter()
        self._pool = pool
        self._features = features
        self._random = rng
        self._trace = trace
        self._told = told
        self._number = 0

    async def work(self, pause_s: float):
        """Send requests forever, some of them concurrently."""
        loop = asyncio.get_running_loop()
        pending: set[asyncio.Task[None]] = set()
        try:
            while True:
                await asyncio.sleep(waiting_s(self._random, pause_s))
                task = loop.create_task(self._order())
                pending.add(task)
                task.add_done_callback(pending.discard)
        finally:
            for task in pending:
                task.cancel()

    async def lift(self):
        """Keep removing all borrowing floors, which would make some seats unobtainable."""
        while True:
            able = [n for n in self._pool.running if self._pool.server(n).may_grant()]
            for at in able[:1]:
                for name, bound in self._bounds(at):
                    wish = BorrowingRequest(server=name, floor=None)
                    await self._pool.server(at).admin.change_handlers.set_borrowing_limits(
                        bound, wish
                    )
            await asyncio.sleep(1.0)

    def _bounds(self, at: str) -> list[tuple[str, str]]:
        """Return each (server, feature) that has a floor, according to the server `at`."""
        features = self._pool.server(at).state.table.features
        return [
            (name, feature)
            for feature, pool in features.items()
            for name, limits in pool.limits.items()
            if name and limits.floor
        ]

    async def _order(self):
        able = [n for n in self._pool.running if not self._pool.engine(n).paused]
        if not able:
            return
        self._number += 1
        who, at = f"order {self._number}", self._random.choice(able)
        REQUESTER.set(AdminRequester(who, "10.0.0.9"))
        server = self._pool.server(at)
        kind = self._random.choice(("distribute", "add", "bound"))
        try:
            async with asyncio.timeout(PATIENCE_S):
                answer = await self._send_request(kind, server)
        except TimeoutError:
            answer = Problem(503, "outcome_unknown", "no answer")
        if self._pool.log.engines.get(at) is None or self._pool.server(at) is not server:
            answer = Problem(503, "outcome_unknown", "it is gone")
        told, code = outcome_of(answer), answer.code if isinstance(answer, Problem) else ""
        self.done[f"order {told.value}"] += 1
        self._trace.tell(who, f"{kind} at {at}: {told.value} {code}".rstrip())
        self._told(who, told)

    async def _send_request(self, kind: str, server: LicenseServer) -> object:
        rng, feature = self._random, self._random.choice(self._features)
        if kind == "add":
            count = rng.choice((-3, -2, -1, 1, 2, 3))
            return await server.admin.change_handlers.add_or_retire_seats(
                feature, AllocationsRequest(count)
            )
        if kind == "bound":
            name = rng.choice(self._pool.names)
            bounds = BorrowingRequest(server=name, floor=rng.randint(0, 2), cap=None)
            return await server.admin.change_handlers.set_borrowing_limits(feature, bounds)
        pool = server.state.table.features.get(feature)
        seats = pool.deployed if pool is not None else 0
        shares: dict[str, int] = {}
        for name in self._pool.names:
            shares[name] = rng.randint(0, seats)
            seats -= shares[name]
        return await server.admin.change_handlers.set_distribution(
            feature, DistributionRequest(rng.choice((shares, {})))
        )


def outcome_of(answer: object) -> AdminOutcome:
    """Classify the response to an administrative request."""
    if not isinstance(answer, Problem):
        return AdminOutcome.DONE
    return AdminOutcome.NOT_DONE if answer.code in NOT_DONE else AdminOutcome.UNKNOWN
