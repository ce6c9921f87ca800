"""The two files that setup leaves for the administrator, and this machine's own connection."""

from __future__ import annotations

import os
import pwd
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from msgspec import structs

from licraft.cli.common.connection.installed import install_connection, remember_pool_directory
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.license import request
from licraft.cli.setup.layout import Layout, read_own_server, read_record
from licraft.cli.setup.programs import acting_as, capture_command
from licraft.offline.connection_file import (
    SUFFIX,
    add_aliases,
    format_connection,
)
from licraft.provisioning.directory_connection import read_aliases, read_directory_connection
from licraft.util.atomic_files import write_atomically

REQUEST_SUFFIX = "-request.txt"


def find_sudo_user() -> pwd.struct_passwd | None:
    """Return the user who has run this command with sudo."""
    with suppress(KeyError):
        return None if os.geteuid() else pwd.getpwnam(os.environ["SUDO_USER"])
    return None


def write_handover_files(layout: Layout, output: Path | None) -> Path:
    """Connect this machine, write the request and the connection file, and return where."""
    connection = read_directory_connection(layout.pool, admin=False)
    remember_pool_directory(layout.pool)
    server = read_own_server(layout.pool)
    local = add_aliases(connection, read_aliases(server, loopback=True))
    if server.settings.client_urls:  # A machine often cannot reach its own public address.
        servers = read_directory_connection(layout.pool, admin=True).servers
        local = add_aliases(structs.replace(local, servers=servers), connection.servers)
    install_connection(local, all_users=layout.is_system)
    record = read_record(layout.pool)
    record.connection_servers = list(connection.servers)
    record.save(layout.pool)
    files = {connection.pool + SUFFIX: format_connection(connection)}
    with suppress(CommandError):  # A site requests no license.
        files[connection.pool + REQUEST_SUFFIX] = capture_command(request, "--dir", layout.pool)
    user = find_sudo_user()
    home = Path(user.pw_dir) if user else Path.home()
    for directory in [output] if output else [Path(), home]:
        with suppress(OSError), acting_as(user):
            return _write_files(directory, files)
    directory = _write_files(output or Path(), files)
    if user:
        for name in files:
            os.chown(directory / name, user.pw_uid, user.pw_gid, follow_symlinks=False)
    return directory


def _write_files(directory: Path, files: Mapping[str, str]) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        write_atomically(directory.absolute() / name, text.encode(), 0o644)
    return directory.absolute()
