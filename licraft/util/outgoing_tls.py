"""The TLS context of every connection that licraft opens.

`ssl.create_default_context` verifies differently on each Python: from 3.13, it rejects many company
CAs, and before that, it does not accept an issuing CA without its root.
"""

from __future__ import annotations

import os
import ssl
import sys
from contextlib import suppress

_PARTIAL_CHAIN = 0x80000
"""`ssl.VERIFY_X509_PARTIAL_CHAIN`, which has no name in Python 3.9."""
_SYSTEM_CA_FILES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch
    "/etc/pki/tls/certs/ca-bundle.crt",  # RHEL
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Fedora
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",  # Alpine, macOS, BSD
)
_SYSTEM_CA_DIRECTORY = "/etc/ssl/certs"


def create_outgoing_context(ca_pem: str | None = None, *, system_cas: bool) -> ssl.SSLContext:
    """Return a context that verifies servers against the CAs in `ca_pem`, the system's, or both.

    A trusted CA need not be a root. Raises ValueError or SSLError if `ca_pem` has no certificate.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = max(context.minimum_version, ssl.TLSVersion.TLSv1_2)
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | _PARTIAL_CHAIN
    if system_cas:
        _load_system_cas(context)
    if ca_pem is not None:
        context.load_verify_locations(cadata=ca_pem)
    return context


def is_system_ca_file(path: str) -> bool:
    """Return whether a file is the operating system's bundle of CAs."""
    return os.path.realpath(path) in map(os.path.realpath, _SYSTEM_CA_FILES)


def _load_system_cas(context: ssl.SSLContext) -> None:
    """Trust the system's CAs, even if Python brings an OpenSSL that was built for other paths.

    SSL_CERT_FILE replaces the system's file and keychain, and SSL_CERT_DIR its directory.
    """
    context.load_default_certs()
    if os.name != "posix":  # On Windows, any user could create these paths.
        return
    if "SSL_CERT_DIR" not in os.environ:
        context.load_verify_locations(capath=_SYSTEM_CA_DIRECTORY)
    if "SSL_CERT_FILE" not in os.environ:
        if sys.platform == "darwin":
            from licraft.util.portable.keychain import read_keychain_cas

            for pem in read_keychain_cas():
                with suppress(ssl.SSLError):
                    context.load_verify_locations(cadata=pem)
        loaded = ssl.get_default_verify_paths().cafile
        for path in filter(os.path.isfile, _SYSTEM_CA_FILES):
            with suppress(OSError):
                if not (loaded and os.path.samefile(path, loaded)):
                    context.load_verify_locations(path)
                return
