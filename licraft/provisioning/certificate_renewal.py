"""Renewal of the certificates in a pool directory, and rotation of the pool's CA.

Clients that connect over HTTPS have a copy of `ca.crt`. Renewing the CA preserves its key, so those
copies remain valid until they expire. When the CA is replaced, the new CA signs the HTTPS
certificates only after the clients have received it.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from itertools import product
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from licraft.errors import SettingsError
from licraft.provisioning.certificate_authority import (
    HTTPS_VALIDITY,
    as_pem,
    create_ca,
    issue_certificate,
    renew_ca_certificate,
)
from licraft.provisioning.external_certificates import has_external_certificate, read_certificates
from licraft.provisioning.pool_directory import ConfiguredServer
from licraft.provisioning.pool_files import PRIVATE_MODE, load_pool_ca, replace_file
from licraft.system.certificate_names import is_from_pool_ca
from licraft.util.value_parsing import parse_server_url

CA_FILE = "ca.crt"
OLD_CA_FILE = "ca-old.crt"
"""The CA certificate from before the last renewal."""
COMBINED_CA_FILE = "ca-both.crt"
"""A bundle of the new CA and the CAs that it replaced.

It is used as long as HTTPS certificates are still signed by a replaced CA.
"""
RENEW_BEFORE = timedelta(days=90)
"""When setup renews: well before the pool's alert, which appears only if renewal keeps failing."""


def list_expiring_certificates(servers: Iterable[ConfiguredServer], before: datetime) -> list[Path]:
    """Return the files of the pool's own CA, and of its certificates, that expire before a time."""
    found: dict[Path, list[x509.Certificate]] = {}
    for server, setting in product(servers, ("peer_tls", "api.tls")):
        path = server.referenced_files().get(f"{setting}.cert")
        if path and not has_external_certificate(server, setting):
            found[path] = read_certificates(path)[:1]
            ca_file = server.config.parent / CA_FILE
            found[ca_file] = [*filter(is_from_pool_ca, read_certificates(ca_file))]
    return [
        path
        for path, certificates in found.items()
        if certificates and all(each.not_valid_after_utc < before for each in certificates)
    ]


def renew_expired_certificates(
    directory: Path, servers: Sequence[ConfiguredServer], now: datetime
) -> dict[Path, datetime]:
    """Renew the certificates if one has expired, and return the new files' expiration times.

    This needs no server or machine, because nobody can reach a server with such a certificate. The
    CA is renewed only if it has expired too, since clients then need a copy. Raises SettingsError.
    """
    if not (expired := list_expiring_certificates(servers, now)):
        return {}
    if not (directory / "ca.key").exists():
        problem = (
            "has expired, and cannot be renewed without ca.key: put that file back, or replace "
            "the CA with `licraft renew --new-authority`"
        )
        raise SettingsError(str(expired[0]), [problem])
    renewer = CertificateRenewer(directory, servers, now)
    renewed = {}
    if directory / CA_FILE in expired and (until := renewer.renew_ca()):
        renewed[directory / CA_FILE] = until
    renewed.update(renewer.renew_peer_certificates())
    renewed.update(renewer.renew_https_certificates())
    return renewed


class CertificateRenewer:
    """Renewal and CA rotation for the servers of a pool directory. Methods raise SettingsError."""

    def __init__(self, directory: Path, servers: Sequence[ConfiguredServer], now: datetime) -> None:
        self._directory = directory
        self._servers = servers
        self._now = now
        # Decided once, because replacing the CA changes which certificates `ca.key` has signed.
        self._external_peers, self._external_https = (
            [server for server in servers if has_external_certificate(server, setting)]
            for setting in ("peer_tls", "api.tls")
        )
        for server in self._servers_with_pool_certificates():
            files = server.referenced_files()
            own = {"peer_tls.cert", "peer_tls.key"} <= files.keys()
            if not own or files.get("peer_tls.ca") != directory / CA_FILE:
                problem = (
                    f"`peer_tls` must refer to {CA_FILE}, a certificate and a key in this directory"
                )
                raise SettingsError(str(server.config), [problem])

    @property
    def uses_pool_ca(self) -> bool:
        """Whether any server has a certificate that the pool's own CA must renew."""
        return bool(self._servers_with_pool_certificates()) or any(
            own is None or self._find_issuers(own, CA_FILE, COMBINED_CA_FILE)
            for _, own in self._load_https_certificates()
        )

    def renew_ca(self) -> datetime | None:
        """Renew the CA if it would expire before a new HTTPS certificate does, or is not valid yet.

        Returns the new expiration time, or None if no renewal was needed.
        """
        with load_pool_ca(self._directory) as authority:
            (old,) = _parse_certificates(authority.cert)
            has_started = old.not_valid_before_utc <= self._now  # The clock may have been ahead.
            if has_started and old.not_valid_after_utc > self._now + HTTPS_VALIDITY:
                return None
            (new,) = _parse_certificates(renew_ca_certificate(authority, self._now))
        others = [ca for ca in self._read_ca_bundle(CA_FILE) if ca != old]
        if has_started:
            self._write_ca_bundle(OLD_CA_FILE, [old])
        self._write_ca_bundle(CA_FILE, [new, *others])
        return new.not_valid_after_utc

    def renew_peer_certificates(self) -> Iterator[tuple[Path, datetime]]:
        """Issue a new peer certificate and key per server; yield each path and expiration time."""
        for server in self._servers_with_pool_certificates():
            yield self._reissue_certificate(server, "peer_tls", server.host)

    def renew_https_certificates(self) -> Iterator[tuple[Path, datetime]]:
        """Issue new HTTPS certificates and keys, and yield each path and expiration time.

        Certificates that an external CA has signed are skipped.
        """
        for server, certificate in self._load_https_certificates():
            if certificate is None or self._find_issuers(certificate, CA_FILE, COMBINED_CA_FILE):
                yield self._reissue_certificate(
                    server, "api.tls", parse_server_url(server.settings.own_server_entry.api).host
                )

    def add_new_ca(self) -> None:
        """Create a new CA to sign all future certificates, and make the servers trust it."""
        for server in self._external_peers:
            problem = (
                "the pool's CA has not issued the certificate in `peer_tls`, so nothing was "
                "changed: replace it with one from its own CA, or delete it to switch to the "
                "pool's CA"
            )
            raise SettingsError(str(server.config), [problem])
        for server in self._servers:
            if _uses_peer_certificate_for_https(server):
                name = server.name
                problem = (
                    "`api.tls` uses the peer certificate, so replacing the CA would lock out "
                    f"clients: copy the certificate and its key to {name}-https.crt and "
                    f"{name}-https.key, and set `api.tls` to those files"
                )
                raise SettingsError(str(server.config), [problem])
        pool = self._servers[0].settings.pool
        issuing_ca = create_ca(f"{pool} {self._now:%Y-%m-%d}", self._now)
        new = _parse_certificates(issuing_ca.cert)
        signers = [
            ca
            for _, own in self._load_https_certificates()
            for ca in self._find_issuers(own, CA_FILE, COMBINED_CA_FILE)
        ]
        if signers:
            self._write_ca_bundle(COMBINED_CA_FILE, [*new, *dict.fromkeys(signers)])
            self._append_issuers_to_https_certificates()
        self._write_ca_bundle(CA_FILE, [*new, *self._read_ca_bundle(CA_FILE)])
        replace_file(self._directory / "ca.key", issuing_ca.key, PRIVATE_MODE)
        (self._directory / OLD_CA_FILE).unlink(missing_ok=True)

    def _append_issuers_to_https_certificates(self) -> None:
        """Keep the old CA on the servers, which need it for connection files but not for peers."""
        for server, own in self._load_https_certificates():
            if own and (issuers := self._find_issuers(own, COMBINED_CA_FILE)):
                path = server.referenced_files()["api.tls.cert"]
                replace_file(path, as_pem(own) + as_pem(issuers[0]))

    def remove_old_cas(self) -> None:
        """Remove all but the current signing CA from the servers' trusted CAs."""
        with load_pool_ca(self._directory) as authority:
            replace_file(self._directory / CA_FILE, authority.cert)

    def find_old_ca_https_expiry(self) -> datetime | None:
        """Return when the first HTTPS certificate from a former CA of the pool becomes invalid.

        A certificate becomes invalid when either it or the CA that signed it expires. Return None
        if no server still has such a certificate.
        """
        ends = [
            certificate.not_valid_after_utc
            for _, own in self._load_https_certificates()
            if own
            and not self._find_issuers(own, CA_FILE)
            and self._find_issuers(own, COMBINED_CA_FILE)
            for certificate in (own, *self._find_issuers(own, COMBINED_CA_FILE))
        ]
        return min(ends, default=None)

    def find_previous_ca_expiry(self) -> datetime | None:
        """Return when the previous CA certificate, from before the last renewal, expires.

        HTTPS clients may still rely on a copy of it. Return None if none of the servers' HTTPS
        certificates can be verified with the previous CA certificate.
        """
        own = (server.referenced_files().get("api.tls.cert") for server in self._servers)
        used = [c for path in own if path for c in read_certificates(path)[:1]]
        ends = [ca.not_valid_after_utc for c in used for ca in self._find_issuers(c, OLD_CA_FILE)]
        return min(ends, default=None)

    def list_external_peer_certificates(self) -> Iterator[tuple[str, datetime | None]]:
        """Yield each server whose peer certificate licraft cannot renew, with its expiry."""
        for server in self._external_peers:
            yield server.name, _read_expiry(server, "peer_tls")

    def list_external_https_certificates(self) -> Iterator[tuple[str, datetime | None]]:
        """Yield each server whose HTTPS certificate licraft cannot renew.

        Each server is paired with the certificate's expiration time, if known.
        """
        for server in self._servers:
            if server in self._external_https or (
                server.settings.api.tls and not _has_https_files(server)
            ):
                yield server.name, _read_expiry(server, "api.tls")
        for server, own in self._load_https_certificates():
            if own and not self._find_issuers(own, CA_FILE, COMBINED_CA_FILE):
                yield server.name, own.not_valid_after_utc

    def _servers_with_pool_certificates(self) -> list[ConfiguredServer]:
        return [server for server in self._servers if server not in self._external_peers]

    def _load_https_certificates(
        self,
    ) -> Iterator[tuple[ConfiguredServer, x509.Certificate | None]]:
        """Yield (server, certificate) for each server with HTTPS files in the pool directory.

        The certificate is None if its file does not exist. External certificates are skipped.
        """
        for server in self._servers:
            if server in self._external_https:
                continue
            if _has_https_files(server) and not _uses_peer_certificate_for_https(server):
                path = server.referenced_files()["api.tls.cert"]
                found = read_certificates(path)
                if path.exists() and not found:
                    raise SettingsError(
                        str(path),
                        ["contains no certificate: delete the file to have a new one issued"],
                    )
                yield server, next(iter(found), None)

    def _find_issuers(
        self, certificate: x509.Certificate | None, *files: str
    ) -> list[x509.Certificate]:
        """Return the CA certificates in the given `files` that have signed `certificate`."""
        found = []
        for authority in (ca for name in files for ca in self._read_ca_bundle(name)):
            with suppress(ValueError, TypeError, InvalidSignature):
                if certificate is not None:
                    certificate.verify_directly_issued_by(authority)
                    found.append(authority)
        return found

    def _reissue_certificate(
        self, server: ConfiguredServer, setting: str, host: str
    ) -> tuple[Path, datetime]:
        """Replace a certificate and its key, preserving the subject alternative names."""
        cert, key = (server.referenced_files()[f"{setting}.{kind}"] for kind in ("cert", "key"))
        https = setting == "api.tls"
        with load_pool_ca(self._directory) as authority:
            new = issue_certificate(
                authority,
                server.name,
                host,
                self._now,
                https=https,
                extra_names=_read_subject_alt_names(cert),
            )
        replace_file(key, new.key, PRIVATE_MODE)
        replace_file(cert, new.cert)
        return cert, _parse_certificates(new.cert)[0].not_valid_after_utc

    def _read_ca_bundle(self, name: str) -> list[x509.Certificate]:
        return read_certificates(self._directory / name)

    def _write_ca_bundle(self, name: str, certificates: Sequence[x509.Certificate]) -> None:
        replace_file(self._directory / name, "".join(map(as_pem, certificates)))


def _has_https_files(server: ConfiguredServer) -> bool:
    return {"api.tls.cert", "api.tls.key"} <= server.referenced_files().keys()


def _uses_peer_certificate_for_https(server: ConfiguredServer) -> bool:
    """Return whether a server presents its peer certificate to HTTPS clients."""
    files = server.referenced_files()
    return files.get("api.tls.cert") == files.get("peer_tls.cert")


def _parse_certificates(text: str) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates(text.encode())


def _read_expiry(server: ConfiguredServer, setting: str) -> datetime | None:
    """Return when a server's certificate expires, or None if it is not in the pool directory."""
    path = server.referenced_files().get(f"{setting}.cert")
    found = read_certificates(path) if path else []
    return found[0].not_valid_after_utc if found else None


def _read_subject_alt_names(path: Path) -> list[x509.GeneralName]:
    """Return the host names and IP addresses for which the certificate in a file is valid."""
    with suppress(IndexError, x509.ExtensionNotFound):
        extensions = read_certificates(path)[0].extensions
        return list(extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    return []
