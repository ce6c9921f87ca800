"""Quota checks for checkout requests, which leave room for earlier requests in the queue.

A quota is a policy limit, a product's cap, a booking, or the part of a feature's seats that is
unreserved or belongs to certain versions or license codes. A blocked request waits on one quota,
and later requests get only what it does not need of that one, so that small requests do not starve
a large one. Job steps, owners of reserved seats and requests with an `overtake` rule may pass it
(see `Precedence`).
"""

from collections import Counter
from collections.abc import Collection, Hashable, Iterator, Sequence
from dataclasses import dataclass, replace

from msgspec import structs

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.admission import (
    Quota,
    QuotaKind,
    count_others,
    find_shortage,
    iter_quotas,
    list_free_terms,
)
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.counting.supply import limit_to_terms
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
from licraft.server.checkout.quotas.code_waiters import (
    CodeWaiters,
    name_code_set,
)
from licraft.server.checkout.quotas.job_steps import JobStepManager
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.license.code_selection import CodeSelector
from licraft.server.seats.quota_waiters import (
    CODE_SET_INFIX,
    OVERTAKING_LANE,
    STANDBY_LANE,
    Precedence,
    QuotaWaiterRegistry,
    add_lanes,
    limit_quota_name,
    version_quota_name,
)
from licraft.server.seats.waiters import PendingLimit, QueueOrder

_LEASED = (QuotaKind.VERSION, QuotaKind.PROOFS, QuotaKind.TERMS)
"""The kinds of quotas that grow with a site's lease."""
_RESERVED = "reserved"
_CAPS = (QuotaKind.CAP, QuotaKind.MEMBERS, QuotaKind.TABLE)
_VERSIONS = (QuotaKind.VERSION, QuotaKind.RESERVED_VERSION)
_WIDER_THAN_TERMS = (*_VERSIONS, QuotaKind.PROOFS)
_COUNTED_IN_SEATS = (*_WIDER_THAN_TERMS, QuotaKind.TERMS, QuotaKind.LIMIT)
"""The kinds of quotas that count a feature's own seats, as its reservations do."""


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
    need: str = ""
    """The name of the quota that blocks the request (see `wait_history`)."""
    limits: tuple[PendingLimit, ...] = ()


@dataclass(slots=True)
class _Part:
    """One part of a request, with its quotas by name."""

    request: SeatRequest
    demand: QuotaDemand
    old_ids: list[str]
    quotas: dict[str, Quota]
    reserved: Quota | None
    is_step: bool
    overtakes: bool
    lanes: tuple[str, ...] = ()
    """The lanes in which it waits."""
    passing_lane: str = ""
    """The one of them in which it may pass other requests right now, if any."""
    owner_lane: str = ""
    """The lane of a reservation that covers it. An `overtake` rule does not take that away."""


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
        code_selector: CodeSelector,
    ) -> None:
        self._code_waiters = CodeWaiters(replicated, quota_waiters, quota_claimer, code_selector)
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
        stays_for: str = "",
    ) -> QuotaCheckResult:
        """Check whether a request fits its quotas, leaving room for earlier requests.

        `order` is its queue position, and `awaited` lists the quotas that it is already waiting on.
        If `overtakes` is true, room is left only for earlier requests that would fit right now.
        If several quotas block it, it waits on the first, or on the one named by `stays_for`.
        """
        demand = self._find_demand(request, plan)
        if demand is None:
            if plan.kind is GrantKind.BOOKED and (
                entry := self._job_steps.find_booked_entry(request)
            ):
                # The booking has not begun.
                return QuotaCheckResult((entry,), (entry, request.count), WaitReason.BOOKING)
            return _UNLIMITED
        part = self._build_part(request, plan, demand, overtakes=overtakes)
        first: QuotaCheckResult | None = None
        for blocked in self._iter_blocks(part, order, awaited):
            if not stays_for or blocked.need == stays_for:
                return blocked
            first = first or blocked
        unreserved = self._check_unreserved_seats(part, order)
        if unreserved.blocker and (first is None or unreserved.need == stays_for):
            return unreserved
        return first or QuotaCheckResult(
            add_lanes(list(part.quotas), part.lanes) + unreserved.quotas
        )

    def name_all_quotas(
        self, request: SeatRequest, plan: GrantPlan, order: QueueOrder
    ) -> tuple[str, ...]:
        """Return the names of all quotas that a request needs, whether or not they have room."""
        if (demand := self._find_demand(request, plan)) is None:
            return ()
        part = self._build_part(request, plan, demand, overtakes=False)
        if not self._can_ever_fit(part):
            return ()  # Keeping them would only take them from others.
        unreserved = self._check_unreserved_seats(part, order)
        return add_lanes(list(part.quotas), part.lanes) + unreserved.quotas

    def avoid_awaited_codes(
        self, request: SeatRequest, plan: GrantPlan, order: QueueOrder, *, overtakes: bool
    ) -> QuotaDemand | None:
        """Return a request's demand without the seats that earlier requests are counting on.

        Even a request that may pass them takes other seats if it can. Return None if the demand
        stays as it is.
        """
        demand = self._find_demand(request, plan)
        if demand is None or (terms := demand.terms) is None:
            return None
        if not self._code_waiters.has_waiter_ahead(request.feature, Precedence(order)):
            return None
        part = self._build_part(request, plan, demand, overtakes=overtakes)
        for lane in (part.passing_lane,) if part.is_step else ("", part.passing_lane):
            precedence = Precedence(order, lane)
            left = self._code_waiters.list_remaining(request, demand, part.old_ids, precedence)
            if choose_terms(left, request.count, proved=demand.proofs is not None):
                return replace(demand, terms=replace(terms, at_most=tuple(left)))
        return None

    def _build_part(
        self, request: SeatRequest, plan: GrantPlan, demand: QuotaDemand, *, overtakes: bool
    ) -> _Part:
        old_ids = self._list_replaced_ids(request, plan)
        quotas = self._name_quotas(request, plan, demand, old_ids)
        reserved = quotas.pop(_RESERVED, None)
        is_step = plan.kind is GrantKind.BOOKED
        part = _Part(request, demand, old_ids, quotas, reserved, is_step, overtakes)
        if is_step:
            part.passing_lane = old_ids[0]
            part.lanes = (old_ids[0],)
            return part
        if reserved is not None:
            self._add_owner_lane(part, demand.keys, demand.reserved, reserved.needed)
        if (product := demand.product) is not None:
            self._add_owner_lane(part, product.claim.keys, product.reserved, product.claim.seats)
        if overtakes:
            part.passing_lane = OVERTAKING_LANE
            part.lanes += (OVERTAKING_LANE,)
        return part

    def _add_owner_lane(
        self, part: _Part, keys: Sequence[str], reserved: Sequence[tuple[str, int]], needed: int
    ) -> None:
        """Put a request in its reservation's lane. It may pass if the reservation covers it."""
        for key, seats in reserved:
            if seats and key in keys:
                part.lanes += (key,)
                if needed <= seats - self._replicated.state.quotas.counts.get(key, 0):
                    part.passing_lane = part.owner_lane = key

    def _iter_blocks(
        self, part: _Part, order: QueueOrder, awaited: Collection[str]
    ) -> Iterator[QuotaCheckResult]:
        """Yield a result for each quota that is full, then for each that earlier requests need."""
        short = [quota for quota in part.quotas.values() if quota.is_short]
        # Waiting on the wider of two quotas would hold up seats that the request cannot use.
        short.sort(
            key=lambda each: (_VERSIONS[0] if each.kind in _VERSIONS else each.kind, each.limit)
        )
        for quota in short:
            is_wider = quota.kind in _WIDER_THAN_TERMS and short[-1].kind is QuotaKind.TERMS
            reason = _wait_reason(quota)
            if quota.kind is QuotaKind.SEATS and self._may_lease_for_step(short):
                reason = WaitReason.SEATS
            yield self._block(part, short[-1] if is_wider else quota, reason)
        if self._quota_waiters.is_empty():
            return
        is_stalled = self._is_stalled(part, order)
        # The requests ahead of a step may be waiting for its job to end.
        precedence = Precedence(order, part.passing_lane if is_stalled or part.is_step else "")
        for name, quota in part.quotas.items():
            owed = self._count_owed(part, name, precedence)
            if is_stalled and part.overtakes and part.owner_lane:
                owed = min(owed, self._count_owed(part, name, Precedence(order, part.owner_lane)))
            if not owed or quota.needed + owed <= quota.headroom:
                continue
            if is_stalled:
                yield self._block(part, quota, _wait_reason(quota))
            else:
                # The earlier request may turn out to be blocked, so keep this request's position
                # on its other quotas.
                others = [each for each in part.quotas if each in awaited and each != name]
                is_limit = _wait_reason(quota) is WaitReason.LIMIT
                if is_limit:  # Those on standby will not take the room, so they do not fill it.
                    owed -= self._count_owed(part, name, Precedence(order, STANDBY_LANE))
                    is_limit = quota.needed + owed > quota.headroom
                yield self._block(
                    part, quota, WaitReason.LIMIT if is_limit else WaitReason.SEATS, others
                )

    def _may_lease_for_step(self, short: Sequence[Quota]) -> bool:
        """Return whether a step needs only a larger lease, as when a trade suspends its seats."""
        return self._replicated.state.uplink is not None and not any(
            quota.kind in (QuotaKind.BOOKING, QuotaKind.BOOKED_UNITS) for quota in short
        )

    def _block(
        self, part: _Part, quota: Quota, reason: WaitReason, others: Sequence[str] = ()
    ) -> QuotaCheckResult:
        """Return the result for a request that waits on `quota`, and on `others` meanwhile."""
        own = _list_names(part.request, part.demand, quota)
        names = (*own, *others)
        version = None
        if quota.kind is QuotaKind.TERMS:
            names += self._code_waiters.name_short_versions(part.request, part.demand)
            version = part.demand.version
        names = add_lanes(list(dict.fromkeys(names)), part.lanes)
        if reason is WaitReason.LIMIT:
            names = tuple(dict.fromkeys(names + add_lanes(others, [STANDBY_LANE])))
        # A request for one seat holds up nothing, because it moves on once the quota has any room.
        can_fit = quota.needed <= 1 or self._can_ever_fit(part)
        # It does not depend on whether the quota is full, or each grant would move the wait list.
        blocker = names, quota.needed, version, can_fit
        if not can_fit:
            return QuotaCheckResult((), blocker, reason, quota.kind in _CAPS)
        return QuotaCheckResult(names, blocker, reason, quota.kind in _CAPS, own[-1])

    def _can_ever_fit(self, part: _Part) -> bool:
        """Return False if a request would not even fit into an empty pool."""
        if self._quota_claimer.could_lease_enough(part.request, part.demand):
            fixed = (each for each in part.quotas.values() if each.kind not in _LEASED)
            return all(each.needed <= each.limit for each in fixed)
        state = self._replicated.state
        claim = self._quota_claimer.build_claim(part.request, part.demand)
        if part.demand.terms is not None:
            claim = limit_to_terms(state, claim, part.demand.terms, QuotaState())
        return find_shortage(state, claim, QuotaState()) is None and all(
            each.needed <= each.limit
            for each in part.quotas.values()
            if each.kind is not QuotaKind.TERMS
        )

    def _is_stalled(self, part: _Part, order: QueueOrder) -> bool:
        """Return whether the earlier requests may hold up a request for more than a moment."""
        demand = part.demand
        for name, quota in part.quotas.items():
            if quota.kind is QuotaKind.TERMS or not self._quota_waiters.has_waiters(name):
                continue
            # What is reserved for this request is no room for the others.
            has_own_room = quota.kind is QuotaKind.RESERVED_CAP or (
                quota.kind in _VERSIONS and demand.newer
            )
            if self._quota_waiters.is_stalled(name, order, 0 if has_own_room else quota.headroom):
                return True
        return demand.terms is not None and self._code_waiters.is_stalled(
            part.request, demand, Precedence(order)
        )

    def _count_owed(self, part: _Part, name: str, precedence: Precedence) -> int:
        """Return how much of a quota's room a request must leave to earlier requests."""
        quota = part.quotas[name]
        if quota.kind is QuotaKind.TERMS:
            is_needed = quota.needed > 0 or part.is_step
            return self._count_owed_terms(part, name, precedence) if is_needed else 0
        if quota.needed <= 0:
            return 0
        if _wait_reason(quota) is WaitReason.BOOKING:
            largest = quota.headroom if part.overtakes else quota.limit
            return self._seats_ahead(name, precedence.order, largest)
        may_grow = quota.kind in _LEASED and self._replicated.state.uplink is not None
        limit = None if may_grow else quota.limit
        return self._quota_waiters.count_owed(name, precedence, quota.headroom, limit)

    def _count_owed_terms(self, part: _Part, name: str, precedence: Precedence) -> int:
        request = part.request
        if not self._code_waiters.has_waiter_ahead(request.feature, precedence):
            # Servers of earlier releases publish no sets of codes, but name equal requests alike.
            room = part.quotas[name].headroom
            terms = part.demand.terms
            largest = room if part.passing_lane or terms is None else _count_eligible_seats(terms)
            return self._quota_waiters.count_owed(name, precedence, room, largest)
        if CODE_SET_INFIX not in name:
            return 0
        free = self._code_waiters.list_free(request, part.demand, part.old_ids)
        left = self._code_waiters.list_remaining(request, part.demand, part.old_ids, precedence)
        is_proved = part.demand.proofs is not None
        before = count_choosable_seats(free, proved=is_proved)
        return before - count_choosable_seats(left, proved=is_proved)

    def _check_unreserved_seats(self, part: _Part, order: QueueOrder) -> QuotaCheckResult:
        quota = part.reserved
        if quota is None or (quota.needed <= 0 and not quota.is_short):
            return _UNLIMITED
        return self._check_reservations(part, quota, order)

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
        state = self._replicated.state
        build_claim = self._quota_claimer.build_claim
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
            free = self._list_free_terms(claim, Counter())
            is_proved = claim.proofs is not None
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
            is_units = quota.kind is QuotaKind.BOOKED_UNITS  # Steps wait with their units.
            for name in _list_names(request, demand, quota):
                known = found.get(name)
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

    def _count_unblocked_ahead(self, part: _Part, order: QueueOrder, lane: str) -> int:
        """Return the seats of the earlier requests in a lane that fit a quota beside this one.

        One checkin can unblock several requests. Until their servers have published what else
        they need, they are known only by the quota that has blocked them.
        """
        waiters = self._quota_waiters
        if part.overtakes or part.is_step or waiters.is_empty():
            return 0
        return max(
            (
                waiters.count_owed(name, Precedence(order, lane), quota.headroom)
                for name, quota in part.quotas.items()
                if quota.kind in _COUNTED_IN_SEATS
                and quota.needed + waiters.seats_ahead(name, order) <= quota.headroom
            ),
            default=0,
        )

    def _check_reservations(self, part: _Part, quota: Quota, order: QueueOrder) -> QuotaCheckResult:
        """Check the request against the seats reserved for its group plus the unreserved seats."""
        request, demand, overtakes = part.request, part.demand, part.overtakes
        quotas = self._replicated.state.quotas
        reserved = demand.reserved
        count = quota.needed
        in_service = quota.limit
        own = next(key for key, _ in reserved if key in demand.keys)
        common = reserved[-1][0]
        all_idle = QuotaState().idle_reserved_seats(in_service, in_service, reserved)
        if max(count, request.count) > in_service - sum(all_idle.values()) + all_idle[own]:
            # It can never fit.
            return QuotaCheckResult((), (own, request.count), WaitReason.RESERVATION)
        headroom = quota.headroom if overtakes else None
        names = [own]
        unblocked = self._count_unblocked_ahead(part, order, "" if own == common else own)
        ahead = max(unblocked, self._seats_ahead(own, order, headroom))
        own_idle = quotas.idle_reserved_seats(in_service, in_service, reserved)[own]
        if own != common and count + ahead > own_idle:
            names.append(common)
            ahead += self._seats_ahead(common, order, headroom)
        if count + ahead <= quota.headroom:
            return QuotaCheckResult(tuple(names))
        unused = in_service - sum(quotas.counts.get(key, 0) for key, _ in reserved)
        reason = WaitReason.RESERVATION if count <= unused and quota.is_short else WaitReason.SEATS
        limits = tuple(
            PendingLimit(each.key, each.limit, each.needed)
            for each in part.quotas.values()
            if each.kind in (QuotaKind.LIMIT, QuotaKind.PRODUCT_LIMIT) and each.needed > 0
        )
        blocker = own, count, overtakes
        return QuotaCheckResult(tuple(names), blocker, reason, need=own, limits=limits)


def deny_for_earlier_requests(request: SeatRequest) -> Problem:
    """Return the denial of a request that fits its quotas, but not beside those that wait."""
    summary = "the remaining seats go to requests that are ahead in the queue"
    return build_feature_denial(409, DenialCode.NO_SEATS, request.feature, summary)


def _count_eligible_seats(terms: TermsDemand) -> int:
    eligible = set(terms.eligible)
    return sum(seats for key, seats in terms.provable or terms.licensed if key in eligible)


def _list_names(request: SeatRequest, demand: QuotaDemand, quota: Quota) -> tuple[str, ...]:
    """Return a quota's name among equal requests, and any under which unequal ones compete."""
    name = _name_quota(request.feature, demand, quota)
    if quota.kind in _VERSIONS:
        return name, version_quota_name(request.feature, quota.limit)
    if quota.kind is QuotaKind.TERMS and demand.terms is not None:
        return name, name_code_set(request.feature, demand.terms, request.count)
    if quota.kind is QuotaKind.RESERVED_CAP and demand.product is not None:
        claim = demand.product.claim
        return name, f"{claim.feature}/unreserved cap {claim.terms}"
    return (name,)


def _name_quota(feature: str, demand: QuotaDemand, quota: Quota) -> str:
    """Return the name of a quota in the wait queue. Servers of all releases must agree on it."""
    match quota.kind:
        case QuotaKind.LIMIT | QuotaKind.PRODUCT_LIMIT:
            return limit_quota_name(quota.key, quota.limit)
        case QuotaKind.RESERVED:
            return _RESERVED
        case QuotaKind.RESERVED_CAP if demand.product:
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
