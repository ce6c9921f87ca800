"""The folder of a pool as an administrator keeps it: its servers, and the files of each."""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from licraft.configuration.addresses import parse_address
from licraft.configuration.loading import load_settings
from licraft.configuration.pool_files import PRIVATE, TOKEN_BYTES, replace_file
from licraft.configuration.settings import Section, Settings
from licraft.errors import SettingsError, TextError
from licraft.texts import read_text, tokens

INSTALLED = Path("/etc/licraft")
"""The place of a server's files on its machine."""
LOGIN = "ssh.txt"
"""The file of the folder that keeps the login for the servers' machines."""
REMOVED = "removed"
ROLES = ("client", "admin")


@dataclass(frozen=True, slots=True)
class FolderServer:
    """A server whose configuration, the file `config`, is in a pool's folder."""

    config: Path
    settings: Settings

    @property
    def name(self) -> str:
        """The server's name."""
        return self.settings.server

    @property
    def host(self) -> str:
        """The address or name by which the other servers reach its machine."""
        return parse_address(self.settings.own.peer).host

    @property
    def unit(self) -> Path:
        """Its systemd unit, which the folder need not have."""
        return self.config.with_suffix(".service")

    def place(self, path: Path | None) -> Path | None:
        """The place in the folder of a file that the configuration names; None if it has none."""
        folder = self.config.parent
        for base in (folder.absolute(), INSTALLED):
            if path is not None and path.is_relative_to(base):
                inside = path.relative_to(base)
                return None if ".." in inside.parts else folder / inside
        return None

    def files(self) -> dict[str, Path]:
        """The places in the folder of the files that the server reads, by their keys."""
        named = named_files(self.settings)
        named.pop("license_file", None)  # It is installed through the API.
        return {key: place for key, path in named.items() if (place := self.place(path))}

    def tokens(self, role: str) -> list[str]:
        """The access tokens of a role in the folder, the newest first; raises TextError."""
        path = self.files().get(f"tokens.{role}")
        return tokens(read_text(path), str(path)) if path and path.exists() else []


def named_files(settings: Settings) -> dict[str, Path]:
    """Every file that a configuration names, by its dotted key, such as `vendor_keys.0`."""
    return {key: path for key, path in _paths("", settings) if key != "data_dir"}


def _paths(key: str, value: object) -> Iterator[tuple[str, Path]]:
    if isinstance(value, Path):
        yield key, value
    elif isinstance(value, Section):
        for name, field in type(value).model_fields.items():
            yield from _paths(f"{key}.{field.alias or name}".lstrip("."), getattr(value, name))
    elif isinstance(value, list | dict):
        for index, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _paths(f"{key}.{index}", item)


def read_servers(folder: Path) -> list[FolderServer]:
    """The servers of a folder, the first in leader priority first; raises SettingsError."""
    found: dict[str, FolderServer] = {}
    for path in sorted(folder.glob("*.yaml")):
        # A policy or a license may lie beside the configurations.
        with suppress(TextError):
            if not re.search(r"""^["']?(servers|data_dir)["']? *:""", read_text(path), re.M):
                continue
        server = FolderServer(path, load_settings(path, {}))
        for other in found.values():
            if other.name == server.name or other.settings.pool != server.settings.pool:
                problem = f"is for the same server as {other.config.name}, or for another pool"
                raise SettingsError(str(path), [f"{problem}: move one of them away"])
        found[server.name] = server
    if not found:
        raise SettingsError(str(folder), ["has no configuration: --dir names the pool's folder"])
    return sorted(found.values(), key=lambda s: s.settings.servers.index(s.settings.own))


def add_token(servers: Sequence[FolderServer], role: str) -> list[Path]:
    """Put a new access token before those of a role; returns their files."""
    new = secrets.token_urlsafe(TOKEN_BYTES)
    files = dict(_token_files(servers, role))
    for path, before in files.items():
        replace_file(path, "\n".join([new, *before, ""]), PRIVATE)
    return list(files)


def forget_tokens(servers: Sequence[FolderServer], role: str) -> None:
    """Keep only the newest access token of a role."""
    for path, before in dict(_token_files(servers, role)).items():
        replace_file(path, "\n".join([*before[:1], ""]), PRIVATE)


def _token_files(servers: Sequence[FolderServer], role: str) -> Iterator[tuple[Path, list[str]]]:
    for server in servers:
        path = server.files().get(f"tokens.{role}")
        if path is None:
            problem = f"`tokens.{role}` names no file in this folder"
            raise SettingsError(str(server.config), [problem])
        yield path, server.tokens(role)


def put_aside(folder: Path, name: str) -> list[str]:
    """Move the own files of a removed server into the folder `removed`; returns their names."""
    servers = read_servers(folder)
    own = {p for s in servers if s.name == name for p in (s.config, s.unit, *s.files().values())}
    own -= {path for s in servers if s.name != name for path in s.files().values()}
    moved = sorted(path for path in own if path.exists() and path.name.startswith(name))
    try:
        for path in moved:
            (folder / REMOVED).mkdir(exist_ok=True)
            path.replace(folder / REMOVED / path.name)
    except OSError as fault:
        raise SettingsError(str(folder), [f"cannot be written: {fault.strerror}"]) from fault
    return [path.name for path in moved]
