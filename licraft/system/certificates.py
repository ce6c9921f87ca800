"""Loading of a server's TLS certificates and keys, and warnings before they expire.

The files are PEM text, in whatever encoding an editor saved them. OpenSSL reads a file only when a
TLS context is created, so a renewed certificate needs a new context and applies only to new
connections.
"""

import logging
import os
import ssl
import sys
import tempfile
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

from licraft.errors import SettingsError, TextError
from licraft.system.startup_retry import INTERACTIVE_TIMEOUT_S, NotYetAvailableError
from licraft.util import text_input as texts
from licraft.util.file_kinds import FileKind, explain_wrong_file

log = logging.getLogger(__name__)

MAX_PEM_BYTES = 1024 * 1024
_WARNING_DAYS = (0, 1, 7, 14, 30)
_DAY_S = 86_400


def load_certificate_and_key(context: ssl.SSLContext, source: str, cert: Path, key: Path) -> None:
    """Load a certificate and its private key into a new TLS context.

    `source` is the name of the setting, for error messages. Raises NotYetAvailableError if a file
    is missing, and SettingsError for other problems. An encrypted key is an error, because OpenSSL
    would prompt for its passphrase on the terminal.
    """
    text = f"{read_pem(source, 'cert', cert)}\n{read_pem(source, 'key', key)}"
    asked = []

    def passphrase() -> str:
        asked.append(key)
        return ""

    # OpenSSL only loads files by path, and the originals may be in another encoding, so pass it a
    # re-encoded copy through /proc. If /proc is not mounted, pass it the original files.
    file = _open_anonymous_file()
    by_number = f"/proc/self/fd/{file}"
    try:
        if os.name == "posix" and os.path.exists(by_number):
            with os.fdopen(os.dup(file), "wb") as writer:
                writer.write(text.encode())
            context.load_cert_chain(by_number, password=passphrase)
        else:
            context.load_cert_chain(cert, key, passphrase)
    except (OSError, ValueError) as error:
        if asked:
            problem = (
                f"key {key} is encrypted, and a server cannot prompt for a passphrase: decrypt it "
                f"with `openssl pkey -in {key} -out NEW`"
            )
        elif "KEY_VALUES_MISMATCH" in str(error):
            problem = f"key {key} does not belong to cert {cert}: take both from the same renewal"
        else:
            problem = f"cannot use cert {cert} with key {key}: {error}"
        raise SettingsError(source, [problem]) from error
    finally:
        os.close(file)


def _open_anonymous_file() -> int:
    """Open an in-memory file, or a temporary file if `os.memfd_create` is missing.

    macOS and the Python builds of conda-forge lack that function.
    """
    if sys.platform == "linux" and hasattr(os, "memfd_create"):
        return os.memfd_create("pem")
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def load_trusted_cas(context: ssl.SSLContext, source: str, ca: Path) -> None:
    """Make a TLS context trust the CAs in a file. Raises SettingsError or NotYetAvailableError."""
    text = read_pem(source, "ca", ca)
    try:
        context.load_verify_locations(cadata=text)
    except (OSError, ValueError) as error:
        raise SettingsError(source, [f"ca {ca} cannot be used: {error}"]) from error


def find_handshake_error(dialing: ssl.SSLContext, accepting: ssl.SSLContext) -> str:
    """Run a TLS handshake between two contexts in memory; return the error, or "" on success."""
    there = ssl.MemoryBIO()
    back = ssl.MemoryBIO()
    sides = dialing.wrap_bio(back, there), accepting.wrap_bio(there, back, server_side=True)
    try:
        for side in 3 * sides:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLError as error:
        return str(getattr(error, "verify_message", error))
    return ""


def read_pem(source: str, key: str, path: Path) -> str:
    """Read a certificate or key file as PEM text. Raises SettingsError or NotYetAvailableError.

    `source` and `key` identify the setting in error messages, for example `peer_tls` and `ca`.
    """
    try:
        text = texts.read_pem(path, MAX_PEM_BYTES)
    except TextError as error:
        if isinstance(error.__cause__, FileNotFoundError):
            raise NotYetAvailableError(source, [f"{key} {error}"], INTERACTIVE_TIMEOUT_S) from error
        raise SettingsError(source, [f"{key} {error}"]) from error
    kind = "PRIVATE KEY" if key == "key" else "CERTIFICATE"
    if f"{kind}-----" not in text:
        line = f"-----BEGIN {kind}-----"
        problem = f"{key} {path} is not a PEM file: it has no line `{line}`"
        found = explain_wrong_file(path, FileKind.TLS_KEY if key == "key" else FileKind.CERTIFICATE)
        raise SettingsError(source, [f"{problem}; {found}" if found else problem])
    return text


def read_ca_file(path: Path) -> str:
    """Return a file's certificates as PEM, even from DER or PKCS #7. Raises TextError."""
    data = texts.read_bytes(path)
    pem = texts.extract_pem(texts.decode_text(data, str(path), errors="replace"))
    bundle = pem.replace(" CERTIFICATE-", " PKCS7-").encode()  # Windows uses either label.
    loaders: list[Callable[[], list[x509.Certificate]]] = [
        lambda: [x509.load_der_x509_certificate(data)],
        lambda: pkcs7.load_der_pkcs7_certificates(data),
        lambda: pkcs7.load_pem_pkcs7_certificates(bundle),
    ]
    for load in loaders:
        with suppress(ValueError, UnsupportedAlgorithm):
            return b"".join(each.public_bytes(Encoding.PEM) for each in load()).decode()
    return pem


def parse_certificate_chain(text: str) -> list[x509.Certificate]:
    """Parse the certificates in PEM text, leaf first. Return an empty list if parsing fails."""
    try:
        return x509.load_pem_x509_certificates(text.encode())
    except ValueError:
        return []


def latest_expiry_s(certificates: Iterable[x509.Certificate]) -> float | None:
    """Return the latest expiration time of the certificates as a Unix time, or None if empty."""
    return max((c.not_valid_after_utc.timestamp() for c in certificates), default=None)


class CertificateExpiryMonitor:
    """Logs a warning 30, 14, 7 and 1 days before a certificate expires, and on expiry."""

    def __init__(self) -> None:
        self._expires_s: dict[str, float] = {}
        self._warned_days: dict[str, int] = {}

    def track_certificate(self, label: str, expires_s: float | None) -> None:
        """Record the expiration time of a newly loaded certificate, and reset its warnings."""
        if expires_s is not None:
            self._expires_s[label] = expires_s
            self._warned_days.pop(label, None)

    def log_due_warnings(self, now_s: float) -> None:
        """Log a warning for each certificate that has expired or will expire soon.

        A certificate is reported once at each of 30, 14, 7 and 1 days before its expiry, and once
        after it.
        """
        for what, ends_s in self._expires_s.items():
            days = next((days for days in _WARNING_DAYS if ends_s - now_s <= days * _DAY_S), None)
            if days is None or days == self._warned_days.get(what):
                continue
            self._warned_days[what] = days
            day = datetime.fromtimestamp(ends_s, UTC).date()
            if days:
                log.warning("%s expires on %s: run `licraft renew` to renew it", what, day)
            else:
                log.error("%s expired on %s: run `licraft renew` to renew it", what, day)
