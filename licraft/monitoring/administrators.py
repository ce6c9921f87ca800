"""Administrators with tokens of their own, and the role of a caller."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

READS, ADMINISTERS = "reads", "administers"

AdministratorName = Annotated[str, Meta(max_length=1024)]
_Role = Annotated[str, Meta(pattern=r"^(reads|administers)$(?!\n)")]


class AdministratorRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/administrators`: a person who is to have a token."""

    name: AdministratorName
    role: _Role


class AdministratorToken(Struct):
    """A new token. The pool keeps only its SHA-256, so it is told this once."""

    name: str
    role: str
    token: str


class AdministratorView(Struct):
    """A person who has a token."""

    name: str
    role: str
    since: str


class AdministratorList(Struct):
    """`GET /v1/administrators`, by name."""

    administrators: list[AdministratorView]


class Me(Struct):
    """`GET /v1/me`: the caller's role and name, and whether it sees seats and names."""

    role: str
    name: str
    sees: bool
    sees_names: bool
    contact: str
