"""The access tokens and certificates that one server uses, and the users of its old tokens."""

from __future__ import annotations

import hashlib

from msgspec import Struct

from licraft.monitoring.reload import ReloadStep


class TokenUse(Struct):
    """The last use of an old access token from one address."""

    address: str
    host: str
    time: str


class TokenView(Struct):
    """An access token that a server accepts. It is `old` if a newer one stands first in its file.

    Only the `uses` of an old one are noted.
    """

    role: str
    fingerprint: str
    old: bool = False
    since: str = ""
    uses: list[TokenUse] = []
    truncated: bool = False


class Credentials(Struct):
    """`GET /v1/credentials`: the access tokens and certificates of the answering server."""

    server: str
    tokens: list[TokenView]
    certificates: dict[str, str]
    faults: list[str]
    reloads: int | None = None  # None from a server of an earlier release
    last_reload: list[ReloadStep] = []
    refused_restarts: int = 0
    last_refusal: str = ""


def fingerprint(text: str) -> str:
    """A short name for an access token or a certificate that does not give it away."""
    return hashlib.sha256(text.encode()).hexdigest()[:8]
