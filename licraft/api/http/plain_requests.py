"""The response to a plain HTTP request that arrives at the HTTPS port."""

import re

import msgspec

from licraft.schema.problems import PROBLEM_TYPE, Problem

_REQUEST_LINE = re.compile(rb"([A-Z]+) (/[!-~]*)?")
_HOST = re.compile(rb"(?im)^host:[ \t]*([\w.-]+|\[[0-9a-f:.]+\])(:[0-9]{1,5})?[ \t]*\r?$")
_ACCEPTS_HTML = re.compile(rb"(?im)^accept:.*text/html")
_MISDIRECTED = 421
"""Clients of all releases try their next server after this status."""


def is_plain_request(start: bytes) -> bool:
    """Return whether a connection's first bytes are an HTTP method instead of a TLS record."""
    return start[:1].isupper()


def build_plain_response(head: bytes) -> bytes:
    """Redirect a browser, and explain the mistake to any other caller.

    Programs are not redirected, because they would keep sending their token unencrypted first.
    """
    request = _REQUEST_LINE.match(head)
    host = _HOST.search(head)
    # Without a port in the header, the request went to port 80.
    origin = f"https://{(host[1] + (host[2] or b':80')).decode()}" if host else "https://"
    detail = f"this server expects HTTPS: use {origin}, or your administrator's connection file"
    code = "invalid_request"
    body = msgspec.json.encode(Problem(_MISDIRECTED, code, detail, type=PROBLEM_TYPE + code))
    lines = [f"HTTP/1.1 {_MISDIRECTED} Misdirected Request"]
    if request and request[1] == b"GET" and host and _ACCEPTS_HTML.search(head):
        target = (request[2] or b"/").decode()
        lines = ["HTTP/1.1 307 Temporary Redirect", f"location: {origin}{target}"]
    lines += ["content-type: application/problem+json", f"content-length: {len(body)}"]
    has_body = not (request and request[1] == b"HEAD")
    return "\r\n".join([*lines, "connection: close", "", ""]).encode() + (body if has_body else b"")
