"""Admission control: decides how a request can get its seats, or why it must be denied.

Single- and multi-feature checkouts, failover, offline checkouts, bookings and `licraft why` all go
through `AdmissionController.admit`. It has no side effects; the caller carries out the plan that it
returns.
"""

from __future__ import annotations

from msgspec import structs

from licraft.core.allocation_table import FeatureSeats
from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import DenialCode
from licraft.core.ledger import LedgerCheckout
from licraft.core.license import CodeStatus
from licraft.core.pool_held_seats import is_step_checkout
from licraft.policies.policy import QuotaDemand
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.problems import Problem
from licraft.server.checkout.denial_helpers import build_feature_denial
from licraft.server.checkout.grant_plan import (
    DEFAULT_OPTIONS,
    FAST_PATH_PLAN,
    TAKE_UNUSED_PLAN,
    AdmissionOptions,
    GrantKind,
    GrantPlan,
)
from licraft.server.checkout.job_steps import JobStepManager
from licraft.server.checkout.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.quota_claimer import QuotaClaimer
from licraft.server.checkout.responses import ResponseBuilder
from licraft.server.checkout.seat_modes import SeatModes
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.license.code_selection import CodeSelector, filter_for_request
from licraft.server.license.manager import LicenseManager
from licraft.server.seats.checkout_ownership import find_client_checkout, is_same_request
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.token_fields import (
    CheckoutTerm,
    TokenDetails,
    build_details,
    request_details,
)


class AdmissionController:
    """Checks checkout requests against the license and the policy, and plans how to grant them."""

    def __init__(
        self,
        replicated: ReplicatedState,
        grants: GrantManager,
        responses: ResponseBuilder,
        rules: PolicyEvaluator,
        claimer: QuotaClaimer,
        modes: SeatModes,
        steps: JobStepManager,
        licenses: LicenseManager,
        codes: CodeSelector,
    ) -> None:
        self._licenses = licenses
        self.codes = codes
        self._replicated = replicated
        self._grants = grants
        self._responses = responses
        self._rules = rules
        self._claimer = claimer
        self._modes = modes
        self._steps = steps

    def admit(
        self,
        request: CheckoutRequest,
        client: ClientIdentity,
        id: str = "",
        options: AdmissionOptions = DEFAULT_OPTIONS,
        claim_id: str = "",
    ) -> GrantPlan | Problem:
        """Decide how a checkout request can get its seats, and return that grant plan.

        Return a denial instead if the request would be denied even with seats free. A denial is
        temporary if its `opens` field says when the feature becomes available.

        `id` is the checkout ID, if the client sent one. `claim_id` names a quota claim that may
        already be committed for this request.
        """
        state, grants = self._replicated.state, self._grants
        feature = request.feature
        if request.booking and self._steps.has_booking(request.booking, feature):
            return self._steps.admit(request, request.booking, client)
        seats = state.table.features.get(feature)
        if seats is None:
            return self._responses.unknown_feature_error(feature, state)
        denial = self._responses.check_license(seats, request.version)
        if denial is None and request.options:
            denial = self._check_required_options(request)
        if denial is not None:
            return denial
        if id and (grants.ledger.get(id) is not None or grants.has_moved_away(id)):
            known = find_client_checkout(grants.ledger, id, client)
            repeats = known is not None and is_same_request(known, feature, request.count, client)
            return (
                GrantPlan(GrantKind.ALREADY_GRANTED, known)
                if repeats
                else self._responses.duplicate_id_error()
            )
        if state.policy.number and not options.is_reacquiring:
            denial = self._rules.check_access(feature, request.client, options.policy_time_s)
            if denial is not None:
                return denial
        is_special = (
            options.instead_of or options.code_filter or self._has_license_quota(request, seats)
        )
        if not is_special and self._modes.can_use_fast_path(feature):
            demand = (
                self._rules.quota_demand(feature, request.client) if state.rights.policy else None
            )
            if demand is None or (
                claim_id and self._claimer.has_claim(claim_id, request.count, demand)
            ):
                return FAST_PATH_PLAN
            return GrantPlan(GrantKind.CLAIM_QUOTA, None, demand, True)
        return self._build_grant_plan(request, client, seats, options, claim_id)

    def _check_required_options(self, request: CheckoutRequest) -> Problem | None:
        """Return a denial if no license code has the options that the request names."""
        if self.codes.select_for_request(request).groups:
            return None
        version = f" for version {request.version}" if request.version else ""
        summary = f"no license code{version} has {' and '.join(request.options or ())}"
        return build_feature_denial(403, DenialCode.NOT_LICENSED, request.feature, summary)

    def _has_license_quota(self, request: CheckoutRequest, seats: FeatureSeats) -> bool:
        """Return whether the license might require a quota claim for the request.

        That is possible if the feature is licensed in several versions or with different options,
        or if the client asks for a license proof and such seats are counted.
        """
        if len(seats.versions) > 1:
            return True
        if request.nonce:
            return self.codes.select_for_request(request).needs_claim
        return seats.feature in self._licenses.terms.different_options

    def _build_grant_plan(
        self,
        request: CheckoutRequest,
        client: ClientIdentity,
        seats: FeatureSeats,
        options: AdmissionOptions,
        claim_id: str,
    ) -> GrantPlan:
        """Decide how a request gets seats if it may share or reuse some, or needs a quota."""
        feature, instead_of, shares = request.feature, options.instead_of, options.may_share
        is_plain = self._modes.can_use_fast_path(feature)
        share_group, wanted = "", options.code_filter or filter_for_request(request)
        if not is_plain and shares:
            sharing = self._modes.sharing
            names = sharing.sharing_attributes(feature, request.client)
            share_group = sharing.sharing_group(feature, request.count, names)
            if (shared := sharing.find_joinable_checkout(share_group, names, wanted)) is not None:
                return GrantPlan(GrantKind.SHARE, shared)
        old = None
        if instead_of:
            old = self._find_replaceable_checkout(instead_of)
        elif not seats.excess_seats:
            old = self._modes.lingering.find_lingering_checkout(
                feature, request.count, client, wanted
            )
        fits = old is not None and old.feature == feature and old.count >= request.count
        takes = not fits or bool(seats.excess_seats)
        has_quota = (
            options.code_filter is not None
            or self._replicated.state.rights.policy
            or self._has_license_quota(request, seats)
        )
        demand = self._claimer.required_claim(request, wanted, claim_id) if has_quota else None
        may_linger = takes and shares and not (is_plain or instead_of or seats.excess_seats)
        linger_group = self._find_linger_group(request, demand) if may_linger else ""
        groups = tuple(group for group in (share_group, linger_group) if group)
        if takes and demand is None and not groups:
            return TAKE_UNUSED_PLAN
        does = (
            GrantKind.CLAIM_QUOTA
            if demand is not None
            else GrantKind.TAKE_UNUSED
            if takes
            else GrantKind.REPLACE
        )
        offers = tuple(offer for group in groups for offer in self._modes.offers.peer_offers(group))
        freed = 0 if demand is None else self._claimer.seats_freed_by(request, demand, old)
        return GrantPlan(does, old, demand, takes, groups, offers, share_group, freed)

    def _find_linger_group(self, request: CheckoutRequest, demand: QuotaDemand | None) -> str:
        """Return the key under which recently checked-in seats are kept for this client.

        Such seats "linger" so that the same user and machine can reuse them. Return "" if one of
        the client's quotas is already exceeded.
        """
        group = self._modes.lingering.linger_group(request.feature, request.client)
        if (
            group
            and demand
            and self._claimer.predict_denial(structs.replace(request, count=0), demand)
        ):
            return ""
        return group

    def _find_replaceable_checkout(self, token: str) -> LedgerCheckout | None:
        """Return the checkout that `token` identifies, if a new request may take its seats.

        Return None if the checkout is unknown, belongs to a job step, or may be shared with other
        clients.
        """
        old = self._grants.ledger.find_by_token(token)
        if (
            old is None
            or is_step_checkout(old.id)
            or self._modes.sharing.may_have_other_clients(old.id)
        ):
            return None
        return old

    def build_token_details(
        self,
        request: CheckoutRequest,
        term: CheckoutTerm | None,
        options: AdmissionOptions,
        claim_id: str = "",
    ) -> TokenDetails:
        """Return the request's project, display, version, time limit and terms for its token.

        Return () if no license or policy rule will need them in the checkout token. `term` is the
        time limit inherited from a checkout that this request replaces, and `claim_id` names the
        request's quota claim, if it has one.
        """
        feature, wanted = request.feature, options.code_filter
        wants_proof = bool(request.nonce) if wanted is None else wanted.vendors is not None
        key, is_proved = "", False
        if (lost := options.lost) is not None:
            key, is_proved = self.codes.terms_of(claim_id, lost), lost.is_proved
        elif wants_proof or feature in self._licenses.terms.different_options:
            selection = (
                self.codes.select_for_request(request)
                if wanted is None
                else self.codes.select(feature, wanted)
            )
            key = (claim_id and self.codes.terms_of(claim_id)) or selection.best_key
            is_proved = selection.provable is not None
        seats = self._replicated.state.table.features[feature]
        if not self._modes.can_use_fast_path(feature):
            term = term or self._modes.time_limits.new_checkout_term(feature, request.client)
        elif not key and len(seats.versions) < 2:
            return ()
        return build_details(request_details(request), term, key, is_proved)

    def build_denial(self, code: DenialCode, request: CheckoutRequest) -> Problem:
        """Build the denial for a request that was admitted but could not be given seats."""
        feature, state = request.feature, self._replicated.state
        seats = state.table.features.get(feature)
        if seats is None:
            return self._responses.unknown_feature_error(feature, state)
        if code is DenialCode.NO_SEATS and seats.status is not CodeStatus.VALID:
            return self._responses.check_license(seats, None) or Problem(409, code, "")
        used = sum(self._grants.in_use(name).get(feature, 0) for name in state.servers)
        waiting = len(self._grants.queue(feature).waiters)
        return self._responses.build_denial(code, seats, request.count, used, waiting)
