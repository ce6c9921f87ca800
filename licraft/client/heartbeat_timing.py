"""How often a client sends heartbeats, and how long it waits for an answer.

These rules bound the load of a pool. Nothing here reads a clock or draws a random number: times
and chances are arguments. They prevent three kinds of trouble:

*Many clients that ask at the same moment.* Heartbeats are up to a tenth of the interval early, the
first one after a checkout or a move up to half of it, and every retry is up to a third earlier or
later. So clients that began together, or lost a server together, do not stay together.

*Refused requests that come again at once.* The first try to renew a batch sends the request to up
to three servers, each further try to one. Tries are 0.5 to 1 s apart at first, then longer and
longer, up to ttl/10 and 6 s. So a client that gets 429 or 503 from every server sends at most 15
requests in each ttl in the long run, for the checkouts that it has at one server (500 in a
request). Servers that cannot be reached get no request, and are not counted.

*Requests that make a slow pool slower.* A server that has stopped cannot be told from a slow one.
While answers come within a third of a second, the client asks the next server after 1 s: early
enough to be served there within `lease` + 2 s. If that one is silent too, both are more likely
slow than stopped, and the third server is asked only after another ttl/4. The client listens to
all of them meanwhile. The time to wait follows the slowest recent answers, and doubles with each
one that does not come, as in TCP (RFC 6298). So where no server answers, a client sends at most
twice as many requests as usual. Otherwise, a pool at two thirds of its capacity that stands still
for ttl/4 would get more requests than it can answer, and all seats would be lost.
"""

from __future__ import annotations

HEARTBEAT_EARLY = 0.1
FIRST_HEARTBEAT_EARLY = 0.5
FIRST_RETRY_S = 0.75
RETRY_GROWTH = 1.5
MAX_RETRY_S = 6.0
FIRST_TRY_SERVERS = 3
MIN_PENDING_S = 0.25

QUICK_S, MIN_WAIT_S = 1.0, 0.25
TIMES_SLOWEST = 3.0


def heartbeat_delay(heartbeat_s: float, chance: float, early: float = HEARTBEAT_EARLY) -> float:
    """Seconds to the next heartbeat: the interval, less up to the part `early` of it."""
    return heartbeat_s * (1.0 - early * chance)


def retry_delay(failures: int, ttl_s: float, chance: float) -> float:
    """Seconds to the next try after `failures` tries, at least 1, that renewed nothing."""
    growing = FIRST_RETRY_S * RETRY_GROWTH ** min(failures - 1, 20)
    return min(growing, ttl_s / 10, MAX_RETRY_S) * (0.67 + 0.66 * chance)


def overload_delay(retry_s: float, told_s: float, ttl_s: float, chance: float) -> float:
    """Seconds to the next try after an overloaded server said to ask again in `told_s`."""
    return max(retry_s, min(told_s, ttl_s / 6) * (1.0 + 0.25 * chance))


def pending_delay(told_s: float, ttl_s: float, chance: float) -> float:
    """Seconds to the next try after `pending`: from half to all of the server's `told_s`."""
    return min(max(told_s * (0.5 + 0.5 * chance), MIN_PENDING_S), ttl_s / 4)


def servers_of_try(failures: int) -> int:
    """How many servers may get the request in one try, after `failures` others."""
    return 1 if failures else FIRST_TRY_SERVERS


class Patience:
    """How long to wait for an answer before another server is asked too.

    It follows how long the latest answers took.
    """

    def __init__(self) -> None:
        self._slowest_s = 0.0

    def at_home(self, ttl_s: float, remaining_s: float) -> float:
        """Seconds to wait for the server that has the checkout.

        A quarter of the remaining validity is left for another server.
        """
        least_s = min(max(ttl_s / 12, MIN_WAIT_S), QUICK_S)
        return max(least_s, min(TIMES_SLOWEST * self._slowest_s, remaining_s * 3 / 4))

    def elsewhere(self, ttl_s: float, remaining_s: float) -> float:
        """Seconds to wait for another server before a third one is asked.

        That server may first ask the one that has the checkout, for half a lease, which is at
        most ttl/4.
        """
        patient_s = max(2 * self.at_home(ttl_s, remaining_s), ttl_s / 4)
        return min(patient_s, max(ttl_s / 8 + 0.5, remaining_s * 3 / 4))

    def answered(self, after_s: float) -> None:
        """Take note that the checkout's own server answered; older delays count half."""
        self._slowest_s = max(after_s, self._slowest_s / 2)

    def unanswered(self, after_s: float) -> None:
        """Take note that no answer came within `after_s`: the next wait is twice as long."""
        self._slowest_s = max(self._slowest_s, 2 * after_s / TIMES_SLOWEST)
