"""Causes and remedies of a failed connection, in plain words instead of a library's."""

from __future__ import annotations

import os
import ssl
import time
from collections.abc import Iterator

from licraft.client.connection import Broken

# X509_verify_cert_error_string(3)
_NOT_YET_VALID, _EXPIRED = 9, 10
_UNKNOWN_AUTHORITY = frozenset({2, 18, 19, 20, 21})

_NOT_TLS = frozenset({"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "HTTP_REQUEST"})


def in_words(error: BaseException, trusted: ssl.SSLContext | None = None, name: str = "") -> str:
    """The cause of an error and its remedy, or else the error's own text on one line.

    `trusted` has the authorities that the program was given, in the file `name`.
    """
    for cause in _causes(error):
        if isinstance(cause, ssl.SSLCertVerificationError):
            if cause.verify_code == _EXPIRED:
                return _expired(trusted, name or "the context `verify`")
            if cause.verify_code == _NOT_YET_VALID:
                return "the server's certificate is not valid yet: compare the clocks"
            if cause.verify_code in _UNKNOWN_AUTHORITY:
                return (
                    "the server's certificate is signed by an authority that is not known here:"
                    " give its file (--ca or LICRAFT_CA), unless this is the port for other servers"
                )
            return f"the server's certificate does not fit: {cause.verify_message}"
        if isinstance(cause, ssl.SSLError) and cause.reason in _NOT_TLS:
            return "the server speaks http there, and the URL says https"
    text = " ".join(str(error).split())[:200]
    if isinstance(error, Broken) and not text:
        return "the server stopped, speaks https, or has this port for other servers"
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno)
    return text


def _expired(trusted: ssl.SSLContext | None, name: str) -> str:
    """Name the certificate that has expired: OpenSSL has one code for both sides."""
    authorities = trusted.get_ca_certs() if trusted is not None else []
    ends_s = [ssl.cert_time_to_seconds(str(authority["notAfter"])) for authority in authorities]
    past_s = [end_s for end_s in ends_s if end_s <= time.time()]
    if not past_s:
        return "the server's certificate has expired: renew it there"
    day = time.strftime("%Y-%m-%d", time.gmtime(max(past_s)))
    if past_s != ends_s:
        return f"the server's certificate has expired, or an authority in {name} has, on {day}"
    return f"the authority in {name} has expired on {day}: get the pool's new ca.crt"


def _causes(error: BaseException) -> Iterator[BaseException]:
    """An error and the chain of its causes."""
    cause: BaseException | None = error
    while cause is not None:
        yield cause
        cause = cause.__cause__ or cause.__context__
