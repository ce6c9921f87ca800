"""Background tasks of `licraft top` that poll the pool and stream its events."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress

from licraft.cli.top.pool_state import ObservedPool
from licraft.cli.top.ui_state import UiState
from licraft.client import AsyncClient
from licraft.errors import ClientError, PoolUnavailable

_POLL_INTERVAL_S = 1.0
_IDLE_FACTOR = 10
"""After a slow poll, pause this many times as long as the poll took, to limit the load on a large
pool.
"""
_RECONNECT_DELAY_S = 2.0
_INITIAL_EVENTS = 200
MAX_HOLDERS = 1000


async def fetch_initial_state(client: AsyncClient) -> ObservedPool:
    """Fetch the pool's status and features for the first frame; raise ClientError on failure."""
    return ObservedPool(await client.pool(), await client.features())


async def poll_pool(
    client: AsyncClient,
    observed_pool: ObservedPool,
    ui: UiState,
    opened: asyncio.Event,
    on_change: Callable[[], None],
) -> None:
    """Poll the pool's status forever.

    While the user is viewing one feature, that feature's holders and queue are polled too. Set the
    event `opened` to trigger an immediate poll. The callback `on_change` is called whenever the
    screen may need a redraw.
    """
    while True:
        begun_s = time.monotonic()
        opened.clear()
        try:
            if feature := ui.feature:
                listing = await client.authorizations(feature, limit=MAX_HOLDERS)
                queue = (await client.queue(feature)).waiting
                observed_pool.holders = listing.authorizations
                observed_pool.queue = queue
                observed_pool.holders_feature = feature
                on_change()
            observed_pool.pool, observed_pool.features = (
                await client.pool(),
                await client.features(),
            )
            observed_pool.outage_message = ""
        except ClientError as error:
            now = time.strftime("%H:%M:%S")
            observed_pool.outage_message = (
                observed_pool.outage_message or f"No response since {now}: {error}"
            )
        on_change()
        rest_s = max(_POLL_INTERVAL_S, _IDLE_FACTOR * (time.monotonic() - begun_s))
        with suppress(TimeoutError):
            async with asyncio.timeout(rest_s):
                await opened.wait()


async def stream_events(
    client: AsyncClient, observed_pool: ObservedPool, changed: Callable[[], None]
) -> None:
    """Record the pool's events as they arrive, reconnecting after an outage."""
    last = _INITIAL_EVENTS
    while True:
        try:
            observed_pool.denials.extend(reversed(await client.denials()))
            async for event in client.events(last=last):
                observed_pool.record_event(event)
                changed()
        except PoolUnavailable:
            last = 0
        except ClientError:
            return  # The pool runs a release without an event stream.
        await asyncio.sleep(_RECONNECT_DELAY_S)
