"""Named administrators, each with a personal access token."""

from dataclasses import dataclass

MAX_ADMINISTRATORS = 200


@dataclass(frozen=True, slots=True)
class Administrator:
    """An administrator's role and the SHA-256 hash of their token. The token is not stored."""

    role: str
    sha256: str
    since_s: int
    """When the token was created, on the pool clock."""
