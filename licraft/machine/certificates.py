"""Loads the certificates with which a server proves its identity, and describes their faults.

The files are PEM text, as people save it. OpenSSL reads a file once, when a TLS context is made: a
renewed one needs a new context, which counts for the connections that are made from then on.
"""

from __future__ import annotations

import logging
import os
import ssl
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509

from licraft import texts
from licraft.errors import SettingsError, TextError
from licraft.machine.waiting import PATIENCE_S, NotThereYet

log = logging.getLogger(__name__)

MAX_PEM_BYTES = 1024 * 1024
_NOTICE_DAYS = (0, 1, 7, 14, 30)
_DAY_S = 86_400


def load_pair(context: ssl.SSLContext, source: str, cert: Path, key: Path) -> None:
    """Load a certificate and its private key into a new context.

    `source` names the setting. Raises SettingsError, also for an encrypted key: OpenSSL would ask
    for the passphrase on the terminal. Raises NotThereYet if a file is missing.
    """
    text = f"{read_pem(source, 'cert', cert)}\n{read_pem(source, 'key', key)}"
    asked = []

    def passphrase() -> str:
        asked.append(key)
        return ""

    # OpenSSL opens files by name only, and the text may have been saved in another encoding. Where
    # /proc is not mounted, the files are read as they are.
    file = _file_without_name()
    by_number = f"/proc/self/fd/{file}"
    try:
        with os.fdopen(os.dup(file), "wb") as writer:
            writer.write(text.encode())
        if os.path.exists(by_number):
            context.load_cert_chain(by_number, password=passphrase)
        else:
            context.load_cert_chain(cert, key, passphrase)
    except (OSError, ValueError) as fault:
        if asked:
            problem = (
                f"key {key} is encrypted, and a server has nobody to ask for its passphrase: write"
                f" it without one, by `openssl pkey -in {key} -out NEW`"
            )
        elif "KEY_VALUES_MISMATCH" in str(fault):
            problem = f"key {key} does not belong to cert {cert}: take both from the same renewal"
        else:
            problem = f"cannot use cert {cert} with key {key}: {fault}"
        raise SettingsError(source, [problem]) from fault
    finally:
        os.close(file)


def _file_without_name() -> int:
    """Open a new file in memory; on disk for a Python without such files, as conda-forge's is."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create("pem")
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def load_authorities(context: ssl.SSLContext, source: str, ca: Path) -> None:
    """Have a context trust the authorities in a file; raises as `load_pair`."""
    text = read_pem(source, "ca", ca)
    try:
        context.load_verify_locations(cadata=text)
    except (OSError, ValueError) as fault:
        raise SettingsError(source, [f"ca {ca} cannot be used: {fault}"]) from fault


def refusal(dialing: ssl.SSLContext, accepting: ssl.SSLContext) -> str:
    """Why two servers with these contexts would not accept each other; empty if they would."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = dialing.wrap_bio(back, there), accepting.wrap_bio(there, back, server_side=True)
    try:
        for side in 3 * sides:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLError as fault:
        return str(getattr(fault, "verify_message", fault))
    return ""


def read_pem(source: str, key: str, path: Path) -> str:
    """Read the text of a certificate's or a key's file; raises SettingsError, NotThereYet.

    `source` and `key` name the setting, such as `peer_tls` and `ca`.
    """
    try:
        text = texts.read_pem(path, MAX_PEM_BYTES)
    except TextError as fault:
        if isinstance(fault.__cause__, FileNotFoundError):
            raise NotThereYet(source, [f"{key} {fault}"], PATIENCE_S) from fault
        raise SettingsError(source, [f"{key} {fault}"]) from fault
    kind = "PRIVATE KEY" if key == "key" else "CERTIFICATE"
    if f"{kind}-----" not in text:
        line = f"-----BEGIN {kind}-----"
        raise SettingsError(source, [f"{key} {path} is no PEM file: it has no line `{line}`"])
    return text


def certificates_in(text: str) -> list[x509.Certificate]:
    """The certificates in a PEM text, the server's own first; none if they cannot be understood."""
    try:
        return x509.load_pem_x509_certificates(text.encode())
    except ValueError:
        return []


def last_end_s(certificates: Iterable[x509.Certificate]) -> float | None:
    """When the last of these certificates expires, in seconds since 1970; None without any."""
    return max((c.not_valid_after_utc.timestamp() for c in certificates), default=None)


class Expiries:
    """Names a server's certificates in its log: 30, 14, 7 and 1 days before their end, and then."""

    def __init__(self) -> None:
        self._ends_s: dict[str, float] = {}
        self._told: dict[str, int] = {}

    def note(self, what: str, ends_s: float | None) -> None:
        """Note the end of a certificate that was just read: it is told anew."""
        if ends_s is not None:
            self._ends_s[what] = ends_s
            self._told.pop(what, None)

    def tell(self, now_s: float) -> None:
        """Log each certificate whose end has come nearer."""
        for what, ends_s in self._ends_s.items():
            days = next((days for days in _NOTICE_DAYS if ends_s - now_s <= days * _DAY_S), None)
            if days is None or days == self._told.get(what):
                continue
            self._told[what] = days
            day = datetime.fromtimestamp(ends_s, UTC).date()
            if days:
                log.warning("%s expires on %s: `licraft renew` makes a new one", what, day)
            else:
                log.error("%s has expired on %s: `licraft renew` makes a new one", what, day)
