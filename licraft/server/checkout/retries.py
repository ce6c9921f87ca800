"""Deduplication of checkout requests that a client repeats through a load balancer.

A first attempt is handled locally. If the client marks a request as a `retry`, an earlier attempt
may have reached any server, so all are asked first. A server that has granted the request returns
that grant. A server where it is still waiting withdraws it, and the retry takes over its position.

Attempts can arrive in any order, even after the client has checked its seats in. A retry is refused
if any server knows that the checkout has ended. Every server also remembers the IDs that it was
asked about, so that it recognizes a first attempt that arrives after its retry.

This is best effort, because a silent server is skipped. A duplicate uses seats of its server's own
allocation, so it cannot cause an over-issue. It ends when its client reports it (see
`ending.duplicates`), or else expires.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

import msgspec
from msgspec import UNSET, structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import DenialCode
from licraft.core.seats.ledger import LedgerCheckout
from licraft.schema.checkouts import (
    Authorization,
    CheckinRequest,
    CheckoutRequest,
    CheckoutsAnswer,
    CheckoutsRequest,
)
from licraft.schema.problems import Problem
from licraft.server.checkout.acquisition.acquire import SeatAcquirer
from licraft.server.checkout.acquisition.direct_claims import DirectClaims
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.grant_responder import GrantResponder
from licraft.server.checkout.heartbeat import CheckinResult
from licraft.server.checkout.model.acquire_request import AcquiredCheckout
from licraft.server.checkout.model.grant_plan import GrantKind
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.model.seat_request import request_own_seats
from licraft.server.checkout.modes.sharing import SharedSeatManager
from licraft.server.checkout.quotas.job_steps import JobStepManager
from licraft.server.consensus.rpc import Codec, Rpc, msgpack_codec
from licraft.server.consensus.rpc_batcher import RpcBatcher
from licraft.server.context import ServerContext
from licraft.server.seats.checkout_ownership import (
    client_specific_id,
)
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.token_fields import client_fields

type _Response = tuple[int, Authorization | CheckoutsAnswer | Problem]
type _Result = tuple[int, list[Authorization] | Problem]

_MAX_RETRIED_IDS = 10_000
_SUPERSEDED = Problem(409, DenialCode.SUPERSEDED, "a retry of this request has taken its place")
_ENDED = Problem(
    400,
    DenialCode.INVALID_REQUEST,
    "the checkout with this id has already ended: omit `retry` to check out again",
    field="retry",
)
"""Clients also mark a request as a retry if their application reuses an ID. They repeat it unmarked
after this response.
"""


class _Retry(msgspec.Struct, array_like=True):
    """A repeated request: the `id` that the client sent, and one part for each feature."""

    id: str
    parts: list[CheckoutRequest]
    is_unmarked: bool = False
    """Whether this is a first attempt that has arrived after its retry, or a reuse of the ID."""

    @property
    def client(self) -> ClientIdentity:
        return client_fields(self.parts[0].client)


@dataclass(slots=True)
class _RetryRecord:
    """What a server remembers about a request that was retried on any server."""

    client_id: str
    running: int = 0
    """The number of its retries that are in progress on this server."""
    has_overtaken: bool = False
    """Whether a retry was executed here although no server knew of an earlier attempt."""


class _EarlierAttempt(msgspec.Struct, array_like=True):
    """What a server did with an earlier attempt: it granted it, or kept it waiting."""

    granted: list[Authorization]
    waited_s: float = 0.0
    has_ended: bool = False
    is_retry_running: bool = False
    was_overtaken: bool = False
    parts: dict[int, Authorization] = {}
    """Its grants by position, if it has only some. A shared seat can be on another server."""


RETRY_RPC: Rpc[list[_Retry], list[_EarlierAttempt | None]] = Rpc(
    b"retries:",
    msgpack_codec(list[_Retry]),
    # JSON, because a grant contains the server list already encoded as JSON.
    Codec(msgspec.json.encode, msgspec.json.Decoder(list[_EarlierAttempt | None]).decode),
    flushes_ledger=True,
)
"""Finds the earlier attempts of repeated checkout requests, and withdraws those that wait."""


@dataclass(eq=False, repr=False)
class RetryResolver:
    """Makes a checkout request count once, whichever servers its attempts have reached."""

    _context: ServerContext
    _grants: GrantManager
    _responses: ResponseBuilder
    _policy_evaluator: PolicyEvaluator
    _job_steps: JobStepManager
    _acquirer: SeatAcquirer
    _responder: GrantResponder
    _direct_claims: DirectClaims
    _checkin: Callable[[CheckinRequest], CheckinResult | Awaitable[CheckinResult]]
    _sharing: SharedSeatManager

    def __post_init__(self) -> None:
        self.retried_ids: dict[str | None, _RetryRecord] = {}
        """The IDs of recent retries. An unmarked request with one of them must go through `run`."""
        self._batcher = RpcBatcher(self._context, RETRY_RPC)
        self._context.peers.register(RETRY_RPC, lambda _, retries: self._find_all_locally(retries))

    async def run[RequestT: (CheckoutRequest, CheckoutsRequest)](
        self,
        request: RequestT,
        parts: Sequence[CheckoutRequest],
        execute: Callable[[RequestT], _Response | Awaitable[_Response]],
    ) -> _Result:
        """Return the outcome of another attempt of this request, or else `execute` it here.

        `parts` has one request for each feature, with its checkout ID.
        """
        retry = _Retry(request.id or "", list(parts), is_unmarked=not request.retry)
        request = structs.replace(request, retry=UNSET)
        # Without these two IDs, no server could tell a retry from another client's request.
        is_anonymous = not (retry.id and retry.client.id)
        is_unrelated = retry.is_unmarked and self._find_record(retry) is None
        # A server that is about to refuse the request must not withdraw it elsewhere.
        if is_anonymous or is_unrelated or self._responses.check_can_grant() is not None:
            await self._policy_evaluator.wait_until_loaded()
            return await _await_result(execute(request))
        record = self._record_retry(retry)
        record.running += not retry.is_unmarked
        try:
            found = await self._find_attempts(retry)
            if found.granted:
                return 200, found.granted
            if retry.is_unmarked:
                if found.is_retry_running or (found.was_overtaken and found.has_ended):
                    return _SUPERSEDED.status, _SUPERSEDED
            elif not found.waited_s:
                if found.has_ended:
                    return _ENDED.status, _ENDED
                record.has_overtaken = True
            await self._policy_evaluator.wait_until_loaded()
            waited_s = max(float(request.waited or 0.0), found.waited_s)
            response = execute(structs.replace(request, waited=waited_s or UNSET))
            result = await _await_result(response)
            may_have_waited = request.wait and not isinstance(response, tuple)
            if may_have_waited and not (found.has_ended or retry.is_unmarked):
                return await self._undo_if_ended(retry, result)
            return result
        finally:
            record.running -= not retry.is_unmarked

    async def _undo_if_ended(self, retry: _Retry, result: _Result) -> _Result:
        """Give up new seats if an attempt that the retry missed was checked in while it waited."""
        status, granted = result
        if status != 201 or isinstance(granted, Problem):
            return result
        if not any(each and each.has_ended for each in await self._ask_peers(retry)):
            return result
        ended = self._checkin(CheckinRequest([each.token for each in granted]))
        if not isinstance(ended, tuple):
            await ended
        return _ENDED.status, _ENDED

    def _find_record(self, retry: _Retry) -> _RetryRecord | None:
        record = self.retried_ids.get(retry.id)
        return record if record is not None and record.client_id == retry.client.id else None

    def _record_retry(self, retry: _Retry) -> _RetryRecord:
        if (record := self._find_record(retry)) is None:
            record = self.retried_ids[retry.id] = _RetryRecord(retry.client.id)
            if len(self.retried_ids) > _MAX_RETRIED_IDS:
                del self.retried_ids[next(iter(self.retried_ids))]
        return record

    async def _find_attempts(self, retry: _Retry) -> _EarlierAttempt:
        """Return what all reachable servers know about other attempts of a request."""
        found = [await self._find_locally(retry)]
        if retry.is_unmarked or not found[0].granted:
            found += filter(None, await self._ask_peers(retry))
        return _EarlierAttempt(
            _combine_grants(found, len(retry.parts)),
            max(each.waited_s for each in found),
            any(each.has_ended for each in found),
            any(each.is_retry_running for each in found),
            any(each.was_overtaken for each in found),
        )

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

    async def _find_locally(self, retry: _Retry) -> _EarlierAttempt:
        """Return what has become of a request on this server. A retry withdraws it if it waits."""
        client = retry.client
        waited_s = 0.0
        record = self._record_retry(retry)
        if retry.is_unmarked:
            del self.retried_ids[retry.id]  # Any further unmarked request is a new one.
        else:
            await self._direct_claims.wait_for(retry.parts[0].id or "")
            waited_s = await self._acquirer.withdraw(retry.parts, client)
        parts = await self._renew_granted_parts(retry)
        if len(parts) == len(retry.parts):
            return _EarlierAttempt(list(parts.values()))
        has_ended = self._grants.tombstones.has_request_ended
        return _EarlierAttempt(
            [],
            waited_s,
            any(has_ended(part.id or "", client) for part in retry.parts),
            record.running > 0,
            record.has_overtaken,
            parts,
        )

    async def _renew_granted_parts(self, retry: _Retry) -> dict[int, Authorization]:
        """Return this server's grants for a request, by their position in it."""
        acquired = {
            index: AcquiredCheckout(request_own_seats(part), checkout, GrantKind.ALREADY_GRANTED)
            for index, part in enumerate(retry.parts)
            if (checkout := self._find_checkout(part, retry.client)) is not None
        }
        # Returning a grant renews it, which needs a lease. A draining server still has one.
        if not acquired or self._responses.check_can_serve() is not None:
            return {}
        for each in acquired.values():
            self._grants.renew(each.checkout)
        # Only the granting server knows the first nonce, and refuses a proof for another one.
        responses = await self._responder.respond_to_all(list(acquired.values()), retry.id)
        return dict(zip(acquired, responses, strict=True))

    def _find_checkout(
        self, part: CheckoutRequest, client: ClientIdentity
    ) -> LedgerCheckout | None:
        id = part.id or ""
        if part.booking and part.booking in self._grants.state.bookings:
            step = self._job_steps.step_checkout_id(part.booking, id)
            id = step if self._grants.ledger.get(step) else id
        found = (
            self._sharing.find_repeated(each, feature, part.count, client)
            for each in (id, client_specific_id(id, client))
            for feature in (part.feature, *(part.alternatives or ()))
        )
        return next(filter(None, found), None)


def _combine_grants(attempts: list[_EarlierAttempt], part_count: int) -> list[Authorization]:
    """Return the grants for all parts of a request, from one server or several, or else none."""
    if whole := next((each.granted for each in attempts if each.granted), None):
        return whole
    parts = {index: grant for each in attempts for index, grant in each.parts.items()}
    # A withdrawn attempt gives up the parts that it had.
    if len(parts) < part_count or any(each.waited_s or each.has_ended for each in attempts):
        return []
    return [parts[index] for index in range(part_count)]


async def _await_result(response: _Response | Awaitable[_Response]) -> _Result:
    status, body = response if isinstance(response, tuple) else await response
    if isinstance(body, CheckoutsAnswer):
        return status, body.authorizations
    return status, body if isinstance(body, Problem) else [body]
