"""Release requests (`licraft ask`), with which a user asks a holder to check in its seats.

A release request is only a message and revokes nothing. It is published as an event, so every
server receives it. The server that has the checkout forwards the request in its heartbeat
responses, even after the checkout has moved. Release requests are lost when a server restarts.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from math import ceil

from msgspec import UNSET

from licraft.core.command_outcomes import DenialCode
from licraft.core.prices import requested_feature
from licraft.schema.checkouts import AskNote, ClientInfo, HeartbeatAnswer, HeartbeatRequest
from licraft.schema.events import LINGERING, EventKind, PoolEvent
from licraft.schema.problems import Problem
from licraft.schema.public_client_ids import public_client_info
from licraft.schema.release_requests import Ask, AskList, AskRequest
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.server.checkout.heartbeat import HeartbeatsResult
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream, StoredEvent, product_view
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_sync import LedgerSync
from licraft.util.text_input import to_safe_line
from licraft.util.user_host_matching import matches_user

COOLDOWN_S = 600.0
"""The minimum time between release requests for one checkout. The TTL is used if it is longer."""
MAX_PER_ADDRESS = 10
MAX_REQUESTS = 1000
"""The limits on release requests per cooldown period: from one address, and in the whole pool."""

type HeartbeatHandler = Callable[[HeartbeatRequest], HeartbeatsResult | Awaitable[HeartbeatsResult]]


class ReleaseRequests:
    """This server's list of the pool's pending requests that a holder check in its seats."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        ledger_sync: LedgerSync,
        events: EventStream,
    ) -> None:
        self._context = context
        self._grants = grants
        self._ledger_sync = ledger_sync
        self._events = events
        self._requests: dict[str, tuple[float, Ask]] = {}
        """The expiry time and details of each release request, by checkout ID, oldest first."""
        self._callers: deque[tuple[float, str]] = deque()
        """The expiry time and source address of each release request that was made on this
        server.
        """
        events.listeners.append(self._record_request_from_event)

    async def create(self, request: AskRequest) -> Ask | Problem:
        """Ask the holder of a checkout to release its seats."""
        id = request.checkout
        by = to_safe_line(request.by)
        servers = self._context.state.servers
        if not by:
            return Problem(
                400, DenialCode.INVALID_REQUEST, "the requester's name is required", field="by"
            )
        if (refusal := self._check_rate_limits(id)) is not None:
            return refusal
        held = self._grants.ledger.get(id) or await self._ledger_sync.find_checkout(servers, id)
        if held is None or id.startswith(LINGERING):
            detail = "no application holds this checkout: it may have been checked in"
            return Problem(404, DenialCode.NOT_FOUND, detail, field="checkout")
        # A concurrent request may have been accepted during the await.
        if (refusal := self._check_rate_limits(id)) is not None:
            return refusal
        self._callers.append((self._expiry_time_s(), CLIENT_ADDRESS.get()))
        client = public_client_info(held.client)
        note = to_safe_line(request.note)
        wanted = requested_feature(held.feature, held.product)
        text = f"{by} asks {client.user or client.host or 'its holder'} for {wanted}"
        event = self._events.emit(
            EventKind.ASKED,
            f"{text}: {note}" if note else text,
            feature=held.feature,
            checkout=id,
            client=client,
            help=note,
            asker=by,
            product=product_view(held.product),
        )
        return _request_from_event(event)

    def list_active(self, feature: str, user: str) -> AskList:
        """Return the pending requests that holders check in their seats, newest first.

        An empty `feature` or `user` matches all.
        """
        self._drop_expired()
        return AskList(
            [
                ask
                for _, ask in reversed(self._requests.values())
                if feature in ("", ask.feature, ask.product and ask.product.feature)
                and (not user or matches_user(user, ask.client.user))
            ]
        )

    def wrap_heartbeat_handler(self, heartbeat: HeartbeatHandler) -> HeartbeatHandler:
        """Wrap a heartbeat handler so that it passes on requests to check in seats.

        Another user's release request reaches the holder in a heartbeat response. The handler is
        returned unchanged if no checkout on this server has such a request.
        """
        self._drop_expired()
        if not any(map(self._grants.ledger.get, self._requests)):
            return heartbeat

        async def later(result: Awaitable[HeartbeatsResult]) -> HeartbeatsResult:
            return self._attach_release_requests(await result)

        def tell(request: HeartbeatRequest) -> HeartbeatsResult | Awaitable[HeartbeatsResult]:
            result = heartbeat(request)
            return (
                self._attach_release_requests(result)
                if isinstance(result, tuple)
                else later(result)
            )

        return tell

    def _attach_release_requests(self, answered: HeartbeatsResult) -> HeartbeatsResult:
        response = answered[1]
        for result in response.results if isinstance(response, HeartbeatAnswer) else ():
            if result.ttl is not None and result.ask is None and result.id in self._requests:
                _, ask = self._requests[result.id]
                result.ask = AskNote(ask.id, ask.by, ask.note)
        return answered

    def _check_rate_limits(self, id: str) -> Problem | None:
        """Return an error if a new release request would exceed a rate limit, otherwise None."""
        self._drop_expired()
        own = [end_s for end_s, address in self._callers if address == CLIENT_ADDRESS.get()]
        if id in self._requests:
            end_s = self._requests[id][0]
            reason = "this holder has already been asked"
        elif len(own) >= MAX_PER_ADDRESS:
            end_s = own[0]
            reason = f"this machine has already asked {MAX_PER_ADDRESS} holders"
        elif len(self._requests) >= MAX_REQUESTS:
            end_s = next(iter(self._requests.values()))[0]
            reason = "too many release requests are pending"
        else:
            return None
        left_s = max(1, ceil(end_s - self._context.now()))
        detail = f"{reason}: ask again in {ceil(left_s / 60)} min"
        return Problem(409, DenialCode.INVALID_REQUEST, detail, retry_after=left_s)

    def _record_request_from_event(self, stored_event: StoredEvent) -> None:
        """Store a request that a holder check in its seats, as announced by a pool event.

        If two servers accepted a request for the same checkout at the same time, keep the first to
        arrive.
        """
        if stored_event.event.kind is EventKind.ASKED:
            self._requests.setdefault(
                stored_event.event.checkout,
                (self._expiry_time_s(), _request_from_event(stored_event.event)),
            )

    def _expiry_time_s(self) -> float:
        return self._context.now() + max(COOLDOWN_S, self._context.state.ttl_s)

    def _drop_expired(self) -> None:
        now_s = self._context.now()
        for id in [id for id, (end_s, _) in self._requests.items() if end_s <= now_s]:
            del self._requests[id]
        while self._callers and self._callers[0][0] <= now_s:
            self._callers.popleft()


def _request_from_event(event: PoolEvent) -> Ask:
    client = event.client or ClientInfo()
    return Ask(
        event.id,
        event.time,
        event.checkout,
        event.feature,
        client,
        event.asker,
        event.help,
        event.product or UNSET,
    )
