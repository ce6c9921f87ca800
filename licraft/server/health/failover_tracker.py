"""Follows elections and the failures of peers, logs them, and derives the failover records.

A record begins when a peer announces that it is stopping, is marked as down, or comes up again so
quickly that neither happened. Its checkouts are those in `PeerCheckouts` at that moment. The record
is final when the server's seats are reclaimed, or at most about one `ttl` after its return.
"""

import asyncio
import logging
import math
from collections import Counter, deque
from dataclasses import dataclass, field

from msgspec.structs import replace

from licraft.alerts.failover_text import describe_failover
from licraft.core.leases import reclaim_time
from licraft.core.log.commands import Reclaim, RenewLease, ServerDown
from licraft.core.log.events import AppliedEntry, CheckoutMoved, MembersChanged, ServerCameUp
from licraft.core.pool.state import ServerState, ServerStatus
from licraft.replication.engine import EngineStatus
from licraft.schema.failovers import ExpiredHolder, FailoverRecord
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext
from licraft.server.health.failover_records import FailoverRecords, mark_unknown, remove_names
from licraft.server.seats.peer_checkouts import Outcome, PeerCheckout, PeerCheckouts, has_holder
from licraft.util.clock import format_timestamp
from licraft.util.plurals import format_count

log = logging.getLogger(__name__)

STOPPING_RPC = Rpc(b"stopping:", msgpack_codec(int), EMPTY)
"""Tells a peer that this incarnation of the sender is stopping in an orderly way."""

_RPC_TIMEOUT_S = 0.5
_UPDATE_INTERVAL_S = 0.5
_QUIET_S = 5.0
"""Adoptions are summarized in the log once there has been none for this long."""
_EXPIRY_MARGIN_S = 30.0
"""How long beyond `ttl` a restarted server may wait for the holders of its checkouts."""
_MAX_HOLDERS = 10


@dataclass(frozen=True, slots=True)
class _Election:
    leader: str
    wall_s: float
    now_s: float


@dataclass(slots=True)
class _Failover:
    """A failover whose record is not final yet."""

    record: FailoverRecord
    checkouts: dict[str, PeerCheckout]
    is_complete: bool
    last_alive_s: float
    """A wall-clock time shortly before the failure, at which the server was still working."""
    stayed: set[str] = field(default_factory=set)
    """The checkouts that were still on the server when it came back."""
    final_due_s: float = math.inf
    adopters: Counter[str] = field(default_factory=Counter)
    """The checkouts that each server has taken over since the last summary in the log."""
    last_move_s: float = 0.0


class FailoverTracker:
    """Derives a record of each failover from the Raft log and the event stream."""

    def __init__(
        self, context: ServerContext, lease: ServerLease, checkouts: PeerCheckouts
    ) -> None:
        self._context = context
        self._lease = lease
        self._checkouts = checkouts
        self.records = FailoverRecords(context)
        self._open: dict[str, _Failover] = {}
        self._elections: deque[_Election] = deque(maxlen=32)
        self._term = 0
        self._connected: frozenset[str] = frozenset()
        # By peer, on the wall clock: its last lease renewal, and the loss of its connection.
        self._renewed_s: dict[str, float] = {}
        self._disconnected_s: dict[str, float] = {}
        self._marked_down_s: dict[str, float] = {}
        self._update_timer = IntervalTimer(_UPDATE_INTERVAL_S)
        context.peers.register(STOPPING_RPC, self._on_peer_stopping)

    def estimate_seconds_until_reclaim(self, server: ServerState) -> float | None:
        """Return when a down server's seats can be borrowed: 0 if now, None if it is not down."""
        state = self._context.state
        if server.status is not ServerStatus.DOWN:
            return None
        if server.reclaimed:
            return 0.0
        now = self._context.now()
        # A new leader starts the wait again.
        elected_s = self._elections[-1].now_s if self._elections else now
        down_s = max(elected_s, self._marked_down_s.get(server.name, elected_s))
        return float(
            max(1, math.ceil(reclaim_time(down_s, state.longest_ttl_s, state.drift) - now))
        )

    async def announce_stop(self) -> None:
        """Tell the peers that this server is stopping, so that they record no failure."""
        peers = self._context.peers
        await asyncio.gather(
            *(
                peers.try_call(name, STOPPING_RPC, self._lease.incarnation, _RPC_TIMEOUT_S)
                for name in self._context.list_started_peers()
            )
        )

    def tick(self, status: EngineStatus) -> None:
        """Note a new leader and lost connections, and update the open records."""
        now = self._context.now()
        if status.leader is not None and status.term != self._term:
            self._term = status.term
            self._note_election(status.leader)
        if status.connected != self._connected:
            for name in self._connected - status.connected:
                self._disconnected_s.setdefault(name, self._context.clock.wall())
            self._connected = frozenset(status.connected)
        if self._open and self._update_timer.start_if_due(now):
            for name, failover in list(self._open.items()):
                if now >= failover.last_move_s + _QUIET_S:
                    self._log_adoptions(failover)
                if now >= failover.final_due_s:
                    failover.final_due_s = math.inf
                    self._context.tasks.start(self._verify_and_close(failover))
                is_back = bool(failover.record.returned_at)
                if is_back and all(each.outcome for each in failover.checkouts.values()):
                    self._close(name)
                else:
                    self.records.store(self._build_record(failover))
        self.records.tick()

    def on_entry_applied(self, applied: AppliedEntry) -> None:
        """Follow the status of the peers, and the checkouts that leave them."""
        for event in applied.events:
            match event:
                case ServerDown(server=self._context.name):
                    self._on_cut_off()
                case _ if not self._lease.is_up:
                    pass  # This server is replaying the log, or catching up.
                case RenewLease(server=name):
                    self._renewed_s[name] = self._context.clock.wall()
                    if name in self._connected:
                        self._disconnected_s.pop(name, None)
                case ServerDown(server=name):
                    self._on_peer_down(self._context.state.servers[name], event.incarnation)
                case CheckoutMoved(has_moved=True) if event.server and event.issuer in self._open:
                    self._on_checkout_moved(self._open[event.issuer], event)
                case Reclaim(server=name):
                    log.info("the seats of %s were reclaimed, and can now be borrowed", name)
                    self._checkouts.expire_all(name)
                    self._close(name)
                case ServerCameUp() if event.server != self._context.name and event.previous:
                    self._on_peer_back(event)
                case MembersChanged(server=name, state=""):
                    self._close(name)
                case _:
                    pass

    def on_snapshot_restored(self) -> None:
        """Give up on the open records, because a snapshot hides what happened to them."""
        self._on_cut_off()

    def _on_cut_off(self) -> None:
        if self._lease.incarnation and self._renewed_s:
            for name in self._context.state.servers:
                self._checkouts.invalidate(name, self._context.state.lease_s)
        for name, failover in list(self._open.items()):
            failover.is_complete = False
            self._close(name)
        self._renewed_s.clear()

    def _note_election(self, leader: str) -> None:
        previous = self._elections[-1].leader if self._elections else leader
        succession = f", after {previous}" if previous != leader else ""
        log.info("%s was elected leader in term %d%s", leader, self._term, succession)
        self._elections.append(_Election(leader, self._context.clock.wall(), self._context.now()))

    def _on_peer_stopping(self, name: str, incarnation: int) -> None:
        server = self._context.state.servers.get(name)
        if server is None or not (server.is_active and server.is_voter and self._lease.is_up):
            return
        if server.incarnation == incarnation:
            self._begin(name, incarnation, is_planned=True)

    def _on_peer_down(self, server: ServerState, incarnation: int) -> None:
        self._marked_down_s[server.name] = self._context.now()
        if server.removing:
            return  # It lets its lease expire.
        self._begin(server.name, incarnation)
        log.warning(
            "%s is down, because its lease has expired; its seats are held for its clients "
            "for %.0f s",
            server.name,
            self.estimate_seconds_until_reclaim(server),
        )

    def _on_peer_back(self, event: ServerCameUp) -> None:
        name = event.server
        log.info("%s is up again", name)
        returned_at = format_timestamp(self._context.clock.wall())
        stored = self.records.get(_make_record_id(name, event.previous))
        if stored is not None and stored.final:
            self.records.store(replace(stored, returned_at=returned_at))
        elif stored is not None or name in self._renewed_s:
            failover = self._begin(name, event.previous)
            failover.record = replace(failover.record, returned_at=returned_at)
            failover.stayed = {id for id, each in failover.checkouts.items() if not each.outcome}
            wait_s = self._context.state.longest_ttl_s + _EXPIRY_MARGIN_S
            failover.final_due_s = self._context.now() + wait_s
            self.records.store(self._build_record(failover))
        if not self._checkouts.is_complete(name, self._renewed_s.get(name, -math.inf)):
            # A fetch may have reached the new process before it had loaded its ledger.
            self._checkouts.invalidate(name, self._context.state.lease_s)
        self._renewed_s[name] = self._context.clock.wall()
        self._disconnected_s.pop(name, None)

    def _on_checkout_moved(self, failover: _Failover, move: CheckoutMoved) -> None:
        is_away = not failover.record.returned_at
        if not (move.id in failover.checkouts or (is_away and has_holder(move.id))):
            return
        # The checkout is unknown if its server failed before it had sent the event.
        failover.checkouts[move.id] = PeerCheckout("", "", "", "", 0, outcome=Outcome.MOVED)
        failover.adopters[move.server] += 1
        failover.last_move_s = self._context.now()

    def _begin(self, name: str, incarnation: int, *, is_planned: bool = False) -> _Failover:
        """Return the open failover of a server's incarnation, and start one if there is none."""
        id = _make_record_id(name, incarnation)
        if name in self._open and self._open[name].record.id == id:
            return self._open[name]
        self._close(name)
        state = self._context.state
        now_s = self._context.clock.wall()
        alive_s = self._renewed_s.get(name) or state.servers[name].wall_s or now_s
        # A server that hangs keeps its connections, but it misses its next lease renewal.
        failed_s = min(alive_s + state.lease_s / 3, self._disconnected_s.get(name, now_s))
        if is_planned:
            alive_s = failed_s = now_s
        record = FailoverRecord(id, name, format_timestamp(max(alive_s, failed_s)), is_planned)
        is_complete = name in self._renewed_s and self._checkouts.is_complete(name, alive_s)
        failover = _Failover(record, self._checkouts.list_held(name), is_complete, alive_s)
        self._open[name] = failover
        self.records.store(self._build_record(failover))
        return failover

    async def _verify_and_close(self, failover: _Failover) -> None:
        """Check the ledger and close a record. A lost ledger emits no `expired` events."""
        name = failover.record.server
        await self._checkouts.fetch(name)
        if self._open.get(name) is failover:
            self._close(name)

    def _close(self, name: str) -> None:
        failover = self._open.pop(name, None)
        if failover is None:
            return
        self._log_adoptions(failover)
        record = replace(self._build_record(failover), final=True)
        self.records.store(record)
        log.info("failover: %s", describe_failover(remove_names(record)))

    def _log_adoptions(self, failover: _Failover) -> None:
        if failover.adopters:
            total = format_count(failover.adopters.total(), "checkout")
            shares = ", ".join(f"{n} to {name}" for name, n in sorted(failover.adopters.items()))
            log.info("%s moved from %s: %s", total, failover.record.server, shares)
            failover.adopters.clear()

    def _build_record(self, failover: _Failover) -> FailoverRecord:
        if not failover.record.leader:
            failover.record = self._add_successor(failover.record, failover.last_alive_s)
        counts = Counter[str]()
        holders: list[ExpiredHolder] = []
        for id, checkout in failover.checkouts.items():
            kind = _classify(checkout, has_stayed=id in failover.stayed)
            counts[kind] += 1
            if kind == "expired" and len(holders) < _MAX_HOLDERS:
                holders.append(ExpiredHolder(checkout.user, checkout.host, checkout.feature))
        record = replace(
            failover.record,
            checkouts=len(failover.checkouts),
            expired_holders=tuple(holders),
            **{kind: counts[kind] for kind in ("moved", "ended", "kept", "expired", "pending")},
        )
        return record if failover.is_complete else mark_unknown(record)

    def _add_successor(self, record: FailoverRecord, alive_s: float) -> FailoverRecord:
        """Return a record with the leader that followed its server, if that was the leader."""
        before = [each for each in self._elections if each.wall_s <= alive_s]
        if not before or before[-1].leader != record.server:
            return record
        after = next((each for each in self._elections if each.wall_s > alive_s), None)
        if after is None or after.leader == record.server:
            return replace(record, was_leader=True)
        since = format_timestamp(after.wall_s)
        failed_at = min(record.failed_at, since)
        return replace(
            record, failed_at=failed_at, was_leader=True, leader=after.leader, leader_since=since
        )


def _make_record_id(server: str, incarnation: int) -> str:
    return f"{server}.{incarnation}"


def _classify(checkout: PeerCheckout, *, has_stayed: bool) -> str:
    """Return the field of a `FailoverRecord` in which a checkout is counted."""
    if checkout.outcome is Outcome.MOVED:
        return "moved"
    if checkout.is_checked_in:
        return "ended"
    if checkout.outcome is Outcome.EXPIRED:
        return "expired"
    if has_stayed:
        return "kept"
    return "ended" if checkout.outcome else "pending"
