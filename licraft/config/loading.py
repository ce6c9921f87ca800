"""Loading of a license server's settings from its YAML file and from environment variables.

Files that the configuration refers to are not opened here, because the license file and the
vendor's public key may not exist yet.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from licraft.config.settings import Settings
from licraft.config.validation import validate_settings
from licraft.errors import SettingsError, TextError
from licraft.util.file_kinds import FileKind, explain_wrong_file
from licraft.util.strict_yaml import YamlError, read_yaml
from licraft.util.text_input import read_text

MAX_CONFIG_BYTES = 256 * 1024

_POOL_WIDE_KEYS = (
    *("lease", "ttl", "drift", "borrowing.threshold", "leader_handback", "expiry_grace"),
    *("log.format", "log.level", "usage_keep", "usage_names", "public_url", "license_updates"),
    "audit_keep",
)
_PER_SERVER_KEYS = (
    *("pool", "server", "data_dir", "api.listen", "api.tls.cert", "api.tls.key", "peer_listen"),
    *("peer_tls.ca", "peer_tls.cert", "peer_tls.key", "license_file"),
    *("pool_secret", "tokens", "tokens.admin", "tokens.client"),
    *("join", "generation", "witness"),
)
_YAML_VALUED_KEYS = (
    *("drift", "borrowing.threshold", "leader_handback", "usage_names", "license_updates"),
    *("join", "generation", "witness"),
)
"""Numeric and boolean keys, whose environment variables are parsed as YAML."""


def _name_variable(key: str) -> str:
    """Return the environment variable that overrides a configuration key.

    For example, LICRAFT_API_LISTEN overrides `api.listen`. The exception is `server`, because
    `licraft exec` sets LICRAFT_SERVER, and it is easily confused with LICRAFT_SERVERS.
    """
    return "LICRAFT_SERVER_NAME" if key == "server" else f"LICRAFT_{key.replace('.', '_').upper()}"


PER_SERVER_VARIABLES = frozenset(map(_name_variable, _PER_SERVER_KEYS))
"""Environment variables that fit only one server. Unset them when launching several servers."""

VARIABLE_BY_KEY = {key: _name_variable(key) for key in (*_PER_SERVER_KEYS, *_POOL_WIDE_KEYS)}


def list_env_overrides(environ: Mapping[str, str]) -> list[str]:
    """Return the names of the variables in `environ` that override a configuration key."""
    return [name for name in VARIABLE_BY_KEY.values() if environ.get(name)]


def load_settings(path: Path, environ: Mapping[str, str]) -> Settings:
    """Load a configuration file. Variables in `environ` take precedence over keys in the file.

    Raises SettingsError with one line per validation error.
    """
    try:
        text = read_text(path, MAX_CONFIG_BYTES)
    except TextError as error:
        hint = "; `licraft init` writes a new pool" if error.missing else ""
        reason = explain_wrong_file(path, FileKind.CONFIGURATION) or f"{error.detail}{hint}"
        raise SettingsError(str(path), [reason]) from error.__cause__
    try:
        return parse_settings(
            text, source=str(path), directory=path.parent.absolute(), environ=environ
        )
    except SettingsError:
        if reason := explain_wrong_file(text, FileKind.CONFIGURATION):
            raise SettingsError(str(path), [reason]) from None
        raise


def parse_settings(
    text: str, *, source: str, directory: Path, environ: Mapping[str, str]
) -> Settings:
    """Parse and validate the text of a configuration file.

    `source` is the file name shown in error messages. Relative paths are resolved against
    `directory`.
    """
    try:
        document = read_yaml(text)
    except YamlError as error:
        raise SettingsError(source, [f"not readable YAML: {error}"]) from None
    if not isinstance(document, dict):
        raise SettingsError(source, ["found no keys; expected keys such as `pool:`"])
    origin = _apply_env_overrides(document, environ)
    settings, problems = validate_settings(document, directory, origin)
    if problems:
        raise SettingsError(source, problems)
    return settings


def _apply_env_overrides(
    document: dict[Any, Any], environ: Mapping[str, str]
) -> dict[tuple[str, ...], str]:
    """Copy environment overrides into `document`, and return the variable that set each key.

    Unknown LICRAFT_ variables are ignored, because the command line uses some and container
    platforms generate others.
    """
    origin = {}
    for key in (*_POOL_WIDE_KEYS, *_PER_SERVER_KEYS):
        variable = VARIABLE_BY_KEY[key]
        if not (text := environ.get(variable)):
            continue
        *sections, last = path = tuple(key.split("."))
        section = document
        for name in sections:
            if not isinstance(section.get(name), dict):
                section[name] = {}
            section = section[name]
        section[last] = _parse_yaml_scalar(text) if key in _YAML_VALUED_KEYS else text
        origin[path] = variable
    return origin


def _parse_yaml_scalar(text: str) -> object:
    try:
        return read_yaml(text)
    except YamlError:
        return text
