"""Renews the certificates in the folder of a pool, and replaces its authority.

Programs that connect by https carry a copy of `ca.crt`. A renewed authority keeps its key, so that
copy counts until its own last day. A replaced one signs the certificates for https only when the
programs have it too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from licraft.configuration.authority import (
    HTTPS_VALIDITY,
    as_pem,
    issue,
    make_authority,
    prolong,
)
from licraft.configuration.pool_files import PRIVATE, authority_in, replace_file
from licraft.configuration.pool_folder import FolderServer
from licraft.errors import SettingsError, TextError
from licraft.texts import read_pem
from licraft.values import url

AUTHORITY = "ca.crt"
EARLIER = "ca-old.crt"
"""The authority as it was before its renewal."""
BOTH = "ca-both.crt"
"""The new authority and the replaced ones, while these sign the certificates for https."""


class Renewal:
    """The certificates of some servers in their folder; each method raises SettingsError."""

    def __init__(self, folder: Path, servers: Sequence[FolderServer], now: datetime) -> None:
        self._folder, self._servers, self._now = folder, servers, now
        for server in servers:
            files = server.files()
            own = {"peer_tls.cert", "peer_tls.key"} <= files.keys()
            if not own or files.get("peer_tls.ca") != folder / AUTHORITY:
                problem = f"`peer_tls` does not name {AUTHORITY} and other files of this folder"
                raise SettingsError(str(server.config), [problem])

    def renew_authority(self) -> datetime | None:
        """Renew the authority if a new certificate for https would outlast it; returns its end."""
        with authority_in(self._folder) as authority:
            (old,) = _parsed(authority.cert)
            if old.not_valid_after_utc > self._now + HTTPS_VALIDITY:
                return None
            (new,) = _parsed(prolong(authority, self._now))
        others = [ca for ca in self._read(AUTHORITY) if ca != old]
        self._write(EARLIER, [old])
        self._write(AUTHORITY, [new, *others])
        return new.not_valid_after_utc

    def renew_peers(self) -> Iterator[tuple[Path, datetime]]:
        """Give each server a new key and peer certificate; yields each file with its end."""
        for server in self._servers:
            yield self._issue(server, "peer_tls", server.host)

    def renew_https(self) -> Iterator[tuple[Path, datetime]]:
        """Do the same for https, unless another authority has signed; yields as `renew_peers`."""
        for server, certificate in self._https():
            if certificate is None or self._signers(certificate, AUTHORITY, BOTH):
                yield self._issue(server, "api.tls", url(server.settings.own.api).host)

    def add_authority(self) -> None:
        """Make a new authority, which signs from now on; the servers are to trust both."""
        for server in self._servers:
            if _has_one_certificate(server):
                name = server.name
                problem = (
                    "`api.tls` names the peer certificate, so programs would be locked out: copy it"
                    f" and its key to {name}-https.crt and {name}-https.key, and name those there"
                )
                raise SettingsError(str(server.config), [problem])
        pool = self._servers[0].settings.pool
        authority = make_authority(f"{pool} {self._now:%Y-%m-%d}", self._now)
        new = _parsed(authority.cert)
        signers = [ca for _, own in self._https() for ca in self._signers(own, AUTHORITY, BOTH)]
        if signers:
            self._write(BOTH, [*new, *dict.fromkeys(signers)])
        self._write(AUTHORITY, [*new, *self._read(AUTHORITY)])
        replace_file(self._folder / "ca.key", authority.key, PRIVATE)
        (self._folder / EARLIER).unlink(missing_ok=True)

    def withdraw_authorities(self) -> None:
        """Have the servers trust only the authority that signs."""
        with authority_in(self._folder) as authority:
            replace_file(self._folder / AUTHORITY, authority.cert)

    def replaced_https_ends(self) -> datetime | None:
        """The first end of a certificate for https that a replaced authority has signed."""
        ends = [
            certificate.not_valid_after_utc
            for _, own in self._https()
            if own and not self._signers(own, AUTHORITY) and self._signers(own, BOTH)
            for certificate in (own, *self._signers(own, BOTH))
        ]
        return min(ends, default=None)

    def earlier_copy_ends(self) -> datetime | None:
        """When the copy of the authority from before its renewal ends, if programs need it."""
        own = (server.files().get("api.tls.cert") for server in self._servers)
        used = [c for path in own if path for c in _certificates(path)[:1]]
        ends = [ca.not_valid_after_utc for c in used for ca in self._signers(c, EARLIER)]
        return min(ends, default=None)

    def foreign_https(self) -> Iterator[tuple[str, datetime | None]]:
        """The servers whose certificate for https licraft cannot renew, with its end if known."""
        for server in self._servers:
            if server.settings.api.tls and not _has_https_files(server):
                yield server.name, None
        for server, own in self._https():
            if own and not self._signers(own, AUTHORITY, BOTH):
                yield server.name, own.not_valid_after_utc

    def _https(self) -> Iterator[tuple[FolderServer, x509.Certificate | None]]:
        """The servers with files for https in the folder, each with its certificate, if any."""
        for server in self._servers:
            if _has_https_files(server) and not _has_one_certificate(server):
                path = server.files()["api.tls.cert"]
                found = _certificates(path)
                if path.exists() and not found:
                    raise SettingsError(str(path), ["has no certificate: remove it for a new one"])
                yield server, next(iter(found), None)

    def _signers(self, own: x509.Certificate | None, *files: str) -> list[x509.Certificate]:
        """The authorities in some files of the folder that have signed a certificate."""
        found = []
        for authority in (ca for name in files for ca in self._read(name)):
            with suppress(ValueError, TypeError, InvalidSignature):
                if own is not None:
                    own.verify_directly_issued_by(authority)
                    found.append(authority)
        return found

    def _issue(self, server: FolderServer, setting: str, host: str) -> tuple[Path, datetime]:
        """Replace a certificate and its key; the names that the old one had stay."""
        cert, key = (server.files()[f"{setting}.{kind}"] for kind in ("cert", "key"))
        https = setting == "api.tls"
        with authority_in(self._folder) as authority:
            new = issue(authority, server.name, host, self._now, https=https, also=_names(cert))
        replace_file(key, new.key, PRIVATE)
        replace_file(cert, new.cert)
        return cert, _parsed(new.cert)[0].not_valid_after_utc

    def _read(self, name: str) -> list[x509.Certificate]:
        return _certificates(self._folder / name)

    def _write(self, name: str, certificates: Sequence[x509.Certificate]) -> None:
        replace_file(self._folder / name, "".join(map(as_pem, certificates)))


def _has_https_files(server: FolderServer) -> bool:
    return {"api.tls.cert", "api.tls.key"} <= server.files().keys()


def _has_one_certificate(server: FolderServer) -> bool:
    """Whether a server shows programs its peer certificate."""
    files = server.files()
    return files.get("api.tls.cert") == files["peer_tls.cert"]


def _parsed(text: str) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates(text.encode())


def _certificates(path: Path) -> list[x509.Certificate]:
    """The certificates in a file; none if it is missing or damaged."""
    with suppress(TextError, ValueError):
        return _parsed(read_pem(path))
    return []


def _names(path: Path) -> list[x509.GeneralName]:
    """The names and addresses for which the certificate in a file counts."""
    with suppress(IndexError, x509.ExtensionNotFound):
        extensions = _certificates(path)[0].extensions
        return list(extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    return []
