"""Decodes request bodies and parameters into typed values.

An invalid request raises `InvalidRequestError`, whose message is sent to the client.
"""

import json
from collections.abc import Callable
from typing import Any, Final, cast
from urllib.parse import parse_qsl

import msgspec

from licraft.core.command_outcomes import DenialCode
from licraft.errors import TextError
from licraft.licensing.license_file import explain_wrong_license
from licraft.schema.fields import (
    MAX_LICENSE_BYTES,
    MAX_WAIT_S,
    describe_invalid_field,
    name_subject,
)
from licraft.util import text_input
from licraft.util.value_parsing import parse_duration, parse_server_url

_MAX_FIELD_CHARS = 200


class InvalidRequestError(Exception):
    """A request cannot be decoded. `detail` says why, and `field` names the field, if known."""

    def __init__(
        self, detail: str, field: str | None = None, code: DenialCode = DenialCode.INVALID_REQUEST
    ) -> None:
        self.detail = detail
        self.field = field
        self.code = code
        super().__init__(detail)


_SHORTHAND_PARSERS: dict[str, Callable[[object], object]] = {
    "wait": lambda value: parse_duration(value, 0, MAX_WAIT_S),
    "api": lambda value: str(parse_server_url(value)),
}
"""Parsers for fields that also accept configuration file syntax, like "1h30m" or "alpha:7700"."""

_SHORTHAND_ERROR_SUFFIXES = tuple(f"`$.{name}`" for name in _SHORTHAND_PARSERS)

_NAME_FIELDS: Final = {
    *("user", "host", "app", "project", "display", "feature", "features", "version", "search"),
    *("checkout", "server", "contacts", "shown_as", "api", "peer"),
}
"""The fields and parameters that hold names to sanitize. In a map, the keys are the names."""

_COLON: Final = 0x3A
_OPEN_BRACE: Final = 0x7B
_CLOSE_BRACE: Final = 0x7D


class BodyDecoder[T]:
    """A strict JSON decoder for one body type. It rejects unknown and duplicate fields."""

    def __init__(self, kind: type[T]) -> None:
        self._decode: Callable[[bytes], T] = msgspec.json.Decoder(kind).decode

    def decode(self, body: bytes) -> T:
        """Decode `body`, or raise `InvalidRequestError`."""
        try:
            try:
                value = self._decode(body)
            except msgspec.ValidationError as error:
                if not str(error).endswith(_SHORTHAND_ERROR_SUFFIXES):
                    raise
                value = self._decode(_expand_shorthands(body))
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise to_request_error(error) from None
        # msgspec silently keeps the last of two duplicate keys. `count` would be much slower.
        may_have_two_keys = b"," in body and body.find(b":") != body.rfind(b":")
        if may_have_two_keys and (name := _find_duplicate_key(body)) is not None:
            raise InvalidRequestError(
                f"the name `{name[:_MAX_FIELD_CHARS]}` occurs twice", name[:_MAX_FIELD_CHARS]
            )
        # Only bodies with these bytes can contain a name that needs sanitizing. Skipping the others
        # keeps checkouts fast.
        if b"\\" in body or not body.isascii() or b"\x7f" in body or b"=?" in body:
            return cast(T, _sanitize_names(value))
        return value


def _sanitize_names(value: Any) -> Any:
    """Return the request with its names made safe for logs, events and Raft commands."""
    if not isinstance(value, msgspec.Struct):
        return value
    changes: dict[str, Any] = {}
    for name in value.__struct_fields__:
        given = cleaned = getattr(value, name)
        if isinstance(given, msgspec.Struct):
            cleaned = _sanitize_names(given)
        elif name in _NAME_FIELDS and isinstance(given, str):
            cleaned = text_input.sanitize_name(given)
        elif name in _NAME_FIELDS and isinstance(given, dict):
            cleaned = {text_input.sanitize_name(key): each for key, each in given.items()}
        if cleaned != given:
            changes[name] = cleaned
    return msgspec.structs.replace(value, **changes) if changes else value


def sanitize_parameters(parameters: dict[str, str]) -> dict[str, str]:
    """Sanitize the names in path and query parameters, in the same way as names in a body."""
    return {
        name: text_input.sanitize_name(value)
        if name in _NAME_FIELDS or name in ("name", "id")
        else value
        for name, value in parameters.items()
    }


def _expand_shorthands(body: bytes) -> bytes:
    """Rewrite shorthand fields in a JSON body: durations as seconds, addresses as full URLs."""
    try:
        fields = msgspec.json.decode(body)
    except msgspec.DecodeError:
        return body  # The typed decoder gives a better error message.
    for name in _SHORTHAND_PARSERS.keys() & fields:
        try:
            fields[name] = _SHORTHAND_PARSERS[name](fields[name])
        except ValueError as error:
            raise InvalidRequestError(f"{name_subject(name)} must be {error}", name) from None
    return msgspec.json.encode(fields)


def _find_duplicate_key(body: bytes) -> str | None:
    """Return a key that occurs twice in one object of a valid JSON document, or None."""
    if b"\\" in body:
        return _find_duplicate_key_with_escapes(body)
    names: set[bytes] = set()
    outer = [names]
    parts = body.split(b'"')
    for place in range(2, len(parts), 2):  # These parts follow a JSON string.
        part = parts[place]
        for at in range(len(part)):
            byte = part[at]
            if byte == _COLON:
                name = parts[place - 1]
                known = len(names)
                names.add(name)
                if len(names) == known:
                    return name.decode("utf-8", "replace")
            elif byte == _OPEN_BRACE:
                outer.append(names)
                names = set()
            elif byte == _CLOSE_BRACE:
                names = outer.pop()
    return None


def _find_duplicate_key_with_escapes(body: bytes) -> str | None:
    repeated: list[str] = []

    def collect_duplicates(members: list[tuple[str, Any]]) -> None:
        seen: set[str] = set()
        for name, _ in members:
            if name in seen:
                repeated.append(name)
            seen.add(name)

    json.loads(body, object_pairs_hook=collect_duplicates)
    return repeated[0] if repeated else None


def to_request_error(error: Exception) -> InvalidRequestError:
    """Convert a msgspec error for the client."""
    if isinstance(error, RecursionError):
        return InvalidRequestError("the body is nested too deeply")
    if not isinstance(error, msgspec.ValidationError):
        if str(error) == "Input data was truncated":
            return InvalidRequestError(
                "the body is empty or ends too early: a JSON object is expected"
            )
        return InvalidRequestError(f"the body is not JSON in UTF-8: {error}")
    field, detail = describe_invalid_field(error)
    return InvalidRequestError(detail, field or None)


def decode_license(body: bytes) -> str:
    """Decode a body as the text of a license file, which the license server verifies later.

    Raise `InvalidRequestError` with the code `invalid_license` if the body is empty or is not text.
    """
    if not body:
        raise InvalidRequestError("the license file is empty", code=DenialCode.INVALID_LICENSE)
    try:
        return text_input.decode_text(body, "the license file", MAX_LICENSE_BYTES)
    except TextError as error:
        reason = explain_wrong_license(body) or str(error)
        raise InvalidRequestError(reason, code=DenialCode.INVALID_LICENSE) from None


def parse_query(query: bytes, known_names: tuple[str, ...]) -> dict[str, str]:
    """Parse a query string. Raise `InvalidRequestError` for unknown or duplicate parameters."""
    if not query:
        return {}
    values: dict[str, str] = {}
    try:
        pairs = parse_qsl(
            query.decode("ascii"), keep_blank_values=True, errors="strict", max_num_fields=100
        )
    except ValueError as error:  # includes UnicodeDecodeError
        raise InvalidRequestError(f"the query string cannot be read: {error}") from None
    for name, value in pairs:
        place = name[:_MAX_FIELD_CHARS]
        if name not in known_names:
            expected = ", ".join(known_names) or "none"
            raise InvalidRequestError(
                f"unknown query parameter `{place}`; known here: {expected}", place
            )
        if name in values:
            raise InvalidRequestError(f"the query parameter `{place}` occurs twice", place)
        values[name] = value
    return values


def check_parameter(name: str, value: str, kind: Any, example: str = "") -> None:
    """Raise `InvalidRequestError` if a parameter's value does not match its type."""
    try:
        msgspec.convert(value, kind)
    except msgspec.ValidationError as error:
        raise InvalidRequestError(
            describe_invalid_field(error, name, example).detail, name
        ) from None
