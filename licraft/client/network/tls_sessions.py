"""The TLS sessions that a client may resume, and the rules for offering them.

A resumed handshake verifies no certificate. It proves only that the server can read a ticket that
goes back to a full handshake. The rules here limit how long the result of that handshake is
trusted. `docs/operate/security.rst` describes them for administrators.
"""

from __future__ import annotations

import random
import ssl
import time
from typing import Any

from msgspec import Struct

from licraft.client.clock import Clock

TICKET_LIFETIME_S = 7200.0
"""How long a license server accepts a ticket. This is OpenSSL's default."""
REVERIFY_S = (43_200.0, 86_400.0)
"""The range of the time after a full handshake at which its sessions are no longer offered.

Each resumed handshake yields a new ticket, so without this limit one verification would be trusted
forever (RFC 8446, section 4.6.1).
"""
_MAX_SESSIONS = 16
_MAX_FAILURES = 2


class SavedSession(Struct):
    """A TLS connection's session, with what is known about the server that it authenticates.

    It holds the whole connection object, because reading the session from it is slow and often
    unnecessary. OpenSSL also invalidates a session when it frees a connection that was reset.
    """

    tls: ssl.SSLObject
    verify_flags: int
    certificate: dict[str, Any]
    connected_at: float
    reverify_at: float
    failures: int = 0


class SessionCache:
    """The newest TLS 1.3 session of each server URL."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._by_url: dict[str, SavedSession] = {}  # from oldest to newest

    def select(self, url: str, context: ssl.SSLContext) -> SavedSession | None:
        """Return the session to offer to `url`, or None if a full handshake is needed."""
        saved = self._by_url.get(url)
        if (
            saved is not None
            and saved.tls.context is context
            and saved.verify_flags == context.verify_flags
            and _allows_resumption(context)
            and self._clock() < min(saved.connected_at + TICKET_LIFETIME_S, saved.reverify_at)
            and time.time() < ssl.cert_time_to_seconds(saved.certificate["notAfter"])
        ):
            return saved
        return None

    def describe(self, tls: ssl.SSLObject, offered: SavedSession | None) -> SavedSession | None:
        """Describe the session of a new connection, or return None if it must not be resumed.

        TLS 1.2 sessions are not resumed, because that would give up forward secrecy.
        """
        certificate = tls.getpeercert()
        if not certificate or tls.version() != "TLSv1.3" or not _allows_resumption(tls.context):
            return None
        now = self._clock()
        reverify_at = now + random.uniform(*REVERIFY_S)
        if offered is not None and tls.session_reused:
            reverify_at = offered.reverify_at
            offered.failures = 0
        return SavedSession(tls, tls.context.verify_flags, certificate, now, reverify_at)

    def save(self, url: str, session: SavedSession) -> None:
        """Keep a session. Call this after a response, because the ticket follows the handshake."""
        self._by_url.pop(url, None)
        self._by_url[url] = session
        if len(self._by_url) > _MAX_SESSIONS:
            del self._by_url[next(iter(self._by_url))]

    def record_failure(self, offered: SavedSession) -> None:
        """Record that a server closed the connection during a handshake that offered a session.

        The session may be the cause, but so may a network failure. It is therefore dropped only if
        this happens repeatedly.
        """
        offered.failures += 1
        if offered.failures >= _MAX_FAILURES:
            self.discard(offered)

    def discard(self, session: SavedSession) -> None:
        """Stop offering a session."""
        self._by_url = {url: saved for url, saved in self._by_url.items() if saved is not session}


def _allows_resumption(context: ssl.SSLContext) -> bool:
    """Return whether skipping verification is compatible with a context, which may be the caller's.

    Revocation lists can change at any time. A subclass, such as that of the package `truststore`,
    may run its own checks, which need the certificate chain of a full handshake.
    """
    return (
        type(context).__module__ == "ssl"
        and context.sslobject_class is ssl.SSLObject
        and context.verify_mode == ssl.CERT_REQUIRED
        and context.check_hostname
        and not context.verify_flags & ssl.VERIFY_CRL_CHECK_LEAF
        and not context.options & ssl.OP_NO_TICKET
    )
