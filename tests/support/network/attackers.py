"""Invalid input for testing peer authentication: raw sockets, wrong certificates and bad payloads.

Nothing here is harmful. If a payload is executed, it only creates a file.
"""

import asyncio
import contextlib
import pickle
import ssl
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

from licraft.provisioning.certificate_authority import (
    VALIDITY,
    CertificateWithKey,
    create_ca,
    issue_certificate,
)
from licraft.replication.peer_transport import PeerCredentials

PATIENCE_S = 5.0
AT_ONCE_S = 1.5
"""A timeout that is shorter than the server's timeout for idle connections."""


class CertificateDirectory:
    """A directory with a CA certificate and the server certificates that the CA has issued."""

    def __init__(self, directory: Path, authority: CertificateWithKey | None = None):
        directory.mkdir(parents=True)
        self._directory = directory
        self._authority = authority or create_ca("pool", datetime.now(UTC))
        (directory / "ca.crt").write_text(self._authority.cert, encoding="ascii")

    def of(self, server: str, *, expired: bool = False) -> PeerCredentials:
        """Return a server's credentials, and issue its certificate on first use."""
        stem = f"{server}-expired" if expired else server
        cert, key = self._directory / f"{stem}.crt", self._directory / f"{stem}.key"
        if not cert.exists():
            at = datetime.now(UTC) - (VALIDITY + timedelta(days=1) if expired else timedelta())
            made = issue_certificate(self._authority, server, "127.0.0.1", at)
            cert.write_text(made.cert, encoding="ascii")
            key.write_text(made.key, encoding="ascii")
            key.chmod(0o600)
        return PeerCredentials(self._directory / "ca.crt", cert, key)


def caller_context(
    papers: PeerCredentials | None, *, newest: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3
) -> ssl.SSLContext:
    """Return a TLS client context that trusts any server, and presents the certificate `papers` if
    given.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.maximum_version = newest
    if papers is not None:
        context.load_cert_chain(papers.cert, papers.key)
    return context


async def send_until_closed(
    port: int,
    pieces: Iterable[bytes],
    tls: ssl.SSLContext | None = None,
    *,
    within_s: float = PATIENCE_S,
) -> bytes:
    """Connect, send `pieces`, and return everything received until the peer closes the connection.

    Raise AssertionError if the connection is still open after `within_s`.
    """
    heard = bytearray()
    writer: asyncio.StreamWriter | None = None
    try:
        async with asyncio.timeout(within_s):
            with contextlib.suppress(OSError):
                reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
                for piece in pieces:
                    writer.write(piece)
                    await writer.drain()
                while data := await reader.read(65536):
                    heard += data
    except TimeoutError:
        raise AssertionError(f"still open after {within_s:g} s") from None
    finally:
        if writer is not None:
            writer.transport.abort()
    return bytes(heard)


def frame(kind: int, body: bytes) -> bytes:
    """Encode one frame in the format of `licraft.replication.peer_connection`."""
    return (len(body) + 1).to_bytes(4, "big") + bytes([kind]) + body


def frames_of(stream: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the kind and body of each complete frame in a recorded stream."""
    position = 0
    while position + 4 <= len(stream):
        end = position + 4 + int.from_bytes(stream[position : position + 4], "big")
        if end > len(stream):
            return
        yield stream[position + 4], stream[position + 5 : end]
        position = end


class CanaryPickle:
    """A pickle that creates a file when it is loaded."""

    def __init__(self, path: Path):
        self._path = path
        self.bytes_ = pickle.dumps(_Touch(path))
        pickle.loads(self.bytes_)
        assert self.was_executed(), "loading the pickle must create the file"
        path.unlink()

    def was_executed(self) -> bool:
        """Return whether the pickle has been loaded."""
        return self._path.exists()


class _Touch:
    """Makes a file when it is unpickled."""

    def __init__(self, path: Path):
        self._path = path

    def __reduce__(self) -> tuple[object, tuple[object, ...]]:
        return Path.touch, (self._path,)
