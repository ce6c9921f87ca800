"""Decorators that hold a seat for the duration of each call to a function."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Protocol, TypeVar

from licraft.client.typing_compat import P
from licraft.errors import InvalidRequest

T = TypeVar("T")


class _SupportsCheckout(Protocol):
    """The part of `Client` that the decorator uses."""

    def checkout(
        self,
        feature: str,
        count: int,
        wait: float,
        version: str | None,
        *,
        options: Mapping[str, str] | None = None,
        alternatives: Sequence[str] | None = None,
    ) -> AbstractContextManager[object]: ...


class _SupportsAsyncCheckout(Protocol):
    """The part of `AsyncClient` that the decorator uses."""

    def checkout(
        self,
        feature: str,
        count: int,
        wait: float,
        version: str | None,
        *,
        options: Mapping[str, str] | None = None,
        alternatives: Sequence[str] | None = None,
    ) -> AbstractAsyncContextManager[object]: ...


def with_seat(
    client: _SupportsCheckout,
    feature: str,
    count: int,
    wait: float,
    version: str | None,
    options: Mapping[str, str] | None = None,
    alternatives: Sequence[str] | None = None,
) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Return a decorator that checks out seats for each call of a regular function."""
    _reject_missing_feature_name(feature)

    def decorate(function: Callable[P, T]) -> Callable[P, T]:
        _reject_generator(function)
        if inspect.iscoroutinefunction(function):
            raise InvalidRequest(f"{function.__qualname__} is async: use AsyncClient.licensed")

        @functools.wraps(function)
        def called(*args: P.args, **kwargs: P.kwargs) -> T:
            with client.checkout(
                feature, count, wait, version, options=options, alternatives=alternatives
            ):
                return function(*args, **kwargs)

        return called

    return decorate


def with_async_seat(
    client: _SupportsAsyncCheckout,
    feature: str,
    count: int,
    wait: float,
    version: str | None,
    options: Mapping[str, str] | None = None,
    alternatives: Sequence[str] | None = None,
) -> Callable[[Callable[P, Awaitable[T]]], Callable[P, Awaitable[T]]]:
    """Return a decorator that checks out seats for each call of a coroutine function."""
    _reject_missing_feature_name(feature)

    def decorate(function: Callable[P, Awaitable[T]]) -> Callable[P, Awaitable[T]]:
        _reject_generator(function)
        if not inspect.iscoroutinefunction(function):
            name = getattr(function, "__qualname__", str(function))
            raise InvalidRequest(f"{name} is not async: use Client.licensed")

        @functools.wraps(function)
        async def called(*args: P.args, **kwargs: P.kwargs) -> T:
            async with client.checkout(
                feature, count, wait, version, options=options, alternatives=alternatives
            ):
                return await function(*args, **kwargs)

        return called

    return decorate


def _reject_missing_feature_name(feature: object) -> None:
    if callable(feature):
        raise InvalidRequest('licensed: name the feature, as in @client.licensed("cad")')


def _reject_generator(function: Callable[..., object]) -> None:
    """Reject generator functions: their body would run after the seat has been checked in."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        name = getattr(function, "__qualname__", str(function))
        raise InvalidRequest(f"{name} is a generator: check out a seat inside it")
