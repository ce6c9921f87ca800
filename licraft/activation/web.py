"""The service's HTTP server. A reverse proxy adds TLS and rate limits. Requests are not logged."""

from __future__ import annotations

import asyncio
import logging
import re
import sqlite3
from contextlib import closing, suppress
from functools import partial
from http import HTTPStatus
from typing import TypeVar
from urllib.parse import parse_qsl

import h11
import msgspec

from licraft.activation import page
from licraft.activation.service import ActivationService, Refusal
from licraft.api.http.response import PROBLEM_JSON, Response
from licraft.errors import LicenseError
from licraft.schema.offline import ActivationRequest, OfflineRenewal, OfflineReturn

log = logging.getLogger(__name__)

T = TypeVar("T")

MAX_REQUEST_BYTES = 32 * 1024
_TIMEOUT_S = 10.0
_BACKLOG = 1024
_TICKET_PATH = re.compile(r"/v1/offline/([a-z0-9]{1,64})/(renewal|return)")
_HEADERS = (
    (b"cache-control", b"no-store"),
    (b"connection", b"close"),
    (b"content-security-policy", page.SECURITY_POLICY.encode()),
    (b"referrer-policy", b"no-referrer"),
    (b"x-content-type-options", b"nosniff"),
)


async def start_server(service: ActivationService, host: str, port: int) -> asyncio.Server:
    """Listen for requests, which are handled one at a time."""
    return await asyncio.start_server(partial(_serve, service), host, port, backlog=_BACKLOG)


async def _serve(
    service: ActivationService, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    connection = h11.Connection(h11.SERVER, MAX_REQUEST_BYTES)
    with closing(writer), suppress(OSError, h11.LocalProtocolError):
        async with asyncio.timeout(_TIMEOUT_S):
            method = ""
            try:
                method, path, body = await _read_request(connection, reader)
                response = respond(service, method, path, body)
            except Refusal as refusal:
                response = _encode_refusal(refusal)
            head = h11.Response(
                status_code=response.status,
                reason=HTTPStatus(response.status).phrase,
                headers=[*response.headers(), *_HEADERS],
            )
            writer.write(connection.send(head) + (b"" if method == "HEAD" else response.body))
            await writer.drain()


async def _read_request(
    connection: h11.Connection, reader: asyncio.StreamReader
) -> tuple[str, str, bytes]:
    method = path = ""
    body = b""
    with suppress(h11.RemoteProtocolError):
        while not isinstance(event := connection.next_event(), h11.ConnectionClosed):
            if event is h11.NEED_DATA:
                connection.receive_data(await reader.read(MAX_REQUEST_BYTES))
            elif isinstance(event, h11.Request):
                method, path = event.method.decode(), event.target.decode("latin-1")
            elif isinstance(event, h11.Data):
                if len(body := body + event.data) > MAX_REQUEST_BYTES:
                    raise Refusal(413, "too_large", "the request is too large")
            else:
                return method, path.partition("?")[0], body
    raise Refusal(400, "invalid_request", "this is not a valid HTTP request")


def respond(service: ActivationService, method: str, path: str, body: bytes) -> Response:
    """Handle one request."""
    try:
        return _route(service, method, path, body)
    except Refusal as refusal:
        return _encode_refusal(refusal)
    except (LicenseError, sqlite3.Error, OSError) as error:
        log.error("a request has failed: %s", error)
        detail = "the activation service has a problem: try again later, or contact the vendor"
        return _encode_refusal(Refusal(500, "internal", detail))


def _route(service: ActivationService, method: str, path: str, body: bytes) -> Response:
    if path == "/" and method in ("GET", "HEAD"):
        return _encode_page(200, page.render_key_form())
    if (method, path) == ("POST", "/"):
        return _submit_form(service, dict(parse_qsl(body.decode("latin-1"))))
    if (method, path) == ("POST", "/v1/activations"):
        return Response(201, msgspec.json.encode(service.activate(_read(body, ActivationRequest))))
    found = _TICKET_PATH.fullmatch(path) if method == "POST" else None
    if found is None:
        raise Refusal(404, "not_found", "this is an activation service, which has no such route")
    if found[2] == "renewal":
        seat = service.renew(found[1], _read(body, OfflineRenewal))
        return Response(200, msgspec.json.encode(seat))
    service.deactivate(found[1], _read(body, OfflineReturn).key)
    return Response(204, b"", b"")


def _submit_form(service: ActivationService, fields: dict[str, str]) -> Response:
    key = fields.get("key", "")
    try:
        sale = service.find_sale(key)
    except Refusal as refusal:
        return _encode_page(refusal.problem.status, page.render_key_form(key, str(refusal)))
    status, alert = 200, ""
    try:
        service.release(sale, fields.get("release", ""))
    except Refusal as refusal:
        status, alert = refusal.problem.status, str(refusal)
    machines, moves_left = service.list_machines(sale), service.count_moves_left(sale)
    return _encode_page(status, page.render_machines(key, sale, machines, moves_left, alert))


def _read(body: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(body, type=kind)
    except (ValueError, RecursionError) as error:
        raise Refusal(400, "invalid_request", str(error)[:200]) from None


def _encode_page(status: int, html: str) -> Response:
    return Response(status, html.encode(), b"text/html; charset=utf-8")


def _encode_refusal(refusal: Refusal) -> Response:
    return Response(refusal.problem.status, msgspec.json.encode(refusal.problem), PROBLEM_JSON)
