"""What all admin methods share: requests, URL paths, and the derivation of blocking methods."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Mapping,
)
from functools import update_wrapper
from inspect import signature
from types import FunctionType
from typing import Any, Concatenate, TypeVar
from urllib.parse import quote, urlencode

import msgspec

from licraft.client.typing_compat import P
from licraft.schema.checkouts import ClientInfo
from licraft.schema.events import PoolEvent

T = TypeVar("T")


class AsyncMethodsBase(ABC):
    """The part of `AsyncClient` that its admin methods rely on."""

    info: ClientInfo
    _explicit_client_id: str | None
    """The `client_id` that the application set in order to share seats; None if the ID is
    random.
    """

    @abstractmethod
    async def _send_request(
        self,
        method: str,
        path: str,
        body_type: type[T],
        content: bytes | None = None,
        *,
        changes: bool = False,
        is_slow: bool = False,
        content_type: str = "application/json",
    ) -> T:
        """Send a request to the pool and decode the response.

        Set `changes` if the request may modify the pool, and `is_slow` if the server may read an
        LDAP directory or download a file before it responds, which can take minutes.
        """

    @abstractmethod
    def _stream_events(self, path: str) -> AsyncIterator[PoolEvent]:
        """Stream the events at `path`, failing over from one server to the next."""

    async def _send_mutating_request(
        self,
        method: str,
        path: str,
        body_type: type[T],
        request: msgspec.Struct | None = None,
        *,
        is_slow: bool = False,
    ) -> T:
        content = None if request is None else msgspec.json.encode(request)
        return await self._send_request(
            method, path, body_type, content, changes=True, is_slow=is_slow
        )

    async def _route(
        self,
        call: Callable[[], Awaitable[T]],
        features: Collection[str] = (),
        is_there: Callable[[], Awaitable[bool]] | None = None,
    ) -> T:
        """Run `call` at one of several pools: the first that serves it, and where `is_there`."""
        return await call()

    def _may_list_parent(self) -> bool:
        """Return whether the client knows servers of a site, and others besides."""
        return False


class MethodsBase(ABC):
    """The part of `Client` that its admin methods rely on."""

    @abstractmethod
    def _run_blocking(self, work: Callable[[Any], Coroutine[Any, Any, T]]) -> T:
        """Run `work` with the underlying `AsyncClient`, and wait for the result."""


def make_blocking(
    call: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[MethodsBase, P], T]:
    """Turn an `AsyncClient` method into a blocking `Client` method with the same signature."""

    def run(self: MethodsBase, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._run_blocking(lambda client: call(client, *args, **kwargs))

    # `typing.get_type_hints` looks up the names in `call`'s annotations in these globals.
    called = FunctionType(run.__code__, call.__globals__, closure=run.__closure__)
    update_wrapper(called, call)
    called.__qualname__ = call.__qualname__.replace("Async", "")
    # Drop `__wrapped__`: some frameworks await a function if it wraps a coroutine function.
    vars(called)["__signature__"] = signature(vars(called).pop("__wrapped__"))
    return called


def build_path(*parts: str) -> str:
    """Build an API path such as `/v1/features/cad/borrowing`, percent-encoding each segment."""
    return "/v1/" + "/".join(quote(part, safe="") for part in parts)


def with_query(path: str, **parameters: str | None) -> str:
    """Append a query string to `path`, omitting the parameters that are None."""
    query = urlencode({key: value for key, value in parameters.items() if value is not None})
    return f"{path}?{query}" if query else path


def with_log_index(path: str, index: int) -> str:
    """Add an `index` query parameter to `path`, unless the index is 0.

    The server then responds only after it has applied the Raft log up to that index.
    """
    return f"{path}?index={index}" if index else path


def seat_distribution_to_json(
    distribution: str | Mapping[str, int] | None,
) -> str | dict[str, int] | None:
    """Convert any mapping of seat counts to a dict, which msgspec can encode."""
    return dict(distribution) if isinstance(distribution, Mapping) else distribution
