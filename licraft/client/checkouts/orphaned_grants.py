"""Ending the seats that a server may have granted to a request that the client abandoned.

After a successful checkout, the client reports its tokens to the pool, which finds and ends any
duplicate (see `licraft.server.checkout.ending.duplicates`). A request with another ID than the
application's checkout is also repeated, to learn its token and check that in, which works after a
failed checkout too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from licraft.client.checkouts.checkout_requests import (
    Wish,
    extract_checkouts,
    is_retry_refused,
    response_type_for,
)
from licraft.client.checkouts.held_seats import CheckoutManager
from licraft.client.checkouts.seats import HeldCheckout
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
from licraft.client.tasks import end, wait_for_any_task
from licraft.errors import LicraftError
from licraft.schema.checkouts import CheckinAnswer, CheckinRequest
from licraft.schema.fields import MAX_ABANDONED

ORPHAN_RETRY_S = 1.0
"""The initial delay between attempts to check in an orphaned checkout."""

MAX_ORPHAN_RETRY_S = 3.0
"""The maximum delay between attempts to check in an orphaned checkout."""

_GIVE_UP_S = 65.0
"""When the client stops trying. With the default `ttl`, the checkout has expired by then."""
_REPORT_ATTEMPTS = 3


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

    async def report(self, kept: list[HeldCheckout], abandoned_ids: list[str]) -> None:
        """Have the pool end all grants for one request except those `kept`."""
        if any(each.is_repeatable for each in kept):
            return  # After a crash, the next process may repeat the request and get the duplicate.
        for _ in range(_REPORT_ATTEMPTS):
            tokens = [each.token for each in kept]
            ids = {each.id for each in kept}
            held = self._checkout_manager.list_checkouts()
            if any(each.id in ids and each.token not in tokens for each in held):
                return  # The application has repeated its ID, and uses the other grant too.
            body = msgspec.json.encode(
                CheckinRequest([], keep=tokens, abandoned=abandoned_ids[:MAX_ABANDONED] or UNSET)
            )
            sending = asyncio.create_task(self._post_checkin(kept[0].url, body))
            try:
                # A client that is closing gives the report only a moment.
                if not await wait_for_any_task([sending], 2 * HANG_S):
                    await self._checkout_manager.run_unless_closed(asyncio.wait([sending]))
                if not sending.done() or sending.result():
                    return
            finally:
                await end([sending])
            if not await self._checkout_manager.sleep_unless_closed(ORPHAN_RETRY_S):
                return

    async def report_at_close(self, kept: list[HeldCheckout], application_id: str) -> None:
        """If the client closes while a server may still be stalled, abandon the application's ID.

        Until then, the pool cannot tell a duplicate that outlasts the checkin from a new use of the
        ID. No other client may have this client's ID.
        """
        if not await self._checkout_manager.sleep_unless_closed(_GIVE_UP_S):
            await self.report(kept, [application_id])

    async def check_in(self, url: str, sent_request: Wish) -> None:
        """Check in any seats that the server at `url` granted to an abandoned request.

        The server may be unreachable for a while, so retry with exponential backoff.
        """
        now = asyncio.get_running_loop().time
        give_up_s = now() + _GIVE_UP_S
        pause_s = ORPHAN_RETRY_S
        patience_s = HANG_S
        while not await self._try_check_in(url, sent_request, patience_s) and now() < give_up_s:
            if not await self._checkout_manager.sleep_unless_closed(pause_s):
                return
            pause_s = min(3 * pause_s, MAX_ORPHAN_RETRY_S)
            patience_s = min(3 * patience_s, self._read_timeout_s)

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
        return await self._post_checkin(url, msgspec.json.encode(CheckinRequest(tokens=tokens)))

    async def _post_checkin(self, url: str, body: bytes) -> bool:
        """Send a checkin request to `url` alone, and return whether its response is final."""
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
            if not is_retry_refused(response):
                return outcome
        return await self._post(url, sent_request, 0.0, SingleServerLatch())
