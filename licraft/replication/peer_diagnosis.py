"""Diagnosis of why a peer is not connected, worded for administrators."""

import asyncio
import ssl
from collections.abc import Awaitable


async def diagnose_unreachable_peer(connecting: Awaitable[tuple[asyncio.Transport, object]]) -> str:
    """Return a sentence for administrators that explains why a peer is not connected.

    `connecting` is a test connection to the peer's port. No data is sent over it.
    """
    try:
        transport, _ = await connecting
    except ConnectionRefusedError:
        return "its host is reachable, but nothing is listening on the peer port"
    except ssl.SSLCertVerificationError as error:
        return f"its peer certificate was rejected ({error.verify_message})"
    except ssl.SSLError:
        return "it rejects the TLS handshake with this server"
    except OSError as error:
        return f"it does not answer ({error.strerror or str(error) or 'no connection in time'})"
    transport.abort()
    return "it accepts connections but is not participating in the pool (see its log)"
