"""Enforcement of a license code's last day on seats that are already checked out.

Heartbeats normally deliver the renewal of an expired code. If none has, the client requests a new
checkout, which may be under any code and takes over the seats of the current one. Without a newer
code, the seat is lost at the end of the vendor's grace period.

A server ends the old checkout as soon as it grants the new one. Three rules therefore keep a failed
attempt from costing the seat:

* The request is sent between two heartbeats of the checkout, never during one.
* The client keeps the new checkout even if its proof is invalid. The old terms then still apply.
* A request without a response is repeated, and until then a `lost` heartbeat result is not final.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from uuid import uuid4

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from licraft.client.callbacks import log
from licraft.client.checkouts.checkout_requests import (
    is_retry_refused,
    is_valid_grant,
    required_terms,
)
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.checkouts.validity import SeatState
from licraft.client.clock import Clock
from licraft.client.network.answers import RetryableFailure, classify_response
from licraft.client.network.servers import ServerSelector
from licraft.client.network.transport import Transport
from licraft.client.proofs.license_terms import utc_now
from licraft.client.proofs.proof import LicenseProofVerifier
from licraft.schema.checkouts import Authorization, CheckoutRequest

RETRY_S = 3600.0
"""The interval between requests for a new proof during the grace period."""


class ProofRenewer:
    """Requests new proofs for seats whose license code has expired, and ends those without one."""

    def __init__(
        self,
        transport: Transport,
        server_selector: ServerSelector,
        clock: Clock,
        verifier: LicenseProofVerifier,
        check_in: Callable[[Sequence[str], str], object],
        read_timeout_s: float,
    ) -> None:
        self._transport = transport
        self._server_selector = server_selector
        self._clock = clock
        self._verifier = verifier
        self._check_in = check_in
        self._read_timeout_s = read_timeout_s

    async def enforce_expiry(self, checkouts: Sequence[HeldCheckout]) -> None:
        """Handle the expired codes among `checkouts`. Call this after their heartbeat."""
        day = utc_now().date()
        expired = [
            checkout
            for checkout in checkouts
            if checkout.terms
            and (checkout.terms.has_expired(day) or checkout.unanswered_proof_request)
        ]
        if not expired:
            return
        # The next heartbeat waits for this method. Checkouts that miss the deadline follow then.
        lifetimes_s = [left_s for checkout in checkouts if (left_s := checkout.remaining_s())]
        timeout_s = min(self._read_timeout_s, min(lifetimes_s, default=0.0) / 4)
        deadline = self._clock() + timeout_s
        for checkout in expired:
            if self._clock() > deadline:
                return
            state = checkout.current_validity().state
            if checkout.terms is None or checkout.current_validity().has_ended:
                continue
            is_due = state is SeatState.HELD and self._clock() >= checkout.next_proof_at
            if is_due or checkout.unanswered_proof_request or checkout.terms.is_grace_over(day):
                checkout.next_proof_at = self._clock() + RETRY_S
                await self._renew_proof(checkout, timeout_s)
            if checkout.terms.is_grace_over(day) and not checkout.current_validity().has_ended:
                checkout.mark_lost(
                    "not_licensed", f"the license expired on {checkout.terms.expires}"
                )
                self._check_in([checkout.token], checkout.url)

    async def _renew_proof(self, checkout: HeldCheckout, timeout_s: float) -> None:
        """Replace the checkout on its server, and use the new license code if it is valid."""
        assert checkout.request is not None
        url = checkout.url
        token = checkout.token
        request: CheckoutRequest | None = checkout.unanswered_proof_request or replace(
            checkout.request,
            wait=0.0,
            id=str(uuid4()),
            nonce=self._verifier.make_nonce(),
            instead_of=token,
        )
        while request is not None:
            outcome = await self._transport.request(
                "POST",
                url,
                "/v1/authorizations",
                msgspec.json.encode(request),
                read_timeout_s=timeout_s,
                connect_timeout_s=min(timeout_s, self._transport.connect_timeout_s),
                repeat=True,
            )
            response = classify_response(outcome, Authorization)
            if isinstance(response, RetryableFailure):
                log.info("no new license proof from %s: %s", url, response.detail)
                if not response.was_not_executed and checkout.token == token:
                    retry = UNSET if self._server_selector.is_direct(url) else True
                    checkout.unanswered_proof_request = replace(request, retry=retry)
                return
            checkout.unanswered_proof_request = None
            if isinstance(response, Authorization):
                self._take_over(checkout, token, url, request, response)
                return
            log.info("no new license proof from %s: %s", url, response)
            request = (
                replace(request, retry=UNSET)
                if request.retry and is_retry_refused(response)
                else None
            )

    def _take_over(
        self,
        checkout: HeldCheckout,
        token: str,
        url: str,
        request: CheckoutRequest,
        granted: Authorization,
    ) -> None:
        """Continue `checkout` with the checkout that replaced the one with `token`."""
        if checkout.current_validity().has_ended or checkout.token != token:
            self._check_in([granted.token], url)
            return
        if not is_valid_grant([granted], request):
            return
        checkout.update_owning_server(url, granted.id, granted.token, granted.server)
        checkout.paid = granted.paid or None
        fault = self._verifier.verify_checkout(
            request.nonce or "", granted, request_id=request.id, required=required_terms(request)
        )
        if fault:
            log.info("%s %s", url, fault)
        else:
            checkout.set_terms(self._verifier.terms_of(granted))
