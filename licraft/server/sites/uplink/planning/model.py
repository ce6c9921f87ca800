"""The inputs and the result of planning one feature. Seats are listed by class ID."""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from msgspec import structs

from licraft.core.site_records.sites import MAX_LEASE_S, OwnSeats, SeatDemand
from licraft.server.sites.messages import FeatureReport, QueuedRequest, Trade, Wish
from licraft.server.sites.uplink.planning.class_mix import ClassMix

DemandByServer = Mapping[str, Sequence[SeatDemand]]


@dataclass(frozen=True, slots=True)
class Holdings:
    """The seats that a site has."""

    class_mix: ClassMix
    """The seats that it may grant, and what their holders need."""
    holds: Mapping[str, int]
    """The seats that it may be using (see `held_seats`)."""
    kept: Mapping[str, int]
    """The seats that the parent has promised to keep for it."""
    in_use: int
    leader: str
    """The server that plans. Its borrowing threshold is the default for the site."""
    is_overdrawn: bool = False
    """Whether more seats are in service than the parent keeps."""

    @property
    def idle(self) -> int:
        """The leased seats that are not in use."""
        return max(0, self.class_mix.total - self.in_use)


@dataclass(frozen=True, slots=True)
class Demand:
    """The requests that are waiting, at the site and in other pools."""

    by_server: DemandByServer = field(default_factory=dict)
    ages_s: Mapping[str, float] = field(default_factory=dict)
    """How long ago each of those servers published its demand."""
    is_short: bool = False
    """Whether requests have lately waited at the parent."""
    supports_turns: bool = True
    """False if either pool is too old to take turns."""
    turns: tuple[str, ...] | None = None
    """The tickets whose turn it is, or None if requests need no turn."""
    needed_elsewhere: Sequence[Sequence[str]] = ()
    """For each kind of request in other pools: the terms or codes that would do."""

    def list_waiting_rows(self) -> list[SeatDemand]:
        """Return the rows in which requests are waiting."""
        return [row for rows in self.by_server.values() for row in rows if row.seats]

    def list_oldest_first(self) -> list[SeatDemand]:
        """Return the waiting rows, beginning with the one that has waited longest."""
        return sorted(self.list_waiting_rows(), key=lambda row: row.since_s)

    def list_requests(self) -> list[QueuedRequest]:
        """Return the requests that the site's servers have published, in the order of the queue."""
        found = [
            QueuedRequest(
                each.ticket,
                row.classes,
                each.count,
                min(MAX_LEASE_S, each.waited_ms / 1000 + self.ages_s[server]),
                each.priority,
                each.overtakes,
                each.needs_proof,
            )
            for server, rows in self.by_server.items()
            for row in rows
            for each in row.requests
        ]
        return sorted(found, key=lambda each: (each.priority, -each.waited_s))

    def select_served(self, requests: Sequence[QueuedRequest]) -> list[QueuedRequest]:
        """Return those `requests` whose turn it is."""
        return [each for each in requests if each.ticket in (self.turns or ())]


@dataclass(frozen=True, slots=True)
class Trend:
    """What the planner remembers of one feature."""

    leased: int = 0
    in_use: int = 0
    """The seats in use. Just after a license change, the lease may not include them."""
    grown_s: float = -math.inf
    """When the lease last got new seats."""
    least_in_use: int = 0
    """The fewest seats that were in use since the lease last had any to spare for long."""
    spare_since_s: float = math.inf
    most_wanted: int = 0
    """The most seats that were wanted since `spare_since_s`."""
    peaks: Counter[str] = field(default_factory=Counter)
    """The most seats of each class that holders have needed."""
    floor: Counter[str] = field(default_factory=Counter)
    """The seats of each class that the floor should have, if there are several classes."""
    completed_s: float = -math.inf
    """When the site last began to ask for the classes that its floor is missing."""
    regrouped_s: float = -math.inf
    """When the site last began to exchange seats that one license proof cannot combine."""
    regrouped_for: str = ""
    """The ticket of the request that needed that proof."""
    before_trade: Counter[str] | None = None
    """The lease at the time of the last plan, if that asked for a trade."""
    own_seats: Mapping[str, OwnSeats] = field(default_factory=dict)
    """The seats that waiting requests had at the time of the last plan, by ticket."""
    asked_s: Mapping[str, float] = field(default_factory=dict)
    """When the site began to ask for the first request of each kind, by its ticket."""


@dataclass(frozen=True, slots=True)
class FeaturePlan:
    """What to ask for and to return, and the `trend` to pass to the next plan.

    The fields from `more` on are those of a `FeatureReport`.
    """

    trend: Trend
    shrink_to: Mapping[str, int] | None = None
    """The smaller lease, if the site should return seats."""
    is_stalled: bool = False
    """Whether the site's requests must take turns (see `stalled_requests`)."""
    more: Sequence[Wish] = ()
    first: Wish | None = None
    waited_s: float | None = None
    """None leaves the field out of the message."""
    queue: Sequence[QueuedRequest] = ()
    trades: Sequence[Trade] = ()
    in_use: int = 0
    spare: Mapping[str, int] = field(default_factory=dict)

    def with_first(self, first: Wish, waited_s: float) -> FeaturePlan:
        """Return a plan that also waits in the parent's queue for the seats in `first`."""
        return replace(self, first=first, waited_s=min(MAX_LEASE_S, max(0, waited_s)))

    def complete_report(self, held: FeatureReport) -> FeatureReport:
        """Return a report of this plan and of the `held` seats."""
        keeps = held.keeps
        for trade in self.trades:
            if trade.is_suspended:  # If the parent cannot move the seats, it offers them again.
                keeps = dict(Counter(keeps) + Counter(trade.gives))
        return structs.replace(
            held,
            keeps=keeps,
            more=list(self.more),
            first=self.first,
            waited_s=held.waited_s if self.waited_s is None else self.waited_s,
            queue=list(self.queue),
            trades=list(self.trades),
            in_use=self.in_use,
            spare=dict(self.spare),
        )
