"""Field types and size limits that several HTTP bodies share."""

from __future__ import annotations

import re
from typing import Annotated, NamedTuple

from msgspec import Meta

MAX_BODY_BYTES = 256 * 1024
MAX_LICENSE_BYTES = 3 * 1024 * 1024
MAX_POLICY_CHARS = 2 * 1024 * 1024
MAX_COUNT = 1_000_000
MAX_WAIT_S = 3600.0
MAX_REQUIRED_OPTIONS = 8
SLICE_S = 40.0
"""Clients split a longer wait into requests of this length. Servers preserve the queue position."""
MAX_TOKENS = 1000
MAX_ABANDONED = 32
MAX_ALTERNATIVES = 15
MAX_FEATURES = 100
"""The maximum number of features in one checkout request."""

Name = Annotated[str, Meta(min_length=1, max_length=128)]
ShortText = Annotated[str, Meta(max_length=128)]
RequestId = Annotated[str, Meta(min_length=1, max_length=64, pattern="^[A-Za-z0-9._:-]+$(?!\n)")]
JOB_NAME_PATTERN = r"^[A-Za-z0-9._:+\[\]-]+$(?!\n)"
MAX_JOB_NAME = 64
JobName = Annotated[str, Meta(min_length=1, max_length=MAX_JOB_NAME, pattern=JOB_NAME_PATTERN)]
"""The name of a booking. It may be a scheduler's job ID, such as `4711[3].pbs01` or `4711+0`."""
Waited = Annotated[float, Meta(ge=0, le=1e9)]
MAX_TOKEN_CHARS = 2048
Token = Annotated[str, Meta(min_length=1, max_length=MAX_TOKEN_CHARS)]
RequiredOptions = Annotated[
    list[Annotated[str, Meta(max_length=321, pattern="^[^=]+=")]],
    Meta(max_length=MAX_REQUIRED_OPTIONS),
]
"""The options that a checkout's license code must have, each as `NAME=VALUE`."""


_MAX_ECHOED_CHARS = 200
_SUBJECTS = {
    "": "the request",
    "api": "the server's URL",
    "app": "the application's name",
    "by": "your name",
    "contacts": "the contact",
    "from": "the start",
    "id": "the ID",
    "mail_to": "the email address",
    "muted": "the muted topic",
    "pid": "the process ID",
    "shown_as": "the pool's name",
    "to": "the value",
    "ttl": "the TTL",
    "until": "the end",
}
"""How messages refer to the fields whose names are not ordinary nouns."""
_KINDS = {
    "str": "text",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "array": "a list",
    "object": "an object",
}
_BOUNDS = {">=": "at least", "<=": "at most", ">": "more than", "<": "less than"}


class InvalidField(NamedTuple):
    """A value that does not match its type."""

    field: str
    """Its path for programs, such as `client.pid`, or "" for the whole request."""
    detail: str
    """What is wrong with it, for people."""


def describe_invalid_field(error: Exception, field: str = "", example: str = "") -> InvalidField:
    """Translate a msgspec validation error. Give `field` if the value was validated by itself."""
    what, _, where = str(error).partition(" - at `")
    field = field or where.removesuffix("`").rpartition("$")[2].removeprefix(".")
    if found := re.fullmatch(r"Object (contains|missing) \w+ field `(.*)`", what, re.DOTALL):
        field = f"{field}.{found[2]}".removeprefix(".")[:_MAX_ECHOED_CHARS]
        if found[1] == "contains":
            return InvalidField(field, f"the request has an unknown field, `{field}`")
        return InvalidField(field, f"{name_subject(field)} is missing")
    detail = f"{name_subject(field)} {_describe_requirement(what)}"
    if example and "regex" in what:
        detail += f"; for example, use {example}"
    return InvalidField(field[:_MAX_ECHOED_CHARS], detail)


def name_subject(field: str) -> str:
    """Return what a message calls a field, such as `the start` for `from`."""
    name = re.sub(r"\[.*?\]", "", field).rpartition(".")[2]
    words = name.replace("_", " ")
    return _SUBJECTS.get(name, f"one of the {words}" if field.endswith("]") else f"the {words}")


def _describe_requirement(what: str) -> str:
    if re.fullmatch(r"Expected `\w+` of length >= 1", what):
        return "must not be empty"
    if found := re.fullmatch(r"Expected `(\w+)` (of length )?([<>]=?) (\S+?)(?:\.0)?", what):
        bound = f"{_BOUNDS[found[3]]} {found[4]}"
        unit = "characters" if found[1] == "str" else "entries"
        return f"must have {bound} {unit}" if found[2] else f"must be {bound}"
    if found := re.match(r"Expected `str` matching regex '\^\[([^^]+)\]\+\$", what):
        return "may have only the characters " + " ".join(re.findall(r"\w-\w|[^\\]", found[1]))
    if found := re.match(r"Expected `([\w| ]+)`(?:, got|$)", what):
        kinds = (_KINDS.get(kind, kind) for kind in found[1].split(" | ") if kind != "null")
        return f"must be {' or '.join(kinds)}"
    return "is out of range" if "out of range" in what else "is not valid"
