"""Limits how many responses of one route are being prepared at the same time."""

import asyncio
from collections.abc import Callable, Mapping
from inspect import isawaitable
from typing import Any

from licraft.api.route_declaration import RouteHandler
from licraft.server.license_server import LicenseServer

MAX_CONCURRENT = 8


class ConcurrencyLimit:
    """A handler whose further requests wait their turn, in order, while it has enough to do.

    A list is gathered from the other servers and encoded in batches. Without the limit, a thousand
    requests for it would have a thousand copies in memory.
    """

    def __init__(self, handler: RouteHandler) -> None:
        self._handler = handler
        self._turns = asyncio.Semaphore(MAX_CONCURRENT)
        self._unfinished = 0

    def __call__(self, server: LicenseServer, body: Any, params: Mapping[str, str]) -> Any:
        """Call the handler now if there is room, and otherwise when an earlier call finishes."""
        if self._unfinished >= MAX_CONCURRENT:
            self._unfinished += 1
            return self._run_in_turn(lambda: self._handler(server, body, params))
        result = self._handler(server, body, params)
        if not isawaitable(result):
            return result
        self._unfinished += 1
        return self._run_in_turn(lambda: result)

    async def _run_in_turn(self, call: Callable[[], Any]) -> Any:
        try:
            async with self._turns:
                result = call()
                return await result if isawaitable(result) else result
        finally:
            self._unfinished -= 1
