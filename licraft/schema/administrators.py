"""HTTP bodies for managing administrators' tokens and querying the caller's role."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

GUEST = "guest"
CLIENT = "client"
HELPDESK = "helpdesk"
READS = "reads"
ADMINISTERS = "administers"

AdministratorName = Annotated[str, Meta(max_length=1024)]
_Role = Annotated[str, Meta(pattern=r"^(reads|administers)$(?!\n)")]


class AdministratorRequest(Struct, forbid_unknown_fields=True):
    """Request body of `POST /v1/administrators`: the name and role of a new administrator."""

    name: AdministratorName
    """The person's name."""
    role: _Role
    """Either reads or administers."""


class AdministratorToken(Struct):
    """A newly created administrator token.

    It is shown only once, because the pool stores only its SHA-256 hash.
    """

    name: str
    """The person's name."""
    role: str
    """Either reads or administers."""
    token: str
    """The access token; it cannot be retrieved again."""


class AdministratorView(Struct):
    """An administrator who has a personal token."""

    name: str
    """The person's name."""
    role: str
    """Either reads or administers."""
    since: str
    """When the token was created."""


class AdministratorList(Struct):
    """Response of `GET /v1/administrators`: all administrators, sorted by name."""

    administrators: list[AdministratorView]
    """The people who have personal access tokens."""


class Me(Struct):
    """Response of `GET /v1/me`: the caller's role and name, and the caller's read permissions."""

    role: str
    """One of guest (no token), client, helpdesk, reads or administers. In a pool without tokens,
    everyone administers.
    """
    name: str
    """The name of the token's owner; empty for the pool's shared tokens."""
    sees: bool
    """Whether the caller may see seat usage."""
    sees_names: bool
    """Whether the caller may see user and host names."""
    contact: str
    """Whom users should contact, as entered by an administrator; may be empty."""
