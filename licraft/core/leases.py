"""Deadlines for when a server must stop granting and when peers may take its seats.

All times are seconds on the calling server's own clock. `drift` is the maximum relative difference
between the rates of two clocks. Every wait for another machine's timeout is extended by that
fraction.

For a server that fails, these moments follow each other in real time:

    a client sends its last successful heartbeat
    <= the server renews that checkout, which it does only under a lease
    <= the lease expires (`lease_expiry_time`)
    <= the server is marked as down (`mark_down_time`)

The client counts `ttl` from the first moment and `reclaim_time` from the last, so the client stops
before its seats are reclaimed.

The clocks must keep running during a suspend (see `util.clock`). If a clock freezes with its
virtual machine, or is off by more than `drift`, a lease or a checkout can outlast the others' wait
for it, and a seat can be in use twice.
"""

LEASES_PER_TTL = 4
"""The minimum `ttl`, in lease periods. Clients must be able to outlast a server failure.

A failure can come a third of `ttl` after the last heartbeat. The rest must cover a lease period
until the server is marked as down, any election, and the adoption. A lower value would cost clients
their seats, but would be safe: no deadline below depends on the ratio.
"""


def lease_expiry_time(first_proposed_s: float, lease_s: float) -> float:
    """Return when a server's renewed lease, its permission to grant seats, expires.

    The lease period starts when the server first proposed the renewal, not when the renewal was
    committed.
    """
    return first_proposed_s + lease_s


def mark_down_time(renewal_applied_s: float, lease_s: float, drift: float) -> float:
    """Return when the leader may mark a server as down for not renewing its lease."""
    return renewal_applied_s + lease_s * (1 + drift)


def reclaim_time(down_applied_s: float, ttl_s: float, drift: float) -> float:
    """Return the earliest time at which the leader may reclaim the seats of a down server.

    No lease period is added, because the lease had expired when the server was marked as down.
    """
    return down_applied_s + ttl_s * (1 + drift)


def checkout_expiry_time(heard_s: float, ttl_s: float, drift: float) -> float:
    """Return when a checkout expires if its last heartbeat was received at `heard_s`."""
    return heard_s + ttl_s * (1 + drift)


def ledger_recovery_end(renewed_s: float, ttl_s: float, drift: float) -> float:
    """Return when the checkouts in a lost ledger expire, if none was renewed after `renewed_s`."""
    return renewed_s + ttl_s * (1 + drift)


def previous_ttl_end_time(
    changed_s: float, lease_s: float, former_ttl_s: float, drift: float
) -> float:
    """Return when no client can still be using the checkout TTL from before a change.

    Servers may keep sending the old TTL to clients until their own leases expire.
    """
    return changed_s + (lease_s + former_ttl_s) * (1 + drift)
