"""The sites that are missing from one of a parent pool's lists."""

from __future__ import annotations

from msgspec import Struct

NO_CONTACT = "no_contact"
NO_RESPONSE = "no_response"
OLD_RELEASE = "old_release"
BUSY = "busy"

_REASONS = {
    NO_CONTACT: "no contact",
    NO_RESPONSE: "no response in time",
    OLD_RELEASE: "the site runs an older release",
    BUSY: "too many requests for sites, so try again shortly",
}


class UnreachedSite(Struct, frozen=True):
    """A site that its parent could not query."""

    site: str
    """The site's name; empty for guests who may not see names."""
    reason: str
    """One of no_contact, no_response, old_release, or busy if callers have exceeded this server's
    limit of 100 calls to sites per second (30 for guests).
    """

    @property
    def explanation(self) -> str:
        """The reason in words."""
        return _REASONS.get(self.reason, self.reason)
