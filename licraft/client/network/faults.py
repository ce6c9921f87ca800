"""Readable messages for connection and TLS errors, stating the cause and the fix."""

from __future__ import annotations

import os
import ssl
import time
from collections.abc import Iterator

from licraft.client.network.connection import BrokenConnectionError
from licraft.offline.connection_file import GET_NEW_COPY
from licraft.util.outgoing_tls import list_ca_expiries_s

# X509_verify_cert_error_string(3)
_NOT_YET_VALID = 9
_EXPIRED = 10
_UNKNOWN_CA_CODES = frozenset({2, 18, 19, 20, 21})

_NOT_TLS_REASONS = frozenset({"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "HTTP_REQUEST"})


def describe_connection_error(
    error: BaseException,
    trusted: ssl.SSLContext | None = None,
    name: str = "",
    is_connection_file: bool = False,
) -> str:
    """Return a one-line message that explains a connection error and how to fix it.

    For an unrecognized error, return the error's own text. `trusted` is the TLS context with the CA
    certificates that the application supplied, and `name` is the file that they came from.
    """
    for cause in _iter_exception_chain(error):
        if isinstance(cause, ssl.SSLCertVerificationError):
            if cause.verify_code == _EXPIRED:
                advice = GET_NEW_COPY if is_connection_file else "get the pool's new ca.crt"
                return _describe_expired_certificate(
                    trusted, name or "the context `verify`", advice
                )
            if cause.verify_code == _NOT_YET_VALID:
                return (
                    "the server's certificate is not valid yet: check the clocks of both machines"
                )
            if is_unknown_ca(cause) and is_connection_file:
                return f"the server's certificate is not signed by the CA in {name}: {GET_NEW_COPY}"
            if is_unknown_ca(cause):
                return (
                    "the server's certificate is signed by an untrusted CA: pass the CA "
                    "certificate (--ca or LICRAFT_CA), and check that the URL does not name the "
                    "peer port"
                )
            return f"the server's certificate failed verification: {cause.verify_message}"
        if isinstance(cause, ssl.SSLError) and cause.reason in _NOT_TLS_REASONS:
            return "the server uses http on this port, but the URL says https"
    text = " ".join(str(error).split())[:200]
    if isinstance(error, BrokenConnectionError) and not text:
        return "the server has stopped, expects https, or uses this port as its peer port"
    if isinstance(error, OSError) and error.errno:
        # Windows' C library has no text for the errors of sockets.
        is_described = getattr(error, "winerror", None) and error.strerror
        return str(error.strerror).rstrip(".") if is_described else os.strerror(error.errno)
    return text


def is_unknown_ca(error: ssl.SSLCertVerificationError) -> bool:
    """Return whether a certificate was rejected because its CA is not trusted."""
    return error.verify_code in _UNKNOWN_CA_CODES


def _describe_expired_certificate(trusted: ssl.SSLContext | None, name: str, advice: str) -> str:
    """Return a message that says which certificate expired: the server's or the CA's.

    OpenSSL reports both cases with the same error code.
    """
    ends_s = list_ca_expiries_s(trusted) if trusted is not None else []
    past_s = [end_s for end_s in ends_s if end_s <= time.time()]
    if not past_s:
        return "the server's certificate has expired: renew it on the server"
    day = time.strftime("%Y-%m-%d", time.gmtime(max(past_s)))
    if past_s != ends_s:
        return (
            f"either the server's certificate has expired, or a CA certificate in {name} "
            f"expired on {day}"
        )
    return f"the CA certificate in {name} expired on {day}: {advice}"


def _iter_exception_chain(error: BaseException) -> Iterator[BaseException]:
    """Yield an exception, followed by the chain of its causes."""
    cause: BaseException | None = error
    while cause is not None:
        yield cause
        cause = cause.__cause__ or cause.__context__
