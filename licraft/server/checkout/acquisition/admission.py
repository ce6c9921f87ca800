"""Admission control: decides how a request can get its seats, or why it must be denied.

Single- and multi-feature checkouts, failover, offline checkouts, bookings and `licraft why` all go
through `AdmissionController.admit`. It has no side effects; the caller carries out the plan that it
returns.
"""

from collections.abc import Sequence
from dataclasses import replace

from msgspec import structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import DenialCode
from licraft.core.licenses.license import CodeStatus
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.policies.policy import QuotaDemand
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.problems import Problem
from licraft.server.checkout.eligibility.named_users import find_place, is_first_use
from licraft.server.checkout.eligibility.policy_evaluator import (
    ANONYMOUS_CLIENT,
    CLIENT_ADDRESS,
    PolicyEvaluator,
)
from licraft.server.checkout.eligibility.pricing import Pricing
from licraft.server.checkout.model.denial_helpers import build_feature_denial
from licraft.server.checkout.model.grant_plan import (
    DEFAULT_OPTIONS,
    FAST_PATH_PLAN,
    AdmissionOptions,
    GrantKind,
    GrantPlan,
)
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest, request_own_seats
from licraft.server.checkout.modes.seat_modes import SeatModes
from licraft.server.checkout.quotas.job_steps import JobStepManager
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.checkout.quotas.shared_claims import NO_EXTENSION
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.license.code_selection import (
    NO_CODE,
    CodeChoice,
    CodeRequest,
    CodeSelector,
    filter_for_request,
)
from licraft.server.license.manager import LicenseManager
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.reusable_seat_offers import UNADVERTISED, SeatOffer
from licraft.server.seats.sharer_rosters import mark_of
from licraft.server.seats.token_fields import (
    MAX_NAME_BYTES,
    CheckoutTerm,
    TokenDetails,
    fits_in_token,
    origin_details,
)


class AdmissionController:
    """Checks checkout requests against the license and the policy, and plans how to grant them."""

    def __init__(
        self,
        replicated: ReplicatedState,
        grants: GrantManager,
        responses: ResponseBuilder,
        policy_evaluator: PolicyEvaluator,
        quota_claimer: QuotaClaimer,
        seat_modes: SeatModes,
        job_steps: JobStepManager,
        license_manager: LicenseManager,
        code_selector: CodeSelector,
        pricing: Pricing,
    ) -> None:
        self.pricing = pricing
        self._license_manager = license_manager
        self.code_selector = code_selector
        self._replicated = replicated
        self._grants = grants
        self._responses = responses
        self._policy_evaluator = policy_evaluator
        self._quota_claimer = quota_claimer
        self._seat_modes = seat_modes
        self._job_steps = job_steps

    def admit(
        self,
        request: SeatRequest,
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
        return self.admit_body(request.client_request, request, client, id, options, claim_id)

    def admit_body(
        self,
        client_request: CheckoutRequest,
        request: SeatRequest | None,
        client: ClientIdentity,
        id: str,
        options: AdmissionOptions,
        claim_id: str = "",
    ) -> GrantPlan | Problem:
        """Do the same as `admit`, but let the fast path omit the `request` for own seats."""
        feature = client_request.feature if request is None else request.feature
        paid_with = "" if request is None or request.product is None else feature
        # With these options, the checkout has been admitted before, or is offline and has no token.
        if not (fits_in_token(client_request, paid_with) or options.lost or options.code_filter):
            return _build_long_names_error()
        plan = self._plan_grant(client_request, request, client, id, options, claim_id)
        state = self._replicated.state
        site = self._responses.site
        if site is not None and state.site_membership.is_leaving and not _uses_held_seats(plan):
            return site.closed_site_error(client_request.feature)
        if site is not None and isinstance(plan, GrantPlan):
            # The client would reject a seat without a proof, which the parent may be able to give.
            may_refer = client_request.nonce and not options.is_reacquiring
            referral = site.explain_missing_feature(client_request.feature) if may_refer else None
            if referral is not None and not self.pricing.can_prove(client_request):
                return referral
            product = None if request is None else request.product
            is_holder = options.is_reacquiring or options.lost is not None or _uses_held_seats(plan)
            return site.check_can_grant(feature, product, is_holder=is_holder) or plan
        if feature in state.named_users and isinstance(plan, GrantPlan):
            request = request or request_own_seats(client_request)
            return self._require_place(request, client.user, plan, options, claim_id)
        return plan

    def _require_place(
        self,
        request: SeatRequest,
        user: str,
        plan: GrantPlan,
        options: AdmissionOptions,
        claim_id: str,
    ) -> GrantPlan | Problem:
        """Apply a feature's list of named users to an admitted request."""
        state = self._replicated.state
        code_filter = options.code_filter or filter_for_request(request)
        is_booking = not options.may_share and options.code_filter is None
        selection = None if is_booking else self.code_selector.select(request.feature, code_filter)
        if plan.checkout is not None and plan.kind in (GrantKind.SHARE, GrantKind.ALREADY_GRANTED):
            claim_id = plan.checkout.id
        place = find_place(state, request.feature, user, selection, claim_id)
        if isinstance(place, Problem):
            return place
        # An offline checkout takes its place in the command that takes its seats offline.
        if place is None or code_filter.offline_s or not is_first_use(state, place):
            return plan
        return replace(plan, new_user=place)

    def _admit_job_step(
        self, request: SeatRequest, entry: str, client: ClientIdentity
    ) -> GrantPlan | Problem:
        """Admit a step. The policy has admitted its booking, but not a product of booked units."""
        plan = self._job_steps.admit(request, entry, client)
        booked = self._replicated.state.pool_held.get(entry)
        if isinstance(plan, Problem) or plan.kind is not GrantKind.BOOKED or booked is None:
            return plan
        if request.product is not None and booked.product is None:
            return (
                self._policy_evaluator.check_access(request.product.feature, request.client) or plan
            )
        return (
            self._check_required_options(request.client_request) if request.options else None
        ) or plan

    def _plan_grant(
        self,
        client_request: CheckoutRequest,
        request: SeatRequest | None,
        client: ClientIdentity,
        id: str,
        options: AdmissionOptions,
        claim_id: str,
    ) -> GrantPlan | Problem:
        feature = client_request.feature
        product = ""
        if request is not None and request.product is not None:
            feature = request.feature
            product = request.product.feature
        seats = self._replicated.state.table.features.get(feature)
        if seats is None and self.pricing.is_product(feature):
            return self.pricing.explain_denial(client_request)
        if product and not self._license_manager.is_verified(product):
            summary = "this server cannot verify its price code"
            return build_feature_denial(403, DenialCode.NOT_LICENSED, product, summary)
        step = (request or request_own_seats(client_request)) if client_request.booking else None
        if step is not None and (entry := self._job_steps.find_booked_entry(step)):
            return self._admit_job_step(step, entry, client)
        if seats is None:
            return self._responses.unknown_feature_error(feature, self._replicated.state)
        if (denial := self._check_license(client_request, seats, product)) is not None:
            return denial
        if (
            id
            and (repeated := self._plan_repeated(client_request, client, id, options)) is not None
        ):
            return repeated
        profile = self._seat_modes.find_profile(feature)
        has_rules = profile.has_rules or bool(product)
        if has_rules and (denial := self._check_policy(client_request, feature, product, options)):
            return denial
        if not profile.has_modes and self._is_plain(client_request, request, seats, options):
            if not has_rules:
                return FAST_PATH_PLAN
            return self._plan_plain(client_request, request, feature, product, claim_id)
        return self._build_grant_plan(
            request or request_own_seats(client_request), client, seats, options, claim_id
        )

    def _check_license(
        self, client_request: CheckoutRequest, seats: FeatureSeats, product: str
    ) -> Problem | None:
        """Return a denial unless a code has the version and options."""
        denial = self._responses.check_license(seats, None if product else client_request.version)
        if denial is None and client_request.options and not product:
            return self._check_required_options(client_request)
        return denial

    def _plan_repeated(
        self,
        client_request: CheckoutRequest,
        client: ClientIdentity,
        id: str,
        options: AdmissionOptions,
    ) -> GrantPlan | Problem | None:
        """Answer a request whose ID is in use, by itself or another. Return None if it is new."""
        grants = self._grants
        sharing = self._seat_modes.sharing
        lost = options.lost
        ends = self._seat_modes.ends
        is_ending = id in self._seat_modes.revoker.pending or (
            id in ends.by_id and ends.has_ended(id)
        )
        if lost is None and is_ending:
            detail = "the earlier checkout with this id is still being revoked: try again"
            return Problem(503, DenialCode.NO_QUORUM, detail, retry_after=0.1)
        is_taken = grants.ledger.get(id) is not None or grants.has_moved_away(id)
        may_be_sharer = sharing.sharers and (
            lost is not None
            or id in sharing.sharers
            or (id, client.id) in sharing.rosters.by_request
        )
        if not (is_taken or may_be_sharer):
            return None
        if lost is not None and (lost.sharer is not None or id in sharing.sharers):
            id = mark_of(lost).request  # All clients of the lost seat have its ID.
        known = sharing.find_repeated(id, client_request.feature, client_request.count, client)
        if known is not None:
            return GrantPlan(GrantKind.ALREADY_GRANTED, known)
        if lost is None and sharing.has_left_seat(id, client):
            return GrantPlan(GrantKind.TRY_OFFERS)  # The slow path gives it another ID.
        return self._responses.duplicate_id_error() if is_taken else None

    def _check_policy(
        self, client_request: CheckoutRequest, feature: str, product: str, options: AdmissionOptions
    ) -> Problem | None:
        if not self._replicated.state.policy.number or options.is_reacquiring:
            return None
        at_s = options.policy_time_s
        if product:
            return self._policy_evaluator.check_product_access(
                feature, product, client_request.client, at_s
            )
        return self._policy_evaluator.check_access(feature, client_request.client, at_s)

    def _is_plain(
        self,
        client_request: CheckoutRequest,
        request: SeatRequest | None,
        seats: FeatureSeats,
        options: AdmissionOptions,
    ) -> bool:
        """Return whether a request just takes unused seats, within the policy's quotas."""
        if options.instead_of or options.code_filter is not None:
            return False
        if request is None or request.product is None:
            return not self._has_license_quota(client_request, seats)
        return not (
            self._has_license_quota(request, seats) or self._has_product_quota(request, seats)
        )

    def _plan_plain(
        self,
        client_request: CheckoutRequest,
        request: SeatRequest | None,
        feature: str,
        product: str,
        claim_id: str,
    ) -> GrantPlan:
        if not self._replicated.state.quotas.policy:
            return FAST_PATH_PLAN
        demand = self._policy_evaluator.quota_demand(feature, client_request.client, product)
        if demand is None or (
            claim_id
            and self._quota_claimer.has_claim(claim_id, (request or client_request).count, demand)
        ):
            return FAST_PATH_PLAN
        return GrantPlan(GrantKind.CLAIM_QUOTA, None, demand, True)

    def count_obtainable_seats(self, feature: str) -> int:
        """Return the most seats that are worth waiting for. A site can lease more than it has."""
        deployed = self._replicated.state.table.features[feature].deployed
        site = self._responses.site
        return deployed if site is None else max(deployed, site.max_leasable_seats(feature))

    def _check_required_options(self, request: CheckoutRequest) -> Problem | None:
        """Return a denial if no license code has the options that the request names."""
        if self.code_selector.select_for_request(request).groups:
            return None
        version = f" for version {request.version}" if request.version else ""
        summary = f"no license code{version} has {' and '.join(request.options or ())}"
        return build_feature_denial(403, DenialCode.NOT_LICENSED, request.feature, summary)

    def _has_license_quota(self, request: CodeRequest, seats: FeatureSeats) -> bool:
        """Return whether the license might require a quota claim for the request.

        That is possible if the feature is licensed in several versions or with different options,
        or if the client asks for a license proof and such seats are counted.
        """
        if len(seats.versions) > 1:
            return True
        if request.nonce:
            return self.code_selector.select_for_request(request).needs_claim
        return seats.feature in self._license_manager.terms.different_options

    def _has_product_quota(self, request: SeatRequest, seats: FeatureSeats) -> bool:
        """Return whether a request for a product needs more than its units, or needs none."""
        if request.product is None:
            return False
        product = request.product
        if product.group or not request.count or product.feature in seats.capped_products:
            return True
        has_policy = bool(self._replicated.state.quotas.policy)
        return (
            has_policy
            and self._policy_evaluator.product_demand(product.feature, request.client) is not None
        )

    def update_price(
        self,
        request: SeatRequest,
        client: ClientIdentity,
        options: AdmissionOptions,
        earlier: Sequence[SeatRequest] = (),
    ) -> SeatRequest | Problem:
        """Return a request for the units that it needs now, or a denial if it has no price.

        `earlier` lists the other parts of the same request, which are granted before it.
        """
        new = self.pricing.update(request, may_level=options.may_share)
        if options.code_filter and options.code_filter.offline_s and isinstance(new, SeatRequest):
            self.pricing.keep_provable_cap(request, new)
        if isinstance(new, Problem) or new.member is None:
            return new
        if self._quota_claimer.has_joined(new):
            return structs.replace(new, count=0)
        members = [
            each.member
            for each in earlier
            if each.member is not None
            and each.member.group == new.member.group
            and not self._quota_claimer.has_joined(each)
        ]
        old = self._seat_modes.takeovers.find_predecessor(new, client, options)
        return self.pricing.with_group_cost(new, old.id if old else "", members)

    def _build_grant_plan(
        self,
        request: SeatRequest,
        client: ClientIdentity,
        seats: FeatureSeats,
        options: AdmissionOptions,
        claim_id: str,
    ) -> GrantPlan:
        """Decide how a request gets seats if it may share or reuse some, or needs a quota."""
        sharing = self._seat_modes.sharing
        may_share = options.may_share and request.product is None
        if not (may_share and sharing.sharing_attributes(request.feature, request.client)):
            return self._plan_own_seats(request, client, seats, options, claim_id)
        join = sharing.build_join_request(request, client, options)
        found = sharing.find_joinable_seat(join)
        if found is not None and found.extension is NO_EXTENSION:
            return GrantPlan(GrantKind.SHARE, found.checkout)
        offers = sharing.list_offers(join, options.instead_of)
        if found is not None:
            # Joining it takes a commit, for which the request waits as at a peer.
            offers.insert(0, SeatOffer(self._grants.server, join.group, UNADVERTISED))
        plan = self._plan_own_seats(request, client, seats, options, claim_id)
        return replace(
            plan,
            groups=(join.group, *plan.groups),
            offers=(*offers, *plan.offers),
            share_group=join.group,
        )

    def _plan_own_seats(
        self,
        request: SeatRequest,
        client: ClientIdentity,
        seats: FeatureSeats,
        options: AdmissionOptions,
        claim_id: str,
    ) -> GrantPlan:
        """Plan a checkout of its own for a request, from unused seats or those that it replaces."""
        seat_modes = self._seat_modes
        demand = self._find_demand(request, seats, options, claim_id)
        takeover = seat_modes.takeovers.plan(request, client, options, demand)
        if demand is not None and options.instead_of:
            demand = seat_modes.sharing.shared_claims.credit_leaver(demand, options.instead_of)
        may_linger = not takeover.is_settled and seat_modes.find_profile(request.feature).has_modes
        group = seat_modes.lingering.linger_group(request) if may_linger else ""
        kind = GrantKind.REPLACE if takeover.ended else GrantKind.TAKE_UNUSED
        return GrantPlan(
            kind if demand is None else GrantKind.CLAIM_QUOTA,
            takeover.ended[0] if takeover.ended else None,
            demand,
            needs_seats=request.count > takeover.seats,
            groups=(group,) if group else (),
            offers=tuple(seat_modes.offers.peer_offers(group)) if group else (),
            takeover=takeover,
        )

    def _find_demand(
        self, request: SeatRequest, seats: FeatureSeats, options: AdmissionOptions, claim_id: str
    ) -> QuotaDemand | None:
        """Return the quota claim that a request has yet to commit, if any."""
        if not (
            options.code_filter is not None
            or self._replicated.state.quotas.policy
            or request.product is not None
            or self._has_license_quota(request, seats)
        ):
            return None
        code_filter = options.code_filter or filter_for_request(request)
        return self._quota_claimer.required_claim(request, code_filter, claim_id)

    def choose_code(
        self, request: SeatRequest, options: AdmissionOptions, claim_id: str = ""
    ) -> CodeChoice:
        """Return the license code of an admitted request, which its token names and a proof shows.

        If several codes would do, the state machine has chosen one for the claim `claim_id`.
        """
        selector = self.code_selector
        if (lost := options.lost) is not None:
            # The program still runs what it started with, even if its new seats have other terms.
            terms = lost.license_terms or selector.terms_of(claim_id)
            return CodeChoice(terms, lost.is_proved, lost.signer)
        code_filter = options.code_filter
        wants_proof = request.nonce if code_filter is None else code_filter.vendors is not None
        # Options that all codes have today may later be those of only some codes.
        if not (wants_proof or request.feature in self._license_manager.terms.modes):
            return NO_CODE
        if code_filter is not None:
            best = selector.select(request.feature, code_filter).best
        else:
            best = selector.select_for_request(
                request if request.product else request.client_request
            ).best
        if not (terms := claim_id and selector.terms_of(claim_id)):
            return best
        code_filter = code_filter or filter_for_request(request)
        proving = selector.find_proving_group(claim_id, request.feature, code_filter)
        return CodeChoice(terms, best.is_proved, best.signer, proving)

    def build_token_details(
        self,
        request: SeatRequest,
        code: CodeChoice,
        checkout_term: CheckoutTerm | None,
        options: AdmissionOptions,
    ) -> TokenDetails:
        """Return the request's origin, version, time limit and code for its token.

        The token gets only the origin if no license or policy rule will need the rest.
        `checkout_term` is the time limit inherited from a checkout that this request replaces.
        """
        feature = request.feature
        product = request.product
        lost = options.lost
        key, is_proved, signer, _ = code
        seats = self._replicated.state.table.features[feature]
        mark = None
        address = CLIENT_ADDRESS.get()
        version = request.version or "" if lost is None else lost.app_version
        if self._seat_modes.find_profile(feature).has_modes or (lost is not None and lost.sharer):
            checkout_term = self._seat_modes.time_limits.term_for_request(
                request, checkout_term, options.instead_of
            )
            mark = (
                self._seat_modes.sharing.make_mark(request, lost, key)
                if options.may_share
                else None
            )
        elif not key and len(seats.versions) < 2 and product is None:
            return origin_details(request.client, address, version or None)
        who = request.client or ANONYMOUS_CLIENT
        project = who.project or ""
        display = who.display or ""
        needs = request.version or None
        if seats.recount_version is not None and not (needs or product or lost):
            needs = seats.versions[0][0]  # The recount must not take it for an earlier checkout.
        details = TokenDetails(
            project, display, needs, checkout_term, key, is_proved, product, mark, address, signer
        )
        if product is None and version != (needs or ""):
            return structs.replace(details, sent_version=version)
        return details

    def build_denial(self, code: DenialCode, request: SeatRequest) -> Problem:
        """Build the denial for a request that was admitted but could not be given seats."""
        feature = request.feature
        state = self._replicated.state
        seats = state.table.features.get(feature)
        if seats is None:
            return self._responses.unknown_feature_error(feature, state)
        if code is DenialCode.NO_SEATS and seats.status is not CodeStatus.VALID:
            return self._responses.check_license(seats, None) or Problem(409, code, "")
        if code is DenialCode.NO_SEATS:
            return self._quota_claimer.denials.shortages.explain_failed_search(request, seats)
        return self._responses.build_denial(code, seats)


def _build_long_names_error() -> Problem:
    detail = (
        "the client's id, user, host, app, project and display, the feature and the version may "
        f"have {MAX_NAME_BYTES} bytes of UTF-8 together: shorten some of them"
    )
    return Problem(400, DenialCode.INVALID_REQUEST, detail, field="client")


def _uses_held_seats(plan: GrantPlan | Problem) -> bool:
    held = GrantKind.ALREADY_GRANTED, GrantKind.BOOKED
    return isinstance(plan, GrantPlan) and plan.kind in held
