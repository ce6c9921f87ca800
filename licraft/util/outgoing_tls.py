"""The TLS context of every connection that licraft opens.

`ssl.create_default_context` verifies differently on each Python: from 3.13, it rejects many company
CAs, and before that, it does not accept an issuing CA without its root.

The packages `truststore` and `pip-system-certs` replace `ssl.SSLContext` with a class that always
trusts the system's CAs, and cannot list them. It is used only where the system's CAs are wanted,
and not for a listener: on Windows, it would reject every client that has no certificate.
"""

from __future__ import annotations

import os
import ssl
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

_SERVER_AUTH = ssl.Purpose.SERVER_AUTH.oid
_SYSTEM_CA_FILES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch
    "/etc/pki/tls/certs/ca-bundle.crt",  # RHEL
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Fedora
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",  # Alpine, macOS, BSD
)
_SYSTEM_CA_DIRECTORY = "/etc/ssl/certs"

if TYPE_CHECKING:
    StandardContext = ssl.SSLContext
else:
    # The standard library's class, even if another package has replaced it with a subclass.
    StandardContext = next(
        (base for base in ssl.SSLContext.__mro__ if base.__module__ == "ssl"), ssl.SSLContext
    )


class _UnpatchedContext(StandardContext):
    """A standard context that works while `ssl.SSLContext` is replaced.

    The standard setters look up that name and then recurse forever, so this class bypasses them.
    """

    def __setattr__(self, name: str, value: object) -> None:
        if setting := getattr(StandardContext.__base__, name, None):
            setting.__set__(self, value)
        else:
            super().__setattr__(name, value)


def create_private_context(protocol: ssl._SSLMethod) -> ssl.SSLContext:
    """Return a context that trusts only the CAs that are loaded into it."""
    return (StandardContext if ssl.SSLContext is StandardContext else _UnpatchedContext)(protocol)


def create_outgoing_context(ca_pem: str | None = None, *, system_cas: bool) -> ssl.SSLContext:
    """Return a context that verifies servers against the CAs in `ca_pem`, the system's, or both.

    A trusted CA need not be a root. Raises ValueError or SSLError if `ca_pem` has no certificate.
    """
    protocol = ssl.PROTOCOL_TLS_CLIENT
    context = ssl.SSLContext(protocol) if system_cas else create_private_context(protocol)
    context.minimum_version = max(context.minimum_version, ssl.TLSVersion.TLSv1_2)
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
    if system_cas:
        _load_system_cas(context)
    if ca_pem is not None:
        context.load_verify_locations(cadata=ca_pem)
    if system_cas and sys.platform == "win32":
        from licraft.util.portable.windows_certificates import select_verified

        # Windows collects intermediate CAs without trusting them, but a context trusts all that it
        # loads. They are needed for servers that send only their own certificate.
        _load_each(context, select_verified(_read_windows_store("CA"), list_ca_certs(context)))
    return context


def list_ca_certs(context: ssl.SSLContext) -> list[bytes]:
    """Return a context's CA certificates in DER format, or none if it cannot list them."""
    return _get_ca_certs(context, binary_form=True)


def list_ca_expiries_s(context: ssl.SSLContext, subject: object = None) -> list[int]:
    """Return when a context's CAs expire, or nothing if it cannot list them.

    `subject` selects the CAs with that name.
    """
    return [
        ssl.cert_time_to_seconds(ca["notAfter"])
        for ca in _get_ca_certs(context, binary_form=False)
        if subject in (None, ca["subject"])
    ]


def _get_ca_certs(context: ssl.SSLContext, binary_form: bool) -> list[Any]:
    try:
        return list(context.get_ca_certs(binary_form=binary_form))
    except Exception:  # noqa: BLE001  # The class may be any package's.
        return []


def _load_system_cas(context: ssl.SSLContext) -> None:
    """Trust the system's CAs, even if Python brings an OpenSSL that was built for other paths.

    SSL_CERT_FILE replaces the system's file and keychain, and SSL_CERT_DIR its directory.
    """
    context.set_default_verify_paths()
    if sys.platform == "win32":  # There, any user could create the paths below.
        _load_each(context, _read_windows_store("ROOT"))
        return
    if "SSL_CERT_DIR" not in os.environ:
        context.load_verify_locations(capath=_SYSTEM_CA_DIRECTORY)
    if "SSL_CERT_FILE" not in os.environ:
        if sys.platform == "darwin":
            from licraft.util.portable.keychain import read_keychain_cas

            _load_each(context, read_keychain_cas())
        loaded = ssl.get_default_verify_paths().cafile
        for path in filter(os.path.isfile, _SYSTEM_CA_FILES):
            with suppress(OSError):
                if not (loaded and os.path.samefile(path, loaded)):
                    context.load_verify_locations(path)
                return


def _load_each(context: ssl.SSLContext, certificates: Iterable[str | bytes]) -> None:
    for certificate in certificates:
        with suppress(ssl.SSLError):
            context.load_verify_locations(cadata=certificate)


def _read_windows_store(name: str) -> list[bytes]:
    """Return the certificates in one of Windows' stores that are enabled for TLS servers."""
    if sys.platform == "win32":
        with suppress(OSError):
            return [
                der
                for der, encoding, uses in ssl.enum_certificates(name)
                if encoding == "x509_asn" and (uses is True or _SERVER_AUTH in (uses or ()))
            ]
    return []
