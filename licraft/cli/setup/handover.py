"""The two files that setup leaves for the administrator, and this machine's own connection."""

import os
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from msgspec import structs

from licraft.cli.common.connection.installed import (
    install_connection,
    list_installed_paths,
    read_source,
    remember_pool_directory,
)
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.deploy import own_files
from licraft.cli.license import request
from licraft.cli.setup.layout import Layout, read_own_server, read_record
from licraft.cli.setup.programs import capture_command
from licraft.errors import LicraftError
from licraft.offline.connection_file import (
    SUFFIX,
    PoolConnection,
    add_aliases,
    format_connection,
    is_same_pool,
)
from licraft.provisioning.directory_connection import read_aliases, read_directory_connection
from licraft.util.portable.accounts import (
    Account,
    acting_as,
    change_owner,
    find_account,
    is_administrator,
)
from licraft.util.portable.files import copy_permissions

REQUEST_SUFFIX = "-request.txt"


def find_sudo_user() -> Account | None:
    """Return the user who has run this command with sudo."""
    return find_account(os.environ.get("SUDO_USER", "")) if is_administrator() else None


def write_handover_files(layout: Layout, output: Path | None) -> Path:
    """Connect this machine, write the request and the connection file, and return where."""
    connection = read_directory_connection(layout.pool, admin=False)
    remember_pool_directory(layout.pool)
    server = read_own_server(layout.pool)
    local = add_aliases(connection, read_aliases(server, loopback=True))
    if server.settings.client_urls:  # A machine often cannot reach its own public address.
        servers = read_directory_connection(layout.pool, admin=True).servers
        local = add_aliases(structs.replace(local, servers=servers), connection.servers)
    for path in list_installed_paths(local, all_users=layout.is_system):
        if path.suffix == SUFFIX and not is_own_connection_file(path, local):
            own_files.set_aside(path)  # It has this server's address or name.
    with _keep_permissions(list_installed_paths(local, all_users=layout.is_system)):
        install_connection(local, all_users=layout.is_system)
    record = read_record(layout.pool)
    record.connection_servers = list(connection.servers)
    record.save(layout.pool)
    files = {connection.pool + SUFFIX: format_connection(connection)}
    with suppress(CommandError):  # A site requests no license.
        files[connection.pool + REQUEST_SUFFIX] = capture_command(request, "--dir", layout.pool)
    user = find_sudo_user()
    home = user.home if user else Path.home()
    usual = [Path(), home]
    if sys.platform == "win32" and Path.cwd().is_relative_to(os.environ["SYSTEMROOT"]):
        usual = [home]  # An administrator's terminal starts in System32.
    for directory in [output] if output else usual:
        with suppress(OSError), acting_as(user):
            return _write_files(directory, files, connection)
    directory = _write_files(output or Path(), files, connection)
    if user:
        for name in files:
            change_owner(directory / name, user.uid, user.gid, follow_symlinks=False)
    return directory


def _write_files(directory: Path, files: Mapping[str, str], connection: PoolConnection) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        path = directory.absolute() / name
        is_own = _is_earlier_version(path, text, connection)
        with _keep_permissions([path] if is_own else []):
            own_files.write_file(path, text.encode(), 0o644, is_own=is_own)
    return directory.absolute()


@contextmanager
def _keep_permissions(paths: Iterable[Path]) -> Iterator[None]:
    """The administrator may have restricted who can read the client token in these files."""
    before = {path: path.stat() for path in paths if path.is_file()}
    yield
    for path, model in before.items():
        if sys.platform != "win32":
            with suppress(OSError):
                descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
                with open(descriptor, "rb"):
                    copy_permissions(model, descriptor)


def _is_earlier_version(path: Path, text: str, connection: PoolConnection) -> bool:
    """Return whether a file is this pool's connection file or request, and not a namesake's."""
    if path.suffix == SUFFIX:
        return is_own_connection_file(path, connection)
    key = re.search(r"--pool-key=\S+", text)
    return key is not None and key[0].encode() in (own_files.read_file(path) or b"")


def is_own_connection_file(path: Path, connection: PoolConnection) -> bool:
    """Return whether a file has this pool's token or CA. An address can be an earlier pool's."""
    with suppress(LicraftError):
        if path.is_file():
            return is_same_pool(structs.replace(read_source(path), servers=()), connection)
    return False
