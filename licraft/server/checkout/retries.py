"""Deduplication of checkout requests that a client repeats through a load balancer.

A first attempt is handled locally. If the client marks a request as a `retry`, an earlier attempt
may have reached any server, so all are asked first. A server that has granted the request returns
that grant. A server where it is still waiting withdraws it, and the retry takes over its position.

This is best effort, because a silent server is skipped. A duplicate uses seats of its server's own
allocation, so it cannot cause an over-issue, and it expires because its client does not renew it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TypeVar

import msgspec
from msgspec import UNSET, structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.ledger import LedgerCheckout
from licraft.schema.checkouts import (
    Authorization,
    CheckoutRequest,
    CheckoutsAnswer,
    CheckoutsRequest,
)
from licraft.server.checkout.acquire import SeatAcquirer
from licraft.server.checkout.acquire_request import AcquiredCheckout
from licraft.server.checkout.direct_claims import DirectClaims
from licraft.server.checkout.grant_plan import GrantKind
from licraft.server.checkout.job_steps import JobStepManager
from licraft.server.checkout.license_proofs import ProofIssuer
from licraft.server.checkout.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.responses import ResponseBuilder
from licraft.server.checkout.seat_request import request_own_seats
from licraft.server.consensus.rpc import Codec, Rpc, msgpack_codec
from licraft.server.consensus.rpc_batcher import RpcBatcher
from licraft.server.context import ServerContext
from licraft.server.seats.checkout_ownership import (
    client_specific_id,
    find_client_checkout,
    is_same_request,
)
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.token_fields import client_fields

RequestT = TypeVar("RequestT", CheckoutRequest, CheckoutsRequest)


class _Retry(msgspec.Struct, array_like=True):
    """A repeated request: the `id` that the client sent, and one part for each feature."""

    id: str
    parts: list[CheckoutRequest]


class _EarlierAttempt(msgspec.Struct, array_like=True):
    """What a server did with an earlier attempt: it granted it, or kept it waiting."""

    granted: list[Authorization]
    waited_s: float = 0.0


RETRY_RPC: Rpc[list[_Retry], list[_EarlierAttempt | None]] = Rpc(
    b"retries:",
    msgpack_codec(list[_Retry]),
    # JSON, because a grant contains the server list already encoded as JSON.
    Codec(msgspec.json.encode, msgspec.json.Decoder(list[_EarlierAttempt | None]).decode),
    since=4,
    flushes_ledger=True,
)
"""Finds the earlier attempts of repeated checkout requests, and withdraws those that wait."""


class RetryResolver:
    """Makes a checkout request count once, whichever servers its attempts have reached."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        responses: ResponseBuilder,
        rules: PolicyEvaluator,
        steps: JobStepManager,
        acquirer: SeatAcquirer,
        proofs: ProofIssuer,
        direct_claims: DirectClaims,
    ) -> None:
        self._direct_claims = direct_claims
        self._context = context
        self._grants = grants
        self._responses = responses
        self._rules = rules
        self._steps = steps
        self._acquirer = acquirer
        self._proofs = proofs
        self._batcher = RpcBatcher(context, RETRY_RPC)
        context.peers.register(RETRY_RPC, lambda _, retries: self._find_all_locally(retries))

    async def resolve(
        self, request: RequestT, parts: Sequence[CheckoutRequest]
    ) -> list[Authorization] | RequestT:
        """Return the checkouts that an earlier attempt got, or else the request to run here.

        `parts` has one request for each feature, with its checkout ID.
        """
        request = structs.replace(request, retry=UNSET)
        # Without these two IDs, no server could tell a retry from another client's request.
        if not (request.id and request.client and request.client.id):
            return request
        # A server that is about to refuse the request must not withdraw it elsewhere.
        if self._responses.check_can_grant() is not None:
            return request
        retry = _Retry(request.id, list(parts))
        found = [await self._find_locally(retry)]
        if not (found[0] and found[0].granted):
            found += await self._ask_peers(retry)
        waited_s = float(request.waited or 0.0)
        for attempt in filter(None, found):
            if attempt.granted:
                return attempt.granted
            waited_s = max(waited_s, attempt.waited_s)
        await self._rules.wait_until_loaded()
        return structs.replace(request, waited=waited_s or UNSET)

    async def _ask_peers(self, retry: _Retry) -> list[_EarlierAttempt | None]:
        """Return the responses of the other servers, up to the first that has a grant."""
        asked = [
            self._batcher.submit(name, retry)
            for name, server in self._context.state.servers.items()
            if name != self._context.name and server.is_active and self._batcher.can_reach(name)
        ]
        found: list[_EarlierAttempt | None] = []
        while asked and not any(attempt and attempt.granted for attempt in found):
            await asyncio.wait(asked, return_when=asyncio.FIRST_COMPLETED)
            found += [response.result() for response in asked if response.done()]
            asked = [response for response in asked if not response.done()]
        return found

    async def _find_all_locally(self, retries: list[_Retry]) -> list[_EarlierAttempt | None]:
        found: list[_EarlierAttempt | None] = [None] * len(retries)

        async def find(index: int) -> None:
            found[index] = await self._find_locally(retries[index])

        await self._batcher.run_in_time(map(find, range(len(retries))))
        return found

    async def _find_locally(self, retry: _Retry) -> _EarlierAttempt | None:
        """Withdraw the request if it is waiting on this server, and return its grant, if any."""
        client = client_fields(retry.parts[0].client)
        await self._direct_claims.wait_for(retry.parts[0].id or "")
        waited_s = await self._acquirer.withdraw(retry.parts, client)
        acquired = [
            AcquiredCheckout(request_own_seats(part), checkout, GrantKind.ALREADY_GRANTED)
            for part in retry.parts
            if (checkout := self._find_checkout(part, client)) is not None
        ]
        # Returning a grant renews it, which needs a lease. A draining server still has one.
        if len(acquired) < len(retry.parts) or self._responses.check_can_serve() is not None:
            return _EarlierAttempt([], waited_s) if waited_s else None
        for each in acquired:
            self._grants.renew(each.checkout)
        answer = CheckoutsAnswer([self._acquirer.build_response(each) for each in acquired])
        if retry.parts[0].nonce:
            # Only the granting server knows the first nonce, and refuses a proof for another one.
            await self._proofs.add_proofs(structs.replace(retry.parts[0], id=retry.id), answer)
        return _EarlierAttempt(answer.authorizations)

    def _find_checkout(
        self, part: CheckoutRequest, client: ClientIdentity
    ) -> LedgerCheckout | None:
        id = part.id or ""
        if part.booking and self._steps.has_booking(part.booking, part.feature):
            id = self._steps.step_checkout_id(part.booking, id)
        ledger, features = self._grants.ledger, (part.feature, *(part.alternatives or ()))
        known = find_client_checkout(ledger, id, client) or ledger.get(
            client_specific_id(id, client)
        )
        repeats = known and any(
            is_same_request(known, name, part.count, client) for name in features
        )
        return known if repeats else None
