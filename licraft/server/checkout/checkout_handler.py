"""The checkout endpoint, which grants seats or explains why it cannot.

Requests enter at `CheckoutHandler.checkout`, and `AdmissionController` plans how each one gets its
seats. Most take unused seats and are answered synchronously from memory. The rest go through
`SeatAcquirer`, which can wait.
"""

import math
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import msgspec
from msgspec import UNSET

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import DenialCode
from licraft.schema.checkouts import Authorization, CheckinRequest, CheckoutRequest, FeatureCount
from licraft.schema.problems import PRODUCT_CAP, TIME_LIMIT, Problem
from licraft.schema.public_client_ids import with_public_id
from licraft.server.checkout.acquisition.acquire import SeatAcquirer
from licraft.server.checkout.acquisition.admission import AdmissionController
from licraft.server.checkout.acquisition.alternatives import AlternativeAcquirer, Choices
from licraft.server.checkout.acquisition.direct_claims import DirectClaims
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.server.checkout.former_holders import FormerHolders
from licraft.server.checkout.grant_responder import GrantResponder
from licraft.server.checkout.heartbeat import CheckinResult
from licraft.server.checkout.model.acquire_request import (
    AcquiredCheckout,
    AcquireRequest,
    Denied,
)
from licraft.server.checkout.model.denial_helpers import (
    build_feature_denial,
    is_worth_waiting,
)
from licraft.server.checkout.model.grant_plan import (
    DEFAULT_OPTIONS,
    FAST_PATH_PLAN,
    AdmissionOptions,
    GrantKind,
    GrantPlan,
)
from licraft.server.checkout.model.id_generator import (
    IdGenerator,
    is_generated_id,
    public_checkout_id,
    strip_generated_id,
)
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest, request_own_seats
from licraft.server.checkout.modes.seat_modes import SeatModes
from licraft.server.checkout.quotas.claim_cache import ClaimCache
from licraft.server.checkout.quotas.product_quotas import restate_for_product
from licraft.server.checkout.retries import RetryResolver
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.consensus.table_publisher import is_publishing_enabled
from licraft.server.events.denials import DenialTracker
from licraft.server.license.code_selection import CodeFilter
from licraft.server.license.manager import LicenseManager
from licraft.server.seats.borrower import Borrower
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.token_fields import CheckoutTerm, client_fields, origin_details
from licraft.server.seats.tombstones import EndState

CheckoutResult = tuple[int, Authorization | Problem]


class CheckoutHandler:
    """Handles checkout requests. Each public method returns an HTTP status and a response body."""

    def __init__(
        self,
        replicated: ReplicatedState,
        admission: AdmissionController,
        grants: GrantManager,
        borrower: Borrower,
        acquirer: SeatAcquirer,
        responses: ResponseBuilder,
        responder: GrantResponder,
        denials: DenialTracker,
        seat_modes: SeatModes,
        checkin: Callable[[CheckinRequest], CheckinResult | Awaitable[CheckinResult]],
        retries: RetryResolver,
        claim_cache: ClaimCache,
        direct_claims: DirectClaims,
        license_manager: LicenseManager,
        former_holders: FormerHolders,
    ) -> None:
        self._former_holders = former_holders
        self._license_manager = license_manager
        self._alternative_acquirer = AlternativeAcquirer(grants, admission, acquirer)
        self.describe_holders: Callable[[SeatRequest], Awaitable[str]] | None = None
        """A hook that says who holds the units that a request was denied, or returns ""."""
        self.name_holders: Callable[[SeatRequest, Problem], Awaitable[str]] | None = None
        """A hook that says who uses the feature that an application was denied, or returns ""."""
        self._replicated = replicated
        self._admission = admission
        self._grants = grants
        self._borrower = borrower
        self._acquirer = acquirer
        self._responses = responses
        self._responder = responder
        self._denials = denials
        self._seat_modes = seat_modes
        self._checkin = checkin
        self._retries = retries
        self._retried_ids = retries.retried_ids
        self._claim_cache = claim_cache
        self._direct_claims = direct_claims
        self._id_generator = IdGenerator()

    def checkout(self, request: CheckoutRequest) -> CheckoutResult | Awaitable[CheckoutResult]:
        """Grant seats of one feature, and return the HTTP status and body.

        The status is 201 for a new checkout, and 200 for a retry of a request that was already
        granted. Any other status is a denial.
        """
        if request.retry or request.id in self._retried_ids:
            return self._retry_checkout(request)
        return self._checkout_once(request)

    def _checkout_once(
        self,
        request: CheckoutRequest,
        instead_of: str = "",
        seat_request: SeatRequest | None = None,
        code_filter: CodeFilter | None = None,
    ) -> CheckoutResult | Awaitable[CheckoutResult]:
        """Admit a request on this server, and grant it from memory or pass it to the slow path.

        `_replace_checkout` calls back with `instead_of`, the token of a checkout whose seats may be
        reused. `seat_request` and `code_filter` are for offline checkouts, which choose how to pay,
        share no seats, and require more of their license code.
        """
        if request.instead_of:
            return self._replace_checkout(request, request.instead_of)
        denial = self._responses.check_can_grant()
        if denial is not None:
            return self._deny(seat_request or request_own_seats(request), denial)
        id, repeatable_id, client = self._choose_id(request, instead_of)
        options = DEFAULT_OPTIONS
        term: CheckoutTerm | None = None
        if instead_of or seat_request is not None:
            options = self._build_options(request, instead_of, code_filter)
            inherited = self._inherit_time_limit(request, instead_of) if instead_of else None
            if isinstance(inherited, Problem):
                return self._deny(request_own_seats(request), inherited)
            term = inherited
        if seat_request is None and (
            request.feature in self._license_manager.terms.prices
            or request.alternatives
            or (request.booking and self._admission.pricing.has_alternatives(request))
        ):
            ways = self._admission.pricing.list_alternatives(request)
            if len(ways) > 1:
                return self._acquire_single_feature(request, ways, id, client, options, term)
            seat_request = ways[0]
        plan = self._admission.admit_body(request, seat_request, client, repeatable_id, options)
        is_plain = plan is FAST_PATH_PLAN and seat_request is None and not request.nonce
        if is_plain and (response := self._grant_plain(id, request, client)) is not None:
            return 201, response
        seat_request = seat_request or request_own_seats(request)
        if isinstance(plan, GrantPlan):
            acquired = self._grant_at_once(id, seat_request, client, plan, options, term)
            if acquired is not None:
                return 201, self._responder.respond(acquired, request.id or "")
        elif not (request.wait and is_worth_waiting(plan)):
            return self._deny(seat_request, plan)
        return self._acquire_single_feature(request, [seat_request], id, client, options, term)

    def _choose_id(
        self, request: CheckoutRequest, instead_of: str
    ) -> tuple[str, str, ClientIdentity]:
        """Return the checkout's ID, the ID that an earlier grant would have, and the client.

        The second is empty if the ID is generated here, because no request can repeat that one.
        """
        client = client_fields(request.client)
        id = request.id
        if id is None or is_generated_id(id):
            return self._id_generator.next_id(), "", client
        id = public_checkout_id(id, client.id)
        if not client.id:
            client = self._id_generator.ensure_client_id(client, instead_of)
            id = self._grants.choose_checkout_id(id, request.feature, request.count, client)
        return id, id, client

    def _list_choices(self, request: CheckoutRequest, id: str) -> Choices:
        ways = self._admission.pricing.list_alternatives(request)
        return [[msgspec.structs.replace(each, id=id) for each in ways]]

    def _grant_plain(
        self, id: str, request: CheckoutRequest, client: ClientIdentity
    ) -> Authorization | None:
        """Grant unused seats with a token that records only their origin, or return None."""
        feature = request.feature
        if feature in self._license_manager.terms.modes:
            return None  # The token must record the options of its seats.
        queue = self._grants.queue(feature)
        details = origin_details(request.client, CLIENT_ADDRESS.get(), request.version)
        granted = self._grants.try_grant(queue, id, request.count, client, details)
        if granted is None:
            return None
        self._borrower.borrow_if_needed(queue)
        ttl_s = self._responses.find_ttl(granted, self._replicated.state.ttl_s)
        return self._responses.build_grant(granted, ttl_s)

    def _grant_at_once(
        self,
        id: str,
        request: SeatRequest,
        client: ClientIdentity,
        plan: GrantPlan,
        options: AdmissionOptions,
        checkout_term: CheckoutTerm | None,
    ) -> AcquiredCheckout | None:
        """Choose a request's code, and grant it from memory unless it has to wait or commit."""
        if not (
            plan is FAST_PATH_PLAN or self._prepare_immediate_grant(id, request, plan, options)
        ):
            return None
        queue = self._grants.queue(request.feature)
        code = self._admission.choose_code(request, options)
        details = self._admission.build_token_details(request, code, checkout_term, options)
        granted = self._grants.try_grant(queue, id, request.count, client, details)
        if granted is None:
            self._claim_cache.end_use(id)
            return None
        self._borrower.borrow_if_needed(queue)
        if details.sharer is not None:
            self._seat_modes.sharing.start_sharing(granted, request.client)
        return AcquiredCheckout(request, granted, plan.kind, "", code)

    async def _retry_checkout(self, request: CheckoutRequest) -> CheckoutResult:
        """Return the checkout that an earlier attempt got on any server, or else grant one."""
        id = self._id_generator.make_checkout_id(
            request.id, request.client.id if request.client else ""
        )
        parts = [msgspec.structs.replace(request, id=id)]
        status, result = await self._retries.run(request, parts, self._checkout_once)
        return status, result if isinstance(result, Problem) else result[0]

    def _build_options(
        self, request: CheckoutRequest, instead_of: str, code_filter: CodeFilter | None
    ) -> AdmissionOptions:
        if not instead_of:
            return AdmissionOptions(may_share=False, code_filter=code_filter)
        return AdmissionOptions(
            instead_of,
            is_reacquiring=self._token_covers_request(request, instead_of),
            former_checkout=self._former_holders.recognize(request, instead_of),
        )

    def _prepare_immediate_grant(
        self, id: str, request: SeatRequest, plan: GrantPlan, options: AdmissionOptions
    ) -> bool:
        """Return whether a request needs only unused seats and involves no other server.

        That includes a request with limits, if this method can assign it an idle cached claim.
        """
        if plan.new_user:
            return False
        if (demand := plan.cacheable_demand(options)) is not None:
            return self._claim_cache.use_idle(id, request.count, demand)
        must_offer = bool(plan.share_group) and is_publishing_enabled(self._replicated.state)
        return plan.kind is GrantKind.TAKE_UNUSED and not (plan.offers or must_offer)

    def _inherit_time_limit(
        self, request: CheckoutRequest, token: str
    ) -> CheckoutTerm | Problem | None:
        """Return the time limit that a request inherits from the checkout that it replaces.

        `token` identifies the old checkout. Return a denial if its time limit has already been
        reached.
        """
        fields = self._grants.token_issuer.verify(token)
        features = request.feature, *(request.alternatives or ())
        if fields is None or fields.requested[0] not in features:
            return None
        left_s = self._seat_modes.time_limits.seconds_left(fields)
        if left_s is None or left_s > 0:
            return fields.term
        summary = "the checkout has reached its time limit: check out again"
        return build_feature_denial(
            403, DenialCode.LIMIT_REACHED, request.feature, summary, cause=TIME_LIMIT
        )

    def _token_covers_request(self, request: CheckoutRequest, token: str) -> bool:
        """Return whether `token` is for a live or lost checkout that covers the requested seats."""
        fields = self._grants.token_issuer.verify(token)
        if fields is None or not fields.covers(request):
            return False
        return self._seat_modes.sharing.is_held_or_lost(fields)

    async def checkout_for_offline(
        self, request: SeatRequest, code_filter: CodeFilter
    ) -> CheckoutResult:
        """Grant seats that the caller is about to turn into an offline checkout.

        The request's `id` becomes the checkout ID, which anyone can see in listings. Some clients
        use the same value for `id` and for their secret `client.id`, which exposes the secret.
        `client.id` is therefore replaced by its public hash before the seats are granted.
        """
        if request.client is not None:
            client_request = msgspec.structs.replace(
                request.client_request, client=with_public_id(request.client)
            )
            request = msgspec.structs.replace(
                request, client_request=client_request, client=client_request.client
            )
        result = self._checkout_once(
            request.client_request, seat_request=request, code_filter=code_filter
        )
        status, response = result if isinstance(result, tuple) else await result
        if isinstance(response, Authorization) and response.id != request.id:
            self._grants.checkin(response.id)
            return self._deny(request, self._responses.duplicate_id_error())
        return status, response

    async def _replace_checkout(self, request: CheckoutRequest, token: str) -> CheckoutResult:
        """Grant the request and, if that succeeds, check in the checkout identified by `token`."""
        await self._former_holders.fetch_checkout(request, token)
        alone = msgspec.structs.replace(request, instead_of=UNSET)
        result = self._checkout_once(alone, instead_of=token)
        status, response = result if isinstance(result, tuple) else await result
        if isinstance(response, Authorization) and response.token != token:
            ended = self._checkin(CheckinRequest([token]))
            if not isinstance(ended, tuple):
                await ended
            fields = self._grants.token_issuer.verify(token)
            tombstones = self._grants.tombstones
            if fields is not None and tombstones.end_state_for_token(fields) is EndState.LOST:
                tombstones.mark_permanently_ended(fields.id, fields.client)
        return status, response

    async def _acquire_single_feature(
        self,
        request: CheckoutRequest,
        ways: Sequence[SeatRequest],
        id: str,
        client: ClientIdentity,
        options: AdmissionOptions,
        term: CheckoutTerm | None,
    ) -> CheckoutResult:
        """Acquire seats in one of the `ways` to pay, for a request that may have to wait."""
        asked = request.id or ""
        ways = [msgspec.structs.replace(each, id=id) for each in ways]
        first = ways[0]
        choices: Choices = [ways] if len(ways) > 1 else ()
        if not choices and options is DEFAULT_OPTIONS and self._claim_cache.is_busy():
            direct = await self._direct_claims.try_grant(first, client)
            if isinstance(direct, Problem):
                return self._deny(first, direct)
            if direct is not None:
                self._borrower.borrow_if_needed(self._grants.queue(first.feature))
                return 201, self._responder.respond(direct, asked)
        # An offline checkout, which has a code filter, has already chosen how to pay.
        may_relist = request.wait and options.code_filter is None
        relist = partial(self._list_choices, request, id) if may_relist else None
        acquire_request = AcquireRequest([first], client, request.wait, options=options, term=term)
        status, response = await self.acquire(acquire_request, asked, choices, relist)
        return status, response if isinstance(response, Problem) else response[0]

    async def acquire(
        self,
        acquire_request: AcquireRequest,
        asked: str,
        choices: Choices = (),
        relist: Callable[[], Choices] | None = None,
    ) -> tuple[int, list[Authorization] | Problem]:
        """Grant every feature of the request, and return the HTTP status and result.

        The status is 201, or 200 if all features had already been granted. Any other status is a
        denial. `asked` is the ID that the client sent. `choices` lists the alternatives for each
        part, if any part has several. `relist` lists them again while the request waits.
        """
        if relist is not None:
            acquired = await self._alternative_acquirer.acquire_at_current_prices(
                acquire_request, choices, relist
            )
        elif choices:
            acquired = await self._alternative_acquirer.acquire(acquire_request, choices)
        else:
            acquired = await self._acquirer.acquire_all(acquire_request)
        if isinstance(acquired, Denied):
            problem = await self._add_holders(acquired)
            holders = (
                await self.name_holders(acquired.request, problem) if self.name_holders else ""
            )
            denied = _name_alternatives(acquired.request, choices)
            return self._deny(denied, problem, acquired.demand_s, holders)
        checkouts = acquired.checkouts
        status = 200 if all(each.kind is GrantKind.ALREADY_GRANTED for each in checkouts) else 201
        return status, await self._responder.respond_to_all(checkouts, asked)

    async def _add_holders(self, denied: Denied) -> Problem:
        """Extend the denial of a product with who holds the units that it was short of."""
        request = denied.request
        problem = denied.problem
        is_short = problem.code == DenialCode.NO_SEATS and problem.cause is None
        if not (is_short and request.product is not None) or self.describe_holders is None:
            return problem
        holders = await self.describe_holders(request)
        return (
            msgspec.structs.replace(problem, detail=f"{problem.detail}; {holders}")
            if holders
            else problem
        )

    def _deny(
        self,
        request: SeatRequest,
        problem: Problem,
        demand_s: float | None = math.inf,
        holders: str = "",
    ) -> tuple[int, Problem]:
        """Record a denial, and return its HTTP status and body.

        The message is extended with a hint about seat sharing and with whom to contact. The text
        about the `holders` is not recorded.
        """
        if problem.code == DenialCode.SUPERSEDED:  # The client is still waiting elsewhere.
            return problem.status, problem
        paid = None
        if request.product is not None:
            problem = restate_for_product(request, problem)
            paid = FeatureCount(
                request.feature, 0 if problem.cause == PRODUCT_CAP else request.count
            )
        missing = (
            []
            if paid
            else self._seat_modes.sharing.missing_attributes(request.feature, request.client)
        )
        if missing and problem.code == DenialCode.NO_SEATS:
            hint = f"; this client cannot share a seat, because it sends no {' or '.join(missing)}"
            summary = problem.summary and problem.summary + hint
            problem = msgspec.structs.replace(
                problem, detail=problem.detail + hint, summary=summary
            )
        self._denials.record_refusal(
            strip_generated_id(request.client_request), problem, paid, demand_s
        )
        if holders:
            problem = msgspec.structs.replace(problem, detail=f"{problem.detail}; {holders}")
        contact = self._replicated.state.contact_for(request.client_request.feature)
        if contact and problem.status in (403, 404, 409):
            problem = msgspec.structs.replace(problem, detail=f"{problem.detail}; ask: {contact}")
        return problem.status, problem


def _name_alternatives(denied: SeatRequest, choices: Choices) -> SeatRequest:
    """Return one way to serve a request, with the other features that the client would accept."""
    own = denied.client_request
    names = dict.fromkeys(each.client_request.feature for ways in choices for each in ways)
    if len(choices) != 1 or len(names) == 1:
        return denied
    whole = msgspec.structs.replace(own, alternatives=[n for n in names if n != own.feature])
    return msgspec.structs.replace(denied, client_request=whole)
