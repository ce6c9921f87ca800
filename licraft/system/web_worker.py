"""A subprocess that sends one HTTP request with httpx. `web_requests` starts it.

The arguments of `fetch` and its result travel as MessagePack on standard input and output.
"""

import faulthandler
import ssl
import sys
from typing import Any

import httpx
import msgspec

from licraft.util.outgoing_proxy import ProxyUrl
from licraft.util.outgoing_tls import create_outgoing_context

_SILENCE_S = 15.0
_MAX_ERROR_BYTES = 4096


def fetch(
    request: dict[str, Any], proxy_url: str, ca_pem: str | None, max_bytes: int
) -> dict[str, Any]:
    """Return the fields of a `WebResponse`, or the reason for a failure as `error`."""
    try:
        context = create_outgoing_context(ca_pem, system_cas=True)
    except (ValueError, ssl.SSLError) as error:
        return {"error": f"`ca_file`: {error}"}
    try:
        proxy = _convert_proxy(ProxyUrl.parse(proxy_url), context) if proxy_url else None
        with httpx.stream(
            **request, proxy=proxy, verify=context, trust_env=False, timeout=_SILENCE_S
        ) as response:
            return {
                "status": response.status_code,
                "body": _read_body(response, max_bytes),
                "location": str(response.next_request.url) if response.next_request else "",
                "retry_after": response.headers.get("Retry-After", ""),
            }
    except (httpx.HTTPError, httpx.InvalidURL, ValueError) as error:
        return {"error": _describe_failure(error)}


def _convert_proxy(proxy: ProxyUrl, context: ssl.SSLContext) -> httpx.Proxy:
    if proxy.scheme not in ("http", "https"):
        raise ValueError("only HTTP proxies are supported")
    tls = context if proxy.scheme == "https" else None
    return httpx.Proxy(f"{proxy.scheme}://{proxy.address}", ssl_context=tls, headers=proxy.headers)


def _read_body(response: httpx.Response, max_bytes: int) -> bytes:
    """Return the start of the body. That of an error only explains it, so it may be incomplete."""
    limit = max_bytes if response.is_success else _MAX_ERROR_BYTES
    chunks = response.iter_raw()  # A compressed body could expand beyond any limit.
    body = bytearray()
    try:
        while len(body) < limit and (chunk := next(chunks, b"")):
            body += chunk
    except httpx.TransportError:
        if response.is_success:
            raise
    return bytes(body[:limit])


def _describe_failure(error: BaseException) -> str:
    if isinstance(error, httpx.TimeoutException):
        return "the web server does not respond"
    if isinstance(error, httpx.RemoteProtocolError):  # Its text quotes the response.
        return "the response is incomplete, or not valid HTTP"
    if isinstance(error, httpx.ProxyError):
        return f"the proxy responded with HTTP status {str(error)[:3]}"
    while not isinstance(error, OSError) and (cause := error.__cause__ or error.__context__):
        error = cause
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"certificate verify failed: {error.verify_message}"
    return getattr(error, "strerror", None) or str(error)


if __name__ == "__main__":
    job = msgspec.msgpack.decode(sys.stdin.buffer.read())
    # The parent enforces the deadline, unless it has been killed.
    faulthandler.dump_traceback_later(job.pop("deadline_s") + _SILENCE_S, exit=True)
    sys.stdout.buffer.write(msgspec.msgpack.encode(fetch(**job)))
