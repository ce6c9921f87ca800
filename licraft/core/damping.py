"""Flap damping: a server that keeps coming up and failing has to wait before it comes up again.

While such a server counts as up, the others can neither adopt its checkouts nor reclaim its seats,
and it may never work long enough to hand them over. As in BGP's route flap damping (RFC 2439), each
start adds a penalty, which decays while the server works: by 1 with each renewal of its lease.
"""

from __future__ import annotations

SINCE = 4
"""The first state version that counts penalties."""
_START = 6
"""The penalty of one start: the renewals of about two leases."""
_TOLERATED = 2 * _START
_MOST = 8 * _START


def after_start(penalty: int) -> int:
    """The penalty of a server that has just come up."""
    return min(penalty + _START, _MOST)


def after_renewal(penalty: int) -> int:
    """The penalty of a server that has just renewed its lease."""
    return max(0, penalty - 1)


def is_flapping(penalty: int) -> bool:
    """Whether a server has come up at least three times in quick succession."""
    return penalty > _TOLERATED


def probation_s(penalty: int, lease_s: float, ttl_s: float) -> float:
    """How long a server must work without a fault before it comes up again.

    That is two leases at first, so that it goes down and its checkouts are adopted. The time
    doubles with each further failure, until it is long enough for its seats to be reclaimed.
    """
    if not is_flapping(penalty):
        return 0.0
    failures = (penalty - _TOLERATED - 1) // _START
    return min(2.0 * lease_s * (1 << failures), 1.1 * ttl_s + 2.0 * lease_s)
