"""Mutants that each remove one rule from the client, the allocation table or the replicated log."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import cycle, islice

from pysyncobj import SyncObj

from licraft.client.checkouts.held_seats import CheckoutManager
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.checkouts.validity import SeatValidity
from licraft.core.apply import apply
from licraft.core.command_outcomes import CommandOutcome
from licraft.core.log.commands import LogEntry, RenewLease
from licraft.core.log.events import AppliedEntry
from licraft.core.pool.state import PoolState, ServerStatus
from licraft.core.rules import server_absence
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.replication.election_guards import ElectionGuards
from licraft.server.consensus.proposer import Proposer
from simulation.mutants.late_responses import (
    a_late_grant_gives_no_more_time,
    a_late_renewal_gives_no_more_time,
)
from simulation.mutants.mutation import Mutation
from simulation.plan import FULL, MOVING

# The client


def renewal_timed_from_response(
    self: SeatValidity, now: float, sent_at: float, ttl_s: float
) -> SeatValidity:
    """The `ttl` of a renewal starts when the response arrives."""
    current = self.as_of(now)
    return current if current.has_ended else SeatValidity(now, ttl_s)


def never_expires(self: SeatValidity, now: float) -> SeatValidity:
    """A seat is relied on until a server says otherwise."""
    return self


def valid_after_checkin(self: HeldCheckout) -> bool:
    """The application keeps using seats that it has checked in."""
    return not self.current_validity().has_ended


def check_in_valid_seats(self: CheckoutManager, tokens: Sequence[str], owner_url: str):
    """The client checks in seats that the application still uses."""
    if tokens:
        self.run_in_background(self.check_in(tokens, owner_url))


_init = HeldCheckout.__init__


def grant_timed_from_response(
    self: HeldCheckout, granted: object, url: str, sent_at: float, clock: Callable[[], float]
):
    """The `ttl` of a grant starts when the response arrives."""
    _init(self, granted, url, clock(), clock)  # as it was given


# The table and the log


def changed(change: Callable[[PoolState, LogEntry], LogEntry]) -> Callable[..., AppliedEntry]:
    """Return an `apply` that first rewrites each entry with `change`."""

    def changing(state: PoolState, index: int, entry: LogEntry) -> AppliedEntry:
        return apply(state, index, change(state, entry))

    return changing


def of_any_incarnation(state: PoolState, entry: LogEntry) -> LogEntry:
    """A proposal from before a crash takes effect after the server's restart."""
    server = state.servers.get(entry.server)
    if server is None or not entry.serial:
        return entry
    serial = entry.serial if entry.incarnation == server.incarnation else server.requests + 1
    return replace(entry, incarnation=server.incarnation, serial=serial)


def renewed_though_down(state: PoolState, index: int, entry: LogEntry) -> AppliedEntry:
    """A server that is down is up again when it renews its lease."""
    for command in entry.commands:
        server = state.servers.get(command.server) if isinstance(command, RenewLease) else None
        if server is not None and server.status is ServerStatus.DOWN and not server.reclaimed:
            server.status = ServerStatus.UP
    return apply(state, index, entry)


def one_too_many(state: PoolState, seats: FeatureSeats, server: str) -> int:
    """A down server can give one seat more than it has."""
    return seats.allocations.get(server, 0) + 1


_move = FeatureSeats.move


def moves_unchecked(self: FeatureSeats, source: str, destination: str, count: int):
    """The table does not check that the source has the seats."""
    if count <= self._seats_at(source):
        _move(self, source, destination, count)
    else:
        self._add_seats_at(source, -count)
        self._add_seats_at(destination, count)


_retire = FeatureSeats.retire_excess_seats


def retire_seats_in_use(self: FeatureSeats, reclaimable: object) -> int:
    """Excess seats are retired even while they are in use, and the sums stay correct."""
    return _retire(self, list(self.allocations))


def move_without_debiting_source(self: FeatureSeats, source: str, destination: str, count: int):
    """Seats that move to another server also stay at their source."""
    self._add_seats_at(destination, count)


_submit_next = Proposer._propose_next_entry


def without_a_serial(self: Proposer):
    """Every entry of a server has the same serial number."""
    self._serial = 0
    _submit_next(self)


_resolve = Proposer._resolve_command_futures


def with_any_outcomes(self: Proposer, outcomes: tuple[CommandOutcome, ...]):
    """Outcomes that belong to another entry are accepted, even if their number differs."""
    _resolve(self, tuple(islice(cycle(outcomes), len(self._entry))))


def election_without_pre_vote(self: ElectionGuards) -> bool:
    """An election timeout that expires during a tick bypasses the pre-vote."""
    return self._can_be_candidate() and bool(SyncObj._SyncObj__connectedToAnyone(self))


_stand_now = ElectionGuards._schedule_election


def election_for_each_pre_vote(self: ElectionGuards):
    """Each server that grants a pre-vote begins an election."""
    round_ = self._round
    _stand_now(self)
    self._round = round_


FLAPPING = {
    "raft": True,
    "servers": 3,
    "clients": 1,
    "seats": 1,
    "features": {"cad": 9},
    "heartbeats": (1 / 3,),
    "faults": ("isolate",),
    "calm_s": 0.5,
    "look_s": 0.001,
    "duration_s": 60.0,
}
PROGRAMS = {**MOVING, "servers": 3, "clients": 15, "programs": 15, "duration_s": 60.0}
UNHEARD = {
    **PROGRAMS,
    "raft": True,
    "servers": 1,
    "features": {"cad": 5},
    "faults": ("offline", "bad network", "bad network"),
    "calm_s": 1.0,
    "drift": 0.01,
    "lease_s": 2.0,
    "ttl_s": 8.0,
    "stays": (5.0, 10.0),
    "duration_s": 120.0,
}
CLIENT_MUTANTS = [
    Mutation(
        "the client counts a renewal from its answer",
        {(SeatValidity, "after_renewal"): renewal_timed_from_response},
        200,
        UNHEARD,
        scenario=a_late_renewal_gives_no_more_time,
        first_seed=124,
    ),
    Mutation(
        "the client counts a grant from its answer",
        {(HeldCheckout, "__init__"): grant_timed_from_response},
        20,
        {
            **UNHEARD,
            "faults": ("last word",),
            "calm_s": 2.0,
            "pauses_s": (0.2, 2.0),
            "stays": (2.0, 4.0),
        },
        scenario=a_late_grant_gives_no_more_time,
    ),
    Mutation(
        "the client relies on a seat whose time is over",
        {(SeatValidity, "as_of"): never_expires},
        40,
        UNHEARD,
    ),
    Mutation(
        "the client relies on what it has given back",
        {
            (HeldCheckout, "mark_checked_in"): valid_after_checkin,
            (CheckoutManager, "check_in_in_background"): check_in_valid_seats,
        },
        10,
        PROGRAMS,
    ),
]

TABLE_MUTANTS = [
    Mutation(
        "a command of an earlier incarnation takes effect",
        {("licraft.server.consensus.replicated_state", "apply"): changed(of_any_incarnation)},
        40,
        {**FULL, "servers": 3, "faults": ("restart", "crash", "bad log", "elect"), "calm_s": 2.0},
    ),
    Mutation(
        "a lease can be renewed by a server that is down",
        {("licraft.server.consensus.replicated_state", "apply"): renewed_though_down},
        40,
        {**FULL, "servers": 3, "faults": ("pause", "isolate", "absent"), "calm_s": 5.0},
        first_seed=8,
    ),
    Mutation(
        "a source gives one seat more than it has",
        {
            (server_absence, "count_reclaimable_seats"): one_too_many,
            (FeatureSeats, "move"): moves_unchecked,
        },
        10,
        {**FULL, "servers": 3, "faults": ("outage", "crash")},
        first_seed=8,
    ),
    Mutation(
        "seats too many are taken from their holders",
        {(FeatureSeats, "retire_excess_seats"): retire_seats_in_use},
        10,
        {**FULL, "servers": 3, "faults": ("license",), "calm_s": 5.0},
    ),
    Mutation(
        "who gives a seat keeps it",
        {(FeatureSeats, "move"): move_without_debiting_source},
        5,
        {**FULL, "servers": 3},
    ),
    Mutation(
        "a server's entries have no serial numbers of their own",
        {
            (Proposer, "_propose_next_entry"): without_a_serial,
            (Proposer, "_resolve_command_futures"): with_any_outcomes,
        },
        5,
        {**FULL, "servers": 3},
    ),
    Mutation(
        "an election whose time comes within a tick is not asked for",
        {(ElectionGuards, "_SyncObj__connectedToAnyone"): election_without_pre_vote},
        30,
        {**FLAPPING, "duration_s": 240.0},
        first_seed=28,
    ),
    Mutation(
        "each server that grants a pre-vote begins an election",
        {(ElectionGuards, "_schedule_election"): election_for_each_pre_vote},
        10,
        FLAPPING,
    ),
]
