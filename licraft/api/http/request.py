"""Parses the bytes of a connection into HTTP requests, using llhttp."""

from urllib.parse import unquote

import httptools

_BAD_URL = (
    "the URL is not valid: percent-encode spaces and characters outside ASCII,"
    " as in ?user=m%C3%BCller"
)
_MAX_HEADERS = 200
"""A parsed header takes much more memory than its bytes."""
_PARSED_HEADER_BYTES = 100


class BadRequest(Exception):
    """A malformed HTTP request, found while parsing. The message is sent to the client."""


def describe_parse_error(error: httptools.HttpParserError) -> str:
    """Return a message for the client that says why `RequestParser.feed` rejected its request."""
    if isinstance(error.__context__, BadRequest):
        return str(error.__context__)
    if isinstance(error, httptools.HttpParserInvalidURLError):
        return _BAD_URL
    return "this is not a valid HTTP/1.1 request"


class Request:
    """An HTTP request: its method, URL and headers, and the part of its body received so far."""

    def __init__(
        self,
        method: str,
        url: bytes,
        headers: dict[bytes, bytes],
        *,
        keep_alive: bool,
        http_1_0: bool = False,
    ) -> None:
        """Create a request from its parsed request line and headers.

        `headers` has lowercase names, and the values of repeated headers are joined by commas.

        Raise an httptools error or a ValueError if the URL cannot be parsed.
        """
        parts = httptools.parse_url(url)
        self.method = method
        self.path = unquote((parts.path or b"/").decode("ascii"))
        self.query = parts.query or b""
        self.headers = headers
        self.keep_alive = keep_alive
        """Whether the connection stays open after the response."""
        self.http_1_0 = http_1_0
        """HTTP/1.0 has neither chunks nor interim responses."""
        self.body = bytearray()
        self.is_complete = False
        self.answered = False
        """Whether a response was already sent or started. The rest of the body is then
        discarded.
        """

    def count_bytes(self) -> int:
        """Return about how much memory the URL, headers and body take."""
        return len(self.path) + len(self.query) + _count_header_bytes(self.headers) + len(self.body)

    def expects_continue(self) -> bool:
        """Return whether the client may be waiting for `100 Continue` before it sends the body."""
        return not self.http_1_0 and self.headers.get(b"expect", b"").lower() == b"100-continue"


class RequestParser:
    """An incremental HTTP request parser that also tracks the size of the incomplete request."""

    def __init__(self, requests: list[Request]) -> None:
        """Create a parser that appends each request to `requests` once its headers arrive."""
        self._requests = requests
        self._parser = httptools.HttpRequestParser(self)
        self._url = b""
        self._headers: dict[bytes, bytes] = {}
        self.latest: Request | None = None
        """The most recent request whose headers are complete."""
        self.receiving = False
        """Whether a request has been received only in part."""
        self.head_bytes = 0
        """The current run of non-body bytes: headers, trailers and chunk headers."""
        self.message_bytes = 0
        """The total bytes received of the current request."""

    def feed(self, data: bytes) -> None:
        """Parse more bytes. Raise `httptools.HttpParserError` if they are not valid HTTP/1.1."""
        rest = data
        while rest:
            try:
                self._parser.feed_data(rest)
                rest = b""
            except httptools.HttpParserUpgrade as upgrade:
                rest = rest[upgrade.args[0] :]
                self._ignore_upgrade()
        if self.receiving:
            self.head_bytes += len(data)
            self.message_bytes += len(data)

    def count_pending_bytes(self) -> int:
        """Return about how much memory the headers take that belong to no request yet."""
        return self.head_bytes + len(self._headers) * _PARSED_HEADER_BYTES if self.receiving else 0

    def close(self) -> None:
        """Break the reference cycle with llhttp's parser, so that both are freed immediately."""
        del self._parser

    def _ignore_upgrade(self) -> None:
        """Ignore a request's `Upgrade` header, and continue with its body in a new parser.

        The server supports no other protocol, so it treats the request as plain HTTP (RFC 9110,
        section 7.8). Java's HttpClient asks for an upgrade in its first request. llhttp stops
        before the body of such a request, so a new parser is primed with only the headers that give
        the body's length.
        """
        request = self._requests.pop()
        framing = [
            b"%b: %b\r\n" % (name, request.headers[name])
            for name in (b"content-length", b"transfer-encoding")
            if name in request.headers
        ]
        self._parser = httptools.HttpRequestParser(self)
        self._parser.feed_data(b"POST / HTTP/1.1\r\n%b\r\n" % b"".join(framing))
        request.is_complete = self._requests.pop().is_complete
        self._requests.append(request)
        self.latest = request

    # Parser callbacks

    def on_message_begin(self) -> None:
        """Reset the parser's state for a new request."""
        self._url = b""
        self._headers = {}
        self.receiving = True
        self.head_bytes = self.message_bytes = 0

    def on_url(self, url: bytes) -> None:
        """Append a fragment of the URL."""
        self._url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        """Store a header. Reject too many headers, and two different `Host` headers."""
        if len(self._headers) >= _MAX_HEADERS:
            raise BadRequest(f"a request may have at most {_MAX_HEADERS} header fields")
        name = name.lower()
        value = value.rstrip(b" \t")
        before = self._headers.get(name)
        if before is not None and name == b"host":
            if before != value:
                raise BadRequest("the request has two different Host headers")
        else:
            self._headers[name] = value if before is None else before + b", " + value

    def on_headers_complete(self) -> None:
        """Create the request and append it to the connection's queue."""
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
        self._headers = {}  # Trailers are ignored.
        self._requests.append(self.latest)

    def on_body(self, body: bytes) -> None:
        """Append a fragment of the body, unless the request has already been answered."""
        self.head_bytes = 0
        if self.latest is not None and not self.latest.answered:
            self.latest.body += body

    def on_message_complete(self) -> None:
        """Mark the current request as complete."""
        self.receiving = False
        if self.latest is not None:
            self.latest.is_complete = True


def _count_header_bytes(headers: dict[bytes, bytes]) -> int:
    return sum(len(name) + len(value) + _PARSED_HEADER_BYTES for name, value in headers.items())
