"""The HTTP API: endpoints, parameters, bodies and error codes.

Everything is taken from the license server's own description at `/v1/openapi.json`.
"""

import re
from collections.abc import Iterator
from typing import Any

from licraft.api.openapi.document import build_openapi_document as openapi

Schema = dict[str, Any]
Manifest = dict[str, dict[str, Any]]

REF = "#/components/schemas/"
BODIES = "application/json", "text/yaml"
BODY = "a body"
BEYOND = 1e9
"""The assumed upper bound of numbers that clients send, where the schema has no maximum."""
PROBLEM = "application/problem+json"


def describe() -> Manifest:
    """Describe the endpoints, keyed like `GET /v1/pool`, and the bodies, keyed by name."""
    document = openapi()
    calls = {
        f"{method.upper()} {path}": _call(call)
        for path, methods in document["paths"].items()
        for method, call in methods.items()
    }
    return calls | {
        name: _fields(schema) for name, schema in document["components"]["schemas"].items()
    }


def _call(call: Schema) -> dict[str, Any]:
    tokens = sorted(name for way in call["security"] for name in way)
    parts: dict[str, Any] = {"access": {"tokens": tokens or ["admin", "client", "none"]}}
    for parameter in call.get("parameters", ()):
        schema = _plain(parameter["schema"]) | {"required": parameter["required"]}
        parts[f"{parameter['in']} {parameter['name']}"] = schema
    if "requestBody" in call:
        parts["request"] = _body(call["requestBody"])
    for status, answer in call["responses"].items():
        content = answer.get("content", {})
        if PROBLEM in content:
            parts[f"problem {status}"] = {
                "codes": sorted(content[PROBLEM]["examples"]),
                "headers": sorted(answer.get("headers", ())),
            }
        if PROBLEM not in content or len(content) > 1:
            parts[f"answer {status}"] = _body(answer)
    return parts


def _body(described: Schema) -> Schema:
    for kind in BODIES:
        if kind in described.get("content", {}):
            return {"content": kind, **_plain(described["content"][kind]["schema"])}
    return {"content": "none"}


def _fields(schema: Schema) -> dict[str, Any]:
    required = schema.get("required", ())
    if "properties" not in schema:
        return {"values": {"codes": sorted(schema["enum"])}}
    return {
        name: _plain(field) | ({"required": True} if name in required else {})
        for name, field in schema["properties"].items()
    }


def _plain(schema: Any) -> Any:
    """Return a schema without descriptions, with references shortened to body names."""
    if isinstance(schema, list):
        return [_plain(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    if "$ref" in schema:
        return {"type": schema["$ref"].removeprefix(REF)}
    return {
        key: _plain(value) for key, value in schema.items() if key not in ("description", "title")
    }


# --- Breaking changes ---


def broken(released: Manifest, today: Manifest) -> list[str]:
    """Return the changes that would break existing clients, one per line."""
    found = []
    compare = _Comparison(released, today)
    for call, parts in released.items():
        if " " not in call:
            continue
        if call not in today:
            found.append(f"{call}: there is no such call")
            continue
        found += [f"{call}: {fault}" for fault in compare.call(parts, today[call])]
    problem = {"type": "Problem"}
    found += compare.value(problem, problem, "problem", asked=False)
    return found


class _Comparison:
    def __init__(self, released: Manifest, today: Manifest) -> None:
        self._released = released
        self._today = today

    def call(self, before: dict[str, Any], now: dict[str, Any]) -> Iterator[str]:
        """Compare one endpoint with its released version."""
        for name, part in before.items():
            if name not in now:
                yield f"{name} is gone"
            elif name == "access" or name.startswith("problem"):
                for key, values in part.items():
                    if missing := sorted({*values} - {*now[name][key]}):
                        yield f"{name}: gone from {key}: {', '.join(missing)}"
            elif part.get("content") != now[name].get("content"):
                yield f"{name}: was {part.get('content')} and is {now[name].get('content')}"
            else:
                yield from self.value(part, now[name], name, asked=not name.startswith("answer"))
        for name in sorted(now.keys() - before.keys()):
            if now[name].get("required") or name == "request":
                yield f"{name} was not asked for before"

    def value(self, before: Schema, now: Schema, where: str, *, asked: bool) -> Iterator[str]:
        """Check that old requests are still accepted, and that responses still fit the old
        schema.
        """
        needed = before.get("required", False), now.get("required", False)
        if needed == ((False, True) if asked else (True, False)):
            yield f"{where} {'must be given' if asked else 'may be left out'}"
        if before.get("default") != now.get("default"):
            yield f"{where}: default was {before.get('default')} and is {now.get('default')}"
        old, new = before.get("anyOf", [before]), now.get("anyOf", [now])
        for kind in old if asked else new:
            same = [other for other in (new if asked else old) if _type(other) == _type(kind)]
            if not same:
                yield f"{where}: was {_format_schema(old)}, is {_format_schema(new)}"
                return
            pairs = [(kind, other) if asked else (other, kind) for other in same]
            yield from min(([*self._one(*pair, where, asked=asked)] for pair in pairs), key=len)

    def _one(self, before: Schema, now: Schema, where: str, *, asked: bool) -> Iterator[str]:
        if _type(before) == BODY:
            fields = self._released[before["type"]], self._today[now["type"]]
            yield from self._fields(*fields, where, asked=asked)
        for key in ("items", "additionalProperties", "propertyNames"):
            if isinstance(before.get(key), dict) or isinstance(now.get(key), dict):
                inner = before.get(key) or {}, now.get(key) or {}
                yield from self.value(*inner, f"{where}[]", asked=asked)
        narrow, wide = (before, now) if asked else (now, before)
        for key, bound in wide.items():
            if not _keeps(key, narrow.get(key), bound):
                yield f"{where}: {key} was {before.get(key)} and is {now.get(key)}"

    def _fields(self, before: Schema, now: Schema, where: str, *, asked: bool) -> Iterator[str]:
        for name, field in before.items():
            if name not in now:
                yield f"{where}.{name} is gone"
                continue
            yield from self.value(field, now[name], f"{where}.{name}", asked=asked)
        for name in sorted(now.keys() - before.keys()):
            if asked and now[name].get("required"):
                yield f"{where}.{name} was not asked for before"


def _type(schema: Schema) -> str:
    """The type of a value; bodies are of one type, whatever their names."""
    lists_strings = {type(value) for value in schema.get("enum", ())} == {str}
    kind = schema.get("type", "string" if lists_strings else "anything")
    return BODY if kind[0].isupper() else kind


def _format_schema(kinds: list[Schema]) -> str:
    return " or ".join(kind.get("type", "anything") for kind in kinds)


_CHARACTER_CLASS = re.compile(r"\^\[(?:\\[\[\]]|[!-Z_-~])+\]\+\$")
"""A pattern that only lists the allowed ASCII characters."""
_WORDS = re.compile(r"\^\(([a-z|]+)\)\$")
"""A pattern that only lists the allowed words."""


def _keeps(key: str, own: Any, bound: Any) -> bool:
    """Whether values with the bound `own` are all within `bound`."""
    if key.startswith(("min", "exclusiveMin")):
        return own is not None and own >= bound
    if key.startswith(("max", "exclusiveMax")) and bound < BEYOND:
        return own is not None and own <= bound
    if key == "pattern":
        # Python's way to say that no line end follows: in JSON Schema `$` says it.
        own, bound = (
            str(text).replace("(?!\n)", "").replace(r"(?!\n)", "") for text in (own, bound)
        )
        if _CHARACTER_CLASS.fullmatch(own) and _CHARACTER_CLASS.fullmatch(bound):
            return all(re.match(bound, c) for c in map(chr, range(128)) if re.match(own, c))
        if (words := _WORDS.fullmatch(own)) and (allowed := _WORDS.fullmatch(bound)):
            return set(words[1].split("|")) <= set(allowed[1].split("|"))
    return key not in ("pattern", "enum") or own == bound
