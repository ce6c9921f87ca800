"""Records of pools that join, replace and leave sites."""

from dataclasses import dataclass

SINCE = 5
"""The first state version that has these records."""


@dataclass(frozen=True, slots=True)
class SiteMembership:
    """At a site: what its administrator has decided about its place at the parent."""

    replaces: bool = False
    """Whether the last join may displace another pool. It applies until the parent has answered."""
    is_leaving: bool = False
    """Whether it grants no more seats, and returns those that it has."""
    has_left: bool = False
    """Whether the parent has all its seats and usage, so that it sends no more requests."""
    usage_since_s: int = 0
    """The Unix time before which its usage belongs to another name or another parent."""
    was_refused: bool = False
    """Whether the parent's last word was that another pool is this site."""


@dataclass(frozen=True, slots=True)
class SiteGap:
    """At a parent: a period, in Unix times, in which a site may have granted seats unseen.

    `kind` is that of a gap in a usage statement.
    """

    kind: str
    begin_s: int
    end_s: int
    count: int = 1
