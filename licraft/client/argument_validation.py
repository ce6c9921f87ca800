"""Early validation of client arguments, and lookup of the caller's source line for warnings."""

from __future__ import annotations

import inspect
import os
import ssl
import sys
from collections.abc import Callable, Mapping
from numbers import Real

from licraft.errors import InvalidRequest
from licraft.util.outgoing_tls import StandardContext

CallSite = tuple[str, int]
"""A file name and line number in the application."""
SeatCallbacks = Mapping[str, Callable[..., object] | None]
"""The application's callbacks, keyed by argument name, such as `on_lost`."""

_STRING_ARGUMENTS = ("user", "host", "app", "project", "display", "client_id")
_TIMEOUT_ARGUMENTS = ("connect_timeout_s", "read_timeout_s", "close_timeout_s")


def validate_client_arguments(arguments: Mapping[str, object]) -> None:
    """Raise InvalidRequest if any of the client's constructor arguments is invalid."""
    for name in _STRING_ARGUMENTS:
        if not isinstance(arguments[name], (str, type(None))):
            raise _invalid_argument_error(arguments, name, "text")
    for name in _TIMEOUT_ARGUMENTS:
        value = arguments[name]
        endless = value is None and name == "connect_timeout_s"
        if not endless and not (isinstance(value, Real) and float(value) >= 0):
            raise _invalid_argument_error(arguments, name, "seconds")
    contexts = ssl.SSLContext, StandardContext
    if not isinstance(arguments["verify"], (str, os.PathLike, *contexts, type(None))):
        raise _invalid_argument_error(
            arguments, "verify", "a file of certificate authorities or an ssl.SSLContext"
        )
    if not isinstance(arguments["license"], (str, os.PathLike, type(None))):
        raise _invalid_argument_error(arguments, "license", "text with license codes, or a path")
    if arguments["license"] is not None and arguments["vendor_key"] is None:
        raise InvalidRequest("license: needs `vendor_key`, to verify the vendor's signature")


def _invalid_argument_error(
    arguments: Mapping[str, object], name: str, expected: str
) -> InvalidRequest:
    return InvalidRequest(f"{name}: expected {expected}, found {arguments[name]!r}")


def collect_callbacks(*arguments: Callable[..., object] | None) -> SeatCallbacks:
    """Return a seat's callbacks in a dict, keyed by argument name such as `on_lost`."""
    return dict(
        zip(
            ("on_lost", "on_suspended", "on_resumed", "on_asked", "on_ending"),
            arguments,
            strict=False,
        )
    )


def check_callbacks(**arguments: object) -> None:
    """Raise InvalidRequest if a callback argument is neither None nor callable."""
    for name, callback in arguments.items():
        if callback is not None and not callable(callback):
            raise InvalidRequest(f"{name}: expected a function, found {callback!r}")


def check_sync_callbacks(**arguments: object) -> None:
    """Validate callbacks for `Client`, rejecting coroutine functions.

    The blocking client cannot await them.
    """
    check_callbacks(**arguments)
    for name, callback in arguments.items():
        if inspect.iscoroutinefunction(callback):
            raise InvalidRequest(f"{name}: {callback!r} is async: use AsyncClient")


def find_call_site() -> CallSite:
    """Return the file and line at which the application called into the client."""
    frame = sys._getframe(1)
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("licraft.client"):
        frame = frame.f_back
    return frame.f_code.co_filename, frame.f_lineno
