"""The dependencies shared by all server components."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from licraft.core.command_outcomes import DenialCode
from licraft.core.pool.state import PoolState
from licraft.replication.engine import Engine, EngineStatus
from licraft.schema.problems import Problem
from licraft.server.config import ReloadableConfig, ServerConfig
from licraft.server.consensus.background_tasks import BackgroundTasks
from licraft.server.consensus.proposer import Proposer
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.consensus.rpc import PeerRpc
from licraft.util.clock import Clock


@dataclass(frozen=True, slots=True)
class ServerContext:
    """The dependencies that all components of one license server share.

    These are the configuration, the clock, the replicated state, the Raft engine and the command
    proposer.
    """

    config: ServerConfig
    clock: Clock
    replicated: ReplicatedState
    engine: Engine
    proposer: Proposer
    peers: PeerRpc
    tasks: BackgroundTasks = field(default_factory=BackgroundTasks)
    reloadable: ReloadableConfig = field(default_factory=ReloadableConfig)
    _waits: dict[asyncio.Future[None], Callable[[], bool]] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """The name of this server."""
        return self.config.server

    @property
    def state(self) -> PoolState:
        """The replicated state. Callers must not modify it."""
        return self.replicated.state

    def now(self) -> float:
        """Return the time on this server's monotonic clock, in seconds."""
        return self.clock.now()

    def raft_status(self) -> EngineStatus:
        """Return the Raft engine's status, including the current leader and the connected peers."""
        return self.engine.status()

    def list_started_peers(self) -> list[str]:
        """Return the connected peers that have entered service at least once, sorted by name."""
        servers = self.state.servers
        connected = self.raft_status().connected & servers.keys()
        return sorted(name for name in connected if servers[name].starts)

    def check_pool_formed(self) -> Problem | None:
        """Return an error while the state is still empty, so that nothing is judged against it."""
        if self.state.is_formed:
            return None
        detail = f"{self.name} has not joined its pool yet: check that the other servers run"
        return Problem(503, DenialCode.NO_QUORUM, detail, retry_after=1.0)

    async def wait_until(self, condition: Callable[[], bool], within_s: float) -> bool:
        """Wait until a condition on the replicated state or Raft status holds. Return False on
        timeout.
        """
        if condition():
            return True
        fulfilled: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waits[fulfilled] = condition
        try:
            await asyncio.wait([fulfilled], timeout=within_s)
            return fulfilled.done()
        finally:
            del self._waits[fulfilled]

    def recheck_wait_conditions(self) -> None:
        """Wake the `wait_until` callers whose condition now holds. Call after each log entry and
        election.
        """
        for fulfilled, condition in self._waits.items():
            if not fulfilled.done() and condition():
                fulfilled.set_result(None)
