"""HTTP bodies that describe a server's access tokens and certificates.

They also show who still uses old tokens.
"""

from __future__ import annotations

import hashlib

from msgspec import Struct

from licraft.schema.config_reload import ReloadStep


class TokenUse(Struct):
    """The most recent use of a superseded access token from one network address.

    These records show which machines have not switched to the new token yet.
    """

    address: str
    """The address from which the token was used."""
    host: str
    """The host name that a client at this address reported; empty if unknown."""
    time: str
    """When the token was last used from this address."""


class TokenView(Struct):
    """An access token that a server accepts."""

    role: str
    """Either admin or client."""
    fingerprint: str
    """The first 8 digits of the token's SHA-256."""
    old: bool = False
    """Whether the token is being rotated out: a newer one comes first in its file."""
    since: str = ""
    """When the server began to track uses of the old token."""
    uses: list[TokenUse] = []
    """For an old token: the last use from each address, most recent first."""
    truncated: bool = False
    """Whether `uses` omits further addresses."""


class Credentials(Struct):
    """Response of `GET /v1/credentials`: one server's access tokens and certificates."""

    server: str
    """The responding server."""
    tokens: list[TokenView]
    """The access tokens that the server accepts."""
    certificates: dict[str, str]
    """The fingerprint of each certificate file, by configuration key."""
    faults: list[str]
    """The `detail` of each failed step in `last_reload`."""
    reloads: int | None = None  # None from a server of an earlier release
    """The number of completed reloads since the server started, without automatic ones; null if
    unknown.
    """
    last_reload: list[ReloadStep] = []
    """The result of each step of the last reload, or of a later automatic one."""
    refused_restarts: int = 0
    """The number of refused restarts since the server started."""
    last_refusal: str = ""
    """Why the server refused the last restart."""


def fingerprint(text: str) -> str:
    """Return a short hash that identifies an access token or certificate without revealing it."""
    return hashlib.sha256(text.encode()).hexdigest()[:8]
