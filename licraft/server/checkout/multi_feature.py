"""Atomic checkout of several features in one request: all are granted, or none.

Each feature gets a separate checkout with its own id and token, so heartbeats, checkins and
failover need no special handling. `SeatAcquirer` does the waiting.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import DenialCode
from licraft.core.seats.pool_held_seats import PoolHeldSeats
from licraft.schema.checkouts import CheckoutRequest, CheckoutsAnswer, CheckoutsRequest
from licraft.schema.events import BOOKING_PREFIX
from licraft.schema.problems import SITE_EXCESS, Problem
from licraft.server.checkout.acquisition.admission import AdmissionController
from licraft.server.checkout.acquisition.alternatives import Choices
from licraft.server.checkout.checkout_handler import CheckoutHandler
from licraft.server.checkout.model.acquire_request import AcquireRequest
from licraft.server.checkout.model.grant_plan import UNSHARED, AdmissionOptions
from licraft.server.checkout.model.id_generator import IdGenerator
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest, request_own_seats
from licraft.server.checkout.retries import RetryResolver
from licraft.server.seats.token_fields import client_fields

type CheckoutsResult = tuple[int, CheckoutsAnswer | Problem]


@dataclass(eq=False, repr=False)
class MultiFeatureHandler:
    """Handles checkout requests that cover several features."""

    _checkouts: CheckoutHandler
    _admission: AdmissionController
    _responses: ResponseBuilder
    _retries: RetryResolver

    def __post_init__(self) -> None:
        self._id_generator = IdGenerator()

    def checkout(self, request: CheckoutsRequest) -> CheckoutsResult | Awaitable[CheckoutsResult]:
        """Grant seats of all requested features, and return the HTTP status and body.

        The status is 201 for new checkouts, and 200 for a retry of a request that was already
        granted. Any other status is a denial.
        """
        if request.retry or request.id in self._retries.retried_ids:
            return self._retry_checkout(request)
        return self._checkout_once(request)

    async def _retry_checkout(self, request: CheckoutsRequest) -> CheckoutsResult:
        """Return the checkouts that an earlier attempt got on any server, or else grant them."""
        parts = self._split_by_feature(request)
        status, result = await self._retries.run(request, parts, self._checkout_once)
        return status, result if isinstance(result, Problem) else CheckoutsAnswer(result)

    def _checkout_once(self, request: CheckoutsRequest) -> Awaitable[CheckoutsResult]:
        client = self._id_generator.ensure_client_id(client_fields(request.client))
        parts = self._split_by_feature(request)
        pricing = self._admission.pricing
        has_prices = any(map(pricing.has_alternatives, parts))
        choices = pricing.list_choices(parts) if has_prices else ()
        own = [request_own_seats(part) for part in parts]
        relist = partial(pricing.list_choices, parts) if request.wait else None
        return self._acquire_all_features(
            AcquireRequest(own, client, request.wait), choices, request.id or "", relist
        )

    async def checkout_for_booking(
        self,
        job: str,
        request: CheckoutsRequest,
        since: int,
        booked: Mapping[str, PoolHeldSeats],
        lasts: Callable[[SeatRequest], bool],
    ) -> CheckoutsResult:
        """Grant unshared seats that are about to be transferred to a booking.

        If `since` is set, the request is queued as if it had arrived at that Raft log index.
        `booked` has the seats that the booking already holds, which decide how more are paid.
        `lasts` returns whether a way to pay is available until the booking ends.
        """
        client = self._id_generator.ensure_client_id(client_fields(request.client))
        choices = []
        pricing = self._admission.pricing
        for part in self._split_by_feature(request):
            part.id = f"{BOOKING_PREFIX}{job}/{part.id}"
            if part.feature not in booked:
                ways = pricing.list_alternatives(part, may_level=False)
                choices.append(list(filter(lasts, ways)) or ways)
            elif isinstance(more := pricing.enlarge_booking(booked[part.feature], part), Problem):
                return more.status, more
            else:
                choices.append([more])
        parts = [each[0] for each in choices]
        acquire_request = AcquireRequest(parts, client, request.wait, since=since, options=UNSHARED)
        return await self._acquire_all_features(acquire_request, choices)

    def check_admission(self, request: CheckoutsRequest, at_s: int | None = None) -> Problem | None:
        """Return a denial that would apply even if all seats were free, otherwise None.

        The policy is evaluated for the current time, or for `at_s` on the pool clock.
        """
        client = self._id_generator.ensure_client_id(client_fields(request.client))
        if (denial := self._responses.check_can_grant()) is not None:
            return denial
        for part in self._split_by_feature(request):
            alternatives = self._admission.pricing.list_alternatives(part, may_level=False)
            denials = [
                self._check_part(seat_request, client, at_s) for seat_request in alternatives
            ]
            if all(denials):
                return denials[0]
        return None

    def _check_part(
        self, part: SeatRequest, client: ClientIdentity, at_s: int | None
    ) -> Problem | None:
        plan = self._admission.admit(part, client, options=AdmissionOptions(policy_time_s=at_s))
        if isinstance(plan, Problem) and plan.cause != SITE_EXCESS:
            return plan
        is_too_large = part.count > self._admission.count_obtainable_seats(part.feature)
        return self._admission.build_denial(DenialCode.NO_SEATS, part) if is_too_large else None

    def _split_by_feature(self, request: CheckoutsRequest) -> list[CheckoutRequest]:
        """Split the request into one request per feature, sorted by feature name."""
        sent = self._id_generator.make_checkout_id(
            request.id, request.client.id if request.client else ""
        )
        return [
            CheckoutRequest(
                feature,
                request.features[feature],
                request.wait,
                request.version,
                request.nonce,
                f"{sent}.{number}",
                request.client,
                waited=request.waited,
                booking=request.booking,
                options=request.options,
            )
            for number, feature in enumerate(sorted(request.features), 1)
        ]

    async def _acquire_all_features(
        self,
        acquire_request: AcquireRequest,
        choices: Choices,
        asked: str = "",
        relist: Callable[[], Choices] | None = None,
    ) -> CheckoutsResult:
        status, response = await self._checkouts.acquire(acquire_request, asked, choices, relist)
        return status, response if isinstance(response, Problem) else CheckoutsAnswer(response)
