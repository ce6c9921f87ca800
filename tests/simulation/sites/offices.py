"""An office: the servers of one pool, and the network on which its clients reach them."""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Any

from consistency import wire
from consistency.vocabulary import START_HOUR, VENDOR
from msgspec.structs import replace

from licraft.core.pool.state import PoolState
from licraft.schema.checkouts import CheckoutRequest, HeartbeatRequest
from licraft.schema.offline import OfflineRequest
from licraft.schema.pool import SavedPool
from licraft.schema.sites import SiteFile
from licraft.server.consensus.pool_key import extract_key_seed
from licraft.server.license_server import LicenseServer
from licraft.testing.clock import WALL_S
from licraft.testing.pool import NAMES, InProcessPool
from simulation.injection.network import Network
from simulation.plan import clock_rate
from simulation.sites.licenses import Need
from simulation.sites.plan import Plan

_CLOCK_ERRORS_S = (0.0, 0.0, 3600.0, -3600.0, 86_400.0, -86_400.0)


@dataclass(frozen=True)
class Backup:
    """What `licraft pool save` keeps of a pool, and the true time at which it was taken."""

    saved: SavedPool
    license_text: str
    secret: str
    taken_s: float


class Disturbances:
    """Records when faults were last active somewhere."""

    def __init__(self):
        self._active, self._ended_s = 0, -inf
        self._now = asyncio.get_running_loop().time

    @contextmanager
    def during(self) -> Iterator[None]:
        """Wrap a fault."""
        self._active += 1
        try:
            yield
        finally:
            self._active, self._ended_s = self._active - 1, self._now()

    def any_since(self, time_s: float) -> bool:
        return bool(self._active) or self._ended_s >= time_s


class OfficePool(InProcessPool):
    """A pool that may start late in a run, and tells its office about each server process."""

    office: Office

    def start(self, name: str, *, reboot: bool = False, replayed: int = 0):
        if name not in self.office.started:
            self.office.started.add(name)
            self.clocks[name].set_wall(WALL_S + self.now() + self.office.clock_error_s)
        server = super().start(name, reboot=reboot, replayed=replayed)
        self.office.on_server_start(server)
        return server

    async def until(self, condition: Callable[[], bool], what: str = "", within_s: float = 60.0):
        """Allow for the slow ticks of some plans."""
        await super().until(condition, what, max(within_s, self.ttl_s))

    def end_elections(self):
        """Stop the scripted log's timer, which would go on costing CPU time."""
        if self._log_task is not None:
            self._log_task.cancel()


class OfficeNetwork(Network):
    """Adds to each request the version, edition or proof that its client needs."""

    def __init__(self, pool: InProcessPool, rng: random.Random, tally: Counter[str]):
        super().__init__(pool, rng)
        self._tally = tally
        self.needs: dict[str, Need | None] = {}

    async def call(self, server: str, call: str, request: Any, timeout_s: float) -> Any:
        body = request[0] if isinstance(request, tuple) else request
        if isinstance(body, CheckoutRequest | OfflineRequest):
            self._tally["requests for seats"] += 1
            need = self.needs.get(body.client.id)
            if need is not None and need.feature == body.feature:
                request = replace(body, **need.request_fields())
            if need is not None and isinstance(body, CheckoutRequest):
                request = replace(request, nonce=need.nonce)
        elif isinstance(body, HeartbeatRequest) and (need := self.needs.get(body.client)):
            request = replace(body, nonce=need.nonce)
        return await super().call(server, call, request, timeout_s)


class Office:
    """The parent or a site. Its pool is replaced when it is restored or rebuilt."""

    pool: OfficePool
    network: OfficeNetwork

    def __init__(self, name: str, size: int, plan: Plan, rng: random.Random, tally: Counter[str]):
        self.name, self.servers = name, NAMES[:size]
        self._plan, self._random, self._tally = plan, rng, tally
        self.clock_error_s = rng.choice(_CLOCK_ERRORS_S)
        if "expiry" in plan.traits:  # Midnight is in the middle of the run.
            left_s = plan.timing.duration_s * rng.uniform(0.47, 0.53)
            self.clock_error_s = (24 - START_HOUR) * 3600 - left_s
        self.faults, self.link_faults = Disturbances(), Disturbances()
        self.pools: list[OfficePool] = []
        """All the pools that it has had. Their tasks must not be garbage-collected."""
        self.state = PoolState()
        """The newest state that any of its servers has had."""
        self.started: set[str] = set()
        self.busy: set[str] = set()
        """The servers that a fault has stopped or paused, or that none may touch now."""
        self.backups: list[Backup] = []
        self.site_file: SiteFile | None = None
        self.on_server_start: Callable[[LicenseServer], None] = lambda server: None

    async def start_pool(self, secret: str = ""):
        """Start new servers with empty disks."""
        plan, rng, timing = self._plan, self._random, self._plan.timing
        pool = OfficePool(
            self.servers,
            lease_s=timing.lease_s,
            ttl_s=timing.ttl_s,
            tick_s=timing.tick_s,
            drift=plan.drift,
            # PySyncObj reads one clock for the whole process, so all pools must share its rate.
            rates={} if plan.raft else {name: clock_rate(rng, plan.drift) for name in self.servers},
            seed=rng.randrange(10**9),
            data_dir=self._make_directory(),
            key=wire.signing_key(VENDOR),
            expiry_grace_s=7 * 86_400,
            strangers=() if self.name == "parent" else self.servers,
            raft=plan.raft,
            wall_believed_after_s=0.0
            if plan.trust_clocks
            else max(4 * 3600.0, 1.3 * timing.duration_s),
            secret=secret,
        )
        pool.office, self.started = self, set()
        self.pools.append(pool)
        await pool.__aenter__()
        if len(self.pools) == 1:
            self.network = OfficeNetwork(pool, rng, self._tally)
        self.pool = self.network.pool = pool
        self.state = pool.server(pool.leader).state

    def _make_directory(self) -> Path:
        # Paths are relative, because servers send some to their peers.
        directory = Path(f"{self.name}.{len(list(Path().iterdir()))}")
        directory.mkdir()
        return directory

    def destroy_pool(self):
        """Kill all servers for good."""
        for name in self.pool.running:
            self.pool.crash(name)
        self.pool.end_elections()

    def is_connected_since(self, time_s: float) -> bool:
        """Return whether no fault has affected the pool or its link since a time."""
        return not (self.faults.any_since(time_s) or self.link_faults.any_since(time_s))

    def find_leader(self) -> LicenseServer | None:
        """Return the leader, if there is one that can commit."""
        try:
            return self.pool.server(self.pool.leader)
        except LookupError:
            return None

    async def back_up(self):
        """Take a backup, unless the pool has no leader or no license."""
        server, taken_s = self.find_leader(), asyncio.get_running_loop().time()
        if server is not None and server.may_grant() and server.state.license.sequence:
            text, secret = server.state.license.text, extract_key_seed(server.state.secret).hex()
            saved = await server.admin.backups.create_backup()
            self.backups.append(Backup(saved, text, secret, taken_s))
