"""The certificates with which servers authenticate each other: loading and validation."""

import ssl
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509

from licraft.errors import SettingsError
from licraft.system.certificate_checks import MISSING_ISSUER, list_missing_purposes
from licraft.system.certificate_names import CertificateNames, read_certificate_names
from licraft.system.certificates import (
    find_handshake_error,
    latest_expiry_s,
    load_certificate_and_key,
    load_trusted_cas,
    parse_certificate_chain,
    read_pem,
)
from licraft.util.outgoing_tls import create_outgoing_context, create_private_context


@dataclass(frozen=True, slots=True)
class PeerCredentials:
    """Paths of PEM files: the trusted CAs, this server's certificate and its private key."""

    ca: Path
    cert: Path
    key: Path

    def create_ssl_context(self, *, accepts: bool = False) -> ssl.SSLContext:
        """Return a mutual TLS 1.3 context that trusts the CAs. May raise SettingsError."""
        if accepts:
            context = create_private_context(ssl.PROTOCOL_TLS_SERVER)
            context.verify_mode = ssl.CERT_REQUIRED
            # A pool can trust one issuing CA of a company instead of everything below its root.
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        else:
            context = create_outgoing_context(system_cas=False)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # `PeerConnection` checks the names, once the peer has said which server it is.
        context.check_hostname = False
        load_trusted_cas(context, "peer_tls", self.ca)
        load_certificate_and_key(context, "peer_tls", self.cert, self.key)
        return context

    def load(self) -> LoadedPeerCredentials:
        """Read the files. May raise SettingsError."""
        return LoadedPeerCredentials(
            self,
            accepting=self.create_ssl_context(accepts=True),
            dialing=self.create_ssl_context(),
            cert_pem=read_pem("peer_tls", "cert", self.cert),
            ca_pem=read_pem("peer_tls", "ca", self.ca),
        )


@dataclass(frozen=True, slots=True)
class LoadedPeerCredentials:
    """The contents of the `peer_tls` files. Using them needs no access to the file system."""

    files: PeerCredentials
    accepting: ssl.SSLContext
    dialing: ssl.SSLContext
    cert_pem: str
    ca_pem: str

    @property
    def ca_key_ids(self) -> set[bytes]:
        """The key identifiers of the trusted CAs."""
        return {
            x509.SubjectKeyIdentifier.from_public_key(ca.public_key()).digest
            for ca in parse_certificate_chain(self.ca_pem)
        }

    @property
    def certificate_expires_s(self) -> float | None:
        """When this server's certificate expires, in seconds since 1970."""
        return latest_expiry_s(parse_certificate_chain(self.cert_pem)[:1])

    @property
    def ca_expires_s(self) -> float | None:
        """When the first CA in the chain of this server's certificate expires.

        If the CA file has several certificates, as during a CA rotation, the one that issued this
        chain is used.
        """
        chain, trusted = (parse_certificate_chain(pem) for pem in (self.cert_pem, self.ca_pem))
        ends_s = []
        for place, certificate in enumerate(chain, start=1):
            issuers = [ca for ca in trusted if ca.subject == certificate.issuer]
            ends_s.append(latest_expiry_s(issuers or chain[place : place + 1] or trusted))
            if issuers:
                break
        return min(filter(None, ends_s), default=None)

    def verify_certificate(self) -> None:
        """Raise SettingsError if peers that trust the same CAs would reject this certificate."""
        reason = find_handshake_error(self.dialing, self.accepting)
        if not reason:
            return
        own = parse_certificate_chain(self.cert_pem)[:1]
        if own and (missing := list_missing_purposes(own[0])):
            reason += (
                f": it is missing the extended key usage {' and '.join(missing)}, and servers "
                "both open and accept connections"
            )
        elif reason == MISSING_ISSUER:
            reason += ": if an intermediate CA issued it, append that CA's certificate to the file"
        problem = f"ca {self.files.ca} refuses cert {self.files.cert}: {reason}"
        raise SettingsError("peer_tls", [problem])

    def find_name_problem(self, server: str, hosts: Collection[str]) -> str:
        """Return why peers would not accept the certificate as that of `server`, or ""."""
        own = parse_certificate_chain(self.cert_pem)[:1]
        names = read_certificate_names(own[0]) if own else CertificateNames()
        if not own or names.identifies_server(server, hosts):
            return ""
        expected = f"the server's name, {server}"
        if not names.from_pool_ca:
            expected += f", or the host of its `peer` address, {' or '.join(sorted(hosts))}"
        return (
            f"other servers will reject cert {self.files.cert}: it has {names}; expected {expected}"
        )
