"""How long ago a site sent the request that got it its current lease.

The result must never be too small, because the parent frees the seats when the lease has ended. Any
earlier request gives a safe bound too. A server has three sources, from best to worst:

1. The leader that sent the request measures its age on its monotonic clock.
2. The other servers ask a peer, and add the whole round trip.
3. After all servers have rebooted, each continues from its checkpoint file by its wall clock. If
   that clock has gone backward, the age is unknown until the parent answers again.
"""

import asyncio
import logging
from dataclasses import dataclass

import msgspec

from licraft.replication.data_directory import SYSTEM_DISK, read_file_or_none
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.util.atomic_files import write_atomically

log = logging.getLogger(__name__)

_ASK_TIMEOUT_S = 1.0
_ASK_AGAIN_S = 1.0
_SAVE_INTERVAL_S = 30.0
_WALL_JUMP_S = 2.0
_POOL_CLOCK_TOLERANCE_S = 120.0
_ASK_TASK = "ask for the lease's age"
_SAVE_TASK = "save the lease's age"


class _Age(msgspec.Struct, array_like=True):
    """The age of the request `serial`. It `is_exact` unless a wall clock had a part in it."""

    serial: int
    age_s: float
    is_exact: bool


class _Checkpoint(msgspec.Struct):
    """An age, with the readings of the monotonic, wall and pool clocks at that moment."""

    instance: str
    age: _Age
    boot: str
    now_s: float
    wall_s: float
    pool_s: int


@dataclass(frozen=True, slots=True)
class _Origin:
    """When, on this server's monotonic clock, the request `serial` was sent at the earliest."""

    serial: int
    sent_s: float
    is_exact: bool


LEASE_AGE_RPC: Rpc[None, _Age | None] = Rpc(b"lease age?", EMPTY, msgpack_codec(_Age | None))


class LeaseClock:
    """Measures the age of a site's lease on this server."""

    def __init__(self, context: ServerContext, boot: str) -> None:
        self._context = context
        self._boot = boot
        self._path = context.config.data_dir / "site-clock"
        self._checkpoint = self._load_checkpoint()
        self._origin: _Origin | None = None
        self._own_request: _Origin | None = None
        self._query_timer = IntervalTimer(_ASK_AGAIN_S)
        self._asked_for = 0
        self._save_timer = IntervalTimer(_SAVE_INTERVAL_S)
        self._saved: tuple[_Origin | None, float] = None, context.clock.wall() - context.now()
        """The origin in the last checkpoint, and the wall clock's offset then, or at startup."""
        self._on_disk = self._checkpoint
        self._set_back_s = 0.0
        """By how much the wall time in that checkpoint has been lowered since."""
        context.peers.register(LEASE_AGE_RPC, lambda *_: self._describe_age())

    def note_request(self, serial: int) -> None:
        """Record that this server is about to send the request `serial` to the parent."""
        self._find_origin()
        self._own_request = _Origin(serial, self._context.now(), is_exact=True)

    def age_s(self) -> float | None:
        """Return the age of the lease, or more, or None if this server cannot tell."""
        origin = self._find_origin()
        return None if origin is None else self._context.now() - origin.sent_s

    @property
    def is_up_to_date(self) -> bool:
        """Whether `age_s` is that of the current lease, and not of an earlier one."""
        origin = self._find_origin()
        return origin is not None and origin.serial == self._accepted_serial

    @property
    def _accepted_serial(self) -> int:
        uplink = self._context.state.uplink
        return 0 if uplink is None else uplink.accepted

    def _find_origin(self) -> _Origin | None:
        if self._own_request is not None and self._own_request.serial <= self._accepted_serial:
            self._consider(self._own_request)
            self._own_request = None
        return self._origin

    def _consider(self, new: _Origin) -> None:
        """Use `new` if it is safe, and better than what this server has."""
        old = self._origin
        is_better = old is None or (new.serial, new.is_exact) > (old.serial, old.is_exact)
        if is_better and 0 < new.serial <= self._accepted_serial:
            self._origin = new

    def _describe_age(self) -> _Age | None:
        origin = self._find_origin()
        if origin is None:
            return None
        return _Age(origin.serial, self._context.now() - origin.sent_s, origin.is_exact)

    def follow_wall_clock(self) -> None:
        """Keep the checkpoint true if the wall clock is set back. This needs no quorum."""
        context = self._context
        saved = self._on_disk
        if saved is None or context.tasks.is_running(_SAVE_TASK):
            return
        set_back_s = max(0.0, self._saved[1] - (context.clock.wall() - context.now()))
        if abs(set_back_s - self._set_back_s) > _WALL_JUMP_S:
            saved.wall_s -= set_back_s - self._set_back_s
            self._set_back_s = set_back_s
            context.tasks.start(self._save_checkpoint(saved), _SAVE_TASK)

    def tick(self) -> None:
        """Find out the age if necessary, and save it. Call this while the server has its lease."""
        context = self._context
        accepted = self._accepted_serial
        origin = self._find_origin()
        if not accepted:
            return
        now = context.now()
        is_best = origin is not None and origin.is_exact and origin.serial == accepted
        if not (is_best or context.tasks.is_running(_ASK_TASK)) and (
            self._query_timer.start_if_due(now) or self._asked_for != accepted
        ):
            self._asked_for = accepted
            context.tasks.start(self._recover_age(), _ASK_TASK)
        offset_s = context.clock.wall() - now
        is_outdated = origin is not self._saved[0] or abs(offset_s - self._saved[1]) > _WALL_JUMP_S
        age = self._describe_age()
        if age is None or context.tasks.is_running(_SAVE_TASK):
            return
        if self._save_timer.start_if_due(now) or is_outdated:
            self._saved = (origin, offset_s)
            state = context.state
            saved = _Checkpoint(
                state.instances[-1].id, age, self._boot, now, now + offset_s, state.clock_s
            )
            self._on_disk = saved
            self._set_back_s = 0.0
            context.tasks.start(self._save_checkpoint(saved), _SAVE_TASK)

    async def _recover_age(self) -> None:
        context = self._context
        peers = sorted(set(context.raft_status().connected) - {context.name})
        ages = await asyncio.gather(*map(self._ask_peer, peers))
        checkpoint = self._checkpoint
        self._checkpoint = None
        # A peer's wall clock is no better than this server's, and must not spread its errors.
        for origin in (self._continue_from(checkpoint) if checkpoint else None, *ages):
            if origin is not None:
                self._consider(origin)

    async def _ask_peer(self, peer: str) -> _Origin | None:
        asked_s = self._context.now()
        age = await self._context.peers.try_call(peer, LEASE_AGE_RPC, None, _ASK_TIMEOUT_S)
        if age is None:
            return None
        origin = _Origin(age.serial, asked_s - age.age_s, age.is_exact)
        if age.is_exact:  # Do not wait for slower peers.
            self._consider(origin)
        return origin

    def _continue_from(self, saved: _Checkpoint) -> _Origin | None:
        """Return the origin that a checkpoint implies, or None if the clocks cannot be trusted."""
        context = self._context
        age = saved.age
        now = context.now()
        state = context.state
        if saved.instance != state.instances[-1].id:
            return None
        if saved.boot and saved.boot == self._boot and now >= saved.now_s:
            return _Origin(age.serial, saved.now_s - age.age_s, age.is_exact)
        passed_s = context.clock.wall() - saved.wall_s
        by_pool_s = state.clock_s - saved.pool_s
        if passed_s < max(0.0, by_pool_s - _POOL_CLOCK_TOLERANCE_S):
            log.error("the clock has gone backward, so the lease from the parent may have ended")
            return None
        return _Origin(age.serial, now - age.age_s - max(passed_s, by_pool_s), is_exact=False)

    def _load_checkpoint(self) -> _Checkpoint | None:
        try:
            text = read_file_or_none(SYSTEM_DISK, self._path)
            return msgspec.json.decode(text, type=_Checkpoint) if text else None
        except (OSError, msgspec.DecodeError) as error:
            log.warning("ignoring %s, which cannot be read: %s", self._path, error)
            return None

    async def _save_checkpoint(self, checkpoint: _Checkpoint) -> None:
        try:
            await asyncio.to_thread(write_atomically, self._path, msgspec.json.encode(checkpoint))
        except OSError as error:
            log.warning("%s cannot be written: %s", self._path, error.strerror)
