"""Detection of certificates that licraft has not issued, and therefore must not replace."""

from contextlib import suppress
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from licraft.errors import SettingsError, TextError
from licraft.provisioning.pool_directory import ConfiguredServer, read_servers
from licraft.provisioning.pool_files import load_pool_ca
from licraft.system.certificate_names import is_from_pool_ca
from licraft.util.text_input import read_pem


def has_external_certificate(server: ConfiguredServer, setting: str) -> bool:
    """Return whether another CA issued a server's certificate in `peer_tls` or `api.tls`.

    A certificate outside the pool directory counts as external, and a missing one does not.
    """
    tls = server.settings.peer_tls if setting == "peer_tls" else server.settings.api.tls
    path = server.referenced_files().get(f"{setting}.cert")
    if path is None:
        return tls is not None
    found = read_certificates(path)
    if not found or is_from_pool_ca(found[0]):
        return False
    # An administrator may have put a CA of their own, with its key, in the pool directory.
    with (
        suppress(SettingsError, TypeError, InvalidSignature),
        load_pool_ca(server.config.parent) as authority,
    ):
        found[0].verify_directly_issued_by(x509.load_pem_x509_certificate(authority.cert.encode()))
        return False
    return True


def list_external_settings(directory: Path) -> list[str]:
    """Return those of `peer_tls` and `api.tls` in which the pool uses external certificates."""
    with suppress(SettingsError):
        servers = read_servers(directory)
        return [
            setting
            for setting in ("peer_tls", "api.tls")
            if any(has_external_certificate(server, setting) for server in servers)
        ]
    return []


def read_certificates(path: Path) -> list[x509.Certificate]:
    """Return the certificates in a PEM file, or an empty list if the file is missing or corrupt."""
    with suppress(TextError, ValueError):
        return x509.load_pem_x509_certificates(read_pem(path).encode())
    return []
