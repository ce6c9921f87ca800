"""Every field of the HTTP API is described by the docstring below its declaration."""

import msgspec

from licraft.api.openapi.document import build_openapi_document
from licraft.api.openapi.schemas import collect_field_descriptions


class Part(msgspec.Struct):
    name: str
    begins: str = msgspec.field(name="from")
    """The start,
    in UTC.
    """


class Whole(msgspec.Struct):
    name: str
    """The name of the whole."""
    parts: dict[str, list[Part]] | None


def test_every_field_has_a_description():
    schemas = build_openapi_document()["components"]["schemas"]
    undescribed = [
        f"{kind}.{name}"
        for kind, schema in schemas.items()
        for name, field in schema.get("properties", {}).items()
        if not field["description"].endswith(".")
    ]
    assert undescribed == [], "add a docstring below each of these fields"


def test_a_field_never_gets_the_description_of_a_namesake_or_neighbor():
    assert collect_field_descriptions([Whole]) == {
        "Whole": {"name": "The name of the whole.", "parts": ""},
        "Part": {"name": "", "from": "The start, in UTC."},
    }


def test_the_source_files_are_optional(monkeypatch):
    monkeypatch.setattr("inspect.getsourcefile", lambda kind: None)
    assert collect_field_descriptions([Part]) == {"Part": {"name": "", "from": ""}}
