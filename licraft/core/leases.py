"""Until when a server may act, and how long others wait before they take its seats.

All times are seconds on the clock of the server that asks. `drift` is the greatest difference
between the rates of two clocks: a wait for another clock is longer by that.
"""

from __future__ import annotations

LEASES_PER_TTL = 4
"""A `ttl` lasts for so many leases at least: clients have to outlast the loss of a server."""


def lease_end(first_proposed_s: float, lease_s: float) -> float:
    """When a lease ends that was renewed; it counts from the first proposal of the renewal."""
    return first_proposed_s + lease_s


def down_due(renewal_applied_s: float, lease_s: float, drift: float) -> float:
    """When the leader may designate a server as down that has not renewed its lease since."""
    return renewal_applied_s + lease_s * (1 + drift)


def reclaim_due(down_applied_s: float, ttl_s: float, drift: float) -> float:
    """When the leader may reclaim the seats of a server that went down."""
    return down_applied_s + ttl_s * (1 + drift)


def expiry(heard_s: float, ttl_s: float, drift: float) -> float:
    """When a server may take back the seats of a checkout whose last heartbeat it has heard."""
    return heard_s + ttl_s * (1 + drift)


def recovery_end(started_s: float, ttl_s: float, drift: float) -> float:
    """When a server that has lost its record may grant seats again."""
    return started_s + ttl_s * (1 + drift)


def former_ttl_end(changed_s: float, lease_s: float, former_ttl_s: float, drift: float) -> float:
    """When no client relies on a former `ttl`: servers may tell it until their leases end."""
    return changed_s + (lease_s + former_ttl_s) * (1 + drift)
