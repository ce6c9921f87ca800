"""Requests to a vendor's activation service.

The service is on the internet, so these requests use the system's proxy and CAs, and none of the
settings for the customer's pool.
"""

from __future__ import annotations

from typing import TypeVar

import msgspec

from licraft.client.clock import boottime
from licraft.client.network.answers import RetryableFailure, classify_response
from licraft.client.network.servers import normalize_server_url
from licraft.client.network.transport import Transport
from licraft.errors import LicraftError, PoolUnavailable
from licraft.util.outgoing_proxy import LOOPBACK, find_system_proxy, is_exception

T = TypeVar("T")

UNAVAILABLE = "the activation service is not available"
_TIMEOUT_S = 10.0


async def post_to_service(url: str, path: str, request: msgspec.Struct, kind: type[T]) -> T:
    """Send an idempotent request. Raises PoolUnavailable, or the service's denial."""
    url = normalize_server_url(url)
    transport = Transport(None, None, _TIMEOUT_S, boottime, _find_proxy(url))
    try:
        body = msgspec.json.encode(request)
        outcome = await transport.request("POST", url, path, body, read_timeout_s=_TIMEOUT_S)
    finally:
        await transport.close()
    response = classify_response(outcome, kind)
    if isinstance(response, RetryableFailure):
        raise build_unavailable_error(url, response.detail, response.code)
    if isinstance(response, LicraftError):
        raise response
    return response


def build_unavailable_error(url: str, detail: str, code: str = "") -> PoolUnavailable:
    """Return the error for a request that the service has not answered."""
    return PoolUnavailable(f"{UNAVAILABLE} ({url}: {detail})", code or "unreachable")


def _find_proxy(url: str) -> str:
    proxy = None if is_exception(url, LOOPBACK) else find_system_proxy(url)
    return proxy.url if proxy else ""
