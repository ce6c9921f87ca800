"""One feature on this server: the requests that wait for its seats, and the borrow for them.

These are values. `grants` serves the requests, `borrower` gets seats for them from other servers,
and `lender` gives seats to other servers.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field

from licraft.core.commands import Reason
from licraft.core.outcomes import Code
from licraft.monitoring.client_names import name_of
from licraft.server.seats.owners import is_named
from licraft.server.seats.token_fields import ClientFields

SEARCH_S = 4.0
"""How long the pool is searched for a request that does not wait: clients give an answer 5 s."""


@dataclass(frozen=True, slots=True)
class Denial:
    """The answer to a request that gets no seats; `code` says why."""

    code: Code


Decision = Denial | None
"""The end of a wait: a denial, or None when the turn of the request has come."""


def _future() -> asyncio.Future[Decision]:
    return asyncio.get_running_loop().create_future()


@dataclass(slots=True, eq=False)
class QueuedRequest:
    """A request for seats that could not be granted at once."""

    id: str
    count: int
    client: ClientFields
    reason: Reason
    deadline_s: float
    """When it is denied if no seats have come free."""
    patience_s: float
    """When it is denied even if the pool is still searched for seats."""
    began_s: float
    """When its client began to wait, here or elsewhere."""
    comes_back: bool
    """Whether its client will ask again at once when its time is over (see `wire.SLICE_S`)."""
    set_aside: Callable[[], object]
    """Sets its seats aside when its turn has come, with those of other features that it needs.

    If some lack it sets none aside.
    """
    decision: asyncio.Future[Decision] = field(default_factory=_future)
    asked: bool = False
    """Whether a borrow was made that counts this request in."""
    turn: int = 0
    """In the whole pool the lowest is served first (see `places`)."""
    is_closed: Callable[[], bool] = lambda: False
    """Whether the policy refuses it by now."""

    @property
    def who(self) -> str:
        """The id by which the client is known, at whichever server it waits."""
        return self.client[0] if self.client[0] and is_named(self.client) else self.id

    @property
    def names(self) -> tuple[str, str]:
        """The names by which an administrator may put the client first.

        Lists show the first name; lists of older releases show the second.
        """
        return name_of(self.who), self.who


@dataclass(slots=True, eq=False)
class OwnBorrow:
    """A borrow that this server has proposed and that is not over."""

    id: str
    for_requests: bool
    """Whether requests wait for the seats; otherwise only the borrowing threshold was exceeded."""
    committed: bool = False
    """Whether the replicated state has it."""
    searching: bool = True
    """Whether the leader looks for seats. Afterwards the borrow gets seats that come free."""


@dataclass(slots=True)
class FeatureQueue:
    """One feature on this server; times are on the server's monotonic clock."""

    feature: str
    requests: deque[QueuedRequest] = field(default_factory=deque)
    kept: dict[str, QueuedRequest] = field(default_factory=dict)
    """Those of the requests whose time is over, and whose clients are about to ask again."""
    set_aside: int = 0
    """The seats promised to others, or to requests, by commands that are not committed yet."""
    borrow: OwnBorrow | None = None
    requests_after_s: float = 0.0
    """When the next borrow may be made for requests, after a search that found too few seats."""
    threshold_after_s: float = 0.0
    """The same for a borrow that only the threshold calls for."""
    received: int = 0
    """The seats that borrows have brought for requests that still wait."""
    received_s: float = float("-inf")
    """When a borrow last brought seats."""
    denied: int = 0
    """The requests denied for lack of seats, since the process started."""
    borrowed: Counter[str] = field(default_factory=Counter)
    """The seats borrowed since the process started, by their `Source`."""
    index: int = -1
    """The log index of the next three: all requests ask for them, and only the log changes them."""
    allocation: int = 0
    """The seats that this server may grant: none while more are in service than are licensed."""
    enough_for: int = 0
    """The most seats in use that the borrowing threshold allows."""
    may_owe: bool = False
    """Whether seats that come free here may be due elsewhere."""

    @property
    def searching(self) -> bool:
        """Whether the leader looks for seats for this server's borrow."""
        return self.borrow is not None and self.borrow.searching

    @property
    def reason(self) -> Reason:
        """Why the oldest request was made: it decides where seats are looked for first."""
        return self.requests[0].reason if self.requests else Reason.REQUEST

    @property
    def turn(self) -> int:
        """The turn of the first request, by which the whole pool serves; 0 if there is none."""
        return self.requests[0].turn if self.requests else 0

    @property
    def waiting(self) -> int:
        """The seats that the requests ask for."""
        return sum(request.count for request in self.requests)

    def is_hopeless(self, *, waits: bool) -> bool:
        """Whether a request gets no seats here: it does not wait, and others do."""
        return bool(not waits and self.requests and self.borrow and not self.searching)

    def is_over(self, request: QueuedRequest) -> bool:
        """Whether nobody waits by a request any more."""
        return request.decision.done() and self.kept.get(request.id) is not request

    def goes_on(self) -> None:
        """Take the last denial of a request back, which was only the end of a slice of its wait."""
        self.denied = max(0, self.denied - 1)

    def join(self, request: QueuedRequest) -> None:
        """Add a request behind those whose turn comes before."""
        self.requests.insert(bisect_right(self.requests, _order(request), key=_order), request)

    def reset(self) -> None:
        """Forget the seats that an earlier start of this server had borrowed and set aside."""
        self.set_aside = self.received = 0
        self.borrow = None
        self.requests_after_s = self.threshold_after_s = 0.0


def _order(request: QueuedRequest) -> tuple[int, float]:
    return request.turn, request.began_s
