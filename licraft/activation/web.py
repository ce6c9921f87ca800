"""The service's HTTP server. A reverse proxy adds TLS and rate limits. Requests are not logged."""

import asyncio
import logging
import re
import sqlite3
from contextlib import closing, suppress
from functools import partial
from http import HTTPStatus
from urllib.parse import parse_qsl, unquote

import h11
import msgspec

from licraft.activation import page, shop
from licraft.activation.service import ActivationService, Refusal
from licraft.api.http.response import PROBLEM_JSON, Response
from licraft.errors import LicenseError
from licraft.schema.offline import ActivationRenewal, ActivationRequest, OfflineReturn

log = logging.getLogger(__name__)


MAX_REQUEST_BYTES = 32 * 1024
_MAX_LINES = 1000
"""Each header and chunk takes time to parse, however short it is."""
_LONG_BLANK = b" " * 64
"""h11 takes quadratic time to reject a header or a chunk size with a long run of blanks."""
_MAX_FORM_FIELDS = 16
_TIMEOUT_S = 10.0
_BACKLOG = 1024
_TICKET_PATH = re.compile(r"/v1/offline/([a-z0-9]{1,64})/(renewal|return)")
_ORDER_PATH = "/v1/orders/"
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
                request, body = await _read_request(connection, reader)
                method, path = request.method.decode(), request.target.decode("latin-1")
                authorization = dict(request.headers).get(b"authorization", b"").decode("latin-1")
                response = respond(service, method, path.partition("?")[0], body, authorization)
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
) -> tuple[h11.Request, bytes]:
    body = bytearray()
    size = lines = 0
    is_framing = True
    with suppress(h11.RemoteProtocolError, ValueError):
        while not isinstance(event := connection.next_event(), h11.ConnectionClosed):
            if event is h11.NEED_DATA:
                data = await (reader.readline() if is_framing else reader.read(MAX_REQUEST_BYTES))
                if is_framing and _LONG_BLANK in data.replace(b"\t", b" "):
                    break
                connection.receive_data(data)
                size, lines = size + len(data), lines + is_framing
            elif isinstance(event, h11.Request):
                request = event
                is_framing = b"transfer-encoding" in dict(event.headers)
            elif isinstance(event, h11.Data):
                body += event.data
            else:
                return request, bytes(body)
            if len(body) > MAX_REQUEST_BYTES or size > 2 * MAX_REQUEST_BYTES or lines > _MAX_LINES:
                raise Refusal(413, "too_large", "the request is too large")
    raise Refusal(400, "invalid_request", "this is not a valid HTTP request")


def respond(
    service: ActivationService, method: str, path: str, body: bytes, authorization: str = ""
) -> Response:
    """Handle one request. `authorization` is the value of that header."""
    try:
        return _route(service, method, path, body, authorization)
    except Refusal as refusal:
        return _encode_refusal(refusal)
    except (LicenseError, sqlite3.Error, OSError) as error:
        log.error("a request has failed: %s", error)
        detail = "the activation service has a problem: try again later, or contact the vendor"
        return _encode_refusal(Refusal(500, "internal", detail))


def _route(
    service: ActivationService, method: str, path: str, body: bytes, authorization: str
) -> Response:
    if path == "/healthz" and method in ("GET", "HEAD"):
        service.check_health()
        return Response(200, b'{"status":"ok"}')
    if method == "POST" and path in shop.ROUTES:
        shop.authorize(service.store, authorization)
        sale = shop.handle(service, _read(body, shop.ROUTES[path]))
        return Response(200, msgspec.json.encode(sale))
    if method == "GET" and path.startswith(_ORDER_PATH):
        shop.authorize(service.store, authorization)
        sale = shop.read_sale(service, unquote(path.removeprefix(_ORDER_PATH)))
        return Response(200, msgspec.json.encode(sale))
    if path == "/" and method in ("GET", "HEAD"):
        return _encode_page(200, page.render_key_form())
    if (method, path) == ("POST", "/"):
        return _submit_form(service, body)
    if (method, path) == ("POST", "/v1/activations"):
        return Response(201, msgspec.json.encode(service.activate(_read(body, ActivationRequest))))
    found = _TICKET_PATH.fullmatch(path) if method == "POST" else None
    if found is None:
        raise Refusal(404, "not_found", "this is an activation service, which has no such route")
    if found[2] == "renewal":
        seat = service.renew(found[1], _read(body, ActivationRenewal))
        return Response(200, msgspec.json.encode(seat))
    service.deactivate(found[1], _read(body, OfflineReturn).key)
    return Response(204, b"", b"")


def _submit_form(service: ActivationService, body: bytes) -> Response:
    try:
        fields = dict(parse_qsl(body.decode("latin-1"), max_num_fields=_MAX_FORM_FIELDS))
    except ValueError:
        raise Refusal(400, "invalid_request", "the form has too many fields") from None
    key = fields.get("key", "")
    try:
        sale = service.find_sale(key)
    except Refusal as refusal:
        return _encode_page(refusal.problem.status, page.render_key_form(key, str(refusal)))
    status, alert = 200, ""
    if not service.can_activate(sale):
        alert = "this product cannot be activated or renewed at the moment: contact the vendor"
    try:
        if "release" in fields:
            service.release(sale, fields["release"])
    except Refusal as refusal:
        status, alert = refusal.problem.status, str(refusal)
    machines, moves_left = service.store.list_machines(sale.id), service.count_moves_left(sale)
    shown = page.KeyStatus(key, sale, machines, moves_left, service.is_expired(sale))
    chosen = next((each for each in machines if each.id == fields.get("choose")), None)
    if chosen and shown.can_release:
        return _encode_page(status, page.render_confirmation(shown, chosen))
    released = service.store.find_activation(fields.get("release") or fields.get("choose", ""))
    if released and not (released.sale == sale.id and released.ended_s):
        released = None
    return _encode_page(status, page.render_machines(shown, released, alert))


def _read[T](body: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(body, type=kind)
    except (ValueError, RecursionError) as error:
        raise Refusal(400, "invalid_request", str(error)[:200]) from None


def _encode_page(status: int, html: str) -> Response:
    return Response(status, html.encode(), b"text/html; charset=utf-8")


def _encode_refusal(refusal: Refusal) -> Response:
    status = refusal.problem.status
    extra = ((b"www-authenticate", b"Bearer"),) if status == 401 else ()
    return Response(status, msgspec.json.encode(refusal.problem), PROBLEM_JSON, extra)
