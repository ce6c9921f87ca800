"""Converts the OpenAPI 3.1 document to OpenAPI 3.0, which every client generator can read."""

from typing import Any

_NULL = {"type": "null"}
_INT32 = 2**31
_LITERAL_KEYWORDS = "default", "enum", "example", "examples"
_JSON_MEDIA_TYPES = "application/json", "application/problem+json"
_OPENAPI_31_KEYWORDS = "propertyNames", "contentEncoding", "contentMediaType", "contentSchema"


def to_openapi_30(document: dict[str, Any]) -> dict[str, Any]:
    """Convert the OpenAPI 3.1 document to OpenAPI 3.0, for client code generators.

    The result uses only types that every programming language has. Its security schemes are merged
    into one, because an application has only one access token.
    """
    found: dict[str, Any] = _downgrade_schema(document)
    found["openapi"] = "3.0.3"
    del found["info"]["summary"], found["info"]["license"]["identifier"]
    found["components"]["securitySchemes"] = {"token": {"type": "http", "scheme": "bearer"}}
    for calls in found["paths"].values():
        for call in calls.values():
            _simplify_operation(call)
    return found


def _simplify_operation(operation: dict[str, Any]) -> None:
    operation["security"] = [{"token": []}] if operation["security"] else []
    for parameter in operation.get("parameters", ()):
        if "pattern" in parameter["schema"] and parameter["example"].isdigit():
            parameter["schema"] = {"type": "integer", "format": "int64", "minimum": 0}
            parameter["example"] = int(parameter["example"])
    for response in operation["responses"].values():
        for media, body in response.get("content", {}).items():
            if media not in _JSON_MEDIA_TYPES:  # Generated code would parse a stream as one value.
                body["schema"] = {"type": "string"}


def _downgrade_schema(part: Any) -> Any:
    if isinstance(part, list):
        return [_downgrade_schema(each) for each in part]
    if not isinstance(part, dict):
        return part
    found = {
        key: value if key in _LITERAL_KEYWORDS else _downgrade_schema(value)
        for key, value in part.items()
        if key not in _OPENAPI_31_KEYWORDS
    }
    if "properties" in found:
        _drop_nullable_from_required(found)
    if "exclusiveMinimum" in found:
        found |= {"minimum": found["exclusiveMinimum"], "exclusiveMinimum": True}
    if "exclusiveMaximum" in found:
        found |= {"maximum": found["exclusiveMaximum"], "exclusiveMaximum": True}
    if found.get("type") == "integer" and found.get("maximum", _INT32) >= _INT32:
        found["format"] = "int64"
    if _NULL in (kinds := found.get("anyOf", ())):
        # Keep only the first type. A distribution can be a string or a map, and is a string here.
        found |= {"nullable": True, **next(kind for kind in kinds if kind != _NULL)}
        del found["anyOf"]
        if found.get("default", 0) in (None, {}):  # A map can be omitted too.
            del found["default"]
    elif kinds:  # For a string or a number, an empty schema makes generators accept any type.
        del found["anyOf"]
    if "$ref" in found and len(found) > 1:
        found["allOf"] = [{"$ref": found.pop("$ref")}]
    return found


def _drop_nullable_from_required(schema: dict[str, Any]) -> None:
    """Make a response's nullable fields optional, since C clients treat null as absent."""
    fields = schema["properties"]
    is_request = schema.get("additionalProperties") is False
    needed = [
        name
        for name in schema.pop("required", ())
        if is_request or not fields[name].get("nullable")
    ]
    if needed:
        schema["required"] = needed
