"""The denial for a claim that does not fit a quota (see `core.counting.admission`)."""

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.admission import Quota, QuotaKind
from licraft.core.counting.supply import has_displaced_holders
from licraft.core.licenses.license import UNCOUNTED_SEATS
from licraft.core.licenses.license_terms import TermsDemand, count_free_seats
from licraft.core.seat_counts import SEAT
from licraft.core.seats.quota import cached_counter
from licraft.policies.policy import QuotaDemand
from licraft.schema.license_proofs import parse_vendor_fingerprints
from licraft.schema.problems import OVER_LIMIT, RESERVED, Problem
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.model.denial_helpers import (
    build_feature_denial,
    describe_seats,
    describe_use,
)
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest, request_own_seats
from licraft.server.checkout.quotas.product_quotas import build_cap_denial
from licraft.server.checkout.quotas.shortage_denials import ShortageDenials
from licraft.server.context import ServerContext
from licraft.server.license.proof_signer import ProofSigner
from licraft.server.seats.grants import GrantManager
from licraft.util.plurals import format_count


class QuotaDenials:
    """Explains which quota has no room for a request. It decides nothing."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        policy_evaluator: PolicyEvaluator,
        responses: ResponseBuilder,
        proof_signer: ProofSigner,
    ) -> None:
        self._context = context
        self.shortages = ShortageDenials(context, grants, responses, policy_evaluator)
        self._policy_evaluator = policy_evaluator
        self._responses = responses
        self._proof_signer = proof_signer

    def explain(self, request: SeatRequest, demand: QuotaDemand, quota: Quota) -> Problem:
        """Return the denial for a request that is short of `quota`."""
        match quota.kind:
            case QuotaKind.SEATS | QuotaKind.BOOKING | QuotaKind.BOOKED_UNITS:
                return _explain_booking(request, quota, self._responses.unit_of(request.feature))
            case QuotaKind.PRODUCT_LIMIT:
                return self._explain_limit(request_own_seats(request.client_request), quota)
            case QuotaKind.LIMIT:
                return self._explain_limit(request, quota)
            case QuotaKind.RESERVED:
                return self._explain_reservations(request, demand)
            case QuotaKind.RESERVED_VERSION:
                return self._explain_reserved_version(request)
            case QuotaKind.TERMS if quota.used and quota.needed <= quota.headroom + quota.used:
                return self._explain_reserved_version(request)
            case QuotaKind.VERSION:
                return self._explain_version(request, quota)
            case QuotaKind.PROOFS:
                return self._explain_proofs(request, quota)
            case QuotaKind.TERMS if demand.terms is not None:
                return self._explain_terms(request, demand.terms, quota.limit)
            case _:
                return build_cap_denial(
                    request.client_request.feature, quota, self._policy_evaluator.policy.number
                )

    def _explain_limit(self, request: SeatRequest, quota: Quota) -> Problem:
        counts = self._context.state.quotas.counts
        policy = self._policy_evaluator.policy
        used = counts.get(quota.key, 0)
        rule = policy.rule_for_quota_key(quota.key)
        who = "this group"
        if request.client and rule is None:
            by_host = quota.key.startswith(f"{request.feature}/host ")
            who = request.client.host if by_host else request.client.user
        whose = f"`{rule}` in line {rule.line} of" if rule else "the per-user or per-host limit in"
        has = f"{who} has {format_count(used, self._responses.unit_of(request.feature))}"
        detail = f"{has}, and is limited to {quota.limit} by {whose} policy {policy.number}"
        if shared := counts.get(cached_counter(quota.key)):
            detail += f"; {shared} of them may be unused on a server that is not responding"
        cause = OVER_LIMIT if request.count > quota.limit else None
        return build_feature_denial(
            403, DenialCode.LIMIT_REACHED, request.feature, detail, cause=cause
        )

    def _explain_reservations(self, request: SeatRequest, demand: QuotaDemand) -> Problem:
        state = self._context.state
        seats = state.table.features[request.feature]
        # The counters include requests that hold a claim but have no seats yet.
        counted = sum(state.quotas.counts.get(key, 0) for key, _ in demand.reserved)
        free = max(0, seats.deployed - counted)
        if free < request.count or seats.has_unlimited_seats:
            owed = state.quotas.idle_reserved_seats(seats.deployed, seats.deployed, demand.reserved)
            others = sum(count for key, count in owed.items() if key not in demand.keys)
            return self.shortages.explain(
                request, seats, claimed=seats.deployed - free, reserved=others
            )
        idle = state.quotas.idle_reserved_seats(seats.deployed, free, demand.reserved)
        retained = sum(count for key, count in idle.items() if key not in demand.keys)
        asked = f"{request.count} requested, " if request.count > 1 else ""
        counts = self.shortages.count(seats)
        free = max(0, free - max(retained, counts.held_for_down))
        detail = (
            f"{asked}{free} of {describe_seats(seats.deployed, counts.unit)} free, and "
            f"{format_count(retained, 'is', 'are')} reserved for others by policy "
            f"{self._policy_evaluator.policy.number}"
        )
        if (down := counts.held_for_down - retained) > 0:
            more = format_count(down, "more is", "more are")
            detail += f"; {more} held for a down or recovering server"
        return build_feature_denial(
            403, DenialCode.LIMIT_REACHED, request.feature, detail, cause=RESERVED
        )

    def _explain_reserved_version(self, request: SeatRequest) -> Problem:
        detail = (
            f"the free seats for {_describe_needs(request)} are reserved for others by policy "
            f"{self._policy_evaluator.policy.number}"
        )
        return build_feature_denial(
            403, DenialCode.LIMIT_REACHED, request.feature, detail, cause=RESERVED
        )

    def _explain_version(self, request: SeatRequest, quota: Quota) -> Problem:
        state = self._context.state
        feature = request.feature
        seats = state.table.features[feature]
        place = int(quota.key)
        counts = self.shortages.count(seats)
        newer = seats.versions[place:]
        there = sum(number for _, number in newer)
        unit = counts.unit
        which = "for " + " and ".join(version or "every version" for version, _ in newer)
        if quota.used < there or not quota.used:
            detail = describe_use(request.count, quota.used, there, unit, which)
        else:
            few = {0: f"no {unit}", 1: f"the {unit}", 2: f"both {unit}s"}
            every = few.get(there, f"all {there} {unit}s")
            detail = f"{every} {which} {'is' if there < 2 else 'are'} in use"
        older = seats.versions[place - 1][0]
        if not counts.is_counted:
            uncounted = (version for version, count in seats.versions if count == UNCOUNTED_SEATS)
            detail += f"; there is no limit up to {[older, *uncounted][-1]}"
        elif (free := min(counts.reachable, seats.deployed - quota.used)) > 0:
            detail += f"; {describe_seats(free, unit, f'up to {older}')} free"
        detail += self._explain_lease(request)
        return _deny_seats(feature, detail, quota.used, there, unit)

    def _explain_proofs(self, request: SeatRequest, quota: Quota) -> Problem:
        vendors = parse_vendor_fingerprints(request.nonce or "")
        others = self._proof_signer.provable_seats(request.feature, vendors).other_seats
        if not others:
            return self._explain_full_feature(request, quota.used)
        unit = self._responses.unit_of(request.feature)
        if not quota.limit:
            detail = describe_use(
                request.count, quota.used, 0, unit, "that this application trusts"
            )
            return _deny_seats(
                request.feature, detail + self._explain_lease(request), quota.used, 0, unit
            )
        trusted = describe_seats(quota.limit, unit, "that this application trusts")
        detail = (
            f"{_describe_count(request)}, {quota.used} of the {trusted} in use: its vendor bound "
            "them to this pool's key, but not the "
            f"other {f'{unit}s' if others >= UNCOUNTED_SEATS else others}"
        )
        return _deny_seats(request.feature, detail, quota.used, quota.limit, unit)

    def _explain_terms(self, request: SeatRequest, terms: TermsDemand, free: int) -> Problem:
        sold = dict(terms.provable or terms.licensed)
        total = sum(sold[key] for key in terms.eligible)
        in_service = self._context.state.table.features[request.feature].deployed
        unit = self._responses.unit_of(request.feature)
        if free >= request.count:
            detail = (
                f"{request.count} requested, but the {free} free {unit}s belong to license codes "
                "with different terms, which one license proof cannot cover: request fewer at a "
                "time"
            )
        elif total >= in_service and (
            twice := self._count_charged_twice(request.feature, terms, free)
        ):
            free += twice
            detail = describe_use(request.count, total - free, total, unit, "for this request")
            detail += "; seats from an earlier license count toward every code with their options"
        elif total >= in_service:
            return self._explain_full_feature(request, in_service - free)
        else:
            which = _describe_needs(request)
            detail = describe_use(request.count, total - free, total, unit, f"for {which}")
            detail += self._explain_lease(request)
        return _deny_seats(request.feature, detail, total - free, total, unit)

    def _count_charged_twice(self, feature: str, terms: TermsDemand, left: int) -> int:
        """Return the unused seats that are not free, because held seats have their options."""
        state = self._context.state
        if has_displaced_holders(state, feature, terms, state.quotas):
            return max(0, self.shortages.count(state.table.features[feature]).unused - left)
        held = state.quotas.terms.get(feature, {})
        free = count_free_seats(feature, terms.licensed, held, state.editions)
        unused = sum(seats for _, seats in terms.licensed) - sum(held.values())
        return max(0, unused - sum(free.values()))

    def _explain_lease(self, request: SeatRequest) -> str:
        site = self._responses.site
        return "" if site is None else site.explain_shortage(request.feature, request.count)

    def _explain_full_feature(self, request: SeatRequest, in_use: int) -> Problem:
        seats = self._context.state.table.features[request.feature]
        return self.shortages.explain(request, seats, claimed=in_use)


def explain_refused_period(feature: str, quota: Quota) -> Problem:
    """Return the denial of more time for offline or booked seats (see
    `core.counting.hold_periods`).
    """
    code = DenialCode.NOT_LICENSED
    held = format_count(quota.used + quota.needed, "is", "are")
    if quota.kind is QuotaKind.PRICE and quota.needed:
        reason = f"they cost {format_count(quota.needed, 'unit')} now, and hold {quota.limit}"
    elif quota.kind in (QuotaKind.PRICE, QuotaKind.TERMS):
        reason = "the license codes have no room for them now"
    elif quota.kind in (QuotaKind.LIMIT, QuotaKind.PRODUCT_LIMIT, QuotaKind.OFFLINE_LIMIT):
        code = DenialCode.LIMIT_REACHED
        reason = f"the policy now allows {quota.limit}, and {held} held"
    else:
        reason = f"the pool now allows {quota.limit}, and {held} held"
    summary = f"the seats keep their current end, and cannot be extended: {reason}"
    return build_feature_denial(403, code, feature, summary)


def _explain_booking(request: SeatRequest, quota: Quota, unit: str) -> Problem:
    client_request = request.client_request
    job = request.booking
    if quota.kind is QuotaKind.SEATS:
        used = format_count(quota.used, "is", "are")
        detail = f"the pool now allows only {format_count(quota.limit, unit)}, and {used} in use"
    elif quota.kind is QuotaKind.BOOKED_UNITS or not quota.key.endswith(
        f"@{client_request.feature}"
    ):
        detail = (
            f"it needs {quota.needed} {request.feature}, and {quota.used} of the {quota.limit} "
            f"that job {job} has booked are in use"
        )
    else:
        detail = f"{client_request.count} requested, " if client_request.count > 1 else ""
        unit = unit if request.product is None else SEAT
        detail += f"{quota.used} of the {describe_seats(quota.limit, unit, f'of job {job}')} in use"
    return _deny_seats(client_request.feature, detail, quota.used, quota.limit, unit)


def _describe_needs(request: SeatRequest) -> str:
    needs = [f"version {request.version}"] if request.version else []
    return " and ".join([*needs, *(request.options or ())]) or "this request"


def _describe_count(request: SeatRequest) -> str:
    return f"{request.count} requested" if request.count > 1 else "none left"


def _deny_seats(feature: str, detail: str, used: int, limit: int, unit: str) -> Problem:
    return build_feature_denial(
        409,
        DenialCode.NO_SEATS,
        feature,
        detail,
        in_use=used,
        deployed=limit,
        unit=None if unit == SEAT else unit,
    )
