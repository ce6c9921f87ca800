"""HTTP bodies for managing administrators' tokens and querying the caller's role."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

GUEST = "guest"
CLIENT = "client"
HELPDESK = "helpdesk"
READS = "reads"
ADMINISTERS = "administers"
MAX_SIGNED_IN_TOKEN_S = 30 * 86400
"""The longest life of a token that is created by someone who signed in at the identity provider."""
MAX_TOKEN_S = 3650 * 86400

AdministratorName = Annotated[str, Meta(max_length=1024)]
_Role = Annotated[str, Meta(pattern=r"^(helpdesk|reads|administers)$(?!\n)")]


class AdministratorRequest(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Request body of `POST /v1/administrators`: the name and role of a new administrator."""

    name: AdministratorName
    """The person's name."""
    role: _Role
    """One of helpdesk, reads or administers."""
    expires_in: Annotated[float, Meta(ge=1, le=MAX_TOKEN_S)] | None = None
    """How many seconds the token is valid. By default, it lasts as long as the caller may grant."""


class AdministratorToken(Struct):
    """A newly created administrator token.

    It is shown only once, because the pool stores only its SHA-256 hash.
    """

    name: str
    """The person's name."""
    role: str
    """One of helpdesk, reads or administers."""
    token: str
    """The access token; it cannot be retrieved again."""
    expires: str | UnsetType = UNSET
    """When the token expires; omitted if it never does."""


class AdministratorView(Struct):
    """An administrator who has a personal token."""

    name: str
    """The person's name."""
    role: str
    """One of helpdesk, reads or administers."""
    since: str
    """When the token was created."""
    expires: str | UnsetType = UNSET
    """When the token expires; omitted if it never does."""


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
    subject: str | UnsetType = UNSET
    """The identity provider's ID for the caller; omitted unless the caller has signed in there."""
