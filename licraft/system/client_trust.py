"""Selection of the certificates that a client must trust to verify a pool's HTTPS servers."""

import os
import ssl
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding

from licraft.errors import SettingsError
from licraft.system.certificate_names import is_from_pool_ca
from licraft.system.certificates import load_trusted_cas, parse_certificate_chain
from licraft.util.outgoing_tls import create_outgoing_context, list_ca_certs

_MAX_CHAIN_LENGTH = 8


def select_client_cas(https_pem: str, peer_ca_pem: str) -> str:
    """Return the issuers of an HTTPS certificate and the pool's own CAs, as PEM text.

    The pool's CAs sign the next certificates after a CA replacement. If the issuer is not found,
    the HTTPS certificate stands in for it. Other contents of the texts, such as keys, are dropped.
    This may read the system's trust store, so it blocks.
    """
    presented = parse_certificate_chain(https_pem)
    peer_cas = parse_certificate_chain(peer_ca_pem)
    chain = presented[:1]
    while 0 < len(chain) < _MAX_CHAIN_LENGTH and chain[-1].issuer != chain[-1].subject:
        last = chain[-1]
        issuer = _find_issuer(last, [*peer_cas, *presented[1:]])
        issuer = issuer or _find_issuer(last, _read_trusted_cas(last.issuer))
        if issuer is None:
            break
        chain.append(issuer)
    found = dict.fromkeys([*filter(is_from_pool_ca, peer_cas), *(chain[1:] or chain)])
    return "".join(each.public_bytes(Encoding.PEM).decode() for each in found)


def _find_issuer(
    certificate: x509.Certificate, candidates: Iterable[x509.Certificate]
) -> x509.Certificate | None:
    for candidate in candidates:
        with suppress(ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
            certificate.verify_directly_issued_by(candidate)
            return candidate
    return None


def _read_trusted_cas(name: x509.Name) -> Iterator[x509.Certificate]:
    """Yield the CAs that mention `name`, from the system's trust store and LICRAFT_CA."""
    context = create_outgoing_context(system_cas=True)
    if path := os.environ.get("LICRAFT_CA"):
        with suppress(SettingsError):
            load_trusted_cas(context, "api.tls", Path(path))
    for der in list_ca_certs(context):
        # Trust stores have old certificates that `cryptography` warns about when it parses them.
        if name.public_bytes() in der:
            yield from parse_certificate_chain(ssl.DER_cert_to_PEM_cert(der))
