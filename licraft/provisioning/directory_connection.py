"""The connection to a pool, as its pool directory describes it."""

from __future__ import annotations

from pathlib import Path

from licraft.offline.connection_file import PoolConnection
from licraft.provisioning.certificate_renewal import CA_FILE, COMBINED_CA_FILE
from licraft.provisioning.pool_directory import read_servers
from licraft.util.text_input import read_pem


def read_directory_connection(directory: Path, *, admin: bool) -> PoolConnection:
    """Return the connection for administrators or for applications.

    Raises SettingsError or TextError.
    """
    servers = read_servers(directory)
    settings = servers[0].settings
    witnesses = {each.name for each in servers if each.settings.witness}
    urls = [each.api for each in settings.servers if each.name not in witnesses]
    tokens = servers[0].read_tokens("admin" if admin else "client")
    files = (directory / COMBINED_CA_FILE, directory / CA_FILE)
    ca = next((read_pem(path) for path in files if path.exists()), "")
    return PoolConnection(settings.pool, tuple(urls), "".join(tokens[:1]), ca, admin)
