"""The connection to a pool, as its pool directory describes it."""

import re
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509

from licraft.config.addresses import is_loopback
from licraft.errors import TextError
from licraft.offline.connection_file import PoolConnection, add_aliases
from licraft.provisioning.certificate_renewal import CA_FILE, COMBINED_CA_FILE, CertificateRenewer
from licraft.provisioning.pool_directory import ConfiguredServer, read_servers
from licraft.system.certificate_names import read_certificate_names
from licraft.util.text_input import parse_access_tokens, read_pem, read_text
from licraft.util.value_parsing import parse_pool_url


def read_directory_connection(
    directory: Path, *, admin: bool, with_aliases: bool = True
) -> PoolConnection:
    """Return the connection for administrators or for applications.

    The aliases are in the certificates, which are slow to read. Raises SettingsError or TextError.
    """
    servers = read_servers(directory)
    settings = servers[0].settings
    urls = [
        url
        for each in servers
        if not each.settings.witness
        for url in (not admin and each.settings.client_urls) or [each.settings.own_server_entry.api]
    ]
    aliases = [url for each in servers for url in read_aliases(each)] if with_aliases else []
    if settings.effective_public_url:
        urls, aliases = [settings.effective_public_url], []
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
    connection = PoolConnection(settings.pool, tuple(dict.fromkeys(urls)), token, ca, admin)
    return add_aliases(connection, aliases)


def list_aliases(url: str, https_pem: str, *, loopback: bool = False) -> list[str]:
    """Return a server's URL with each name in its certificate: the loopback names, or the others.

    A company's certificate yields none, because it may also cover the servers of other pools.
    """
    try:
        names = read_certificate_names(x509.load_pem_x509_certificate(https_pem.encode()))
    except ValueError:
        return []
    if not (names.from_pool_ca and url.startswith("https:")):
        return []
    address = parse_pool_url(url)
    hosts = (*names.dns_names, *names.ip_addresses)
    return [str(address._replace(host=host)) for host in hosts if is_loopback(host) == loopback]


def read_aliases(server: ConfiguredServer, *, loopback: bool = False) -> list[str]:
    """Return the URLs for which a server's HTTPS certificate is valid, as `list_aliases` does."""
    with suppress(KeyError, TextError):
        pem = read_pem(server.referenced_files()["api.tls.cert"])
        return list_aliases(server.settings.own_server_entry.api, pem, loopback=loopback)
    return []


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
