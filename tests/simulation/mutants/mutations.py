"""Mutants that each remove one server rule about leases, failure detection, ledgers or moves."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import replace
from functools import wraps
from typing import Any

from support.virtual.delayed_commands import (
    a_late_adoption_takes_no_seat_from_a_client,
    abandoned_handover_leaves_the_checkout_in_place,
    an_old_token_takes_no_seat_from_a_client,
    handed_over_checkout_is_renewed_only_by_its_new_server,
    late_handover_keeps_the_checkout_for_its_full_ttl,
    late_server_down_takes_no_seat_from_a_client,
    move_hidden_by_a_snapshot_is_not_masked_by_the_next_move,
    rebooted_server_keeps_the_seats_of_its_lost_ledger,
    resumed_machine_does_not_grant_reclaimed_seats,
    returning_server_learns_which_checkouts_were_adopted,
    seat_renewed_at_the_end_of_a_lease_is_not_reclaimed_early,
)

from licraft.core import leases
from licraft.core.apply import apply
from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import CommandOutcome
from licraft.core.log.commands import Adopt, Command, ForgetMoves, LogEntry, ServerDown
from licraft.core.log.events import AppliedEntry, CheckoutMoved, ServerCameUp
from licraft.core.pool.state import PoolState
from licraft.core.seats.ledger import LedgerCheckout
from licraft.schema.checkouts import HeartbeatResult
from licraft.server.checkout.failover import FailoverHandler
from licraft.server.checkout.heartbeat_forwarding import CheckoutHeartbeat
from licraft.server.consensus.pool_time import PoolTimeEstimator
from licraft.server.consensus.server_lease import LeaseExpiry, ServerLease
from licraft.server.leader import LeaderDuties
from licraft.server.license_server import LicenseServer
from licraft.server.seats import transfer
from licraft.server.seats.adoption_reversal import AdoptionReverser
from licraft.server.seats.checkout_moves import CheckoutMover
from licraft.server.seats.feature_queue import FeatureQueue
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.lender import Lender
from licraft.server.seats.saved_ledger import SavedLedger
from licraft.server.seats.token_fields import TokenDetails, TokenFields
from licraft.server.seats.tombstones import EndState, Tombstones
from licraft.server.status_transitions import StatusTransitionHandler
from licraft.testing.pool import InProcessPool
from simulation.actors.clients import Client
from simulation.mutants.mutation import Mutation
from simulation.plan import MOVING

# Leases, downs and reclaims


def no_lease(self: LeaseExpiry, now_s: float) -> bool:
    """A lease never expires."""
    return self.until_s > float("-inf")


_is_lease_valid = ServerLease.is_valid
_may_grant = ServerLease.may_grant


def _was_up(self: ServerLease) -> bool:
    """Return whether the log applied so far shows an earlier incarnation as up."""
    me = self.state.servers.get(self._config.server)
    return me is not None and me.is_active and not self.incarnation


def lease_valid_before_catching_up(self: ServerLease) -> bool:
    """A restarted server treats its lease as valid before it has caught up with the log."""
    return _is_lease_valid(self) or _was_up(self)


def grants_before_it_is_up(self: ServerLease) -> bool:
    """A restarted server grants seats before it has caught up with the log."""
    return _may_grant(self) or _was_up(self)


_resume = InProcessPool.resume


def wakes_unaware(self: InProcessPool, name: str):
    """The clock of leases stands still while a machine sleeps, as CLOCK_MONOTONIC does."""
    slept_from = self.engine(name)._asleep_at
    if slept_from is not None:
        self.clocks[name]._advanced_s -= self.now() - slept_from
    _resume(self, name)


def hasty_down(renewal_applied_s: float, lease_s: float, drift: float) -> float:
    """The leader marks a server down before its lease has expired."""
    return renewal_applied_s + 0.4 * lease_s


def hasty_reclaim(down_applied_s: float, ttl_s: float, drift: float) -> float:
    """The seats of a down server are reclaimed immediately."""
    return down_applied_s


def hasty_expiry(heard_s: float, ttl_s: float, drift: float) -> float:
    """A checkout expires on the server before it expires for its holder."""
    return heard_s + 0.8 * ttl_s


def without_drift(rule: Callable[[float, float, float], float]) -> Callable[..., float]:
    """Return a variant of a timeout rule that ignores clock drift."""
    signature = inspect.signature(rule)

    @wraps(rule)
    def wait(*args: float, **keywords: float) -> float:
        return rule(**signature.bind(*args, **keywords).arguments | {"drift": 0.0})

    return wait


_came_up = StatusTransitionHandler.on_server_up


def keep_ledger_after_reclaim(self: StatusTransitionHandler, event: ServerCameUp):
    """A server whose seats were reclaimed goes on as if they had not been."""
    _came_up(self, replace(event, reclaimed=False))


# The log


_release = Lender._propose_release


def release_without_setting_aside(
    self: Lender, queue: FeatureQueue, count: int, *rest: Any, **named: Any
) -> asyncio.Future[CommandOutcome]:
    """Seats can still be granted while their release is being committed."""
    future = _release(self, queue, count, *rest, **named)
    queue.set_aside -= count
    return future


def apply_again(state: PoolState, index: int, entry: LogEntry) -> AppliedEntry:
    """An entry that is committed twice takes effect twice."""
    server = state.servers.get(entry.server)
    if entry.serial and server is not None and server.requests == entry.serial:
        server.requests -= 1
    return apply(state, index, entry)


# Adoptions


_heartbeat = FailoverHandler.heartbeat


class _Confirmed(Mapping[str, int]):
    """A mapping that confirms every checkout."""

    def __init__(self, failover: FailoverHandler, fields: TokenFields):
        holder = failover._owning_peer(fields)
        self._index = holder.down_index if holder is not None else 0

    def __getitem__(self, id: str) -> int:
        return self._index

    def __iter__(self) -> Iterator[str]:
        return iter(())

    def __len__(self) -> int:
        return 0


def heartbeat_in_one_step(
    self: FailoverHandler,
    fields: TokenFields,
    heartbeat: CheckoutHeartbeat,
    confirm: Mapping[str, int],
) -> HeartbeatResult | Awaitable[HeartbeatResult]:
    """A down server's checkouts are adopted without the client's confirmation."""
    return _heartbeat(self, fields, heartbeat, _Confirmed(self, fields))


def apply_changed(change: Callable[[PoolState, Command], Command]) -> Callable[..., AppliedEntry]:
    """Return an `apply` that first rewrites each command with `change`."""

    def changed(state: PoolState, index: int, entry: LogEntry) -> AppliedEntry:
        commands = tuple(change(state, command) for command in entry.commands)
        return apply(state, index, replace(entry, commands=commands))

    return changed


def down_despite_renewal(state: PoolState, command: Command) -> Command:
    """ServerDown takes effect even if the server has renewed its lease meanwhile."""
    if isinstance(command, ServerDown) and command.server in state.servers:
        return replace(command, lease_serial=state.servers[command.server].lease_serial)
    return command


def adopted_again(state: PoolState, command: Command) -> Command:
    """A checkout that was already adopted can be adopted again."""
    if isinstance(command, Adopt) and command.issuer in state.servers:
        state.servers[command.issuer].moved_checkouts.pop(command.id, None)
    return command


def adopted_from_any_down(state: PoolState, command: Command) -> Command:
    """Adopt takes effect even if it refers to an earlier outage of the issuer."""
    if isinstance(command, Adopt) and command.issuer in state.servers:
        return replace(command, down_index=state.servers[command.issuer].down_index)
    return command


_moved = CheckoutMover.on_checkout_moved
_restored = CheckoutMover.reconcile_with_snapshot
_hand_over = GrantManager.start_handover
_expire = GrantManager.expire_checkouts


def keep_adopted_checkouts(self: StatusTransitionHandler, event: ServerCameUp):
    """A returning server keeps the checkouts that its peers have adopted."""
    _came_up(self, replace(event, adopted=()))


def moved_but_kept(self: CheckoutMover, event: CheckoutMoved, index: int):
    """A checkout that is adopted from this server stays in its ledger."""
    if not (event.adopted and event.issuer == self._server):
        _moved(self, event, index)


def seats_first(self: CheckoutMover, event: CheckoutMoved, index: int):
    """The seats of a moved checkout arrive before the checkout itself."""
    asyncio.get_running_loop().call_soon(_moved, self, event, index)


def restored_in_any_case(self: CheckoutMover, seen_index: int) -> bool:
    """A running server trusts its ledger after a snapshot, even if it has missed moves."""
    return _restored(self, seen_index) or bool(self._lease.incarnation)


def restored_and_forgotten(self: CheckoutMover, seen_index: int) -> bool:
    """The next move makes up for one that a snapshot hid."""
    known, self._has_missed_moves = _restored(self, seen_index), False
    return known


def renewed_while_it_leaves(
    self: FailoverHandler,
    fields: TokenFields,
    heartbeat: CheckoutHeartbeat,
    confirm: Mapping[str, int],
) -> HeartbeatResult | Awaitable[HeartbeatResult]:
    """A server renews a checkout that it is handing over."""
    if self._grants.ledger.is_being_handed_over(fields.id):
        return HeartbeatResult(fields.id, "renewed", self._grants.state.ttl_s)
    return _heartbeat(self, fields, heartbeat, confirm)


def expire_during_handover(self: GrantManager) -> bool:
    """A checkout expires during its handover, and its seats are granted to other clients."""
    result = _expire(self)
    heard_s = self._clock.now() - leases.checkout_expiry_time(
        0.0, self.state.ttl_s, self.state.drift
    )
    leaving = [
        a for a in self.ledger if self.ledger.is_being_handed_over(a.id) and a.heard_s <= heard_s
    ]
    for checkout in leaving:
        self.ledger.finish_handover(checkout.id)
        self.serve_queue(self.queue(checkout.feature))
    return result


_follow = GrantManager.refresh_allocation


def refresh_allocation_late(self: GrantManager, queue: FeatureQueue):
    """The cached allocation of a feature is refreshed only every few entries."""
    if queue.cached_at_index < 0 or self.state.index > queue.cached_at_index + 3:
        _follow(self, queue)


def given_and_granted(self: GrantManager, id: str) -> LedgerCheckout | None:
    """The seats of a checkout are granted to other clients during its handover."""
    given = _hand_over(self, id)
    if given is not None:
        self.ledger.in_use[given.feature] -= given.count
        self.serve_queue(self.queue(given.feature))
        self.ledger.in_use[given.feature] += given.count
    return given


def received_and_not_renewed(
    self: GrantManager,
    feature: str,
    id: str,
    count: int,
    client: ClientIdentity,
    details: TokenDetails | None = None,
    since_s: float = 0.0,
    *_: object,
    **__: object,
):
    """A handover does not renew a checkout whose id is already in the ledger."""
    if self.ledger.get(id) is None:
        self.grant(feature, id, count, client, details)


_forget_moves = LeaderDuties._prune_checkout_move_records


def forget_moves_at_once(self: LeaderDuties):
    """The record of a move is pruned before the client is sure to know of the move."""
    self._forgotten_index = self._context.state.index
    _forget_moves(self)


def forget_inherited_moves(self: LeaderDuties):
    """A new leader immediately prunes the records of all moves from before its term."""
    self._forgotten_index = max(self._forgotten_index, self._inherited_index)
    _forget_moves(self)


def forgotten_of_every_server(state: PoolState, command: Command) -> Command:
    """Adoption records are pruned even for a server that may still return."""
    if isinstance(command, ForgetMoves):
        for server in state.servers.values():
            server.moved_checkouts = {
                id: move for id, move in server.moved_checkouts.items() if move[1] > command.index
            }
    return command


LAZY = (0.6, 0.97)
CRASHES = ("crash", "crash", "crash again", "compact", "elect")
CROWDED = {
    "servers": 3,
    "features": {"cad": 6},
    "clients": 40,
    "loyal": 0.8,
    "heartbeats": LAZY,
}
OUTAGES = ("isolate", "isolate", "split", "pause", "elect")
MOVES = {**MOVING, "servers": 3, "clients": 15, "duration_s": 60.0}
FORGETTING = {
    **MOVES,
    "faults": ("absent", "bad network", "elect", "elect"),
    "calm_s": 1.0,
    "wanders": 0.5,
    "hedges": 0.3,
}
LONG_MOVES = {**MOVES, "duration_s": 120.0, "calm_s": 1.0}
DENSE = {"calm_s": 0.3, "duration_s": 180.0}
# There are seats for everybody and then, once a while, for nobody.
TIDES = {
    **MOVES,
    "features": {"cad": 12},
    "clients": 16,
    "seats": 1,
    "faults": ("granted again",),
    "calm_s": 0.5,
    "hedges": 0.0,
    "wanders": 0.4,
    "heartbeats": (0.97,),
    "stays": (0.5, 1.5, 3.0),
    "burst_s": 20.0,
    "duration_s": 200.0,
}
SHORT = {"lease_s": 3.0, "ttl_s": 12.0, "drift": 0.01, "calm_s": 1.0}
NAPS = {**MOVES, "faults": ("absent",), "calm_s": 4.0, "revives": True, "naps": 0.3}

SERVER_MUTANTS = [
    Mutation(
        "grants without a lease",
        {(LeaseExpiry, "is_valid"): no_lease},
        30,
        {"faults": ("isolate",), "servers": 3, "calm_s": 15.0},
        first_seed=8,
    ),
    Mutation(
        "acts before it has caught up",
        {
            (ServerLease, "is_valid"): lease_valid_before_catching_up,
            (ServerLease, "may_grant"): grants_before_it_is_up,
        },
        60,
        {**MOVES, "faults": CRASHES},
        first_seed=15,
    ),
    Mutation(
        "measures its lease by a clock that stands still while its machine sleeps",
        {(InProcessPool, "resume"): wakes_unaware},
        40,
        {**CROWDED, "raft": True, "faults": ("suspend",), "calm_s": 8.0},
        scenario=resumed_machine_does_not_grant_reclaimed_seats,
        first_seed=30,
    ),
    Mutation(
        "designates a server as down before its lease is over",
        {("licraft.server.leader", "mark_down_time"): hasty_down},
        80,
        {**CROWDED, "faults": ("cut off",), "drift": 0.01, "calm_s": 30.0},
        scenario=seat_renewed_at_the_end_of_a_lease_is_not_reclaimed_early,
        first_seed=82,
    ),
    Mutation(
        "designates a server as down though it has renewed its lease",
        {
            ("licraft.server.consensus.replicated_state", "apply"): apply_changed(
                down_despite_renewal
            )
        },
        20,
        {
            **CROWDED,
            "features": {"cad": 15},
            "heartbeats": (0.97,),
            **SHORT,
            "faults": ("given up",),
        },
        scenario=late_server_down_takes_no_seat_from_a_client,
        first_seed=11,
    ),
    Mutation(
        "reclaims without waiting",
        {("licraft.server.leader", "reclaim_time"): hasty_reclaim},
        6,
        {"faults": OUTAGES, "servers": 3},
    ),
    Mutation(
        "gives seats without setting them aside",
        {(Lender, "_propose_release"): release_without_setting_aside},
        6,
        {"faults": ("bad log", "elect"), "servers": 3},
    ),
    Mutation(
        "keeps the record of reclaimed seats",
        {
            (StatusTransitionHandler, "on_server_up"): keep_ledger_after_reclaim,
            # It would end the kept checkouts, because they exceed the server's allocation.
            (AdoptionReverser, "start"): lambda self, adoptions: None,
        },
        30,
        {
            **CROWDED,
            "faults": ("outage",),
            "records": ("kept",),
            "revives": True,
            "calm_s": 15.0,
        },
        first_seed=11,
    ),
    Mutation(
        "believes any record",
        {(SavedLedger, "is_trustworthy"): lambda self, last_incarnation, boot: True},
        20,
        {"faults": CRASHES, "servers": 3},
        first_seed=12,
    ),
    Mutation(
        "does not wait after the loss of its record",
        {(ServerLease, "start_recovery"): lambda self, renewed_s, *, has_ceilings: None},
        10,
        # A short `ttl` would pass while the server awaits its former holders.
        {"faults": CRASHES, "servers": 3, "ttl_s": 40.0},
        scenario=rebooted_server_keeps_the_seats_of_its_lost_ledger,
        first_seed=9,
    ),
    Mutation(
        "answers before the record is written",
        {(LicenseServer, "flush_ledger"): lambda self: None},
        20,
        {"faults": CRASHES, "servers": 3},
    ),
    Mutation(
        "applies a repeated entry again",
        {("licraft.server.consensus.replicated_state", "apply"): apply_again},
        40,
        {"faults": ("bad log",), "servers": 3},
        first_seed=8,
    ),
    Mutation(
        "believes that all clocks run alike",
        {
            ("licraft.server.seats.grants", "checkout_expiry_time"): without_drift(
                leases.checkout_expiry_time
            ),
            ("licraft.server.leader", "mark_down_time"): without_drift(leases.mark_down_time),
            ("licraft.server.leader", "reclaim_time"): without_drift(leases.reclaim_time),
            ("licraft.server.consensus.server_lease", "ledger_recovery_end"): without_drift(
                leases.ledger_recovery_end
            ),
        },
        20,
        {"drift": 0.1, "heartbeats": LAZY},
    ),
    Mutation(
        "lets authorizations expire early",
        {("licraft.server.seats.grants", "checkout_expiry_time"): hasty_expiry},
        10,
        {"heartbeats": LAZY},
        first_seed=8,
    ),
    Mutation(
        "adopts in one step",
        {(FailoverHandler, "heartbeat"): heartbeat_in_one_step},
        40,
        NAPS,
        first_seed=16,
    ),
    Mutation(
        "a client confirms though its time is over",
        {(Client, "_confirms"): lambda self, hold: True},
        40,
        NAPS,
        first_seed=13,
    ),
    Mutation(
        "adopts twice",
        {("licraft.server.consensus.replicated_state", "apply"): apply_changed(adopted_again)},
        20,
        {**MOVES, "hedges": 0.8},
        first_seed=14,
    ),
    Mutation(
        "adopts by whichever entry its issuer is down",
        {
            ("licraft.server.consensus.replicated_state", "apply"): apply_changed(
                adopted_from_any_down
            )
        },
        20,
        {**MOVES, "faults": ("down twice",), "stays": (1.0, 5.0), **DENSE, "duration_s": 240.0},
        scenario=a_late_adoption_takes_no_seat_from_a_client,
        first_seed=9,
    ),
    Mutation(
        "keeps what was adopted while it was down",
        {
            (StatusTransitionHandler, "on_server_up"): keep_adopted_checkouts,
            (CheckoutMover, "on_checkout_moved"): moved_but_kept,
        },
        10,
        MOVES,
        first_seed=13,
    ),
    Mutation(
        "has the seats before the authorization",
        {(CheckoutMover, "on_checkout_moved"): seats_first},
        10,
        MOVES,
    ),
    Mutation(
        "believes a record that misses a move",
        {(CheckoutMover, "is_ledger_complete"): lambda self, saved_ledger: True},
        40,
        {**MOVES, "faults": ("orphan", "orphan", "compact"), "calm_s": 2.0, "wanders": 0.5},
    ),
    Mutation(
        "goes on through a snapshot that hides a move",
        {(CheckoutMover, "reconcile_with_snapshot"): restored_in_any_case},
        40,
        {**MOVES, "faults": ("lag", "compact", "compact"), "calm_s": 1.0, "wanders": 0.5},
    ),
    Mutation(
        "takes the next move for the one that a snapshot hid",
        {(CheckoutMover, "reconcile_with_snapshot"): restored_and_forgotten},
        10,
        {**MOVES, "faults": ("hidden move",), "wanders": 0.5, **DENSE},
        scenario=move_hidden_by_a_snapshot_is_not_masked_by_the_next_move,
        first_seed=9,
    ),
    Mutation(
        "renews what is being handed over",
        {(FailoverHandler, "heartbeat"): renewed_while_it_leaves},
        40,
        {
            **MOVES,
            **SHORT,
            "faults": ("late news",),
            "wanders": 0.5,
            "hedges": 0.0,
            "heartbeats": (0.97,),
        },
        scenario=handed_over_checkout_is_renewed_only_by_its_new_server,
        first_seed=8,
    ),
    Mutation(
        "believes a wall clock at once",
        {(PoolTimeEstimator, "_confirmed_start_time_s"): lambda _, wall_s: wall_s},
        40,
        {**SHORT, "faults": ("wall clock",), "servers": 1},
    ),
    Mutation(
        "lets what is being handed over expire",
        {(GrantManager, "expire_checkouts"): expire_during_handover},
        40,
        {**MOVES, "faults": ("bad log",), "calm_s": 2.0, "wanders": 0.5, "heartbeats": LAZY},
        first_seed=13,
    ),
    Mutation(
        "grants the seats of what is being handed over",
        {(GrantManager, "start_handover"): given_and_granted},
        10,
        {**MOVES, "wanders": 0.5},
    ),
    Mutation(
        "forgets where an authorization has gone at once",
        {(LeaderDuties, "_prune_checkout_move_records"): forget_moves_at_once},
        30,
        FORGETTING,
        scenario=an_old_token_takes_no_seat_from_a_client,
        first_seed=17,
    ),
    Mutation(
        "forgets at once what moved before it led",
        {(LeaderDuties, "_prune_checkout_move_records"): forget_inherited_moves},
        10,
        {**FORGETTING, "faults": ("unheard move",)},
        scenario=an_old_token_takes_no_seat_from_a_client,
    ),
    Mutation(
        "forgets what was adopted from a server that may return",
        {
            ("licraft.server.consensus.replicated_state", "apply"): apply_changed(
                forgotten_of_every_server
            )
        },
        10,
        {**LONG_MOVES, "faults": ("forgotten",)},
        scenario=returning_server_learns_which_checkouts_were_adopted,
    ),
    Mutation(
        "lets what comes expire by an older grant of its id",
        {(GrantManager, "receive_checkout"): received_and_not_renewed},
        30,
        TIDES,
        scenario=late_handover_keeps_the_checkout_for_its_full_ttl,
        first_seed=10,
    ),
    Mutation(
        "grants by what the log said some entries ago",
        {(GrantManager, "refresh_allocation"): refresh_allocation_late},
        10,
    ),
    Mutation(
        "takes what was given back as lost",
        {
            (Tombstones, "end_state"): lambda self, id, server, incarnation=1, client=None: (
                EndState.LOST
            )
        },
        3,
        {"features": {"cad": 60}, "clients": 10, "replays": 1.0},
    ),
    Mutation(
        "loses what did not move",
        {
            (
                transfer,
                "_roll_back_unless_transferred",
            ): lambda grants, set_aside_ids, ends_checkouts, effect: None
        },
        10,
        {**MOVES, "faults": ("claimant",), "calm_s": 1.0, "wanders": 0.5},
        scenario=abandoned_handover_leaves_the_checkout_in_place,
    ),
]
