"""The connection to a pool, as its pool directory describes it."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from pathlib import Path

from licraft.offline.connection_file import PoolConnection
from licraft.provisioning.certificate_renewal import CA_FILE, COMBINED_CA_FILE, CertificateRenewer
from licraft.provisioning.pool_directory import ConfiguredServer, read_servers
from licraft.util.text_input import parse_access_tokens, read_pem, read_text


def read_directory_connection(directory: Path, *, admin: bool) -> PoolConnection:
    """Return the connection for administrators or for applications.

    Raises SettingsError or TextError.
    """
    servers = read_servers(directory)
    settings = servers[0].settings
    urls = [each.settings.own_server_entry.api for each in servers if not each.settings.witness]
    if settings.effective_public_url:
        urls = [settings.effective_public_url]
    elif not urls:
        urls = [each.api for each in settings.servers]
    token = ""
    if settings.tokens is not None:
        path = settings.tokens.admin if admin else settings.tokens.client
        if path is not None:
            path = servers[0].locate_file(path)
            token = "".join(parse_access_tokens(read_text(path), str(path))[:1])
    uses_tls = any(url.startswith("https:") for url in urls)
    ca = _read_cas(directory, servers) if uses_tls else ""
    return PoolConnection(settings.pool, tuple(dict.fromkeys(urls)), token, ca, admin)


def _read_cas(directory: Path, servers: list[ConfiguredServer]) -> str:
    """Return the pool's CA, and a replaced one only while HTTPS needs it: it may have leaked."""
    files = [directory / CA_FILE]
    if (directory / COMBINED_CA_FILE).exists():
        renewer = CertificateRenewer(directory, servers, datetime.now(UTC))
        if renewer.find_old_ca_https_expiry() is not None:
            files.append(directory / COMBINED_CA_FILE)
    return extract_certificates(*(read_pem(path) for path in files if path.exists()))


def extract_certificates(*pems: str) -> str:
    """Return each certificate in these PEM texts once, and never a private key."""
    found = re.findall("-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----", "".join(pems))
    return "".join(f"{each}\n" for each in dict.fromkeys(found))
