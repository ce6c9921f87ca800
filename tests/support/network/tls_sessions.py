"""A request on a new TLS connection, which shows whether a server resumes a session."""

import socket
import ssl
from contextlib import suppress
from typing import NamedTuple


class Handshake(NamedTuple):
    resumed: bool
    session: ssl.SSLSession


def connect(trust: ssl.SSLContext, port: int, session: ssl.SSLSession | None = None) -> Handshake:
    with (
        socket.create_connection(("127.0.0.1", port), timeout=30) as plain,
        trust.wrap_socket(plain, server_hostname="127.0.0.1", session=session) as tls,
    ):
        tls.sendall(b"GET /healthz HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        assert tls.recv(4096).startswith(b"HTTP/1.1 ")
        handshake = Handshake(tls.session_reused, tls.session)
        # Without a close_notify, OpenSSL would invalidate the session.
        tls.setblocking(False)
        with suppress(OSError):
            tls.unwrap()
        return handshake


def resumes(trust: ssl.SSLContext, first_port: int, second_port: int) -> bool:
    """Return whether the second server resumes a new session of the first."""
    return connect(trust, second_port, connect(trust, first_port).session).resumed
