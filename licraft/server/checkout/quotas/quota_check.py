"""Quota checks for checkout requests, which leave room for earlier requests in the queue.

A quota is a policy limit, a version's seat count or a booking. It blocks only the requests that it
applies to. Normally, a request that is too large for a quota does not hold up the requests behind
it.

The exceptions are the quotas that stand for the seats themselves: the unreserved seats of a feature
that has reservations, and the seats of the license codes that a request may use. These are granted
in queue order, so that later, smaller requests do not overtake a large one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Hashable, Sequence
from dataclasses import dataclass

from msgspec import structs

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.admission import (
    SINCE,
    Quota,
    QuotaKind,
    count_others,
    iter_quotas,
    list_free_terms,
)
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.licenses.license_terms import (
    SeatsByTerms,
    TermsDemand,
    choose_terms,
    count_choosable_seats,
)
from licraft.core.seats.quota import QuotaState
from licraft.policies.policy import QuotaDemand
from licraft.schema.problems import Problem
from licraft.schema.queue import WaitReason
from licraft.server.checkout.model.denial_helpers import build_feature_denial
from licraft.server.checkout.model.grant_plan import GrantKind, GrantPlan
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.quotas.job_steps import JobStepManager
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.seats.quota_waiters import QuotaWaiterRegistry, limit_quota_name
from licraft.server.seats.waiters import QueueOrder

_RESERVED = "reserved"
_CAPS = (QuotaKind.CAP, QuotaKind.MEMBERS, QuotaKind.TABLE)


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
_COMMON_TO_PARTS = (
    QuotaKind.SEATS,
    QuotaKind.BOOKING,
    QuotaKind.LIMIT,
    QuotaKind.RESERVED,
    QuotaKind.VERSION,
    QuotaKind.PROOFS,
)
"""The kinds of quotas in which the parts of a request simply add up."""
_NOT_BOOKED = (QuotaKind.VERSION, QuotaKind.PROOFS)
"""Those of them in which a booking holds nothing for its steps."""


class QuotaChecker:
    """Checks requests against this server's view of the pool-wide quotas, without a commit."""

    def __init__(
        self,
        replicated: ReplicatedState,
        quota_waiters: QuotaWaiterRegistry,
        job_steps: JobStepManager,
        quota_claimer: QuotaClaimer,
    ) -> None:
        self._quota_claimer = quota_claimer
        self._replicated = replicated
        self._quota_waiters = quota_waiters
        self._job_steps = job_steps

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
        demand = self._find_demand(request, plan)
        if demand is None:
            if plan.kind is GrantKind.BOOKED and (
                entry := self._job_steps.find_booked_entry(request)
            ):
                # The booking has not begun.
                return QuotaCheckResult((entry,), (entry, request.count), WaitReason.BOOKING)
            return _UNLIMITED
        quotas = self._name_quotas(request, plan, demand, self._list_replaced_ids(request, plan))
        reserved = quotas.pop(_RESERVED, None)
        may_pass = overtakes or reserved is not None or plan.kind is GrantKind.BOOKED
        for name, quota in quotas.items():
            if quota.is_short:
                # The blocker is the same as below, or each grant would move the whole wait list.
                blocker = name, quota.needed, may_pass
                names = (name,) if _can_ever_fit(quota, demand) else ()
                return QuotaCheckResult(names, blocker, _wait_reason(quota), quota.kind in _CAPS)
        for name, quota in quotas.items():
            if not self._quota_waiters.has_waiters(name):
                continue
            if plan.kind is GrantKind.BOOKED and _wait_reason(quota) != WaitReason.BOOKING:
                continue  # The earlier requests may be waiting for the step's job to end.
            largest = (
                self._largest_fitting(request, plan, demand, quota)
                if may_pass
                else _largest_waiter(quota, demand)
            )
            blocked = self._check_earlier_waiters(name, quotas, largest, order, awaited, may_pass)
            if blocked is not None:
                return blocked
        if reserved is None or (reserved.needed <= 0 and not reserved.is_short):
            return QuotaCheckResult(tuple(quotas))
        result = self._check_reservations(request, reserved, demand, order, overtakes=overtakes)
        return result if result.blocker else QuotaCheckResult((*quotas, *result.quotas))

    def _largest_fitting(
        self, request: SeatRequest, plan: GrantPlan, demand: QuotaDemand, quota: Quota
    ) -> int:
        """Return the size up to which an earlier request for a quota surely fits right now."""
        if quota.kind is not QuotaKind.TERMS:
            return quota.headroom
        # It may need a proof, for which not all codes can be combined.
        free = self._list_free_terms(self._quota_claimer.build_claim(request, demand), Counter())
        return min(quota.headroom, count_choosable_seats(free, proved=True))

    def _check_earlier_waiters(
        self,
        name: str,
        quotas: dict[str, Quota],
        largest: int,
        order: QueueOrder,
        awaited: Collection[str],
        may_pass: bool,
    ) -> QuotaCheckResult | None:
        """Return a blocking result if earlier requests of up to `largest` seats need the rest."""
        quota = quotas[name]
        seats = quota.needed
        if seats > 0 and seats + self._seats_ahead(name, order, largest) > quota.headroom:
            # The earlier request may turn out to be blocked, so keep this request's position on
            # its other quotas.
            awaited_quotas = [each for each in quotas if each != name and each in awaited]
            return QuotaCheckResult(
                (name, *awaited_quotas),
                (name, seats, may_pass, *awaited_quotas),
                is_at_cap=quota.kind in _CAPS,
            )
        return None

    def has_earlier_waiter(self, quota_check: QuotaCheckResult, order: QueueOrder) -> bool:
        """Return whether an earlier request is waiting on any of the checked quotas."""
        return any(self._quota_waiters.seats_ahead(quota, order) for quota in quota_check.quotas)

    def find_denial(self, request: SeatRequest, plan: GrantPlan) -> Problem | None:
        """Return a denial if a quota or the job's booking has no room, whoever else is waiting."""
        if plan.kind is GrantKind.BOOKED and (
            denial := self._job_steps.check_availability(request, request.booking or "")
        ):
            return denial
        if (demand := self._find_demand(request, plan)) is None:
            return None
        quotas = self._list_quotas(request, plan, demand, self._list_replaced_ids(request, plan))
        if (short := next((each for each in quotas if each.is_short), None)) is None:
            return None
        if short.kind in (*_COMMON_TO_PARTS, QuotaKind.TERMS) and short.needed > request.count:
            includes = tuple(part.client_request for part, _ in plan.earlier)
            request = structs.replace(request, count=short.needed, includes=includes)
        return self._quota_claimer.denials.explain(request, demand, short)

    def predict_terms(self, request: SeatRequest, plan: GrantPlan) -> SeatsByTerms:
        """Return the license terms that a request's claim would get now, if it needs any."""
        if plan.demand is None or plan.demand.terms is None:
            return ()
        claim = self._quota_claimer.build_claim(request, plan.demand, plan.takeover.claim_ids)
        free = self._list_free_terms(claim, Counter())
        return choose_terms(free, claim.count, proved=claim.proofs is not None)

    def _find_demand(self, request: SeatRequest, plan: GrantPlan) -> QuotaDemand | None:
        state = self._replicated.state
        if request.feature not in state.table.features:
            return None
        if plan.kind is not GrantKind.BOOKED:
            return plan.demand
        entry = self._job_steps.find_booked_entry(request)
        return self._job_steps.find_demand(request, entry) if entry in state.pool_held else None

    def _list_replaced_ids(self, request: SeatRequest, plan: GrantPlan) -> list[str]:
        is_step = plan.kind is GrantKind.BOOKED
        return (
            [self._job_steps.find_booked_entry(request)]
            if is_step
            else list(plan.takeover.claim_ids)
        )

    def _list_quotas(
        self, request: SeatRequest, plan: GrantPlan, demand: QuotaDemand, old_ids: Sequence[str]
    ) -> list[Quota]:
        """Return a part's quotas. Their need includes what the earlier parts are about to claim."""
        state, build_claim = self._replicated.state, self._quota_claimer.build_claim
        if old_ids and plan.takeover.leaves_groups:
            quotas = self._quota_claimer.list_quotas(request, demand, plan.takeover)
        else:
            quotas = list(iter_quotas(state, build_claim(request, demand, old_ids)))
        if not plan.earlier:
            return quotas
        taken, terms = self._count_earlier_parts(request, plan)
        if terms and demand.terms is not None:
            # Each part has a proof of its own, so the parts need not combine their codes.
            claim = build_claim(request, demand, old_ids)
            free, is_proved = self._list_free_terms(claim, Counter()), claim.proofs is not None
            left = count_choosable_seats(self._list_free_terms(claim, terms), proved=is_proved)
            taken[QuotaKind.TERMS, ""] = count_choosable_seats(free, proved=is_proved) - left
        return [each._replace(needed=each.needed + taken[each.kind, each.key]) for each in quotas]

    def _count_earlier_parts(
        self, request: SeatRequest, plan: GrantPlan
    ) -> tuple[Counter[tuple[QuotaKind, str]], Counter[str]]:
        """Return the seats that the earlier parts take of each quota, and under which terms."""
        taken: Counter[tuple[QuotaKind, str]] = Counter()
        terms: Counter[str] = Counter()
        for part, its_plan in plan.earlier:
            if (demand := self._find_demand(part, its_plan)) is None:
                continue
            ids = self._list_replaced_ids(part, its_plan)
            claim = self._quota_claimer.build_claim(part, demand, ids)
            # Booked seats are counted already, and only steps of the same entry compete for them.
            has_step = GrantKind.BOOKED in (plan.kind, its_plan.kind)
            is_apart = has_step and ids != self._list_replaced_ids(request, plan)
            its = {(QuotaKind.LIMIT, key): claim.count for key in claim.keys if not is_apart}
            for quota in iter_quotas(self._replicated.state, claim):
                if quota.kind in (_NOT_BOOKED if is_apart else _COMMON_TO_PARTS):
                    its[quota.kind, quota.key] = quota.needed
            taken.update(its)
            if claim.terms is not None and not is_apart:
                free = self._list_free_terms(claim, terms)
                terms.update(dict(choose_terms(free, claim.count, proved=claim.proofs is not None)))
        return taken, terms

    def _list_free_terms(self, claim: ProposedClaim, taken: Counter[str]) -> list[tuple[str, int]]:
        state = self._replicated.state
        seats = state.table.features[claim.feature]
        free = list_free_terms(state, count_others(state, claim), seats, claim)
        return [(key, max(0, count - taken[key])) for key, count in free]

    def _name_quotas(
        self, request: SeatRequest, plan: GrantPlan, demand: QuotaDemand, old_ids: Sequence[str]
    ) -> dict[str, Quota]:
        """Return a request's quotas, by the names under which requests wait for them.

        What the replaced claims free is taken off both the room and the need, because a request
        does not queue behind others for seats that it already has.
        """
        found: dict[str, Quota] = {}
        for quota in self._list_quotas(request, plan, demand, old_ids):
            name = _name_quota(request.feature, demand, quota, self._replicated.state.version)
            known = found.get(name)
            is_units = quota.kind is QuotaKind.BOOKED_UNITS  # Steps wait with their units.
            if known is None or (
                not known.is_short
                and (is_units or quota.is_short or quota.headroom < known.headroom)
            ):
                found[name] = quota
        for name, alone in self._name_quotas(request, plan, demand, ()).items() if old_ids else ():
            if name in found:
                quota = found[name]
                needed = quota.needed - (quota.headroom - alone.headroom)
                found[name] = quota._replace(headroom=alone.headroom, needed=needed)
        return found

    def _seats_ahead(self, name: str, order: QueueOrder, headroom: int | None) -> int:
        """Return the seats of earlier requests for a quota; with `headroom`, of those that fit."""
        fits = None if headroom is None else lambda seats: seats <= headroom
        return self._quota_waiters.seats_ahead(name, order, fits)

    def _check_reservations(
        self,
        request: SeatRequest,
        quota: Quota,
        demand: QuotaDemand,
        order: QueueOrder,
        *,
        overtakes: bool,
    ) -> QuotaCheckResult:
        """Check the request against the seats reserved for its group plus the unreserved seats."""
        quotas, reserved = self._replicated.state.quotas, demand.reserved
        count, in_service = quota.needed, quota.limit
        own, common = next(key for key, _ in reserved if key in demand.keys), reserved[-1][0]
        all_idle = QuotaState().idle_reserved_seats(in_service, in_service, reserved)
        if max(count, request.count) > in_service - sum(all_idle.values()) + all_idle[own]:
            # It can never fit.
            return QuotaCheckResult((), (own, request.count), WaitReason.RESERVATION)
        headroom = quota.headroom if overtakes else None
        names, ahead = [own], self._seats_ahead(own, order, headroom)
        own_idle = quotas.idle_reserved_seats(in_service, in_service, reserved)[own]
        if own != common and count + ahead > own_idle:
            names.append(common)
            ahead += self._seats_ahead(common, order, headroom)
        if count + ahead <= quota.headroom:
            return QuotaCheckResult(tuple(names))
        unused = in_service - sum(quotas.counts.get(key, 0) for key, _ in reserved)
        reason = WaitReason.RESERVATION if count <= unused and quota.is_short else WaitReason.SEATS
        return QuotaCheckResult(tuple(names), (own, count, overtakes), reason)


def deny_for_earlier_requests(request: SeatRequest) -> Problem:
    """Return the denial of a request that fits its quotas, but not beside those that wait."""
    summary = "the remaining seats go to requests that are ahead in the queue"
    return build_feature_denial(409, DenialCode.NO_SEATS, request.feature, summary)


def _largest_waiter(quota: Quota, demand: QuotaDemand) -> int:
    """Return the size of the largest earlier request that later ones must leave room for."""
    if quota.kind is QuotaKind.TERMS and (terms := demand.terms) is not None:
        return sum(seats for _, seats in _list_eligible_seats(terms))
    return quota.limit if quota.kind is QuotaKind.PROOFS else quota.headroom


def _can_ever_fit(quota: Quota, demand: QuotaDemand) -> bool:
    """Return False if a request needs a proof for more seats than its codes can be combined to."""
    if quota.kind is QuotaKind.TERMS and (terms := demand.terms) is not None and terms.provable:
        return quota.needed <= count_choosable_seats(_list_eligible_seats(terms), proved=True)
    return True


def _list_eligible_seats(terms: TermsDemand) -> list[tuple[str, int]]:
    return [each for each in terms.provable or terms.licensed if each[0] in terms.eligible]


def _name_quota(feature: str, demand: QuotaDemand, quota: Quota, state_version: int) -> str:
    """Return the name of a quota in the wait queue. Servers of all releases must agree on it."""
    match quota.kind:
        case QuotaKind.LIMIT | QuotaKind.PRODUCT_LIMIT:
            return limit_quota_name(quota.key, quota.limit)
        case QuotaKind.RESERVED:
            return _RESERVED
        case QuotaKind.RESERVED_CAP if demand.product and state_version >= SINCE:
            return f"{quota.key} {demand.product.claim.terms}"
        case QuotaKind.VERSION | QuotaKind.RESERVED_VERSION:
            own = "".join(f" {key}" for key, _ in demand.newer if key in demand.keys)
            return f"{feature}/version {demand.version}{own}"
        case QuotaKind.PROOFS if demand.terms is not None and demand.terms.foreign:
            return f"{feature}/proved {quota.limit} {demand.terms.signer}"
        case QuotaKind.PROOFS:
            return f"{feature}/proved {quota.limit}"
        case QuotaKind.TERMS if demand.terms is not None:
            return f"{feature}/terms {demand.terms.name}"
        case _:
            return quota.key


def _wait_reason(quota: Quota) -> WaitReason:
    match quota.kind:
        case QuotaKind.SEATS | QuotaKind.BOOKING | QuotaKind.BOOKED_UNITS:
            return WaitReason.BOOKING
        case QuotaKind.VERSION | QuotaKind.RESERVED_VERSION:
            return WaitReason.VERSION
        case QuotaKind.PROOFS | QuotaKind.TERMS:
            return WaitReason.SEATS
        case _:
            return WaitReason.LIMIT
