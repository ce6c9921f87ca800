"""Checks that explain why the other side of a TLS connection would reject a certificate."""

import os
import ssl
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from licraft.errors import SettingsError
from licraft.system.certificate_names import is_from_pool_ca, read_certificate_names
from licraft.system.certificates import (
    find_handshake_error,
    load_certificate_and_key,
    load_trusted_cas,
    parse_certificate_chain,
    read_pem,
)
from licraft.util.outgoing_tls import create_outgoing_context, create_private_context

MISSING_ISSUER = "unable to get local issuer certificate"
"""OpenSSL's error for a chain that does not lead to a trusted CA."""
_PURPOSES = {
    "serverAuth": ExtendedKeyUsageOID.SERVER_AUTH,
    "clientAuth": ExtendedKeyUsageOID.CLIENT_AUTH,
}


def list_missing_purposes(certificate: x509.Certificate) -> list[str]:
    """Return which of `serverAuth` and `clientAuth` a certificate must not be used for."""
    with suppress(x509.ExtensionNotFound, x509.DuplicateExtension, ValueError):
        allowed = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        return [name for name, purpose in _PURPOSES.items() if purpose not in allowed]
    return []


def find_validity_problem(certificate: x509.Certificate) -> str:
    """Return a phrase such as "expired on ..." if a certificate is not valid now, or else ""."""
    now = datetime.now(UTC)
    if now > certificate.not_valid_after_utc:
        return f"expired on {certificate.not_valid_after_utc:%Y-%m-%d}"
    if now < certificate.not_valid_before_utc:
        return f"is not valid before {certificate.not_valid_before_utc:%Y-%m-%d %H:%M} UTC"
    return ""


def check_https_certificate(
    cert: Path, key: Path, hosts: Sequence[str], peer_ca: Path | None
) -> Iterator[str]:
    """Yield the reasons why clients that connect to one of `hosts` would reject a certificate.

    These are only warnings, because a reverse proxy may accept the certificate, and clients may
    trust other CAs than this machine does. Raise SettingsError if the files cannot be loaded.
    """
    accepting = create_private_context(ssl.PROTOCOL_TLS_SERVER)
    load_certificate_and_key(accepting, "api.tls", cert, key)
    chain = parse_certificate_chain(read_pem("api.tls", "cert", cert))
    if not chain:
        return
    own = chain[0]
    subject = f"api.tls: cert {cert}"
    names = read_certificate_names(own)
    if not any(map(names.matches_host, hosts)):
        yield f"{subject} is not valid for {' or '.join(hosts)}: it has {names}"
    if problem := find_validity_problem(own):
        yield f"{subject} {problem}, so clients will reject it"
    if "serverAuth" in list_missing_purposes(own):
        yield f"{subject} is missing the extended key usage serverAuth, so clients will reject it"
    if len(chain) == 1 and not is_from_pool_ca(own) and _has_unknown_issuer(accepting, peer_ca):
        yield (
            f"{subject} was issued by {own.issuer.rfc4514_string()}, which is not in this "
            "machine's trust store, `peer_tls.ca` or LICRAFT_CA: if that is an intermediate CA, "
            "append its certificate to the file"
        )


def _has_unknown_issuer(accepting: ssl.SSLContext, peer_ca: Path | None) -> bool:
    dialing = create_outgoing_context(system_cas=True)
    dialing.check_hostname = False
    for path in filter(None, (str(peer_ca or ""), os.environ.get("LICRAFT_CA"))):
        with suppress(SettingsError):
            load_trusted_cas(dialing, "api.tls", Path(path))
    return find_handshake_error(dialing, accepting) == MISSING_ISSUER
