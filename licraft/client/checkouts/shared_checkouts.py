"""Checkouts that are shared within one process, for example among the plugins of an application."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable

from licraft.client.checkouts.held_seats import CheckoutManager
from licraft.client.checkouts.seats import HeldCheckout
from licraft.errors import NoSeatsAvailable

MIN_LOCK_WAIT_S = 5.0
"""The minimum time to wait for an identical request in progress, even if the caller's `wait` is
0.
"""


class SharedCheckouts:
    """Deduplicates identical `shared=True` requests, so that they all use one checkout."""

    def __init__(self, managers: list[CheckoutManager]) -> None:
        self._managers = managers
        self._locks: dict[Hashable, asyncio.Lock] = {}

    async def get_or_check_out(
        self, key: Hashable, wait_s: float, check_out: Callable[[], Awaitable[list[HeldCheckout]]]
    ) -> HeldCheckout:
        """Return the valid checkout that identical requests in this process share.

        `key` identifies the request. If there is no such checkout yet, call `check_out` to create
        it.
        """
        asking = self._locks.setdefault(key, asyncio.Lock())
        try:
            await asyncio.wait_for(asking.acquire(), max(wait_s, MIN_LOCK_WAIT_S))
        except TimeoutError:
            text = "another part of this program waits for the same seats"
            raise NoSeatsAvailable(text, "no_seats") from None
        try:
            held = (
                checkout
                for manager in self._managers
                for checkout in manager.list_checkouts()
                if checkout.sharing_key == key
            )
            checkout = next(
                (checkout for checkout in held if not checkout.current_validity().has_ended), None
            )
            if checkout is None:
                (checkout,) = await check_out()
                checkout.sharing_key = key
            return checkout
        finally:
            asking.release()
