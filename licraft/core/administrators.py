"""The people who have access tokens of their own."""

from __future__ import annotations

from dataclasses import dataclass

MAX_ADMINISTRATORS = 200


@dataclass(frozen=True, slots=True)
class Administrator:
    """One person's role, and the SHA-256 of the token, from which nobody can find it."""

    role: str
    sha256: str
    since_s: int
    """When the token was made, by the pool clock."""
