"""Handoff of a checkout from the minimal HTTP client to the full `licraft.client`.

`licraft exec` first checks out seats with a plain HTTP request, which starts faster. The full
client then continues under the same client identity.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from licraft.cli.common.connection.fast_http import FastResponse
from licraft.cli.common.parameters.options import PoolOptions
from licraft.cli.common.views.held_seat_messages import print_release_request, warn_time_limit
from licraft.cli.exec.supervisor import WATCHED_SIGNALS
from licraft.client import AsyncClient, Client, Seat, Seats
from licraft.client._argument_validation import SeatCallbacks
from licraft.client._checkout_requests import rejects_field
from licraft.client.answers import classify_response
from licraft.client.checkout import build_single_feature_request, is_unknown_field_error
from licraft.client.seats import HeldCheckout
from licraft.client.transport import ReceivedResponse
from licraft.errors import ClientError, Denied
from licraft.schema.checkouts import Authorization, ClientInfo


def create_client_with_identity(
    pool_options: PoolOptions,
    identity: dict[str, Any],
    unresponsive_url: str = "",
    used_id: str | None = None,
) -> Client:
    """Create the full client (`licraft.client`) that takes over from the fast HTTP client.

    The new client reuses `identity`, so that servers treat both as the same client.
    `unresponsive_url` is a server that did not respond to the fast client. Until that server
    responds, requests are also sent to other servers. `used_id` is the ID of a request that a
    server may have executed; at a load balancer, the client repeats it as a `retry`.

    The client's threads block the signals that `licraft exec` waits for, since a signal delivered
    to one of those threads would kill the process.
    """
    client = Client(pool_options.urls, pool_options.token, verify=pool_options.ca)

    async def set_identity(async_client: AsyncClient) -> None:
        async_client.info = ClientInfo(**identity)
        if unresponsive_url:
            async_client._requester.already_sent_to.append(unresponsive_url)
        if used_id:
            async_client._requester.remember_id(used_id)

    before = signal.pthread_sigmask(signal.SIG_BLOCK, WATCHED_SIGNALS)
    try:
        client._run_blocking(set_identity)  # This starts the threads, which inherit the mask.
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
    return client


def parse_non_retryable_error(
    reply: FastResponse, requested_seats: Mapping[str, int]
) -> ClientError | None:
    """Return the error in a checkout response if retrying on another server cannot help.

    The response must be to a request for a single feature.
    """
    response = ReceivedResponse(reply.url, reply.sent_at, reply.status, reply.body)
    refusal = classify_response(response, Authorization) if reply.status else None
    if not isinstance(refusal, ClientError):
        return None
    if is_unknown_field_error(refusal) or rejects_field(refusal, "alternatives"):
        return None  # The client retries an older server without the unsupported field.
    if isinstance(refusal, Denied):
        if refusal.use_parent:
            return None  # The client continues at the parent pool, if that is listed.
        ((refusal.feature, refusal.count),) = requested_seats.items()
    return refusal


def hand_off_checkout(
    client: Client,
    reply: FastResponse,
    version: str | None,
    on_lost: Callable[[], object],
    grace_s: float,
) -> Seats:
    """Have `client` renew the seats granted in `reply`, and replace them if they are lost."""
    granted = msgspec.json.decode(reply.body, type=Authorization)

    async def start_renewing(async_client: AsyncClient) -> Seat:
        checkout = HeldCheckout(granted, reply.url, reply.sent_at, async_client._clock)
        reacquire_request = build_single_feature_request(
            granted.feature, granted.count, grace_s, version, None, async_client.info, "grace"
        )
        async_client._server_selector.update_server_list(granted.servers, reply.url)
        async_client._server_selector.prefer_server(reply.url)
        seat = Seat(
            client, async_client._start_renewing(checkout, reacquire_request, repeated=False)
        )
        callbacks: SeatCallbacks = {
            "on_lost": lambda _: on_lost(),
            "on_asked": print_release_request,
            "on_ending": warn_time_limit,
        }
        seat._register_callbacks(
            client._seats_with_callbacks, async_client._dispatch_callback, callbacks
        )
        return seat

    return Seats(client, [client._run_blocking(start_renewing)])
