"""Handlers that let users release their own checkouts without an administrator.

The policy must allow this with a `self_release` rule.

The audit log records such a release as a revocation, under the name that the user gave. Unlike an
administrator's revocation, it frees the seats only once the application that holds them has been
notified.
"""

import asyncio
from collections import deque
from math import ceil

from msgspec import UNSET

from licraft.core.command_outcomes import DenialCode
from licraft.core.seats.pool_held_seats import (
    HoldPurpose,
    PoolHeldSeats,
    is_step_checkout,
    job_of_checkout,
)
from licraft.schema.problems import Problem
from licraft.schema.public_client_ids import public_client_info
from licraft.schema.release_own_seats import OwnSeat, OwnSeatList, ReleaseRequest
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS, PolicyEvaluator
from licraft.server.checkout.ending.termination import SELF_RELEASE, CheckoutTerminator
from licraft.server.checkout.modes.sharing import SharedSeatManager
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.server.consensus.preconditions import refuse_outdated
from licraft.server.context import ServerContext
from licraft.server.events.stream import product_view
from licraft.server.seats.ledger_messages import CheckoutQuery, ReportedCheckout
from licraft.server.seats.ledger_sync import LedgerSync
from licraft.server.seats.revocations import CHECKOUT_CHANGED, digest_reported
from licraft.util.user_host_matching import is_same_user, normalize_user

MAX_PER_ADDRESS = 100
"""The maximum number of pending releases from one address. Each release adds an audit record."""
_MAX_LISTED = 1000


class OwnCheckoutsHandler:
    """Handlers with which users list and release their own checkouts."""

    def __init__(
        self,
        context: ServerContext,
        ledger_sync: LedgerSync,
        policy_evaluator: PolicyEvaluator,
        sharing: SharedSeatManager,
        terminator: CheckoutTerminator,
        change_handlers: AdminChangeHandlers,
    ) -> None:
        self._context = context
        self._ledger_sync = ledger_sync
        self._policy_evaluator = policy_evaluator
        self._sharing = sharing
        self._released = terminator.releases
        self._change_handlers = change_handlers
        self._callers: deque[tuple[float, str]] = deque()
        """For each release accepted by this server: when it leaves the rate limit, and the caller's
        address.
        """

    async def list_own_seats(self, user: str, feature: str) -> OwnSeatList | Problem:
        """List a user's checkouts and offline seats. An empty `feature` matches all features."""
        if not user:
            return Problem(400, DenialCode.INVALID_REQUEST, "a user name is required", field="user")
        await self._policy_evaluator.wait_until_loaded()
        state = self._context.state
        searches = [
            CheckoutQuery(name, feature, normalize_user(user), limit=_MAX_LISTED)
            for name in state.servers
        ]
        listings = await asyncio.gather(*map(self._ledger_sync.query_checkouts, searches))
        held = {each.id: each for listing in listings for each in listing.checkouts}
        seats = [self._build_own_seat_view(each) for each in held.values()]
        seats += [
            OwnSeat(
                id,
                holding.feature,
                holding.count,
                public_client_info(holding.client),
                _offline_seat_message(holding),
                False,
                product_view(holding.product) or UNSET,
            )
            for id, holding in state.pool_held.items()
            if holding.purpose is HoldPurpose.OFFLINE
            and feature in ("", holding.feature, holding.requested_feature)
            and is_same_user(user, holding.client.user)
        ]
        return OwnSeatList([each for each in seats if is_same_user(user, each.client.user)])

    async def find_refusal(self, id: str) -> Problem | None:
        """Explain why not even its holder may release a checkout, if that is so."""
        checkout = await self._find_online_checkout(id)
        if isinstance(checkout, Problem):
            return checkout
        return self._check_releasable(
            checkout, is_shared=await self._released.has_several_users(id)
        )

    async def _find_online_checkout(self, id: str) -> ReportedCheckout | Problem:
        await self._policy_evaluator.wait_until_loaded()
        state = self._context.state
        holding = state.pool_held.get(id)
        if holding is not None and holding.purpose is HoldPurpose.OFFLINE:
            return Problem(
                409, DenialCode.INVALID_REQUEST, _offline_seat_message(holding), cause="offline"
            )
        detail = f"no checkout {id} in this pool: it may have ended"
        missing = Problem(404, DenialCode.NOT_FOUND, detail, field="checkout")
        return await self._ledger_sync.find_checkout(state.servers, id) or missing

    async def release(self, request: ReleaseRequest, digest: str = "") -> OwnSeat | Problem:
        """Release a checkout on whichever server has it, if it matches a given `digest`.

        The request is idempotent.
        """
        id = request.checkout
        checkout = await self._find_online_checkout(id)
        if isinstance(checkout, Problem):
            return checkout
        if digest not in ("", digest_reported(checkout)):
            return refuse_outdated(self._context.state, None, id, CHECKOUT_CHANGED)
        holder = public_client_info(checkout.client).user
        if not (holder and is_same_user(request.user, holder)):
            detail = f"this checkout belongs to {holder or 'an unnamed user'}, not {request.user}"
            return Problem(403, DenialCode.EXCLUDED, detail, cause="other_user")
        if self._released.is_released(id, checkout.granted_at_s):
            return self._build_own_seat_view(checkout)
        is_shared = await self._released.has_several_users(id)
        refusal = (
            self._check_releasable(checkout, is_shared=is_shared)
            or self._apply_rate_limit()
            or await self._write_audit_record(request, checkout)
        )
        if refusal is not None:
            return refusal
        if not await self._released.release(id, checkout.granted_at_s, digest):
            return refuse_outdated(self._context.state, None, id, CHECKOUT_CHANGED)
        return self._build_own_seat_view(checkout)

    def _build_own_seat_view(self, checkout: ReportedCheckout) -> OwnSeat:
        refusal = self._check_releasable(checkout)
        releasing = self._released.is_released(checkout.id, checkout.granted_at_s)
        reason = refusal.detail if refusal is not None and not releasing else ""
        client = public_client_info(checkout.client)
        product = product_view(checkout.product) or UNSET
        return OwnSeat(
            checkout.id, checkout.feature, checkout.count, client, reason, releasing, product
        )

    def _check_releasable(
        self, checkout: ReportedCheckout, *, is_shared: bool = False
    ) -> Problem | None:
        """Return an error if the checkout's user may not release it, otherwise None."""
        product = checkout.product.feature if checkout.product else ""
        client = public_client_info(checkout.client)
        feature = product or checkout.feature
        if (
            self._policy_evaluator.find_rule(
                SELF_RELEASE, checkout.feature, client, product=product
            )
            is None
        ):
            detail = (
                f"the policy has no `{SELF_RELEASE}` rule for this seat of {feature}: close the "
                "application, or ask an administrator to revoke the seat"
            )
            return Problem(403, DenialCode.EXCLUDED, detail, cause="no_rule")
        if is_step_checkout(checkout.id):
            cause = "booked"
            detail = (
                f"this seat is booked for job {job_of_checkout(checkout.id)}: end the job to "
                "free it"
            )
        elif is_shared or (not product and self._sharing.is_shared_across_users(feature)):
            cause = "shared"
            detail = f"other users may share this seat of {feature}: close your application instead"
        else:
            return None
        return Problem(409, DenialCode.INVALID_REQUEST, detail, cause=cause)

    def _apply_rate_limit(self) -> Problem | None:
        """Apply the per-address rate limit to a user's request to release their own checkout.

        Return an error if the caller's IP address has reached the limit. Otherwise count the
        request.
        """
        now = self._context.now()
        address = CLIENT_ADDRESS.get()
        while self._callers and self._callers[0][0] <= now:
            self._callers.popleft()
        own = [until_s for until_s, each in self._callers if each == address]
        if len(own) >= MAX_PER_ADDRESS:
            left_s = ceil(own[0] - now)
            detail = (
                f"this machine has just released {MAX_PER_ADDRESS} checkouts: retry in {left_s} s"
            )
            return Problem(
                409, DenialCode.INVALID_REQUEST, detail, retry_after=left_s, cause="too_many"
            )
        self._callers.append((now + self._released.retention_s, address))
        return None

    async def _write_audit_record(
        self, request: ReleaseRequest, checkout: ReportedCheckout
    ) -> Problem | None:
        before = REQUESTER.set(
            AdminRequester(f"user {request.user} (self-release)", CLIENT_ADDRESS.get())
        )
        try:
            return await self._change_handlers.audit_revocation(checkout.id, checkout)
        finally:
            REQUESTER.reset(before)


def _offline_seat_message(holding: PoolHeldSeats) -> str:
    host = public_client_info(holding.client).host or "its machine"
    return f"an offline seat cannot be released remotely: run `licraft offline return` on {host}"
