"""Installs connection files in the private configuration directory that every test has."""

from pathlib import Path

from licraft.offline.connection_file import PoolConnection, format_connection
from licraft.offline.license_files import license_directories


def make_config_directory(directory: Path) -> Path:
    """Create an XDG_CONFIG_HOME that has the user's settings for all tools but licraft."""
    directory.mkdir(parents=True, exist_ok=True)
    for entry in Path(license_directories()[0]).parents[1].glob("*"):
        if entry.name != "licraft" and not (directory / entry.name).is_symlink():
            (directory / entry.name).symlink_to(entry)
    return directory


def install(connection: PoolConnection) -> Path:
    """Write a connection to the user's license directory, and return the file."""
    path = Path(license_directories()[0], f"{connection.pool}.licraft")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(format_connection(connection))
    return path
