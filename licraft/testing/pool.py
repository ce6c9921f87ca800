"""A pool of real license servers that runs in one process, in virtual time.

The servers run the production code, each with its own data directory. Only the replication engine
and the clocks are replaced, so that a test controls which faults occur and when.
"""

import asyncio
import os
import random
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import asdict, replace
from datetime import date
from pathlib import Path
from types import TracebackType
from typing import Any

from licraft.core.log.commands import Member
from licraft.core.seat_distribution import parse_distribution
from licraft.errors import LicraftError
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import VendorPrivateKey, generate
from licraft.licensing.license_file import write_license_file
from licraft.schema.checkouts import (
    Authorization,
    CheckinRequest,
    CheckoutRequest,
    CheckoutsAnswer,
    CheckoutsRequest,
    HeartbeatRequest,
    HeartbeatResult,
)
from licraft.schema.features import FeatureView
from licraft.schema.problems import Problem
from licraft.server.config import ServerConfig, UpdateSource
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.license_server import LicenseServer
from licraft.server.sites.uplink.parent_client import ParentError, ParentTransport
from licraft.system.ldap.messages import Directory
from licraft.system.notifications import NotificationChannel
from licraft.testing.clock import ManualClock
from licraft.testing.loop import VirtualLoop
from licraft.testing.price_codes import PriceCode
from licraft.testing.raft.simulated_log import SimulatedRaftEngine, SimulatedRaftLog
from licraft.testing.shared_log import ScriptedEngine, SharedLog

NAMES = ("alpha", "beta", "gamma", "delta", "epsilon", "zeta", "eta", "theta", "iota")
_INITIAL_BOOT_ID = "the first boot"
_TMPFS = Path("/dev/shm")  # An in-memory file system, where fsync is instant.


def scratch() -> tempfile.TemporaryDirectory[str]:
    """Return a temporary directory for a pool's files, on an in-memory file system if possible."""
    memory = _TMPFS if os.access(_TMPFS, os.W_OK) else None
    return tempfile.TemporaryDirectory(prefix="licraft-pool-", dir=memory)


class InProcessServer(LicenseServer):
    """A license server of an `InProcessPool`."""

    def feature(self, name: str) -> FeatureView | Problem:
        """Call the server's `GET /v1/features/{name}` handler directly, without HTTP."""
        return self.admin.views.get_feature(name)


class InProcessPool:
    """A pool of one to nine license servers for tests. Use it inside `run_virtual`.

    Virtual time skips ahead whenever all tasks are waiting, for example in `advance`.

    >>> from licraft.testing import InProcessPool, run_virtual
    >>> from licraft.wire import CheckoutRequest
    >>> async def program() -> int:
    ...     async with InProcessPool(3) as pool:
    ...         await pool.install({"cad": 30})
    ...         status, seat = await pool.checkout("beta", CheckoutRequest("cad", count=12))
    ...         pool.crash("beta")
    ...         await pool.advance(70)
    ...         assert status == 201
    ...         return pool.server("alpha").feature("cad").deployed
    >>> run_virtual(program())
    30
    """

    def __init__(
        self,
        servers: int | Sequence[str] = 3,
        *,
        lease_s: float = 3.0,
        ttl_s: float = 60.0,
        drift: float = 0.01,
        threshold: float | Mapping[str, float] = 0.8,
        tick_s: float = 0.05,
        rates: Mapping[str, float] | None = None,
        seed: int = 0,
        data_dir: Path | None = None,
        key: VendorPrivateKey | None = None,
        strangers: Collection[str] = (),
        leader_handback: bool = True,
        expiry_grace_s: float = 0.0,
        raft: bool = False,
        wall_believed_after_s: float = 4 * 3600.0,
        secret: str = "",
        channels: Sequence[NotificationChannel] = (),
        notify_after_s: float = 120.0,
        witnesses: Collection[str] = (),
        unstarted: Collection[str] = (),
    ) -> None:
        """Configure the pool. `servers` is either the number of servers or their names.

        `lease_s`, `ttl_s`, `drift`, `threshold` (one value, or one per server), `leader_handback`
        and `expiry_grace_s` are server settings. `tick_s` is the servers' timer period, and `rates`
        gives their clock rates. A vendor `key` is generated unless one is given; the servers in
        `strangers` do not trust that key. Without `data_dir`, the files are stored in a temporary
        directory.

        By default the log is a `SharedLog`, which the test fully controls. With `raft`, the pool
        runs PySyncObj over simulated connections and disks.

        The leader sends a notification through all `channels` for any alert that lasts
        `notify_after_s`.

        A wall-clock change (`clocks[NAME].set_wall`) affects license dates after it has persisted
        for `wall_believed_after_s`, or immediately if that is 0.

        Pools with the same `secret` (32 bytes in hexadecimal) have the same pool key.

        The servers in `witnesses` only vote. A change to that attribute applies at the next start.

        The servers in `unstarted`, a minority, are members that do not run until `start` is called.
        """
        count = servers if isinstance(servers, int) else len(servers)
        if not 1 <= count <= len(NAMES):
            raise ValueError(f"a pool has 1 to {len(NAMES)} servers, not {count}")
        self.names = NAMES[:servers] if isinstance(servers, int) else tuple(servers)
        self._unstarted = frozenset(unstarted)
        if not self._unstarted.issubset(self.names) or 2 * len(self._unstarted) >= count:
            raise ValueError(f"`unstarted` must name a minority of {', '.join(self.names)}")
        self.random = random.Random(seed)
        self._raft = raft
        self._channels = tuple(channels)
        self._notify_after_s = notify_after_s
        self.log: Any = None if raft else SharedLog(self.names, self.random)
        self.lease_s = lease_s
        self.ttl_s = ttl_s
        self.drift = drift
        self.tick_s = tick_s
        self.key = key or generate()
        self.sequence = 0
        self.witnesses = set(witnesses)
        self.directories: dict[str, Directory] = {}
        """The source of LDAP groups for each server that has one. Set it before they start."""
        self.parent_link: ParentTransport | None = None
        """How the servers reach their parent, if the pool is a site (see `SiteLink`)."""
        self.update_source: UpdateSource | None = None
        """How the servers fetch license updates, if they do. Set it before they start."""
        self._secret = secret
        self._strangers = frozenset(strangers)
        self._leader_handback = leader_handback
        self._expiry_grace_s = expiry_grace_s
        self._wall_believed_after_s = wall_believed_after_s
        self.clocks: dict[str, ManualClock] = {}
        self._thresholds = (
            dict.fromkeys(self.names, float(threshold))
            if isinstance(threshold, float | int)
            else {name: threshold.get(name, 0.8) for name in self.names}
        )
        self._rates = dict(rates or {})
        self._data_dir = data_dir
        self._temporary: tempfile.TemporaryDirectory[str] | None = None
        self._servers: dict[str, InProcessServer] = {}
        self._server_tasks: dict[str, asyncio.Task[None]] = {}
        self._boot_ids = dict.fromkeys(self.names, _INITIAL_BOOT_ID)
        self._generations: dict[str, int] = {}
        self._loop: VirtualLoop | None = None
        self._log_task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> InProcessPool:
        """Start all servers except the `unstarted` ones, and wait until each can grant seats."""
        loop = asyncio.get_running_loop()
        if not isinstance(loop, VirtualLoop):
            raise LicraftError("an InProcessPool runs in virtual time: use run_virtual(...)")
        self._loop = loop
        if self._data_dir is None:
            self._temporary = scratch()
            self._data_dir = Path(self._temporary.name)
        if self._raft:
            self.log = SimulatedRaftLog(self.names, self.random, self._rates)
        for name in self.names:
            self.clocks[name] = ManualClock(
                now_s=1_000.0 * (1 + len(self.clocks)),
                rate=self._rates.get(name, 1.0),
                source=self._loop.look,
            )
            if name not in self._unstarted:
                self.start(name)
        if not self._raft:
            self._log_task = self._loop.create_task(self._run_leader_election_loop())
            self._log_task.add_done_callback(_report_task_exception)
            self.log.elect(self.running[0])
        await self.until(self.serving, "all servers serve")
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        fault: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Kill all servers and delete any temporary files."""
        for name, server in list(self._servers.items()):
            self.crash(name)
            # Otherwise their pending tasks are reported as faults when the pool is collected.
            for task in server.proposer._tasks:
                task.cancel()
            server._context.tasks.cancel_all()
        if self._log_task is not None:
            self._log_task.cancel()
        if self._temporary is not None:
            self._temporary.cleanup()
        await asyncio.sleep(0)  # Let the canceled tasks finish before the caller closes the loop.

    # Servers.

    def now(self) -> float:
        """Return the event loop's virtual time in seconds, regardless of server clock rates."""
        assert self._loop is not None, "the pool is not entered yet"
        return self._loop.time()

    def server(self, name: str) -> InProcessServer:
        """Return the running server with this name."""
        return self._servers[name]

    def engine(self, name: str) -> Any:
        """Return the replication engine of a running server."""
        return self.log.engines[name]

    @property
    def running(self) -> list[str]:
        """The names of the running servers, including paused ones, in priority order."""
        return [name for name in self.names if name in self._servers]

    @property
    def leader(self) -> str:
        """The leader's name. Raises LookupError if there is no leader."""
        leader: str | None = self.log.leader
        if leader is None or not self.log.commits(leader):
            raise LookupError("the pool has no leader")
        return leader

    def serving(self) -> bool:
        """Return whether every running server can grant seats or is a working witness."""
        servers = self._servers.values()
        return all(server.may_grant() or server.status() == "witness" for server in servers)

    def data_dir(self, name: str) -> Path:
        """Return a server's data directory."""
        assert self._data_dir is not None, "the pool is not entered yet"
        return self._data_dir / name

    def given_license(self, name: str) -> Path:
        """Return the path of a server's configured license file, which need not exist."""
        return self.data_dir(name) / "given.lic"

    # Time.

    async def advance(self, seconds: float) -> None:
        """Advance virtual time by `seconds`. Each server's clock moves at its own rate."""
        await asyncio.sleep(seconds)

    async def until(
        self, condition: Callable[[], bool], what: str = "", within_s: float = 60.0
    ) -> None:
        """Advance virtual time until `condition` is true, checking it every `tick_s`.

        Raise TimeoutError, with the description `what`, if it is still false after `within_s`.
        """
        deadline_s = self.now() + within_s
        while not condition():
            if self.now() >= deadline_s:
                raise TimeoutError(f"not within {within_s:g} s: {what or condition}")
            await asyncio.sleep(self.tick_s)

    # Licenses.

    def license_text(
        self,
        features: Mapping[str, int | None],
        *,
        sequence: int | None = None,
        distribution: Mapping[str, str] | None = None,
        expires: date | None = None,
        version: str | None = None,
        key: VendorPrivateKey | None = None,
        options: Mapping[str, str] | None = None,
        prices: Sequence[PriceCode] = (),
    ) -> str:
        """Return a signed license file for the seat counts in `features`, and for `prices`.

        `distribution` maps a feature to its seats per server, such as "alpha:4^beta:2". `expires`,
        `version` and `options` apply to `features` only: a `PriceCode` has its own. A count of
        None makes a feature uncounted.
        """
        codes = []
        for feature, count in features.items():
            text = make_code(
                key or self.key,
                feature=feature,
                count=count,
                uncounted=count is None,
                expires=expires,
                version=version,
                options=options,
            )
            code = read_code(text, [(key or self.key).public])
            if distribution and feature in distribution:
                code = replace(code, distribution=parse_distribution(distribution[feature]))
            codes.append(code)
        for price in prices:
            text = make_code(key or self.key, **asdict(price))
            codes.append(read_code(text, [(key or self.key).public]))
        if sequence is None:
            self.sequence += 1
            sequence = self.sequence
        return write_license_file(None, sequence, codes)

    async def install(
        self,
        features: Mapping[str, int | None],
        *,
        at: str | None = None,
        distribution: Mapping[str, str] | None = None,
        expires: date | None = None,
        version: str | None = None,
        options: Mapping[str, str] | None = None,
        prices: Sequence[PriceCode] = (),
    ) -> int:
        """Install a license file and wait until all running servers have it.

        The request goes to the server `at`, by default the leader. Return the file's sequence
        number, or raise LicraftError with the server's reason for rejecting it.
        """
        text = self.license_text(
            features,
            distribution=distribution,
            expires=expires,
            version=version,
            options=options,
            prices=prices,
        )
        handlers = self.server(at or self.leader).admin.change_handlers
        answer = await handlers.install_license(text, force=True)  # Tests need expired licenses.
        if isinstance(answer, Problem):
            raise LicraftError(f"{answer.code}: {answer.detail}")
        sequence = answer.sequence
        await self.until(
            lambda: all(
                self.server(name).state.license.sequence >= sequence for name in self.running
            ),
            f"license {sequence} is everywhere",
        )
        return sequence

    # Client requests.

    async def checkout(
        self, name: str, request: CheckoutRequest
    ) -> tuple[int, Authorization | Problem]:
        """Call a server's `POST /v1/authorizations` handler directly, without HTTP."""
        server = self.server(name)
        answer = await _await_response(server.checkout(request))
        server.flush_ledger()
        return answer

    async def checkout_all(
        self, name: str, request: CheckoutsRequest
    ) -> tuple[int, CheckoutsAnswer | Problem]:
        """Call a server's `POST /v1/checkouts` handler directly, without HTTP."""
        server = self.server(name)
        answer = await _await_response(server.checkout_all(request))
        server.flush_ledger()
        return answer

    async def heartbeat(
        self, name: str, *tokens: str, confirm: Mapping[str, int] | None = None
    ) -> list[HeartbeatResult] | Problem:
        """Call a server's `POST /v1/heartbeats` handler directly, without HTTP.

        Return one result for each checkout token, or a `Problem` if the whole request fails.
        """
        server = self.server(name)
        request = HeartbeatRequest(list(tokens), confirm=dict(confirm or {}))
        _, answer = await _await_response(server.heartbeat(request))
        server.flush_ledger()
        return answer if isinstance(answer, Problem) else answer.results

    async def checkin(self, name: str, *tokens: str) -> list[str]:
        """Call a server's `POST /v1/checkins` handler. Return the IDs of the ended checkouts."""
        server = self.server(name)
        _, answer = await _await_response(server.checkin(CheckinRequest(list(tokens))))
        server.flush_ledger()
        assert not isinstance(answer, Problem)
        return answer.released

    # Faults.

    def crash(self, name: str) -> None:
        """Kill a server abruptly. Only its files remain.

        Calls to the server that are in progress may still return. Cancel them or ignore their
        results, which a real client would never receive.
        """
        server = self._servers.pop(name)
        self._server_tasks.pop(name).cancel()
        if name in self.log.engines:
            self.log.engines[name].crash()
        # The kernel closes the files of a process that dies.
        server.grants._ledger_file.detach()

    async def stop(self, name: str) -> None:
        """Stop a server gracefully, and wait until it has stopped.

        The server keeps handling requests while it shuts down, and the test may still crash it
        during that time. Canceling this coroutine crashes it too.
        """
        assert self._loop is not None, "the pool is not entered yet"
        server = self._servers[name]
        engine = self.engine(name)
        self._server_tasks[name].cancel()
        stopping = self._server_tasks[name] = self._loop.create_task(server.stop())
        stopping.add_done_callback(_report_task_exception)
        try:
            await asyncio.wait([stopping])
        except asyncio.CancelledError:
            if self._server_tasks.get(name) is stopping:
                self.crash(name)
            raise
        if self._server_tasks.get(name) is stopping:
            await engine.close()
            del self._servers[name], self._server_tasks[name]

    def start(self, name: str, *, reboot: bool = False, replayed: int = 0) -> InProcessServer:
        """Start a server, reusing its files if it has run before.

        `reboot` simulates a reboot of its machine, which changes the kernel's boot ID. The engine
        applies the log up to the index `replayed` before the server starts.
        """
        if name in self._servers:
            raise ValueError(f"{name} is already running")
        assert self._loop is not None, "the pool is not entered yet"
        if reboot:
            self._boot_ids[name] = f"boot {self.random.randrange(10**9)}"
        config = ServerConfig(
            pool="acme",
            server=name,
            members=tuple(
                Member(n, f"http://{n}.invalid:7700", f"{n}.invalid:7800") for n in self.names
            ),
            data_dir=self.data_dir(name),
            lease_s=self.lease_s,
            ttl_s=self.ttl_s,
            drift=self.drift,
            threshold=self._thresholds[name],
            license_file=self.given_license(name),
            directory=self.directories.get(name),
            vendor_keys=() if name in self._strangers else (self.key.public,),
            tick_s=self.tick_s,
            leader_handback=self._leader_handback,
            expiry_grace_s=self._expiry_grace_s,
            wall_believed_after_s=self._wall_believed_after_s,
            secret=self._secret,
            channels=self._channels,
            notify_after_s=self._notify_after_s,
            generation=self._generations.get(name, 1),
            witness=name in self.witnesses,
            update_source=self.update_source,
        )
        config.data_dir.mkdir(mode=0o700, exist_ok=True)
        machine = ReplicatedState()
        engine: ScriptedEngine | SimulatedRaftEngine
        if self._raft:
            if reboot:
                self.log.hosts[name].disk.lose_power()
            engine = SimulatedRaftEngine(self.log, name, machine)
        else:
            engine = ScriptedEngine(self.log, name, machine)
        engine.apply_up_to(min(replayed, self.log.index))
        server = InProcessServer(config, machine, engine, self.clocks[name], self._boot_ids[name])
        engine.handler = server.handle_rpc
        server.sites.parent_client.connect = lambda _: self._get_parent_link()
        if isinstance(engine, SimulatedRaftEngine):
            engine.on_change = server.on_engine_status_changed
        self._servers[name] = server
        ticking = self._loop.create_task(self._run_server_timer_loop(server, engine))
        ticking.add_done_callback(_report_task_exception)
        self._server_tasks[name] = ticking
        return server

    def _get_parent_link(self) -> ParentTransport:
        if self.parent_link is None:
            raise ParentError("the pool has no `parent_link`")
        return self.parent_link

    def join(self, name: str, generation: int = 1) -> InProcessServer:
        """Start a new server with an empty disk. It joins once it has been added to the pool.

        Requires `raft`. To reuse the name of a forgotten server, pass the `generation` that the
        pool has assigned.
        """
        assert self._loop is not None, "the pool is not entered yet"
        if not self._raft:
            raise LicraftError(
                "the members of a scripted log cannot change: use InProcessPool(raft=True)"
            )
        self.names = (*self.names, name)
        self._thresholds[name] = 0.8
        self._boot_ids[name] = _INITIAL_BOOT_ID
        self.clocks[name] = ManualClock(
            rate=self._rates.get(name, 1.0),
            source=self._loop.look,
        )
        self._generations[name] = generation
        shutil.rmtree(self.data_dir(name), ignore_errors=True)
        self.log.join(name, generation)
        return self.start(name)

    def forget(self, name: str) -> None:
        """Kill and discard a server that has been removed from the pool. Requires `raft`."""
        if name in self._servers:
            self.crash(name)
        self.names = tuple(other for other in self.names if other != name)
        self.log.forget(name)

    def pause(self, name: str) -> None:
        """Pause a server's process, as SIGSTOP does. Its clock keeps running."""
        self.engine(name).pause()

    def suspend(self, name: str) -> None:
        """Simulate putting a server's machine to sleep. Requires `raft`.

        The clock that times leases keeps running, but the clock that the Raft library (PySyncObj)
        reads stops.
        """
        engine = self.engine(name)
        assert isinstance(engine, SimulatedRaftEngine), "a scripted engine has no clock"
        engine.suspend()

    def resume(self, name: str) -> None:
        """Resume a paused or suspended server."""
        self.engine(name).resume()

    async def _run_server_timer_loop(
        self, server: LicenseServer, engine: ScriptedEngine | SimulatedRaftEngine
    ) -> None:
        assert self._loop is not None
        poll = engine.poll if isinstance(engine, ScriptedEngine) else None

        def tick_if_due() -> None:
            if poll is not None and poll():
                server.on_engine_status_changed()
            if server.scheduler.is_tick_due():
                server.tick()

        while True:
            await engine.awake()
            tick_if_due()
            await self._loop.repeat(self.tick_s, tick_if_due, until=lambda: engine.paused)

    async def _run_leader_election_loop(self) -> None:
        assert self._loop is not None
        self.log.tend(self.now())
        await self._loop.repeat(self.tick_s, lambda: self.log.tend(self.now()), until=lambda: False)


def _report_task_exception(task: asyncio.Task[None]) -> None:
    """Pass a failed server task's exception to the loop, which raises it at the end of the run."""
    if not task.cancelled() and (fault := task.exception()) is not None:
        task.get_loop().call_exception_handler({"message": "a tick failed", "exception": fault})


async def _await_response[T](result: T | Awaitable[T]) -> T:
    """Return a handler's response, awaiting it if necessary."""
    return await result if isinstance(result, Awaitable) else result
