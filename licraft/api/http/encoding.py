"""Encodes the results of route handlers as HTTP responses."""

import math
from collections.abc import AsyncIterator
from http import HTTPStatus
from typing import Final

import msgspec

from licraft.api.http.response import PROBLEM_JSON, PROBLEM_TITLES, Header, Response
from licraft.schema.problems import PROBLEM_TYPE, Problem

_encode: Final = msgspec.json.Encoder().encode

_NO_BUFFERING_HEADERS = ((b"cache-control", b"no-store"), (b"x-accel-buffering", b"no"))
"""Headers that stop proxies, including nginx, from buffering an event stream."""


def build_response(
    status: int,
    body: msgspec.Struct | msgspec.Raw | AsyncIterator[bytes] | str | None,
    media: str = "",
) -> Response:
    """Build an HTTP response with `body` encoded as JSON.

    If `body` is a `Problem` (an error), the HTTP status is taken from it. If a `media` type is
    given, a string or an iterator is sent unchanged instead of as JSON.
    """
    if body is None:
        return Response(status, b"", b"")
    if type(body) is Problem:
        return build_problem_response(body)
    if media and isinstance(body, str):
        return Response(status, body.encode(), media.encode())
    if media and isinstance(body, AsyncIterator):
        return Response(status, b"", media.encode(), _NO_BUFFERING_HEADERS, body)
    return Response(status, _encode(body))


def build_problem_response(problem: Problem, extra: tuple[Header, ...] = ()) -> Response:
    """Build an HTTP error response (RFC 9457) from a `Problem`.

    The title and type are derived from the problem's error code.

    If the problem has a `retry_after`, add `Retry-After` in whole seconds (at least 1). Add
    `WWW-Authenticate` to a 401 (RFC 6750, section 3).
    """
    described = msgspec.structs.replace(
        problem,
        title=problem.title or PROBLEM_TITLES.get(problem.code, problem.code),
        type=PROBLEM_TYPE + problem.code if problem.type == "about:blank" else problem.type,
    )
    if problem.retry_after is not None:
        seconds = max(1, math.ceil(problem.retry_after))
        extra = (*extra, (b"retry-after", str(seconds).encode("ascii")))
    if problem.status == 401:
        extra = (*extra, (b"www-authenticate", b'Bearer realm="licraft"'))
    return Response(problem.status, _encode(described), PROBLEM_JSON, extra)


def format_status_line(status: int) -> bytes:
    """Return a status line such as `HTTP/1.1 404 Not Found`, including its line ending."""
    try:
        phrase = HTTPStatus(status).phrase
    except ValueError:
        phrase = ""
    return f"HTTP/1.1 {status} {phrase}\r\n".encode("ascii")


def encode_header_block(
    response: Response, date: bytes, *, last: bool = False, chunked: bool = True
) -> bytes:
    """Encode a response's status line and headers. `last` adds `Connection: close`.

    A streamed body uses chunked encoding if `chunked` is true, and otherwise ends when the
    connection closes.
    """
    fields = [(b"date", date), *response.headers()]
    if response.more is not None and chunked:
        fields.append((b"transfer-encoding", b"chunked"))
    if last:
        fields.append((b"connection", b"close"))
    return (
        format_status_line(response.status)
        + b"".join(b"%b: %b\r\n" % field for field in fields)
        + b"\r\n"
    )
