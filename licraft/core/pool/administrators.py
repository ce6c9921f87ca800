"""Named administrators, each with a personal access token."""

from dataclasses import dataclass, field

from licraft.core.state_version import added_in_version

MAX_ADMINISTRATORS = 200
ACCESS_LIMITS_SINCE = 9
"""The state version from which all servers enforce the role `helpdesk`, the end of a token, and
`PoolState.client_names`. An older server would ignore them, and so allow more.
"""


@dataclass(frozen=True, slots=True)
class Administrator:
    """An administrator's role and the SHA-256 hash of their token. The token is not stored."""

    role: str
    sha256: str
    since_s: int
    """When the token was created, on the pool clock."""
    expires_s: int | None = field(default=None, metadata=added_in_version(9))
    """The Unix time from which the token is refused."""
    subject: str = field(default="", metadata=added_in_version(9))
    """The identity provider's ID for the owner, if they signed in and created the token."""

    def is_replaceable(self, now_s: int, subject: str = "") -> bool:
        """Return whether the token has expired, or belongs to the person with this `subject`."""
        has_expired = self.expires_s is not None and self.expires_s <= now_s
        return has_expired or "" != subject == self.subject
