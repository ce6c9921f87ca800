"""Installs the pool's key for TLS session tickets in the HTTPS server's TLS context."""

from __future__ import annotations

import logging
import os
import ssl
from contextlib import suppress
from pathlib import Path

from licraft.errors import SettingsError
from licraft.system.certificates import load_certificate_and_key
from licraft.system.daemon_thread import run_in_daemon_thread
from licraft.system.openssl_ticket_keys import KEY_BYTES, find_obstacle, set_ticket_key

log = logging.getLogger(__name__)


class TicketKeyInstaller:
    """Keeps the current ticket key in the current TLS context.

    If this Python cannot set the key, each context keeps the random key that OpenSSL gave it.
    """

    def __init__(self, tls: tuple[Path, Path] | None) -> None:
        """`tls` holds the paths of the server's certificate and private key."""
        self._tls = tls
        self._context: ssl.SSLContext | None = None
        self._key = b""
        self._is_supported: bool | None = None

    def use_context(self, context: ssl.SSLContext | None) -> None:
        """Install the key, now and whenever it changes, in the context of new connections."""
        self._context = context
        if context is not None and self._key:
            set_ticket_key(context, self._key)

    async def use_key(self, key: bytes) -> None:
        """Replace the key. Tickets that were encrypted with the previous key no longer resume."""
        if self._is_supported is None and self._tls is not None:
            obstacle = await run_in_daemon_thread(_run_self_test, *self._tls)
            self._is_supported = not obstacle
            if obstacle:
                log.warning(
                    "cannot use the pool's key for TLS session tickets, so clients that come from"
                    " another server need a full handshake: %s",
                    obstacle,
                )
        if self._is_supported:
            self._key = key
            self.use_context(self._context)


def _run_self_test(certificate: Path, private_key: Path) -> str:
    """Return why two TLS contexts cannot resume each other's sessions, or "" if they can."""
    if obstacle := find_obstacle():
        return obstacle
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE  # It connects only in memory.
    key = os.urandom(KEY_BYTES)
    first, second = (ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER) for _ in range(2))
    try:
        for server in (first, second):
            load_certificate_and_key(server, "api.tls", certificate, private_key)
            set_ticket_key(server, key)
        original = _connect_in_memory(client, first, None)
        resumed = _connect_in_memory(client, second, original.session)
    except (SettingsError, OSError, ValueError) as error:
        return f"the self-test failed: {error}"
    return "" if resumed.session_reused else "the self-test did not resume its session"


def _connect_in_memory(
    client: ssl.SSLContext, server: ssl.SSLContext, session: ssl.SSLSession | None
) -> ssl.SSLObject:
    """Complete a handshake, and return the client's side after it has received its ticket."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    connecting = client.wrap_bio(to_client, to_server, session=session)
    accepting = server.wrap_bio(to_server, to_client, server_side=True)
    for side in 4 * (connecting, accepting):
        with suppress(ssl.SSLWantReadError):
            side.read()
    return connecting
