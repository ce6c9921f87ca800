"""Adapts the JSON schemas of the API's types for client generators and human readers.

Each field is described by the docstring below its declaration. Large integers get a format, and
closed sets of values become enums. Patterns are reduced to syntax that all languages support.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec.inspect

from licraft.schema.checkouts import HEARTBEAT_STATUSES
from licraft.util.field_docstrings import read_field_docstrings

_INT32 = 2**31
_LINE_END = re.compile(r"(?<!\n)\n(?!\n)")

_ENUM_VALUES: dict[str, tuple[str, ...]] = {
    "HeartbeatResult.status": HEARTBEAT_STATUSES,
    "ServerEntry.role": ("leader", "follower"),
    "ServerView.role": ("leader", "follower"),
    "OpenBorrow.reason": ("request", "failover"),
}
"""The values of those fields that will never get new values."""


def collect_field_descriptions(kinds: Iterable[type]) -> dict[str, dict[str, str]]:
    """Return the field descriptions of these types and all nested ones, by type and JSON name."""
    found: dict[str, dict[str, str]] = {}
    pending: list[Any] = list(msgspec.inspect.multi_type_info(kinds))
    while pending:
        node = pending.pop()
        if hasattr(node, "fields"):
            if node.cls.__name__ in found:
                continue
            texts = read_field_docstrings(node.cls)
            found[node.cls.__name__] = {f.encode_name: texts.get(f.name, "") for f in node.fields}
            pending += [field.type for field in node.fields]
        elif isinstance(node, msgspec.inspect.Type):
            pending += msgspec.structs.astuple(node)
        elif isinstance(node, tuple):
            pending += node
    return found


def annotate_schemas(
    schemas: dict[str, Any],
    descriptions: Mapping[str, Mapping[str, str]],
    response_fields: Mapping[str, set[str]],
) -> dict[str, Any]:
    """Return the schemas with descriptions, formats and enums added for client generators.

    `response_fields` maps each response type to the fields that it always includes.
    """
    return {
        name: _annotate_type(name, schema, descriptions.get(name, {}), response_fields.get(name))
        for name, schema in schemas.items()
    }


def _annotate_type(
    name: str, schema: dict[str, Any], descriptions: Mapping[str, str], always: set[str] | None
) -> dict[str, Any]:
    schema = {**schema, "description": _LINE_END.sub(" ", schema["description"])}
    fields = schema.get("properties")
    if fields is None:
        return {"type": "string", **schema}
    largest = 0 if always is None else _INT32
    found = {
        **schema,
        "properties": {
            f: _annotate_field(f"{name}.{f}", descriptions[f], s, largest)
            for f, s in fields.items()
        },
    }
    if always is not None:
        found["required"] = [field for field in fields if field in always]
    return found


def _annotate_field(own: str, text: str, schema: dict[str, Any], largest: int) -> dict[str, Any]:
    described = {"description": text, **make_schema_portable(schema, largest)}
    if own in _ENUM_VALUES:
        described["enum"] = list(_ENUM_VALUES[own])
    if own == "PoolEvent.kind":
        # A plain string, so that generated clients accept the event kinds of later releases.
        described = {"description": text, "type": "string"}
    if described.get("default") == ():
        described["default"] = []
    if "$ref" in described:
        described.pop("default", None)  # Generators turn it into invalid code.
    return described


def make_schema_portable(schema: Any, largest: int = 0) -> Any:
    """Return a schema whose patterns and number formats mean the same in every language.

    An integer gets the format `int64` if its maximum does not fit in 32 bits. `largest` is the
    maximum to assume for integers that declare none. Leave it at 0 for request schemas, because the
    server accepts integers of any size.
    """
    if isinstance(schema, list):
        return [make_schema_portable(part, largest) for part in schema]
    if not isinstance(schema, dict):
        return schema
    found = {key: make_schema_portable(value, largest) for key, value in schema.items()}
    if isinstance(pattern := found.get("pattern"), str):
        # Python's `$` also matches before a trailing newline, but JSON Schema's does not.
        found["pattern"] = pattern.removesuffix(r"(?!\n)").removesuffix("(?!\n)")
    if isinstance(values := found.get("enum"), list) and all(isinstance(v, str) for v in values):
        found.setdefault("type", "string")  # Otherwise NSwag's C# client expects numbers.
    if found.get("type") == "integer" and found.get("maximum", largest) >= _INT32:
        found["format"] = "int64"
    if found.get("type") == "number":
        found["format"] = "double"  # Otherwise some languages use 32 bits.
    return found
