"""Finds out why another server is not connected, in words for administrators."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable


async def why_silent(connecting: Awaitable[tuple[asyncio.Transport, object]]) -> str:
    """Connect to a server's peer port, send nothing, and return the outcome as a reason."""
    try:
        transport, _ = await connecting
    except ConnectionRefusedError:
        return "its machine answers, and no server listens there"
    except ssl.SSLCertVerificationError as fault:
        return f"its peer certificate is refused ({fault.verify_message})"
    except ssl.SSLError:
        return "it refuses TLS with this server"
    except OSError as fault:
        return f"it does not answer ({fault.strerror or str(fault) or 'no connection in time'})"
    transport.abort()
    return "it listens, and does not take part (its log says why)"
