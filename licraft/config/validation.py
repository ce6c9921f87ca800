"""Configuration validation, with errors formatted as `key.path: found X; expected Y`.

The messages are derived from the pydantic model in `settings`, so adding a key or a section
requires no change here.
"""

import difflib
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, get_args

from pydantic import ConfigDict, TypeAdapter, ValidationError
from pydantic.fields import FieldInfo
from pydantic_core import ErrorDetails

from licraft.config.addresses import is_loopback, is_secure_url, is_wildcard
from licraft.config.settings import ConfigSection, Settings
from licraft.util.strict_yaml import YamlError, read_yaml

LEASES_PER_TTL = 4
"""The minimum ratio of `ttl` to `lease`.

A checkout must last longer than it takes to detect a failed server.
"""

_DECIMAL_COMMA = re.compile(r"\d+,\d+")
_SENSITIVE_KEY = re.compile("notify|proxy$|token|secret|password|^key$")
"""Configuration keys whose values, nested ones included, never appear in errors.

The values may be passwords, tokens or webhook URLs.
"""
_SENSITIVE_TEXT = re.compile(r"@|://[^/]*/.|\?|\n|[\w+/=-]{32}")
"""Text that is not quoted under any key: a URL with credentials or a path, a token or a key."""
_PLAIN_KEY = re.compile(r"[\w .-]{0,24}(?![\w.-])")


def validate_settings(
    document: dict[Any, Any], directory: Path, origin: Mapping[tuple[str, ...], str]
) -> tuple[Settings, list[str]]:
    """Validate a parsed YAML document, and return the settings and a list of error messages.

    Use the settings only if the list is empty. `origin` maps keys to the environment variables that
    set them, for use in the messages.
    """
    context = {"folder": directory}
    try:
        settings = Settings.model_validate(document, context=context)
    except ValidationError as error:
        errors = error.errors(include_url=False)
    else:
        return settings, list(_find_conflicting_settings(settings, lambda *_: True))
    # Check for conflicts only between keys that are individually valid.
    invalid = {details["loc"][0] for details in errors if details["loc"]}
    values = {
        name: _make_field_validator(field).validate_python(document[key], context=context)
        for name, field in Settings.model_fields.items()
        if (key := field.alias or name) in document and key not in invalid
    }
    settings = Settings.model_construct(**values)
    contradictions = _find_conflicting_settings(settings, lambda *keys: invalid.isdisjoint(keys))
    return settings, [*(_format_error(details, origin) for details in errors), *contradictions]


def _format_error(error: ErrorDetails, origin: Mapping[tuple[str, ...], str]) -> str:
    path = tuple(str(part) for part in error["loc"])
    where = ".".join(map(_truncate_key, path)) + (f" ({origin[path]})" if path in origin else "")
    return (
        f"{where}: found {_describe_found_value(error)}; expected {_describe_expected_value(error)}"
    )


def _truncate_key(key: str) -> str:
    """Shorten a configuration key so that it is safe to show in an error message.

    A key can contain a secret by accident: YAML parses `{url:https://...}`, with no space after the
    colon, as one long key. The key is therefore cut off after 24 characters, or at the first
    character that is not a letter, digit, space, dot, hyphen or underscore. A key with `@` is the
    end of a URL whose password has a comma, and is not shown at all.
    """
    plain = match[0] if "@" not in key and (match := _PLAIN_KEY.match(key)) else ""
    return key if plain == key else f"{plain}..."


def _may_contain_secret(error: ErrorDetails) -> bool:
    given = error["input"]
    return any(_SENSITIVE_KEY.search(str(key)) for key in error["loc"]) or (
        isinstance(given, str) and _SENSITIVE_TEXT.search(given) is not None
    )


def _describe_found_value(error: ErrorDetails) -> str:
    given = error["input"]
    if error["type"] == "extra_forbidden":
        return "an unknown key"
    if error["type"] == "missing" or given is None:
        return "nothing"
    if isinstance(given, list):
        return f"{len(given)} entries" if error["type"].startswith("too_") else "a list"
    if isinstance(given, dict):
        return "keys below it"
    if not isinstance(given, bool) and _may_contain_secret(error):
        return "text" if isinstance(given, str) else "a number"
    text = repr(given)
    return text if len(text) <= 60 else f"{text[:60]}..."


def _describe_expected_value(error: ErrorDetails) -> str:
    context = error.get("ctx", {})
    path = error["loc"]
    given = error["input"]
    is_decimal = isinstance(given, str) and _DECIMAL_COMMA.fullmatch(given.strip())
    if is_decimal and error["type"] != "extra_forbidden" and not _may_contain_secret(error):
        return f"a decimal point: {given.strip().replace(',', '.')}"
    if (
        isinstance(given, str)
        and not _may_contain_secret(error)
        and _is_valid_unquoted(path, given)
    ):
        return f"{given} without quotes"
    match error["type"]:
        case "missing":
            return _describe_missing_key(path)
        case "extra_forbidden":
            known = list(_get_fields_at_path(path[:-1]))
            key = re.sub(r"(?i)^(https?|all)_proxy$", "proxy", str(path[-1]))
            near = difflib.get_close_matches(key, known, n=1)
            return f"`{near[0]}`?" if near else f"only {', '.join(known)}"
        case "value_error":
            return str(context["error"])
        case "literal_error":
            return f"one of {context['expected']}".replace(" or ", ", ")
        case "invalid_key":
            return "string keys (write numbers with a decimal point, as in 0.8)"
        case "model_type":
            return f"keys below it: {', '.join(_get_fields_at_path(path))}"
        case "too_short" | "too_long":
            return _describe_length_limits(path) or error["msg"]
        case "bool_type":
            return "true or false"
        case "string_type":
            return "text (in quotes if YAML takes it for a number)"
        case "list_type":
            keys = ", ".join(_get_fields_at_path(path))
            return f"a list of entries with the keys {keys}" if keys else "a list"
        case _:
            return error["msg"].removeprefix("Input should be ")


def _is_valid_unquoted(path: tuple[int | str, ...], text: str) -> bool:
    """Return whether a key would accept the number or the boolean that a text spells."""
    field = _get_fields_at_path(path[:-1]).get(str(path[-1]))
    with suppress(YamlError, ValidationError):
        if field and isinstance(value := read_yaml(text), int | float):
            _make_field_validator(field).validate_python(value)
            return True
    return False


def _describe_missing_key(path: tuple[int | str, ...]) -> str:
    """Describe the value that a missing required key should have, for an error message.

    The text comes from the field's description, or else from the error that its validator raises.
    """
    field = _get_fields_at_path(path[:-1]).get(str(path[-1]), FieldInfo())
    if field.description:
        return field.description
    try:
        _make_field_validator(field).validate_python(None)
    except ValidationError as error:
        return _describe_expected_value({**error.errors()[0], "loc": path})
    return "a value"


def _describe_length_limits(path: Sequence[int | str]) -> str:
    """Describe how many entries a list may have; return "" if the model has no upper bound."""
    bounds = _get_fields_at_path(path[:-1]).get(str(path[-1]), FieldInfo()).metadata
    minimum = max((getattr(bound, "min_length", 0) for bound in bounds), default=0)
    maximum = max((getattr(bound, "max_length", 0) for bound in bounds), default=0)
    return f"{minimum} to {maximum}" if maximum else ""


def _get_fields_at_path(path: Sequence[int | str]) -> dict[str, FieldInfo]:
    """Return the fields of the section at `path` by YAML key, or {} if `path` is not a section."""
    fields = _get_section_fields(Settings)
    for key in path:
        if isinstance(key, str) and key in fields:  # Skip list indexes and union tags.
            fields = _get_section_fields(fields[key].annotation)
    return fields


def _get_section_fields(kind: Any) -> dict[str, FieldInfo]:
    """Return the fields of a section type, which may be wrapped in an optional or a list."""
    if isinstance(kind, type) and issubclass(kind, ConfigSection):
        return {field.alias or name: field for name, field in kind.model_fields.items()}
    return next(filter(None, map(_get_section_fields, get_args(kind))), {})


def _make_field_validator(field: FieldInfo) -> TypeAdapter[Any]:
    """Return a pydantic adapter that validates the value of a single key."""
    kind = field.rebuild_annotation() or Any
    is_section = isinstance(field.annotation, type) and issubclass(field.annotation, ConfigSection)
    return TypeAdapter(kind, config=None if is_section else ConfigDict(strict=True))


def _find_conflicting_settings(settings: Settings, valid: Callable[..., bool]) -> Iterator[str]:
    """Yield an error for each combination of settings that contradict each other.

    `valid` is a function that says whether the given keys passed validation individually. Keys that
    did not are left out of these checks.
    """
    if valid("ttl", "lease") and settings.ttl_s < LEASES_PER_TTL * settings.lease_s:
        yield (
            f"ttl: found {settings.ttl_s:g} seconds; expected at least {LEASES_PER_TTL} * lease ="
            f" {LEASES_PER_TTL * settings.lease_s:g} seconds"
        )
    if valid("tokens", "api") and not (settings.tokens or is_loopback(settings.api.listen.host)):
        yield (
            "tokens: found none; expected {admin: FILE, client: FILE}, since api.listen is"
            f" {settings.api.listen}, which is not loopback"
        )
    if valid("tokens") and settings.tokens and settings.tokens.admin == settings.tokens.client:
        yield (
            "tokens.client: found the same file as tokens.admin; expected a different file, "
            "since otherwise every client is an administrator"
        )
    if valid("oidc", "tokens") and settings.oidc and not settings.tokens:
        yield "tokens: found none; expected {admin: FILE, client: FILE}, since oidc is set"
    if valid("servers"):
        yield from _find_duplicate_servers(settings)
    is_alone = valid("servers", "witness", "join") and len(settings.servers) == 1
    if is_alone and settings.witness and not settings.join:
        yield (
            "witness: found true; expected false, since `servers` lists no other server that "
            "could hold seats"
        )
    if not valid("server", "servers"):
        return
    names = [entry.name for entry in settings.servers]
    if settings.server not in names:
        yield f"server: found {settings.server!r}; expected one of `servers`: {', '.join(names)}"
    elif valid("api"):
        yield from _find_conflicts_with_own_server_entry(
            settings, names.index(settings.server), valid
        )


def _find_conflicts_with_own_server_entry(
    settings: Settings, number: int, valid: Callable[..., bool]
) -> Iterator[str]:
    api = settings.api
    peer = settings.peer_address
    is_own_url = not settings.servers_share_api_url
    if api.tls and is_own_url and settings.own_server_entry.api.startswith("http:"):
        yield (
            f"servers.{number}.api: found {settings.own_server_entry.api}; expected https://, "
            "since api.tls is set"
        )
    if valid("oidc", "public_url") and settings.oidc:
        url = settings.public_url or settings.own_server_entry.api
        if not is_secure_url(url):
            key = "public_url" if settings.public_url else f"servers.{number}.api"
            yield f"{key}: found {url}; expected https://, since signing in with oidc needs HTTPS"
    if not valid("peer_listen", "peer_tls"):
        return
    if settings.peer_tls is None and not is_loopback(peer.host):
        yield (
            "peer_tls: found nothing; expected {ca: FILE, cert: FILE, key: FILE}, since peers are"
            f" accepted on {peer}, which is not loopback"
        )
    same_host = (
        peer.host == api.listen.host or is_wildcard(peer.host) or is_wildcard(api.listen.host)
    )
    if peer.port == api.listen.port and same_host:
        key = "peer_listen" if settings.peer_listen else "api.listen"
        yield f"{key}: found port {peer.port}; expected different ports for API and peers"


def _find_duplicate_servers(settings: Settings) -> Iterator[str]:
    """Yield an error for each name or address that appears more than once in `servers`.

    The exception is an `api` URL that all servers have.
    """
    seen: dict[str, str] = {}
    for number, entry in enumerate(settings.servers):
        places = {
            "name": f"name {entry.name}",
            "peer": entry.peer,
            "api": entry.api.partition("//")[2],
        }
        if settings.servers_share_api_url:
            del places["api"]
        for key, value in places.items():
            path = f"servers.{number}.{key}"
            first = seen.setdefault(value, path)
            if first != path:
                may_share = key == "api" and first.endswith(".api")
                yield (
                    f"{path}: found {getattr(entry, key)!r}; expected a value different from "
                    f"{first}{', or the same URL for all servers' if may_share else ''}"
                )
