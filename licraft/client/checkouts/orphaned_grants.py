"""Checking in the seats that a server may have granted to a request that the client abandoned."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec
from msgspec.structs import replace

from licraft.client.checkouts.checkout_requests import (
    Wish,
    extract_checkouts,
    rejects_field,
    response_type_for,
)
from licraft.client.checkouts.held_seats import CheckoutManager
from licraft.client.checkouts.server_watch import is_server_hung
from licraft.client.network.answers import RetryableFailure, classify_response
from licraft.client.network.hedging import HANG_S
from licraft.client.network.servers import ServerSelector
from licraft.client.network.transport import (
    NoResponse,
    ReceivedResponse,
    SingleServerLatch,
    Transport,
)
from licraft.client.tasks import end
from licraft.errors import LicraftError
from licraft.schema.checkouts import CheckinAnswer, CheckinRequest

ORPHAN_RETRY_S = 1.0
"""The initial delay between attempts to check in an orphaned checkout."""

MAX_ORPHAN_RETRY_S = 27.0
"""The maximum delay between attempts to check in an orphaned checkout."""


class OrphanedGrants:
    """Finds and checks in such seats. `post(url, request, wait_s, gate)` sends a checkout."""

    def __init__(
        self,
        transport: Transport,
        server_selector: ServerSelector,
        checkout_manager: CheckoutManager,
        post: Callable[
            [str, Wish, float, SingleServerLatch], Awaitable[ReceivedResponse | NoResponse]
        ],
        read_timeout_s: float,
    ) -> None:
        self._transport = transport
        self._server_selector = server_selector
        self._checkout_manager = checkout_manager
        self._post = post
        self._read_timeout_s = read_timeout_s

    async def check_in(self, url: str, sent_request: Wish) -> None:
        """Check in any seats that the server at `url` granted to an abandoned request.

        The server may be unreachable for a while, so retry with exponential backoff.
        """
        pause_s = ORPHAN_RETRY_S
        patience_s = HANG_S
        while (
            not await self._try_check_in(url, sent_request, patience_s)
            and pause_s <= MAX_ORPHAN_RETRY_S
        ):
            if not await self._checkout_manager.sleep_unless_closed(pause_s):
                return
            pause_s = 3 * pause_s
            patience_s = 3 * patience_s

    async def _try_check_in(self, url: str, sent_request: Wish, timeout_s: float) -> bool:
        """Try once to check in any seats that a server granted to an abandoned request.

        The request is repeated with the same ID to find out which seats were granted. Return
        whether the server responded. Give up if the server hangs, so that the application can still
        exit.
        """
        asking = asyncio.create_task(self._repeat_abandoned_request(url, sent_request))
        try:
            if await is_server_hung(self._transport, url, asking, HANG_S, timeout_s):
                return False
            response = classify_response(await asking, response_type_for(sent_request))
        finally:
            await end([asking])
        if isinstance(response, (RetryableFailure, LicraftError)):
            return isinstance(response, LicraftError)
        tokens = [
            each.token
            for each in extract_checkouts(response)
            if self._checkout_manager.find_by_token(each.token) is None
        ]
        if not tokens:
            return True
        # Do not fail over: another server may have a different checkout with the same ID.
        body = msgspec.json.encode(CheckinRequest(tokens=tokens))
        wait_s = self._read_timeout_s
        outcome = await self._transport.request(
            "POST", url, "/v1/checkins", body, read_timeout_s=wait_s, repeat=True
        )
        return not isinstance(classify_response(outcome, CheckinAnswer), RetryableFailure)

    async def _repeat_abandoned_request(
        self, url: str, sent_request: Wish
    ) -> ReceivedResponse | NoResponse:
        """Send a request again without waiting, as a `retry` if `url` may be a load balancer."""
        if not self._server_selector.is_direct(url):
            self._transport.drop_idle_connections(url)
            retry = replace(sent_request, retry=True)
            outcome = await self._post(url, retry, 0.0, SingleServerLatch())
            response = classify_response(outcome, response_type_for(sent_request))
            if not (isinstance(response, LicraftError) and rejects_field(response, "retry")):
                return outcome
        return await self._post(url, sent_request, 0.0, SingleServerLatch())
