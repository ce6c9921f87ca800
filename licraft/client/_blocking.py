"""Derivation of the methods of `Client` from the coroutine functions of `AsyncClient`."""

from __future__ import annotations

from collections.abc import (
    Callable,
    Coroutine,
)
from functools import update_wrapper
from inspect import signature
from types import FunctionType
from typing import Any, Protocol, TypeVar

from licraft.client._typing import (
    Concatenate,
    P,
)
from licraft.client._typing import OfflineSeat as OfflineSeat  # Re-exported for `get_type_hints`.

T = TypeVar("T")


class _BlockingClient(Protocol):
    def _run_blocking(self, work: Callable[[Any], Coroutine[Any, Any, T]]) -> T: ...


def make_blocking(
    call: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[_BlockingClient, P], T]:
    """Turn an `AsyncClient` method into a blocking `Client` method with the same signature."""

    def run(self: _BlockingClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._run_blocking(lambda client: call(client, *args, **kwargs))

    # `typing.get_type_hints` looks up the names in `call`'s annotations in these globals.
    called = FunctionType(run.__code__, call.__globals__, closure=run.__closure__)
    update_wrapper(called, call)
    called.__qualname__ = call.__qualname__.replace("Async", "")
    # Drop `__wrapped__`: some frameworks await a function if it wraps a coroutine function.
    vars(called)["__signature__"] = signature(vars(called).pop("__wrapped__"))
    return called
