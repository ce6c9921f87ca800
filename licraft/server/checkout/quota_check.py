"""Quota checks for checkout requests, which leave room for earlier requests in the queue.

A quota is a policy limit, a version's seat count or a booking. It blocks only the requests that it
applies to. Normally, a request that is too large for a quota does not hold up the requests behind
it.

The exception is the unreserved seats of a feature that has reservations. These are granted in queue
order, so that later, smaller requests do not overtake a large one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterator
from dataclasses import dataclass

from msgspec import structs

from licraft.core.license_terms import choose_terms
from licraft.core.pool_held_seats import booked_seats_id
from licraft.core.quota import ProductQuotaKind, QuotaState
from licraft.policies.policy import QuotaDemand
from licraft.schema.queue import WaitReason
from licraft.server.checkout.grant_plan import GrantKind, GrantPlan
from licraft.server.checkout.job_steps import JobStepManager
from licraft.server.checkout.seat_request import SeatRequest
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.license.code_selection import CodeSelector
from licraft.server.seats.quota_waiters import QuotaWaiterRegistry, limit_quota_name
from licraft.server.seats.waiters import QueueOrder

_Fits = Callable[[int], bool]
"""A predicate that says whether a quota has room for a given number of additional seats."""


@dataclass(frozen=True, slots=True)
class QuotaCheckResult:
    """The quotas that a checkout request waits on, and what currently blocks it, if any.

    The fields have the same meaning as in `WaitCondition`.
    """

    quotas: tuple[str, ...] = ()
    blocker: Hashable | None = None
    reason: WaitReason = WaitReason.SEATS
    is_at_cap: bool = False
    """Whether the blocker is a product's cap or price table, which usage reports need to know."""


_UNLIMITED = QuotaCheckResult()


class QuotaChecker:
    """Checks requests against this server's view of the pool-wide quotas, without a commit."""

    def __init__(
        self,
        replicated: ReplicatedState,
        quota_waiters: QuotaWaiterRegistry,
        steps: JobStepManager,
        codes: CodeSelector,
    ) -> None:
        self._codes = codes
        self._replicated = replicated
        self._quota_waiters = quota_waiters
        self._steps = steps

    def check(
        self,
        request: SeatRequest,
        plan: GrantPlan,
        order: QueueOrder,
        awaited: Collection[str],
        *,
        overtakes: bool,
    ) -> QuotaCheckResult:
        """Check whether a request fits its quotas, leaving room for earlier requests.

        `order` is its queue position, and `awaited` lists the quotas that it is already waiting on.
        If `overtakes` is true, room is left only for earlier requests that would fit right now.
        """
        is_gone = request.feature not in self._replicated.state.table.features
        if is_gone or (plan.demand is None and plan.kind is not GrantKind.BOOKED):
            return _UNLIMITED
        count = max(0, request.count - plan.freed)
        limits = [(*quota, count) for quota in self._iter_quotas(request, plan)]
        caps: set[str] = set()
        for kind, name, fits, seats in self._iter_product_quotas(request, plan):
            limits.append((name, WaitReason.LIMIT, fits, seats))
            if kind not in (ProductQuotaKind.LIMIT, ProductQuotaKind.RESERVED):
                caps.add(name)
        names = tuple(name for name, _, _, _ in limits)
        for name, reason, fits, seats in limits:
            if not fits(seats):
                # A request that has lost its groups must notice when the excess is gone.
                blocker = (name, seats, "excess") if plan.is_over_quota else (name, seats)
                return QuotaCheckResult((name,), blocker, reason, name in caps)
        for name, _, fits, seats in limits:
            if seats and not fits(seats + self._quota_waiters.seats_ahead(name, order, fits)):
                # The earlier request may turn out to be blocked, so keep this request's position on
                # its other quotas.
                kept = [each for each in names if each != name and each in awaited]
                return QuotaCheckResult((name, *kept), (name, seats, *kept), is_at_cap=name in caps)
        if plan.demand is None or not plan.demand.reserved or not count:
            return QuotaCheckResult(names)
        quota_check = self._check_reservations(
            request.feature, count, plan.demand, order, overtakes=overtakes
        )
        return (
            quota_check if quota_check.blocker else QuotaCheckResult((*names, *quota_check.quotas))
        )

    def has_earlier_waiter(self, quota_check: QuotaCheckResult, order: QueueOrder) -> bool:
        """Return whether an earlier request is waiting on any of the checked quotas."""
        return any(self._quota_waiters.seats_ahead(quota, order) for quota in quota_check.quotas)

    def _iter_quotas(
        self, request: SeatRequest, plan: GrantPlan
    ) -> Iterator[tuple[str, WaitReason, _Fits]]:
        """Yield the name, wait reason and capacity test of each quota other than reservations."""
        state, feature, demand = self._replicated.state, request.feature, plan.demand
        rights, versions = state.rights, state.table.features[feature].versions
        if demand is None:
            job = request.booking or ""

            def is_booked(count: int) -> bool:
                return (
                    self._steps.check_availability(structs.replace(request, count=count), job)
                    is None
                )

            yield (
                booked_seats_id(job, request.product_name or feature),
                WaitReason.BOOKING,
                is_booked,
            )
            return
        for key, most in demand.limits:
            yield (
                limit_quota_name(key, most),
                WaitReason.LIMIT,
                _make_capacity_test(most - rights.counts.get(key, 0)),
            )
        if (version := demand.version) is not None:
            newer, keys = demand.newer, demand.keys

            def is_licensed(count: int) -> bool:
                asked = feature, versions, version, count
                return not (
                    rights.find_version_shortage(*asked)
                    or rights.count_blocking_reserved_seats(*asked, newer, keys, state.version)
                )

            own = "".join(f" {key}" for key, _ in newer if key in keys)
            yield f"{feature}/version {version}{own}", WaitReason.VERSION, is_licensed
        if demand.proofs is not None:
            left = demand.proofs - rights.proofs.get(feature, 0)
            yield f"{feature}/proved {demand.proofs}", WaitReason.SEATS, _make_capacity_test(left)
        if (terms := demand.terms) is not None:
            free = self._codes.free_seats(feature, terms, plan.checkout.id if plan.checkout else "")
            # The caller subtracts the seats of a replaced checkout, which `free` includes.
            freed, is_proved = max(0, min(plan.freed, request.count)), bool(terms.provable)

            def has_terms(count: int) -> bool:
                return bool(choose_terms(free, count + freed, proved=is_proved))

            yield f"{feature}/terms {terms.name}", WaitReason.SEATS, has_terms

    def _iter_product_quotas(
        self, request: SeatRequest, plan: GrantPlan
    ) -> Iterator[tuple[ProductQuotaKind, str, _Fits, int]]:
        """Yield each product quota's kind, name and capacity test, and the seats to fit."""
        demand, old_id = (
            plan.demand.product if plan.demand else None,
            plan.checkout.id if plan.checkout else "",
        )
        if demand is None:
            return
        for quota in self._replicated.state.rights.iter_product_quotas(
            request.feature, demand, old_id
        ):
            is_limit = quota.kind is ProductQuotaKind.LIMIT
            name = limit_quota_name(quota.key, quota.most) if is_limit else quota.key
            seats = demand.claim.seats
            fits = _make_capacity_test(quota.room)
            # A request that takes the place of another checkout does not queue behind others.
            yield quota.kind, name, fits, 0 if old_id and fits(seats) else seats

    def _check_reservations(
        self, feature: str, count: int, demand: QuotaDemand, order: QueueOrder, *, overtakes: bool
    ) -> QuotaCheckResult:
        """Check the request against the seats reserved for its group plus the unreserved seats."""
        state, reserved = self._replicated.state, demand.reserved
        rights, in_service = state.rights, state.table.features[feature].deployed
        own, common = next(key for key, _ in reserved if key in demand.keys), reserved[-1][0]
        if QuotaState().find_exceeded_quota(count, in_service, demand.keys, (), reserved):
            return QuotaCheckResult((), (own, count), WaitReason.RESERVATION)  # It can never fit.

        def fits(seats: int) -> bool:
            return not rights.find_exceeded_quota(
                seats, in_service, demand.keys, (), reserved, state.version
            )

        counted = fits if overtakes else None
        names, ahead = [own], self._quota_waiters.seats_ahead(own, order, counted)
        if (
            own != common
            and count + ahead > rights.idle_reserved_seats(in_service, in_service, reserved)[own]
        ):
            names.append(common)
            ahead += self._quota_waiters.seats_ahead(common, order, counted)
        if fits(count + ahead):
            return QuotaCheckResult(tuple(names))
        unused = in_service - sum(rights.counts.get(key, 0) for key, _ in reserved)
        reason = WaitReason.RESERVATION if count <= unused and not fits(count) else WaitReason.SEATS
        return QuotaCheckResult(tuple(names), (own, count, overtakes), reason)


def _make_capacity_test(most: int) -> _Fits:
    return lambda count: count <= most
