"""Creation of a pool's certificate authority (CA) and of its server certificates (RFC 5280).

The servers of a pool trust only this CA, and identify each other by the server name in the
certificate. Keys are EC P-256. Certificates and keys are passed around as PEM text.
"""

import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from licraft.util.conventions import POOL_CA_PREFIX

VALIDITY = timedelta(days=3653)
HTTPS_VALIDITY = timedelta(days=820)
"""Lifetime of HTTPS certificates. macOS rejects those that are valid for over 825 days."""
_BACKDATED = timedelta(days=1)
"""How far certificates are backdated, so that machines with a slow clock accept them."""


@dataclass(frozen=True, slots=True)
class CertificateWithKey:
    """A certificate and its private key, both PEM text."""

    cert: str
    key: str = field(repr=False)


def create_ca(pool: str, now: datetime) -> CertificateWithKey:
    """Create a self-signed CA certificate and a new key for a pool."""
    key = ec.generate_private_key(ec.SECP256R1())
    return _self_sign_ca(_make_subject_name(f"{POOL_CA_PREFIX}{pool}"), key, now)


def renew_ca_certificate(ca: CertificateWithKey, now: datetime) -> str:
    """Return a renewed CA certificate as PEM text.

    The subject and key stay the same, so both the old and the new CA certificate verify the same
    server certificates.
    """
    certificate, key = _load_ca(ca)
    return _self_sign_ca(certificate.subject, key, now).cert


def find_signing_ca(ca_bundle: str, key: str) -> CertificateWithKey:
    """Return the CA in a PEM bundle that matches the private `key`.

    Raises ValueError if no CA matches.
    """
    public = _load_private_key(key).public_key()
    for certificate in x509.load_pem_x509_certificates(ca_bundle.encode()):
        if certificate.public_key() == public:
            return CertificateWithKey(as_pem(certificate), key)
    raise ValueError("ca.key does not belong to ca.crt")


def as_pem(certificate: x509.Certificate) -> str:
    """Encode a certificate as PEM text."""
    return certificate.public_bytes(serialization.Encoding.PEM).decode("ascii")


def _self_sign_ca(
    name: x509.Name, key: ec.EllipticCurvePrivateKey, now: datetime
) -> CertificateWithKey:
    builder = (
        _make_certificate_builder(name, name, key.public_key(), now, now + VALIDITY)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_make_key_usage(signs_certificates=True), critical=True)
    )
    return _sign_certificate(builder, key, key)


def issue_certificate(
    ca: CertificateWithKey,
    server: str,
    host: str,
    now: datetime,
    *,
    https: bool = False,
    extra_names: Sequence[x509.GeneralName] = (),
) -> CertificateWithKey:
    """Issue a certificate for a server, valid for `host` and any `extra_names`.

    With `https`, the certificate is only for clients and browsers. Other servers do not accept it
    as a peer certificate.
    """
    issuer, issuer_key = _load_ca(ca)
    key = ec.generate_private_key(ec.SECP256R1())
    purposes = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    names = [x509.DNSName(server), make_subject_alt_name(host)]
    until = now + VALIDITY
    if https:
        purposes = purposes[:1]
        names = names[1:]
        until = now + HTTPS_VALIDITY
    builder = (
        _make_certificate_builder(
            _make_subject_name(server), issuer.subject, key.public_key(), now, until
        )
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_make_key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        .add_extension(
            x509.SubjectAlternativeName(dict.fromkeys([*names, *extra_names])), critical=False
        )
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()),
            critical=False,
        )
    )
    return _sign_certificate(builder, key, issuer_key)


def _load_ca(ca: CertificateWithKey) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    return x509.load_pem_x509_certificate(ca.cert.encode("ascii")), _load_private_key(ca.key)


def _load_private_key(text: str) -> ec.EllipticCurvePrivateKey:
    try:
        key = serialization.load_pem_private_key(text.encode("ascii"), password=None)
    except TypeError:
        raise ValueError("the CA key is encrypted") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ValueError("the CA key is not an EC key")
    return key


def _make_certificate_builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    now: datetime,
    until: datetime,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _BACKDATED)
        .not_valid_after(until)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _make_subject_name(common_name: str) -> x509.Name:
    # The common name is limited to 64 characters and is only for display. Servers verify the
    # subject alternative name.
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name[:64])])


def _make_key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def make_subject_alt_name(host: str) -> x509.GeneralName:
    """Return the form in which a certificate lists a host name or an IP address."""
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _sign_certificate(
    builder: x509.CertificateBuilder,
    key: ec.EllipticCurvePrivateKey,
    signer: ec.EllipticCurvePrivateKey,
) -> CertificateWithKey:
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    certificate = builder.sign(signer, hashes.SHA256())
    return CertificateWithKey(as_pem(certificate), private.decode("ascii"))
