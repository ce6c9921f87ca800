"""Matching of host names and IP addresses against the names in a certificate (RFC 6125)."""

import ipaddress
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from cryptography import x509
from cryptography.x509.oid import NameOID

from licraft.system.server_process_names import parse_machine_name
from licraft.util.conventions import POOL_CA_PREFIX


@dataclass(frozen=True, slots=True)
class CertificateNames:
    """The subject alternative names of a certificate. Its common name never identifies a host."""

    dns_names: tuple[str, ...] = ()
    ip_addresses: tuple[str, ...] = ()
    from_pool_ca: bool = False
    """Whether a CA that licraft created has issued the certificate."""

    def __str__(self) -> str:
        return ", ".join((*self.dns_names, *self.ip_addresses)) or "no subject alternative name"

    def matches_host(self, host: str) -> bool:
        """Return whether the certificate is valid for a host name or an IP address."""
        address = _normalize_ip_address(host)
        if address:
            return address in map(_normalize_ip_address, self.ip_addresses)
        return any(_matches_dns_name(pattern, host) for pattern in self.dns_names)

    def identifies_server(self, server: str, hosts: Iterable[str]) -> bool:
        """Return whether the certificate belongs to `server`, whose peer address is on `hosts`.

        Peer certificates from the pool's own CA always contain the server's name, so their hosts
        are ignored. Otherwise an HTTPS certificate, or that of a removed server on the same host,
        would be accepted too.
        """
        if server in self.dns_names or parse_machine_name(server) in self.dns_names:
            return True
        return not self.from_pool_ca and any(map(self.matches_host, hosts))


def read_certificate_names(certificate: x509.Certificate) -> CertificateNames:
    """Return the names for which a certificate is valid."""
    with suppress(x509.ExtensionNotFound, x509.DuplicateExtension, ValueError):
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        return CertificateNames(
            tuple(names.get_values_for_type(x509.DNSName)),
            tuple(map(str, names.get_values_for_type(x509.IPAddress))),
            is_from_pool_ca(certificate),
        )
    return CertificateNames()


def is_from_pool_ca(certificate: x509.Certificate) -> bool:
    """Return whether the issuer of a certificate is a CA that licraft created."""
    names = certificate.issuer.get_attributes_for_oid(NameOID.COMMON_NAME)
    return any(str(name.value).startswith(POOL_CA_PREFIX) for name in names)


def _normalize_ip_address(text: str) -> str:
    """Return the canonical form of an IP address without its zone, or "" for other text."""
    try:
        return str(ipaddress.ip_address(text.strip().partition("%")[0]))
    except ValueError:
        return ""


def _matches_dns_name(pattern: str, host: str) -> bool:
    """Match a host name. A wildcard is the whole first label, and stands for exactly one label."""
    if not pattern.isascii():  # Lowercasing maps some other characters to ASCII letters.
        return False
    wanted, found = (name.lower().removesuffix(".").split(".") for name in (pattern, host))
    if wanted[0] == "*":
        return len(wanted) > 2 and wanted[1:] == found[1:]
    return wanted == found
