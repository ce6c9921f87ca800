"""Flap damping: a server that fails repeatedly must wait before it comes up again.

Peers can take over a server's checkouts and seats only while that server is marked down. A server
that keeps restarting is never down long enough for a takeover, and never up long enough to hand its
checkouts over.

As in BGP route flap damping (RFC 2439), a penalty score detects such a server. The score rises each
time the server comes up, and falls by 1 with every lease renewal.
"""

SINCE = 4
"""The first state version that tracks penalties."""
_PENALTY_PER_START = 6
"""The penalty for coming up once. It decays in about two lease periods."""
_FLAPPING_THRESHOLD = 2 * _PENALTY_PER_START
_MAX_PENALTY = 8 * _PENALTY_PER_START


def penalty_after_start(penalty: int) -> int:
    """Return a server's increased flap penalty after it has come up.

    The penalty is a score that detects servers that restart repeatedly.
    """
    return min(penalty + _PENALTY_PER_START, _MAX_PENALTY)


def penalty_after_renewal(penalty: int) -> int:
    """Return a server's reduced flap penalty after it has renewed its lease.

    The penalty is a score that detects servers that restart repeatedly.
    """
    return max(0, penalty - 1)


def is_flapping(penalty: int) -> bool:
    """Return whether a server has come up at least three times in quick succession."""
    return penalty > _FLAPPING_THRESHOLD


def required_stable_time_s(penalty: int, lease_s: float, ttl_s: float) -> float:
    """Return how long a server that keeps failing must run without errors before it comes up.

    The shortest wait is two lease periods, which gives the pool time to mark the server down and
    move its checkouts to peers. The wait doubles with each further failure. The longest wait gives
    the pool time to reclaim the server's seats as well.
    """
    if not is_flapping(penalty):
        return 0.0
    failures = (penalty - _FLAPPING_THRESHOLD - 1) // _PENALTY_PER_START
    return min(2.0 * lease_s * (1 << failures), 1.1 * ttl_s + 2.0 * lease_s)
