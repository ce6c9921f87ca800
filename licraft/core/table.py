"""Where the seats of each feature are: in the free pool, or in the allocation of one server.

`FeatureSeats` moves seats and never copies them. Each of its methods keeps this sum, with no part
below zero, so no seat is in two places:

    free + sum(allocations) + commuters == deployed
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import date
from typing import TypeVar

from licraft.core.commands import BorrowingLimits, Level, Reason, Source
from licraft.core.distribution import MAX_SEATS, deploy
from licraft.core.license import CodeStatus, Entitlement
from licraft.core.product_version import Versions, reach
from licraft.core.versions import KNOWN, since


@dataclass(slots=True)
class PendingBorrow:
    """A borrow that still lacks seats. It is replicated, so that a new leader continues it."""

    id: str
    server: str
    want: int
    """The seats that it still lacks."""
    need: int
    """How many of them are for requests that wait."""
    reason: Reason
    since: int
    """The turn of its first request, or its own log index: the lowest is served first."""
    hold: bool
    """Whether requests go on waiting when no server has more to give."""
    leader_gave: bool = False
    """Whether the leader has given all that it can; only then a fail-over gets free seats."""
    exhausted: bool = False
    """Whether no server had more to give, so that it waits for seats that come free."""
    asked: dict[str, Level] = field(default_factory=dict)
    answered: dict[str, Level] = field(default_factory=dict)
    """For each server the highest level at which it was asked, and at which it has answered."""
    got: dict[Source, int] = field(default_factory=dict)
    """The seats that it has, by where they came from, in the order in which they came."""


@dataclass(slots=True)
class FeatureSeats:
    """The seats of one feature.

    No seat is taken from a holder. Where an allocation has to shrink, `above_target` and
    `retiring` say by how much, and its server gives seats up as they come free.
    """

    feature: str
    entitled: int = 0
    """The seats that the valid license codes grant together."""
    retired: int = 0
    """The licensed seats that an administrator has taken out of service."""
    deployed: int = 0
    """The seats in service."""
    free: int = 0
    commuters: int = 0
    """The seats that the pool itself keeps, for offline use and bookings (see `core.kept`)."""
    allocations: dict[str, int] = field(default_factory=dict)
    target: dict[str, int] | None = None
    """The distribution: how many seats each server should have. None leaves them as they are."""
    threshold: float | None = None
    """The borrowing threshold that the license file names."""
    pending: dict[str, PendingBorrow] = field(default_factory=dict)
    """The borrow of each server that lacks seats."""
    status: CodeStatus = CodeStatus.VALID
    version: str | None = None
    starts: date | None = None
    expires: date | None = None
    licensed_target: dict[str, int] | None = None
    """The distribution in the license file; an empty name has the seats to be split evenly."""
    changing: bool = False
    """Whether a new target was set, and a server still has seats above it."""
    above_target: dict[str, int] = field(default_factory=dict)
    """The seats that a server has to give up because others should have them."""
    retiring: dict[str, int] = field(default_factory=dict)
    """The seats that a server has to give up because an administrator retires them there."""
    limits: dict[str, BorrowingLimits] = field(default_factory=dict)
    """The limits of borrowing by server; an empty name has those of all servers."""
    own_target: bool = field(default=False, metadata=since(2))
    """Whether an administrator has set `target`, and no license file has named another since."""
    overdraft: int = field(default=0, metadata=since(2))
    """The seats that may be in service above the licensed ones."""
    versions: Versions = field(default=(), metadata=since(2))
    """The seats up to each version, the oldest first.

    Programs that the oldest version serves are not counted.
    """
    uncounted: str | None = field(default=None, metadata=since(2))
    """The version that programs may need which are not counted yet, though the oldest is older."""

    @property
    def gone(self) -> bool:
        """Whether the license does not name the feature any more, and all its seats are back."""
        return self.status is CodeStatus.REMOVED and not self.deployed

    @property
    def allowed(self) -> int:
        """The licensed seats and the overdraft."""
        return self.entitled + self.overdraft

    @property
    def goal(self) -> int:
        """The seats that should be in service: the allowed ones less the retired ones."""
        return max(0, self.entitled + self.overdraft - self.retired)

    @property
    def over(self) -> int:
        """The seats in service above the goal. They are not granted again when they come back."""
        # This is max(0, deployed - goal), quicker: every checkout asks for it.
        excess = self.deployed - self.entitled - self.overdraft + self.retired
        return min(excess, self.deployed) if excess > 0 else 0

    def overdrawn(self, in_use: int) -> int:
        """The seats above the licensed ones that are not idle, if `in_use` are at the servers."""
        return min(self.overdraft, max(0, in_use + self.commuters - self.entitled))

    def fault(self) -> str | None:
        """A contradiction in these numbers, or None."""
        parts = [self.free, self.commuters, *self.allocations.values()]
        if any(part < 0 for part in parts):
            return f"{self.feature}: a negative part in {parts}"
        if sum(parts) != self.deployed:
            return f"{self.feature}: the parts {parts} add up to {sum(parts)}, not {self.deployed}"
        if self.over and self.free:
            return f"{self.feature}: {self.free} free seats while {self.over} too many"
        for server, count in self.above_target.items():
            if not 0 < count <= self._beyond_target(server):
                return f"{self.feature}: {server} does not have {count} seats above its target"
        for server, count in self.retiring.items():
            if not 0 < count <= self.allocations.get(server, 0):
                return f"{self.feature}: {server} does not have {count} seats that could retire"
        for server, borrow in self.pending.items():
            if borrow.server != server or not 0 <= borrow.need <= borrow.want or borrow.want < 1:
                return f"{self.feature}: a malformed borrow of {server}"
        return None

    # Seats move. An empty name is the free pool.

    def move(self, source: str, to: str, count: int) -> None:
        """Move seats; seats that are retiring at their server do not reach the free pool."""
        if count < 0 or count > self._held_by(source):
            raise ValueError(
                f"{self.feature}: cannot move {count} from {source or 'the free pool'}"
            )
        if not to:
            count -= self.withdraw(source, count)
        self._add(source, -count)
        self._add(to, count)
        beyond = max(0, self.retiring.get(source, 0) - self.allocations.get(source, 0))
        if beyond:
            # They went away with their holders, and retire where those give them back.
            self._retire_more(source, -beyond)
            self._retire_more(to, beyond)
        self._set_above_target(source, self.above_target.get(source, 0) - count)

    def keep(self, server: str, count: int) -> None:
        """Move seats from a server to the pool itself, which keeps them for somebody."""
        if not 0 <= count <= self.allocations.get(server, 0):
            raise ValueError(f"{self.feature}: cannot keep {count} of {server}")
        self._add(server, -count)
        self.commuters += count
        beyond = max(0, self.retiring.get(server, 0) - self.allocations.get(server, 0))
        if beyond:
            # They are not at one server any more, and retire wherever seats come free.
            self._retire_more(server, -beyond)
            self.phase_out(beyond, "")
        self._set_above_target(server, self.above_target.get(server, 0) - count)

    def unkeep(self, count: int, to: str) -> None:
        """Move kept seats to a server or, without a name, to the free pool."""
        if not 0 <= count <= self.commuters:
            raise ValueError(f"{self.feature}: only {self.commuters} seats are kept, not {count}")
        self.commuters -= count
        self._add(to, count)

    def empty(self, server: str, available: Iterable[str]) -> bool:
        """Take all seats from a server; returns whether there were any.

        They go to the free pool; seats that are to retire leave service.
        """
        count = self.allocations.get(server, 0)
        self.move(server, "", count)
        del self.allocations[server]
        self.retire(available)
        return count > 0

    # Seats enter service and leave it. `available` servers have no holders.

    def grow(self, servers: Sequence[str]) -> int:
        """Put the seats that lack to the goal into service: up to the target, or evenly."""
        count = self.goal - self.deployed
        if count <= 0:
            return 0
        given, rest = deploy(count, self.allocations, self.target, servers)
        for server, seats in given.items():
            self._add(server, seats)
        self.free += rest
        self.deployed += count
        return count

    def retire(self, available: Iterable[str]) -> int:
        """Take seats above the goal out of service, as far as no client can hold them."""
        before = self.deployed
        if not available and not self.over:
            return 0  # As for nearly all of perhaps 5,000 features, when a license file comes.
        for source in available:
            self.withdraw(source, self.retiring.get(source, 0))
        for source in ("", *available):
            count = min(self.over, self._held_by(source))
            self._add(source, -count)
            self.deployed -= count
            self._set_above_target(source, self.above_target.get(source, 0))
        return before - self.deployed

    def withdraw(self, server: str, count: int) -> int:
        """Take up to `count` of the seats that are retiring at a server out of service."""
        count = min(count, self.retiring.get(server, 0))
        if count:
            self.deployed -= count
            self.retired += count
            self._add(server, -count)
            self._retire_more(server, -count)
        return count

    def restore(self, count: int, to: str) -> None:
        """Put retired seats into service again, first the seats that have not left it yet."""
        self.retired = self.allowed - self.goal - count
        lacking = max(0, self.goal - self.deployed)
        self.deployed += lacking
        self._add(to, lacking)

    def phase_out(self, count: int, server: str) -> None:
        """Retire seats as they come free: of one server or, without a name, wherever they do."""
        if server:
            self._retire_more(server, count)
        else:
            self.retired = self.allowed - self.goal + count

    # Versions.

    def cover(self, versions: Versions) -> None:
        """Follow the versions that are licensed from now on.

        If the oldest is older than before, programs may have seats that it does not serve, and are
        not counted: see `core.rights`.
        """
        served = self.uncounted
        if served is None:
            served = self.versions[0][0] if self.versions else self.version or ""
        self.versions = versions
        older = self.deployed > 0 and reach(served) > reach(versions[0][0])
        self.uncounted = served if older else None

    # Seats go where the target has them.

    def set_target(self, target: dict[str, int] | None) -> None:
        """Set the distribution; servers have to give up their seats above it."""
        self.target = target
        self.changing = target is not None
        self.above_target = {}
        for server in self.allocations if self.changing else ():
            self._set_above_target(server, self.allocations[server])

    @property
    def short(self) -> bool:
        """Whether a server has fewer seats than its target."""
        return any(self._kept(name) < count for name, count in (self.target or {}).items())

    def settle(self, servers: Iterable[str], available: Sequence[str]) -> bool:
        """Move seats that no client holds to where they should be; returns whether any moved.

        `available` servers give up the seats that they owe. Then, while the distribution changes,
        `servers` below their target are filled up from the free pool.
        """
        moved = self.retire(available)
        for name in available:
            if count := self.above_target.get(name, 0):
                self.move(name, "", count)
                moved += count
        target = self.target or {}
        for name in servers if self.changing else ():
            lacking = target.get(name, 0) - self._kept(name)
            if (count := min(self.free, lacking)) > 0:
                self.move("", name, count)
                moved += count
        self.changing = bool(self.above_target)
        return moved > 0

    def owed(self, server: str) -> int:
        """The seats that a server has to give up as they come free."""
        return self.above_target.get(server, 0) + self.retiring.get(server, 0)

    def due(self, server: str) -> int:
        """The most seats that a server must give up now: its owed seats, or all above the goal."""
        return max(self.over, self.owed(server))

    # Limits of borrowing. Those of a server come before those of all servers.

    def limits_at(self, server: str) -> BorrowingLimits:
        """The limits that hold at a server."""
        if not self.limits:
            return _NO_LIMITS
        own, everywhere = self.limits.get(server, _NO_LIMITS), self.limits.get("", _NO_LIMITS)
        return BorrowingLimits(
            _first(own.enabled, everywhere.enabled),
            _first(own.threshold, everywhere.threshold),
            _first(own.floor, everywhere.floor),
            _first(own.cap, everywhere.cap),
        )

    def borrows(self, server: str) -> bool:
        """Whether borrowing may bring seats to a server and take them from it."""
        return self.limits_at(server).enabled is not False

    def threshold_at(self, server: str, own: float) -> float:
        """A server's borrowing threshold: the administrator's, the license's, or its `own`."""
        limit = self.limits_at(server).threshold if self.limits else None
        found = _first(limit, self.threshold)
        return own if found is None else found

    def room(self, server: str) -> int:
        """The seats that borrowing may still bring to a server."""
        if not self.borrows(server):
            return 0
        cap = self.limits_at(server).cap
        return MAX_SEATS if cap is None else max(0, cap - self.allocations.get(server, 0))

    def lendable(self, server: str) -> int:
        """The seats that borrowing may take from a server."""
        if not self.borrows(server):
            return 0
        return max(0, self.allocations.get(server, 0) - (self.limits_at(server).floor or 0))

    def _held_by(self, place: str) -> int:
        return self.allocations.get(place, 0) if place else self.free

    def _add(self, place: str, count: int) -> None:
        if place:
            self.allocations[place] = self.allocations.get(place, 0) + count
        else:
            self.free += count

    def _kept(self, server: str) -> int:
        """The seats of a server that are not retiring."""
        return self.allocations.get(server, 0) - self.retiring.get(server, 0)

    def _beyond_target(self, server: str) -> int:
        target = self.target or {}
        return max(0, self._kept(server) - target.get(server, 0))

    def _retire_more(self, server: str, count: int) -> None:
        """Have more seats of a server retire, or fewer."""
        retiring = self.retiring.pop(server, 0) + count
        if retiring:
            self.retiring[server] = retiring
        self._set_above_target(server, self.above_target.get(server, 0))

    def _set_above_target(self, server: str, count: int) -> None:
        """Have a server give up `count` seats, or as many as it has above its target."""
        self.above_target.pop(server, None)
        count = min(count, self._beyond_target(server))
        if count > 0:
            self.above_target[server] = count


@dataclass(slots=True)
class AllocationTable:
    """The seats of all features."""

    features: dict[str, FeatureSeats] = field(default_factory=dict)

    def follow_license(
        self,
        entitlements: dict[str, Entitlement],
        servers: Sequence[str],
        available: Sequence[str],
        *,
        new_file: bool = True,
        state_version: int = KNOWN,
        overdraft: Callable[[str], int] = lambda feature: MAX_SEATS,
    ) -> list[str]:
        """Do as the license says today; returns the features whose numbers changed.

        New seats go to `servers`. Seats above the license leave the free pool and `available`
        servers at once, and the others as they come free. An administrator's decisions stay:
        only a `new_file` may name another distribution. `overdraft` is the most that the site
        allows of a feature.
        """
        changed = []
        for feature in sorted(self.features.keys() | entitlements.keys()):
            seats = self.features.setdefault(feature, FeatureSeats(feature))
            before = (seats.entitled, seats.status, seats.deployed)
            _describe(seats, entitlements.get(feature), new_file or state_version < 2)
            if seats.overdraft:
                seats.overdraft = min(seats.overdraft, overdraft(feature))
            seats.grow(servers)
            seats.retire(available)
            if before != (seats.entitled, seats.status, seats.deployed):
                changed.append(feature)
            decided = state_version >= 2 and (seats.retired or seats.limits)
            if feature not in entitlements and seats.deployed == 0 and not decided:
                del self.features[feature]
        return changed


def _describe(seats: FeatureSeats, entitlement: Entitlement | None, new_file: bool) -> None:
    """Copy a feature's entitlement into its seats; without one the license grants no seat."""
    if entitlement is None:
        seats.entitled = seats.overdraft = 0
        seats.status = CodeStatus.REMOVED
        return
    seats.entitled = entitlement.count
    seats.overdraft = entitlement.overdraft
    if entitlement.versions:
        seats.cover(entitlement.versions)
    seats.status = entitlement.status
    seats.version = entitlement.version
    seats.starts = entitlement.starts
    seats.expires = entitlement.expires
    seats.threshold = entitlement.threshold
    shares = dict(entitlement.shares) or None
    if entitlement.status is CodeStatus.VALID and shares != seats.licensed_target:
        # An administrator's target holds until the license file names another than it did. The
        # split over today's servers is not compared: they come and go.
        seats.licensed_target = shares
        if seats.own_target and not new_file:
            return  # A code has started or ended.
        seats.own_target = False
        seats.target = dict(entitlement.distribution) or None
        seats.changing = False
        seats.above_target = {}


_T = TypeVar("_T")
_NO_LIMITS = BorrowingLimits()


def _first(one: _T | None, other: _T | None) -> _T | None:
    return other if one is None else one
