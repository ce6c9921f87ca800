"""Heartbeat intervals, retry backoff and response timeouts of the client.

These rules bound the load on a pool. The functions are pure: times and random values (`chance`) are
passed in. The rules prevent four kinds of overload:

*Synchronized clients (thundering herd).* Heartbeats are sent up to a tenth of the interval early,
and the first heartbeat after a checkout or a failover up to half of the interval early. Every retry
has a jitter of up to a third in either direction. Clients that started together, or lost a server
together, therefore drift apart.

*Retry storms.* The first attempt to renew a batch goes to up to three servers, and each later
attempt to only one. Attempts start 0.5 to 1 s apart and back off to ttl/10, or 6 s at most. In the
long run, a client that gets 429 or 503 from every server sends at most 15 requests per ttl for its
checkouts on one server (500 checkouts per request). Unreachable servers receive no request and are
not counted.

*Failover traffic that makes a slow pool slower.* A stopped server is indistinguishable from a slow
one. While responses arrive within a third of a second, the client tries the next server after 1 s,
which is early enough to be served there within `lease` + 2 s. If that server is silent too, both
are more likely slow than stopped, so the third server is tried only after another ttl/4. All
requests stay open meanwhile. The timeout adapts to the slowest recent responses and doubles after
each timeout, as in TCP (RFC 6298). When no server responds, a client therefore sends at most twice
its usual number of requests. Without this rule, a pool at two thirds of its capacity that stalls
for ttl/4 would receive more requests than it can handle, and all seats would be lost.

*Abandoned handshakes (congestion collapse).* When a server fails, its clients reconnect over one
heartbeat interval and queue for their TLS handshakes, first at the leader. A client that is kept
waiting also connects to the next server, and eventually gives up. If all clients waited equally
long, a busy server would always be serving the client that is about to give up, and two busy
servers would serve the same clients in the same order. Each client therefore extends both timeouts
by its own random factor.

Behind a load balancer, every request may reach the same stopped server again. The timeout is then
at most a quarter of the checkout's remaining time, which allows about ten requests before it ends.
"""

from __future__ import annotations

HEARTBEAT_EARLY = 0.1
FIRST_HEARTBEAT_EARLY = 0.5
FIRST_RETRY_S = 0.75
RETRY_GROWTH = 1.5
MAX_RETRY_S = 6.0
FIRST_TRY_SERVERS = 3
MIN_PENDING_S = 0.25
CONNECT_JITTER = 1 / 3

QUICK_S = 1.0
MIN_WAIT_S = 0.25
TIMES_SLOWEST = 3.0


def heartbeat_delay(heartbeat_s: float, chance: float, early: float = HEARTBEAT_EARLY) -> float:
    """Return the seconds until the next heartbeat: the interval, shortened by random jitter.

    `early` is the largest fraction by which the interval is shortened.
    """
    return heartbeat_s * (1.0 - early * chance)


def retry_delay(failures: int, ttl_s: float, chance: float) -> float:
    """Return the backoff delay in seconds after `failures` (at least 1) failed renewal attempts."""
    growing = FIRST_RETRY_S * RETRY_GROWTH ** min(failures - 1, 20)
    return min(growing, ttl_s / 10, MAX_RETRY_S) * (0.67 + 0.66 * chance)


def overload_delay(retry_s: float, retry_after_s: float, ttl_s: float, chance: float) -> float:
    """Return the retry delay after an overloaded server asked for a retry in `retry_after_s`."""
    return max(retry_s, min(retry_after_s, ttl_s / 6) * (1.0 + 0.25 * chance))


def pending_retry_delay(retry_after_s: float, ttl_s: float, chance: float) -> float:
    """Return the delay before repeating a heartbeat that got the result `pending`.

    `pending` means that the server cannot renew the checkout yet. The delay is 50 to 100% of
    `retry_after_s`, the delay that the server suggested.
    """
    return min(max(retry_after_s * (0.5 + 0.5 * chance), MIN_PENDING_S), ttl_s / 4)


def connect_timeout_factor(chance: float) -> float:
    """Return the factor by which one client extends the connection timeouts of its heartbeats."""
    return 1.0 + CONNECT_JITTER * chance


def load_balancer_timeout_s(ttl_s: float, remaining_s: float) -> float:
    """Return the longest wait for a heartbeat response from a possible load balancer."""
    return max(_min_timeout_s(ttl_s), remaining_s / 4)


def _min_timeout_s(ttl_s: float) -> float:
    return min(max(ttl_s / 12, MIN_WAIT_S), QUICK_S)


def max_servers_per_attempt(failures: int) -> int:
    """Return how many servers one renewal attempt may contact after `failures` failed attempts."""
    return 1 if failures else FIRST_TRY_SERVERS


class AdaptiveTimeout:
    """The time to wait for a heartbeat response before also trying another server.

    The timeout is derived from recent response times.
    """

    def __init__(self) -> None:
        self._slowest_s = 0.0

    def owning_server_timeout_s(self, ttl_s: float, remaining_s: float) -> float:
        """Return how long to wait for a heartbeat response from the checkout's own server.

        The timeout leaves a quarter of the time until the checkout expires for trying other
        servers.
        """
        least_s = _min_timeout_s(ttl_s)
        return max(least_s, min(TIMES_SLOWEST * self._slowest_s, remaining_s * 3 / 4))

    def failover_timeout_s(self, ttl_s: float, remaining_s: float) -> float:
        """Return how long a heartbeat waits for a second server before trying a third.

        Before the second server responds, it tries to contact the server that owns the checkout.
        The timeout allows for that delay, which can be half a server lease but is never more than a
        quarter of the checkout's TTL.
        """
        patient_s = max(2 * self.owning_server_timeout_s(ttl_s, remaining_s), ttl_s / 4)
        return min(patient_s, max(ttl_s / 8 + 0.5, remaining_s * 3 / 4))

    def record_response(self, after_s: float) -> None:
        """Record how long the server that owns a checkout took to respond to a heartbeat.

        Later timeouts are derived from these times. Each new measurement halves the weight of older
        ones.
        """
        self._slowest_s = max(after_s, self._slowest_s / 2)

    def record_timeout(self, after_s: float) -> None:
        """Record that no response arrived within `after_s`, which doubles the next timeout."""
        self._slowest_s = max(self._slowest_s, 2 * after_s / TIMES_SLOWEST)
