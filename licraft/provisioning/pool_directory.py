"""Access to the pool directory, where an administrator keeps the files of all servers."""

import os
import re
import secrets
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from licraft.config.addresses import parse_address
from licraft.config.loading import load_settings
from licraft.config.settings import ConfigSection, Settings
from licraft.errors import SettingsError, TextError
from licraft.provisioning.pool_files import PRIVATE_MODE, TOKEN_BYTES, replace_file
from licraft.util.text_input import parse_access_tokens, read_text

INSTALL_DIR = Path("/etc/licraft")
"""The directory where a server's files are installed on its own machine."""
SSH_LOGIN_FILE = "ssh.txt"
"""The file in the pool directory that stores the SSH login for the servers' machines."""
SETUP_RECORD_FILE = "setup.json"
"""The file that marks a pool directory as created by `licraft setup`."""
POOL_SECRET_FILE = "pool.secret"
REMOVED_DIR = "removed"
ROLES = ("client", "admin")


@dataclass(frozen=True, slots=True)
class ConfiguredServer:
    """A server as described by its configuration file, `config`, in the pool directory."""

    config: Path
    settings: Settings

    @property
    def name(self) -> str:
        """The server's name."""
        return self.settings.server

    @property
    def host(self) -> str:
        """The IP address or host name at which peers connect to this server."""
        return parse_address(self.settings.own_server_entry.peer).host

    @property
    def unit_path(self) -> Path:
        """The path of the server's systemd unit in the pool directory. The file may not exist."""
        return self.config.with_suffix(".service")

    def locate_in_pool_directory(self, path: Path | None) -> Path | None:
        """Return where the pool directory holds a file that this server's configuration names.

        Return None if the file is outside the pool directory.
        """
        directory = self.config.parent
        for base in (directory.absolute(), INSTALL_DIR):
            if path is not None and path.is_relative_to(base):
                inside = path.relative_to(base)
                return None if ".." in inside.parts else directory / inside
        return None

    def locate_file(self, path: Path) -> Path:
        """Return the pool directory's copy of a configured file if it has one, or else `path`."""
        for spelling in (path, Path(os.path.abspath(path))):
            if place := self.locate_in_pool_directory(spelling):
                return place if os.path.exists(place) else path
        return path

    def referenced_files(self) -> dict[str, Path]:
        """Return the files in the pool directory that the server reads, by configuration key."""
        named = list_configured_files(self.settings)
        named.pop("license_file", None)  # It is installed through the API.
        return {
            key: place
            for key, path in named.items()
            if (place := self.locate_in_pool_directory(path))
        }

    def read_tokens(self, role: str) -> list[str]:
        """Read the access tokens of a role from the pool directory, newest first.

        Raises TextError.
        """
        path = self.referenced_files().get(f"tokens.{role}")
        return parse_access_tokens(read_text(path), str(path)) if path and path.exists() else []


def list_configured_files(settings: Settings) -> dict[str, Path]:
    """Return every file that the settings refer to, by dotted key, such as `vendor_keys.0`."""
    return {key: path for key, path in _walk_path_settings("", settings) if key != "data_dir"}


def _walk_path_settings(key: str, value: object) -> Iterator[tuple[str, Path]]:
    if isinstance(value, Path):
        yield key, value
    elif isinstance(value, ConfigSection):
        for name, field in type(value).model_fields.items():
            yield from _walk_path_settings(
                f"{key}.{field.alias or name}".lstrip("."), getattr(value, name)
            )
    elif isinstance(value, list | dict):
        for index, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _walk_path_settings(f"{key}.{index}", item)


def list_configuration_files(directory: Path) -> list[Path]:
    """Return the YAML files in a directory, except policies, licenses and the like."""

    def may_configure_server(path: Path) -> bool:
        with suppress(TextError):
            return bool(re.search(r"""^["']?(servers|data_dir)["']? *:""", read_text(path), re.M))
        return True

    return list(filter(may_configure_server, sorted(directory.glob("*.yaml"))))


def read_servers(directory: Path) -> list[ConfiguredServer]:
    """Load the servers of a pool directory in order of leader priority. Raises SettingsError."""
    found: dict[str, ConfiguredServer] = {}
    for path in list_configuration_files(directory):
        server = ConfiguredServer(path, load_settings(path, {}))
        for other in found.values():
            if other.name == server.name or other.settings.pool != server.settings.pool:
                problem = f"is for the same server as {other.config.name}, or for another pool"
                raise SettingsError(str(path), [f"{problem}: move one of them away"])
        found[server.name] = server
    if not found:
        raise SettingsError(
            str(directory),
            ["has no server configuration files: use --dir to specify the pool directory"],
        )
    return sorted(
        found.values(), key=lambda s: s.settings.servers.index(s.settings.own_server_entry)
    )


def add_token(servers: Sequence[ConfiguredServer], role: str) -> list[Path]:
    """Prepend a new access token to each token file of `role`; return the files' paths."""
    new = secrets.token_urlsafe(TOKEN_BYTES)
    files = dict(_read_token_files(servers, role))
    for path, before in files.items():
        replace_file(path, "\n".join([new, *before, ""]), PRIVATE_MODE)
    return list(files)


def revoke_old_tokens(servers: Sequence[ConfiguredServer], role: str) -> None:
    """Remove all but the newest access token from each token file of `role`."""
    for path, before in dict(_read_token_files(servers, role)).items():
        replace_file(path, "\n".join([*before[:1], ""]), PRIVATE_MODE)


def _read_token_files(
    servers: Sequence[ConfiguredServer], role: str
) -> Iterator[tuple[Path, list[str]]]:
    for server in servers:
        path = server.referenced_files().get(f"tokens.{role}")
        if path is None:
            problem = f"`tokens.{role}` does not refer to a file in this directory"
            raise SettingsError(str(server.config), [problem])
        yield path, server.read_tokens(role)


def archive_removed_server_files(directory: Path, name: str) -> list[str]:
    """Move the files that only a removed server used into `removed/`, and return their names."""
    servers = read_servers(directory)
    own = {
        p
        for s in servers
        if s.name == name
        for p in (s.config, s.unit_path, *s.referenced_files().values())
    }
    own -= {path for s in servers if s.name != name for path in s.referenced_files().values()}
    moved = sorted(path for path in own if path.exists() and path.name.startswith(name))
    try:
        for path in moved:
            (directory / REMOVED_DIR).mkdir(exist_ok=True)
            path.replace(directory / REMOVED_DIR / path.name)
    except OSError as error:
        raise SettingsError(str(directory), [f"cannot be written: {error.strerror}"]) from error
    return [path.name for path in moved]
