"""Reads the requests of a connection from its bytes, with llhttp."""

from __future__ import annotations

from urllib.parse import unquote

import httptools

_BAD_URL = (
    "the URL is not valid: percent-encode spaces and characters outside ASCII,"
    " as in ?user=m%C3%BCller"
)


class BadRequest(Exception):
    """Raised in a callback of the parser, with an explanation for the client."""


def explain(error: httptools.HttpParserError) -> str:
    """Why `RequestReader.feed` has rejected a request, for its client."""
    if isinstance(error.__context__, BadRequest):
        return str(error.__context__)
    if isinstance(error, httptools.HttpParserInvalidURLError):
        return _BAD_URL
    return "this is not a valid HTTP/1.1 request"


class Request:
    """One request: its head, and its body as far as that has come."""

    def __init__(
        self,
        method: str,
        url: bytes,
        headers: dict[bytes, bytes],
        *,
        keep_alive: bool,
        http_1_0: bool = False,
    ) -> None:
        """`headers` have lower-case names; fields of one name are joined by commas.

        Raises an error of httptools or a ValueError if the URL cannot be read.
        """
        parts = httptools.parse_url(url)
        self.method = method
        self.path = unquote((parts.path or b"/").decode("ascii"))
        self.query = parts.query or b""
        self.headers = headers
        self.keep_alive = keep_alive
        """Whether the connection stays open after the answer."""
        self.http_1_0 = http_1_0
        """HTTP/1.0 has neither chunks nor interim responses."""
        self.body = bytearray()
        self.whole = False
        self.answered = False
        """Whether the rest of the body is dropped, for the answer is known without it."""

    def expects_continue(self) -> bool:
        """Whether the client may hold its body back until it gets `100 Continue`."""
        return not self.http_1_0 and self.headers.get(b"expect", b"").lower() == b"100-continue"


class RequestReader:
    """Turns bytes into requests, and counts those of a request that has not come whole."""

    def __init__(self, requests: list[Request]) -> None:
        """Each request is added to `requests` when its head is complete."""
        self._requests = requests
        self._parser = httptools.HttpRequestParser(self)
        self._url = b""
        self._headers: dict[bytes, bytes] = {}
        self.latest: Request | None = None
        """The request of the latest head."""
        self.receiving = False
        """Whether a request has begun and not ended."""
        self.head_bytes = 0
        """Bytes of it in a row that are no body: header fields, trailers, heads of chunks."""
        self.message_bytes = 0
        """All bytes of it."""

    def feed(self, data: bytes) -> None:
        """Read on; raises `httptools.HttpParserError` if this is not HTTP/1.1."""
        rest = data
        while rest:
            try:
                self._parser.feed_data(rest)
                rest = b""
            except httptools.HttpParserUpgrade as upgrade:
                rest = rest[upgrade.args[0] :]
                self._read_body_anew()
        if self.receiving:
            self.head_bytes += len(data)
            self.message_bytes += len(data)

    def _read_body_anew(self) -> None:
        """Have a new parser read the body of a request that asks for another protocol.

        There is none here, so it is answered as if it had not asked (RFC 9110, section 7.8; Java's
        HttpClient asks with its first request). llhttp stops at its body. The new parser is told
        only how long that is.
        """
        asking = self._requests.pop()
        framing = [
            b"%b: %b\r\n" % (name, asking.headers[name])
            for name in (b"content-length", b"transfer-encoding")
            if name in asking.headers
        ]
        self._parser = httptools.HttpRequestParser(self)
        self._parser.feed_data(b"POST / HTTP/1.1\r\n%b\r\n" % b"".join(framing))
        asking.whole = self._requests.pop().whole
        self._requests.append(asking)
        self.latest = asking

    # The callbacks of the parser

    def on_message_begin(self) -> None:
        """Begin a request."""
        self._url = b""
        self._headers = {}
        self.receiving = True
        self.head_bytes = self.message_bytes = 0

    def on_url(self, url: bytes) -> None:
        """Keep a part of the URL."""
        self._url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        """Keep a header field."""
        name, value = name.lower(), value.rstrip(b" \t")
        before = self._headers.get(name)
        if before is not None and name == b"host":
            if before != value:
                raise BadRequest("the request has two different Host headers")
        else:
            self._headers[name] = value if before is None else before + b", " + value

    def on_headers_complete(self) -> None:
        """Add the request to the others."""
        parser = self._parser
        if not self._url.isascii():
            raise BadRequest(_BAD_URL)
        http_1_0 = parser.get_http_version() == "1.0"
        self.latest = Request(
            parser.get_method().decode("ascii"),
            self._url,
            self._headers,
            keep_alive=not http_1_0 and parser.should_keep_alive(),
            http_1_0=http_1_0,
        )
        self._headers = {}  # Trailers are not looked at.
        self._requests.append(self.latest)

    def on_body(self, body: bytes) -> None:
        """Keep a part of the body, if it is still wanted."""
        self.head_bytes = 0
        if self.latest is not None and not self.latest.answered:
            self.latest.body += body

    def on_message_complete(self) -> None:
        """End the request."""
        self.receiving = False
        if self.latest is not None:
            self.latest.whole = True
