"""Handoff of a checkout from the minimal HTTP client to the full `licraft.client`.

`licraft exec` first checks out seats with a direct request, which starts faster. The full
client then continues under the same client identity.
"""

import signal
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import msgspec

from licraft.cli.common.connection.fast_http import FastResponse
from licraft.cli.common.parameters.options import PoolOptions
from licraft.cli.common.terminal.messages import format_seats, print_message
from licraft.cli.common.views.held_seat_messages import print_release_request, warn_time_limit
from licraft.cli.exec.supervisor import FALLBACK_GRACE_S, WATCHED_SIGNALS
from licraft.client import AsyncClient, Client, Seat, Seats
from licraft.client.argument_validation import SeatCallbacks
from licraft.client.checkouts.checkout_requests import build_single_feature_request
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.network.answers import classify_response
from licraft.client.network.transport import ReceivedResponse
from licraft.client.place import report_queue_position
from licraft.errors import ClientError, Denied
from licraft.offline.checkout_records import CheckoutRecord
from licraft.schema.checkouts import Authorization, ClientInfo


def create_client_with_identity(
    pool_options: PoolOptions,
    identity: dict[str, Any],
    unresponsive_url: str = "",
    used_id: str | None = None,
    continued_id: str | None = None,
) -> Client:
    """Create the full client (`licraft.client`) that takes over from the fast HTTP client.

    The new client reuses `identity`, so that servers treat both as the same client.
    `unresponsive_url` is a server that did not respond to the fast client. Until that server
    responds, requests are also sent to other servers. `used_id` is the ID of a request that a
    server may have executed; at a load balancer, the client repeats it as a `retry`.
    `continued_id` is the ID with which the next checkout begins. Unlike an application's own ID, it
    is replaced if a server hangs, so that servers of any release can check in the duplicate.

    The client's threads block the signals that `licraft exec` waits for, since a signal delivered
    to one of those threads would kill the process.
    """
    client = pool_options.create_client()

    async def set_identity(async_client: AsyncClient) -> None:
        async_client.info = ClientInfo(**identity)
        # `ExecSeats` shares a record with the command.
        async_client._checkout_manager.recorder.record = None
        if unresponsive_url:
            async_client._requester.already_sent_to.append(unresponsive_url)
        async_client._requester.continued_id = continued_id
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
    grace_s: float | None,
) -> Seats:
    """Have `client` renew the seats granted in `reply`, and replace them if they are lost."""
    granted = msgspec.json.decode(reply.body, type=Authorization)

    async def start_renewing(async_client: AsyncClient) -> Seat:
        checkout = HeldCheckout(granted, reply.url, reply.sent_at, async_client._clock)
        reacquire_request = build_single_feature_request(
            granted.feature, granted.count, 0.0, version, None, async_client.info
        )
        async_client._server_selector.update_server_list(granted.servers, reply.url)
        async_client._server_selector.prefer_server(reply.url)
        seat = Seat(
            client, async_client._start_renewing(checkout, reacquire_request, repeated=False)
        )
        _set_grace(async_client, checkout, grace_s)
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


def hand_off_record(client: Client, record: CheckoutRecord) -> None:
    """Have `client` maintain `record` while it checks the seats in."""

    async def set_record(async_client: AsyncClient) -> None:
        manager = async_client._checkout_manager
        held = manager.list_checkouts()
        for checkout in held:
            checkout.is_repeatable = False  # No other process knows the request's ID.
        manager.recorder.record = record
        manager.recorder.update(held, held)

    client._run_blocking(set_record)


def choose_grace_s(checkout: HeldCheckout, given_s: float | None) -> float:
    """Return the value of --grace, or else the pool's latest default."""
    if given_s is not None:
        return given_s
    return FALLBACK_GRACE_S if checkout.pool_grace_s is msgspec.UNSET else checkout.pool_grace_s


def reacquire_with_grace(client: Client, seats: Seats, grace_s: float | None) -> None:
    """Have `client` replace `seats` when they expire. None stands for the pool's grace."""

    async def set_grace(async_client: AsyncClient) -> None:
        for seat in seats.values():
            _set_grace(async_client, seat._checkout, grace_s)

    client._run_blocking(set_grace)


def _set_grace(client: AsyncClient, checkout: HeldCheckout, grace_s: float | None) -> None:
    checkout.runs_until_checkin = True  # The command runs until it has been terminated.
    # The pool's setting may still change, so even with 0 the client must call `_reacquire`.
    checkout.grace_s = FALLBACK_GRACE_S if grace_s is None else grace_s
    checkout.reacquire = partial(_reacquire, client, checkout, grace_s)


async def _reacquire(
    client: AsyncClient, checkout: HeldCheckout, grace_s: float | None, token: str
) -> HeldCheckout:
    def print_position(position: int, _: float | None) -> None:
        print_message(
            f"the pool responds, but cannot grant {format_seats(checkout.count, checkout.feature)} "
            f"yet; the command stays suspended, at position {position:d} in the queue"
        )

    assert checkout.request is not None
    request = msgspec.structs.replace(checkout.request, wait=choose_grace_s(checkout, grace_s))
    with report_queue_position(client, [checkout.feature], print_position):
        if checkout.is_activation:  # Its service is asked, as well as any pool.
            return await client._reacquire_local_seats(checkout, request, token)
        return await client._router.reacquire(checkout, request, token)
