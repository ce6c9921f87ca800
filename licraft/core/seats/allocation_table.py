"""The allocation table: for each feature, the seats in the free pool and at each server.

`FeatureSeats` moves seats but never duplicates them. Every method preserves the following equation,
with no negative term, so that no seat is ever in two places:

    free + sum(allocations) + pool_held == deployed

`pool_held` counts the seats that the pool holds for offline use, bookings, leveled checkouts and
sites. `deployed` counts all seats in service.
"""

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date

from licraft.core.licenses.license import UNCOUNTED_SEATS, CodeStatus, Entitlement
from licraft.core.product_version import SeatsByVersion, version_coverage_sort_key
from licraft.core.seat_distribution import MAX_SEATS, distribute_new_seats, split_seats_evenly
from licraft.core.seats.borrow_types import BorrowingLimits, BorrowReason, BorrowSource, LendLevel
from licraft.core.state_version import LATEST_STATE_VERSION, added_in_version

_MIN_UNCOUNTED_ALLOCATION = UNCOUNTED_SEATS // 20
"""Half of what each of nine servers gets of an uncounted feature."""
KEEPS_SETTINGS_SINCE = 2
"""The state version from which a feature's settings outlast the start and end of its codes."""
KEEPS_TARGET_SINCE = 6
"""The state version from which an administrator's distribution outlasts added or removed codes."""


@dataclass(slots=True)
class PendingBorrow:
    """A server's request to borrow seats that has not been completely filled yet.

    It is replicated so that a new leader can continue to look for lenders.
    """

    id: str
    server: str
    wanted_seats: int
    """The number of seats still wanted."""
    need: int
    """How many of those seats are for waiting requests."""
    reason: BorrowReason
    since: int
    """The queue key of its first request, or its own log index. The lowest is served first.

    At the default priority, a queue key is the log index at which the request began to wait. Keys
    are therefore comparable with log indexes and across servers (`server.seats.queue_order`).
    """
    keeps_waiting: bool
    """Whether requests keep waiting after no server has more to lend."""
    leader_gave: bool = False
    """Whether the leader has replied. A failover borrow gets free seats only after that."""
    exhausted: bool = False
    """Whether no server had more to lend, so that the borrow waits for seats to become free."""
    asked_lenders: dict[str, LendLevel] = field(default_factory=dict)
    answered: dict[str, LendLevel] = field(default_factory=dict)
    """For each server, the highest level at which it was solicited, and at which it replied."""
    received: dict[BorrowSource, int] = field(default_factory=dict)
    """The seats received so far, by source, in order of arrival."""
    ignores_limits: bool = field(default=False, metadata=added_in_version(6))
    """Whether it is for former holders after an outage, so that no borrowing limit applies."""


@dataclass(slots=True)
class FeatureSeats:
    """One feature's row in the allocation table: its licensed seats and where they are.

    The table never takes seats from a holder. When an allocation must shrink, `above_target` and
    `retiring` record by how much, and the server releases seats as clients check them in.

    The fields are encoded by position (see `core.codec`), so they are in the order in which they
    were added, and a subject can appear more than once. Start with the four of the invariant.
    """

    feature: str

    # The licensed count.
    entitled: int = 0
    """The total seats granted by the valid license codes."""
    retired: int = 0
    """The licensed seats that an administrator has taken out of service."""

    # The invariant: where the seats are.
    deployed: int = 0
    """The seats in service."""
    free: int = 0
    pool_held: int = 0
    """The seats of offline checkouts, bookings, leveled groups and sites' leases."""
    allocations: dict[str, int] = field(default_factory=dict)

    # Distribution and borrowing.
    target: dict[str, int] | None = None
    """The distribution: the target number of seats for each server. None leaves seats in place."""
    threshold: float | None = None
    """The borrowing threshold from the license file."""
    pending: dict[str, PendingBorrow] = field(default_factory=dict)
    """The pending borrows, by borrowing server."""

    # The validity of the license codes.
    status: CodeStatus = CodeStatus.VALID
    version: str | None = None
    starts: date | None = None
    expires: date | None = None

    # Distribution and borrowing, continued.
    licensed_target: dict[str, int] | None = None
    """The distribution in the license file. The empty name holds the seats to be split evenly."""
    changing: bool = False
    """Whether a new target was set, and the last rebalancing left a server above it."""
    above_target: dict[str, int] = field(default_factory=dict)
    """The seats that each server must release because they exceed its target."""
    retiring: dict[str, int] = field(default_factory=dict)
    """The seats that each server must release because an administrator retired them there."""
    limits: dict[str, BorrowingLimits] = field(default_factory=dict)
    """The borrowing limits by server. The empty name holds the defaults for all servers."""
    own_target: bool = field(default=False, metadata=added_in_version(2))
    """Whether an administrator set `target` and no license file has overridden it since."""

    # The terms of the license codes.
    overdraft: int = field(default=0, metadata=added_in_version(2))
    """How many seats may be in service beyond the licensed count."""
    versions: SeatsByVersion = field(default=(), metadata=added_in_version(2))
    """The seats licensed up to each product version, oldest first.

    Applications that can use the oldest version need no quota claim.
    """
    recount_version: str | None = field(default=None, metadata=added_in_version(2))
    """During a recount: the version that checkouts without a quota claim may need.

    This is set when a license adds a version that is older than the previous oldest.
    """
    plain_terms: str = field(default="", metadata=added_in_version(4))
    """The license terms of checkouts that have none in their token or in a quota claim.

    They are those of the last license in which all the feature's codes had the same options. They
    are empty if those codes had no options.
    """
    codes_digest: str = field(default="", metadata=added_in_version(4))
    """A digest of the feature's license codes and their statuses, if there are several."""
    recounts_terms: bool = field(default=False, metadata=added_in_version(4))
    """Whether servers have yet to report the license terms of checkouts without a quota claim."""

    # Products that are paid with this feature.
    leveled: int = field(default=0, metadata=added_in_version(4))
    """The part of `pool_held` that groups of leveled checkouts hold (see `core.leveling`)."""
    capped_products: tuple[str, ...] = field(default=(), metadata=added_in_version(4))
    """The products that are paid with this feature and have a cap."""

    # Exceptions: an uncounted license, a restore, and an absent server.
    is_unlimited: bool = field(default=False, metadata=added_in_version(4))
    """Whether a valid license code is uncounted.

    `target` and `limits` are then kept, but do not apply.
    """
    withheld: int = field(default=0, metadata=added_in_version(4))
    """Seats that stay out of service after a restore, because sites may have leased them."""
    has_absent_server: bool = field(default=False, metadata=added_in_version(6))
    """Whether limits are relaxed, as a server is out of service (`core.rules.server_absence`)."""
    shares: dict[str, int] = field(default_factory=dict, metadata=added_in_version(6))
    """The split from before the last such absence, or from when a server joined.

    It stands in for a missing `target`.
    """

    @property
    def is_ending_unlimited(self) -> bool:
        """Whether a server has yet to release its unused seats of an uncounted license that ended.

        That takes a moment, or until its seats are reclaimed if it is down. Only text and views
        may depend on this, because a huge counted license that shrinks looks the same.
        """
        return self.excess_seats > _MIN_UNCOUNTED_ALLOCATION

    @property
    def has_unlimited_seats(self) -> bool:
        """Whether `deployed` and the allocations are parts of `UNCOUNTED_SEATS`."""
        return self.is_unlimited or self.is_ending_unlimited

    @property
    def shown_in_service(self) -> int:
        """`deployed`, without what is left of an uncounted license that has ended."""
        return self.desired_seats_in_service if self.is_ending_unlimited else self.deployed

    @property
    def shown_withheld(self) -> int:
        """The seats that are out of service only because of `withheld`, which can be any number."""
        return min(self.withheld, max(0, self.desired_seats_in_service - self.deployed))

    @property
    def is_removed(self) -> bool:
        """Whether the feature was removed from the license and all its seats have been returned."""
        return self.status is CodeStatus.REMOVED and not self.deployed

    @property
    def licensed_plus_overdraft(self) -> int:
        """The number of licensed seats plus the extra seats that the overdraft allows."""
        return self.entitled + self.overdraft

    @property
    def desired_seats_in_service(self) -> int:
        """The number of seats that should be usable: licensed plus overdraft, minus retired.

        Overdraft seats are extra seats that the vendor allows. Retired seats are those that an
        administrator has taken out of service.
        """
        return max(0, self.entitled + self.overdraft - self.retired)

    @property
    def excess_seats(self) -> int:
        """The number of seats in service beyond `desired_seats_in_service`.

        There is an excess when, for example, the license shrinks while clients hold the seats.
        Excess seats are not granted again after they are checked in.
        """
        # A faster form of max(0, deployed - desired_in_service): every checkout calls this.
        excess = self.deployed - self.entitled - self.overdraft + self.retired
        return min(excess, self.deployed) if excess > 0 else 0

    def find_inconsistency(self) -> str | None:
        """Describe the first invariant that these seat counts violate, or return None."""
        parts = [self.free, self.pool_held, *self.allocations.values()]
        if any(part < 0 for part in parts):
            return f"{self.feature}: a negative part in {parts}"
        if sum(parts) != self.deployed:
            return f"{self.feature}: the parts {parts} add up to {sum(parts)}, not {self.deployed}"
        if self.excess_seats and self.free:
            return f"{self.feature}: {self.free} free seats while {self.excess_seats} too many"
        for server, count in self.above_target.items():
            if not 0 < count <= self._seats_above_target(server):
                return f"{self.feature}: {server} does not have {count} seats above its target"
        for server, count in self.retiring.items():
            if not 0 < count <= self.allocations.get(server, 0):
                return f"{self.feature}: {server} does not have {count} seats that could retire"
        for server, borrow in self.pending.items():
            if (
                borrow.server != server
                or not 0 <= borrow.need <= borrow.wanted_seats
                or borrow.wanted_seats < 1
            ):
                return f"{self.feature}: a malformed borrow of {server}"
        return None

    # Moving seats. An empty server name stands for the free pool.

    def move(self, source: str, destination: str, count: int) -> None:
        """Move seats between two servers' allocations, or between a server and the free pool.

        An empty `source` or `destination` stands for the free pool. Seats at `source` that an
        administrator has retired leave service instead of entering the free pool.
        """
        if count < 0 or count > self._seats_at(source):
            raise ValueError(
                f"{self.feature}: cannot move {count} from {source or 'the free pool'}"
            )
        if not destination:
            count -= self.retire_scheduled_seats(source, count)
        self._add_seats_at(source, -count)
        self._add_seats_at(destination, count)
        beyond = max(0, self.retiring.get(source, 0) - self.allocations.get(source, 0))
        if beyond:
            # These seats moved with their holders, so they retire at the new server on checkin.
            self._adjust_retiring_seats(source, -beyond)
            self._adjust_retiring_seats(destination, beyond)
        self._set_seats_above_target(source, self.above_target.get(source, 0) - count)

    def move_to_pool_held(self, server: str, count: int) -> None:
        """Move seats from a server's allocation to the pool-held seats."""
        if not 0 <= count <= self.allocations.get(server, 0):
            raise ValueError(f"{self.feature}: cannot keep {count} of {server}")
        self._add_seats_at(server, -count)
        self.pool_held += count
        beyond = max(0, self.retiring.get(server, 0) - self.allocations.get(server, 0))
        if beyond:
            # These seats no longer belong to a server, so retire the next seats to become free.
            self._adjust_retiring_seats(server, -beyond)
            self.schedule_retirement(beyond, "")
        self._set_seats_above_target(server, self.above_target.get(server, 0) - count)

    def move_from_pool_held(self, count: int, destination: str) -> None:
        """Move pool-held seats to the server `destination`.

        If `destination` is empty, the seats go to the free pool.
        """
        if not 0 <= count <= self.pool_held:
            raise ValueError(f"{self.feature}: only {self.pool_held} seats are kept, not {count}")
        self.pool_held -= count
        self._add_seats_at(destination, count)

    def remove_allocation(self, server: str, reclaimable: Iterable[str]) -> bool:
        """Move all of a server's seats to the free pool, and return whether it had any.

        Seats that an administrator has asked to take out of service are removed instead of moved.
        """
        count = self.allocations.get(server, 0)
        self.move(server, "", count)
        del self.allocations[server]
        self.retire_excess_seats(reclaimable)
        return count > 0

    # Adding and retiring seats. `reclaimable` is always `PoolState.reclaimable_servers()`: the
    # servers that never came up, or have been down for so long that no client holds their seats.

    def deploy_missing_seats(self, servers: Sequence[str]) -> int:
        """Put more seats in service until the feature has `desired_seats_in_service`.

        By default, the new seats are split evenly among the servers. If a number of seats is
        configured for each server (`target`), the servers are filled up to those numbers instead.
        """
        count = self.desired_seats_in_service - self.withheld - self.deployed
        if count <= 0:
            return 0
        if self.is_unlimited:
            # The free pool gets some too, so that a server that joins later needs no lender.
            given = split_seats_evenly(count, [*servers, ""])
            rest = 0
        else:
            given, rest = distribute_new_seats(count, self.allocations, self.target, servers)
        for server, seats in given.items():
            self._add_seats_at(server, seats)
        self.free += rest
        self.deployed += count
        return count

    def retire_excess_seats(self, reclaimable: Iterable[str]) -> int:
        """Take seats beyond the desired number out of service, and return how many.

        Only seats that no client can be holding are taken.
        """
        before = self.deployed
        if self.withheld:
            too_many = self.deployed + self.withheld - self.desired_seats_in_service
            count = max(0, min(self.free, too_many))
            self.free = self.free - count
            self.deployed = self.deployed - count
        elif not reclaimable and not self.excess_seats:
            return 0  # The usual case for up to 5,000 features when a license is installed.
        for source in reclaimable:
            self.retire_scheduled_seats(source, self.retiring.get(source, 0))
        for source in ("", *reclaimable):
            count = min(self.excess_seats, self._seats_at(source))
            self._add_seats_at(source, -count)
            self.deployed -= count
            self._set_seats_above_target(source, self.above_target.get(source, 0))
        return before - self.deployed

    def retire_scheduled_seats(self, server: str, count: int) -> int:
        """Take up to `count` seats out of service that are marked for retirement at `server`."""
        count = min(count, self.retiring.get(server, 0))
        if count:
            self.deployed -= count
            self.retired += count
            self._add_seats_at(server, -count)
            self._adjust_retiring_seats(server, -count)
        return count

    def reinstate_retired_seats(self, count: int, destination: str) -> None:
        """Put seats that an administrator retired back in service.

        The caller must check that `count` is at most `licensed_plus_overdraft` minus
        `desired_seats_in_service`, or unlicensed seats would enter service. Pending retirements
        (`retiring`) are not affected.
        """
        # Not `retired -= count`: after a license shrinks, `retired` can exceed the licensed seats,
        # and lowering only that surplus would put no seat in service.
        self.retired = self.licensed_plus_overdraft - self.desired_seats_in_service - count
        missing = max(0, self.desired_seats_in_service - self.withheld - self.deployed)
        self.deployed += missing
        self._add_seats_at(destination, missing)

    def schedule_retirement(self, count: int, server: str) -> None:
        """Mark `count` seats to be taken out of service as soon as they are unused.

        The seats come from `server`, or from anywhere in the pool if `server` is empty.
        """
        if server:
            self._adjust_retiring_seats(server, count)
        else:
            self.retired = self.licensed_plus_overdraft - self.desired_seats_in_service + count

    # Versions.

    def set_licensed_versions(self, versions: SeatsByVersion) -> None:
        """Update the product versions for which this feature's seats are licensed.

        Checkouts that can use the oldest licensed version fit on any seat, so the pool does not
        count them per version (see `core.seats.quota`). If the update adds an even older version,
        those checkouts no longer fit on every seat and must be counted. `recount_version` then
        records that the counts are incomplete.
        """
        served = self.recount_version
        if served is None:
            served = self.versions[0][0] if self.versions else self.version or ""
        self.versions = versions
        older = self.deployed > 0 and version_coverage_sort_key(served) > version_coverage_sort_key(
            versions[0][0]
        )
        self.recount_version = served if older else None

    # Rebalancing toward the target distribution.

    def set_target_distribution(self, target: dict[str, int] | None) -> None:
        """Set the target distribution. Servers must release the seats that exceed their target."""
        self.target = target
        self.changing = False
        self.above_target = {}
        if target is not None:
            self.start_rebalancing()

    def start_rebalancing(self) -> None:
        """Have every server release the seats that exceed its target."""
        self.changing = True
        self.above_target = {}
        for server, count in self.allocations.items():
            self._set_seats_above_target(server, count)

    def keep_settings_of(self, servers: Container[str]) -> None:
        """Delete the targets and borrowing limits of all other servers."""
        self.limits = {
            name: own for name, own in self.limits.items() if not name or name in servers
        }
        if self.target is not None:
            self.target = {name: count for name, count in self.target.items() if name in servers}

    @property
    def has_server_below_target(self) -> bool:
        """Whether any server has fewer seats than the target distribution assigns to it."""
        return not self.is_unlimited and any(
            self._non_retiring_seats(name) < count for name, count in (self.target or {}).items()
        )

    def rebalance_idle_seats(self, servers: Iterable[str], reclaimable: Sequence[str]) -> bool:
        """Move unused seats toward each server's target. Return whether any moved.

        First, the `reclaimable` servers, whose seats no client can be holding, release their
        surplus to the free pool. Then, if a change of the targets is still in progress, the free
        pool tops up each of `servers` that is below its target.
        """
        moved = self.retire_excess_seats(reclaimable)
        for name in reclaimable:
            if count := self.above_target.get(name, 0):
                self.move(name, "", count)
                moved += count
        for name in servers if self.changing else ():
            missing = self._target_of(name) - self._non_retiring_seats(name)
            if (count := min(self.free, missing)) > 0:
                self.move("", name, count)
                moved += count
        self.changing = bool(self.above_target)
        return moved > 0

    def seats_due_for_release(self, server: str) -> int:
        """Return how many seats a server must give up as clients check them in.

        These are the seats beyond the server's target, and the seats that an
        administrator has asked to take out of service.
        """
        return self.above_target.get(server, 0) + self.retiring.get(server, 0)

    def max_seats_to_release(self, server: str) -> int:
        """Return the maximum number of seats that a server has to release now.

        A server releases seats because its own allocation must shrink, or because the pool as a
        whole has more seats in service than it should.
        """
        return max(self.excess_seats, self.seats_due_for_release(server))

    # Borrowing limits. A server's own limits override the pool-wide ones.

    def borrowing_limits_at(self, server: str) -> BorrowingLimits:
        """Return the effective borrowing limits for `server`."""
        if not self.limits or self.is_unlimited:
            return _NO_LIMITS
        own = self.limits.get(server, _NO_LIMITS)
        everywhere = self.limits.get("", _NO_LIMITS)
        return BorrowingLimits(
            _first_not_none(own.enabled, everywhere.enabled),
            _first_not_none(own.threshold, everywhere.threshold),
            _first_not_none(own.floor, everywhere.floor),
            _first_not_none(own.cap, everywhere.cap),
        )

    def is_borrowing_enabled(self, server: str) -> bool:
        """Return whether `server` may borrow and lend seats of this feature."""
        return self.borrowing_limits_at(server).enabled is not False

    def may_borrow(self, server: str) -> bool:
        """Return whether `server` may borrow now, if only to stand in for an absent server."""
        return self.has_absent_server or self.is_borrowing_enabled(server)

    @property
    def has_lending_limits(self) -> bool:
        """Whether any server has a floor, or has borrowing switched off."""
        limits = map(self.borrowing_limits_at, self.limits)
        return any(each.floor or each.enabled is False for each in limits)

    def borrowing_threshold_at(self, server: str, server_threshold: float) -> float:
        """Return the fraction of its seats in use above which `server` borrows more seats.

        An administrator's setting takes precedence, then the license file's, and finally
        `server_threshold`, the server's own default.
        """
        limit = self.borrowing_limits_at(server).threshold if self.limits else None
        found = _first_not_none(limit, self.threshold)
        return server_threshold if found is None else found

    def borrowable_seats(self, server: str) -> int:
        """Return how many more seats `server` may borrow within its maximum allocation (cap)."""
        if not self.may_borrow(server):
            return 0
        cap = self.borrowing_limits_at(server).cap
        return MAX_SEATS if cap is None else max(0, cap - self.allocations.get(server, 0))

    def lendable_seats(self, server: str) -> int:
        """Return how many seats `server` may lend and keep its minimum allocation (floor)."""
        if not self.may_borrow(server):
            return 0
        limits = self.borrowing_limits_at(server)
        share = self._target_of(server) if limits.enabled is False else 0
        return max(0, self.allocations.get(server, 0) - max(share, limits.floor or 0))

    def count_room_for(self, borrow: PendingBorrow) -> int:
        """Return how many more seats the limits let a borrow receive."""
        return MAX_SEATS if borrow.ignores_limits else self.borrowable_seats(borrow.server)

    def count_lendable_to(self, borrow: PendingBorrow, lender: str) -> int:
        """Return how many seats the limits let `lender` contribute to a borrow."""
        return self._seats_at(lender) if borrow.ignores_limits else self.lendable_seats(lender)

    def _seats_at(self, location: str) -> int:
        return self.allocations.get(location, 0) if location else self.free

    def _add_seats_at(self, location: str, count: int) -> None:
        if location:
            self.allocations[location] = self.allocations.get(location, 0) + count
        else:
            self.free += count

    def _non_retiring_seats(self, server: str) -> int:
        """Return a server's allocated seats, minus those due to be taken out of service."""
        return self.allocations.get(server, 0) - self.retiring.get(server, 0)

    def _target_of(self, server: str) -> int:
        return (self.shares if self.target is None else self.target).get(server, 0)

    def _seats_above_target(self, server: str) -> int:
        return max(0, self._non_retiring_seats(server) - self._target_of(server))

    def _adjust_retiring_seats(self, server: str, count: int) -> None:
        """Change by `count` the number of seats at `server` that are due to leave service."""
        retiring = self.retiring.pop(server, 0) + count
        if retiring:
            self.retiring[server] = retiring
        self._set_seats_above_target(server, self.above_target.get(server, 0))

    def _set_seats_above_target(self, server: str, count: int) -> None:
        """Record that `server` must release `count` seats because it has more than its target.

        The target is the number of seats that the server is configured to have. `count`
        is reduced if releasing that many would leave the server below its target.
        """
        self.above_target.pop(server, None)
        count = min(count, self._seats_above_target(server))
        if count > 0:
            self.above_target[server] = count


@dataclass(slots=True)
class AllocationTable:
    """The replicated table of seat allocations for all features."""

    features: dict[str, FeatureSeats] = field(default_factory=dict)

    def apply_entitlements(
        self,
        entitlements: dict[str, Entitlement],
        servers: Sequence[str],
        reclaimable: Sequence[str],
        *,
        new_file: bool = True,
        state_version: int = LATEST_STATE_VERSION,
        overdraft: Callable[[str], int] = lambda feature: MAX_SEATS,
        withheld: Mapping[str, int] | None = None,
    ) -> list[str]:
        """Update the table to match the license, and return the features that changed.

        Newly licensed seats are distributed among `servers`. Seats that are no longer licensed are
        removed immediately if no client can be holding them, which is true of the free pool and of
        the `reclaimable` servers. Other servers give up such seats as clients check them in.

        An administrator's settings are preserved, except that a newly installed license file
        (`new_file`) may specify a new distribution. `overdraft(feature)` returns the policy's
        limit on seats used beyond the licensed number.
        """
        changed = []
        for feature in sorted(self.features.keys() | entitlements.keys()):
            seats = self.features.setdefault(feature, FeatureSeats(feature))
            before = (seats.entitled, seats.status, seats.deployed)
            _copy_entitlement(
                seats, entitlements.get(feature), new_file or state_version < KEEPS_SETTINGS_SINCE
            )
            if seats.overdraft:
                seats.overdraft = min(seats.overdraft, overdraft(feature))
            seats.withheld = withheld.get(feature, 0) if withheld and not seats.is_unlimited else 0
            seats.deploy_missing_seats(servers)
            seats.retire_excess_seats(reclaimable)
            if before != (seats.entitled, seats.status, seats.deployed):
                changed.append(feature)
            has_settings = state_version >= KEEPS_SETTINGS_SINCE and (seats.retired or seats.limits)
            has_settings = has_settings or (
                state_version >= KEEPS_TARGET_SINCE and seats.own_target
            )
            if feature not in entitlements and seats.deployed == 0 and not has_settings:
                del self.features[feature]
        return changed


def _copy_entitlement(seats: FeatureSeats, entitlement: Entitlement | None, new_file: bool) -> None:
    """Copy a feature's licensed seats and terms into its row of the allocation table.

    An entitlement of None means that the license grants no seats.
    """
    seats.is_unlimited = entitlement is not None and entitlement.is_unlimited
    if entitlement is None:
        seats.entitled = seats.overdraft = 0
        seats.status = CodeStatus.REMOVED
        return
    seats.entitled = entitlement.count
    seats.overdraft = entitlement.overdraft
    if entitlement.versions:
        seats.set_licensed_versions(entitlement.versions)
    seats.status = entitlement.status
    seats.version = entitlement.version
    seats.starts = entitlement.starts
    seats.expires = entitlement.expires
    seats.threshold = entitlement.threshold
    assigned_seats = dict(entitlement.assigned_seats) or None
    if entitlement.status is CodeStatus.VALID and assigned_seats != seats.licensed_target:
        # An administrator's target stays in effect until the license file's distribution changes.
        # The split among the current servers is not compared, because servers come and go.
        seats.licensed_target = assigned_seats
        if seats.own_target and not new_file:
            return  # A code became valid or expired.
        seats.own_target = False
        seats.target = dict(entitlement.distribution) or None
        seats.changing = False
        seats.above_target = {}


_NO_LIMITS = BorrowingLimits()


def _first_not_none[T](first: T | None, other: T | None) -> T | None:
    return other if first is None else first
