"""Fair ordering of the requests that wait on a quota: a limit, reservation, version or booking.

Quotas are pool-wide, so freed quota would go to whichever request claims it fastest, not to the one
that has waited longest. Each waiting request is therefore registered with the quotas that it needs.
A later request may claim quota only if enough remains for the requests ahead of it.

Each server publishes the queue positions of only a sample of its waiting requests: the first eight,
then the 16th, the 32nd and so on. The sample changes rarely, yet gives an upper bound on how many
requests are ahead of any other. When there is ample quota, all servers can therefore grant in
parallel.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import chain

from licraft.core.log.commands import PublishWaiters
from licraft.core.seats.wait_queue import QuotaWaiters
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.seats.wait_history import HISTORY_PREFIX, name_history
from licraft.server.seats.waiters import (
    QueueOrder,
    Waiter,
    count_ahead,
    insert_sorted,
    remove_sorted,
)
from licraft.util.memoization import memoize_by

LOCAL_PREFIX = "+"
"""The name prefix of quotas that concern only this server and are not published."""
LIMIT_SEPARATOR = "<="
"""The separator between the counter key and the maximum in the name of a limit's quota."""
CODE_SET_INFIX = "/codes "
"""What follows the feature in the name of a set of license codes (see `code_waiters`)."""
OVERTAKING_LANE = "overtake"
KEPT_LANE = "kept"
"""The lane of the requests that keep a quota while they wait for something else."""
STANDBY_LANE = "standby"
"""The lane of the requests that keep a quota while earlier ones have the room in another limit."""
_LANE_SEPARATOR = "\t"
_SAMPLED_RANKS = (1, 2, 3, 4, 5, 6, 7, *(2**power for power in range(3, 21)))


@dataclass(frozen=True, slots=True)
class Precedence:
    """The requests that one must leave room for: all before `order`, or only those in a `lane`.

    A lane consists of requests that may pass the others, but not each other: the steps of one
    booking, the owners of one reservation, or those with an `overtake` rule.
    """

    order: QueueOrder
    lane: str = ""


def add_lanes(quotas: Sequence[str], lanes: Iterable[str]) -> tuple[str, ...]:
    """Return the names under which a request that is in `lanes` waits for `quotas`."""
    return (*quotas, *(_name_in_lane(quota, lane) for lane in lanes for quota in quotas))


def _name_in_lane(quota: str, lane: str) -> str:
    return f"{quota}{_LANE_SEPARATOR}{lane}" if lane else quota


def _is_indexed(quota: str) -> bool:
    """Return whether a name carries data, so that it is looked up by its prefix."""
    is_code_set = CODE_SET_INFIX in quota and _LANE_SEPARATOR not in quota
    return is_code_set or quota.startswith(HISTORY_PREFIX)


def version_quota_name(feature: str, limit: int) -> str:
    """Return the name under which requests wait for the `limit` seats of the newest versions."""
    return f"{feature}/newest {limit}"


def limit_quota_name(key: str, limit: int) -> str:
    """Return the name under which requests wait for a `limit` on the counter `key`."""
    return f"{key}{LIMIT_SEPARATOR}{limit}"


def is_code_quota(quota: str, feature: str) -> bool:
    """Return whether a quota stands for the seats of some or all of a feature's license codes."""
    return quota.startswith((f"{feature}/terms ", f"{feature}/proved "))


class QuotaWaiterRegistry:
    """The requests waiting on each quota: this server's own, and samples of its peers'."""

    def __init__(self, server: str, replicated: ReplicatedState) -> None:
        self._server = server
        self._replicated = replicated
        self._waiters: dict[str, dict[int, list[Waiter]]] = {}
        """Sorted lists of waiting requests, by quota name and then by seat count."""
        self._alternatives: dict[int, list[Waiter]] = {}
        """The registered ways of each request, by its serial."""
        self._own_index: set[str] = set()
        self._published_index = memoize_by(
            self._build_published_index, key=lambda: replicated.state.index
        )
        self.changed: dict[str, None] = {}

    def add(self, waiter: Waiter) -> None:
        """Register a waiting request with each quota in its wait condition."""
        if waiter.condition.quotas:
            self._alternatives.setdefault(waiter.entry.serial, []).append(waiter)
        for quota in waiter.condition.quotas:
            size = waiter.condition.seats_of(quota)
            insert_sorted(self._waiters.setdefault(quota, {}).setdefault(size, []), waiter)
            if _is_indexed(quota):
                self._own_index.add(quota)
            self.changed[quota] = None

    def remove(self, waiter: Waiter) -> None:
        """Undo `add` for a waiting request."""
        if waiter in (alternatives := self._alternatives.get(waiter.entry.serial, [])):
            alternatives.remove(waiter)
            if not alternatives:
                del self._alternatives[waiter.entry.serial]
        for quota in waiter.condition.quotas:
            by_size = self._waiters[quota]
            size = waiter.condition.seats_of(quota)
            remove_sorted(by_size[size], waiter)
            if not by_size[size]:
                del by_size[size]
            if not by_size:
                del self._waiters[quota]
                self._own_index.discard(quota)
            self.changed[quota] = None

    def has_waiters(self, quota: str) -> bool:
        """Return whether a request is waiting on a quota, on any server."""
        for server in self._replicated.state.servers.values():
            if quota in server.quota_turns:
                return True
        return quota in self._waiters

    def is_empty(self) -> bool:
        """Return whether no request is waiting on any quota, on any server."""
        servers = self._replicated.state.servers.values()
        return not (self._waiters or any(server.quota_turns for server in servers))

    def list_code_sets(self, feature: str) -> list[str]:
        """Return the names of the sets of a feature's codes that have waiters on any server."""
        return self._list_names(feature + CODE_SET_INFIX)

    def find_history(self, request_id: str, rank: int) -> str:
        """Return the encoded `WaitHistory` that any server has for a way of a request, or ""."""
        prefix = name_history(request_id, rank)
        return max(self._list_names(prefix), default="").removeprefix(prefix)

    def _list_names(self, prefix: str) -> list[str]:
        names = self._own_index | self._published_index()
        return [name for name in names if name.startswith(prefix)]

    def _build_published_index(self) -> set[str]:
        servers = self._replicated.state.servers.values()
        return {name for server in servers for name in server.quota_turns if _is_indexed(name)}

    def count_owed(
        self, quota: str, precedence: Precedence, room: int, limit: int | None = None
    ) -> int:
        """Return how much of a quota that has `room` a request must leave to earlier ones.

        Requests for more than the quota's `limit`, which earlier releases publish, do not count.
        """
        largest = room if precedence.lane == OVERTAKING_LANE else limit
        fits = None if largest is None else lambda seats: seats <= largest
        return self.seats_ahead(_name_in_lane(quota, precedence.lane), precedence.order, fits)

    def is_stalled(self, quota: str, order: QueueOrder, room: int) -> bool:
        """Return whether an earlier request holds up the `room` in a quota without taking it."""
        return bool(
            self.seats_ahead(quota, order, lambda seats: seats > room)
            or self.seats_ahead(_name_in_lane(quota, KEPT_LANE), order)
        )

    def awaited_limit_keys(self) -> set[str]:
        """Return the counter keys of the limits that requests are waiting on, on any server."""
        published = (server.quota_turns for server in self._replicated.state.servers.values())
        return {
            quota.rpartition(LIMIT_SEPARATOR)[0]
            for quota in chain(self._waiters, *published)
            if LIMIT_SEPARATOR in quota
        }

    def has_code_waiter_ahead(self, feature: str, order: QueueOrder) -> bool:
        """Return whether an earlier request, on any server, waits on a feature's code quota."""
        published = (server.quota_turns for server in self._replicated.state.servers.values())
        return any(
            is_code_quota(quota, feature) and self.seats_ahead(quota, order)
            for quota in chain(self._waiters, *published)
        )

    def seats_ahead(
        self, quota: str, order: QueueOrder, fits: Callable[[int], bool] | None = None
    ) -> int:
        """Return an upper bound on how much of a quota is needed by requests earlier in the queue.

        The result is in seats, and covers the requests on all servers that are ahead of the
        position `order`. `fits` is an optional filter: it takes a request's seat count and returns
        whether to include that request.
        """
        sizes = [
            (size, count_ahead(line, order)) for size, line in self._waiters.get(quota, {}).items()
        ]
        # A request is never behind itself.
        for alternative in self._alternatives.get(order[2], ()):
            if alternative.order < order and quota in alternative.condition.quotas:
                sizes.append((alternative.condition.seats_of(quota), -1))
        for server in self._replicated.state.servers.values():
            if server.name != self._server and server.may_grant:
                # Equal queue keys are ordered by server name, as for borrows.
                queue_key = order[0] + (server.name < self._server)
                for size, turns in server.quota_turns.get(quota, ()):
                    sampled = min(bisect_left(turns, queue_key), len(_SAMPLED_RANKS) - 1)
                    sizes.append((size, _SAMPLED_RANKS[sampled] - 1))
        return sum(size * n for size, n in sizes if n and (fits is None or fits(size)))

    def all_keys(self) -> Iterable[str]:
        """Return the quotas that have waiters on this server, or had any when last published."""
        return [*self._waiters, *self._replicated.state.servers[self._server].quota_turns]

    def build_publish_command(self, keys: Sequence[str]) -> PublishWaiters | None:
        """Build the Raft command that tells peers who is waiting on the quotas in `keys`.

        Only a sample of the waiting requests' queue positions is sent. Return None if no sample has
        changed.
        """
        known = self._replicated.state.servers[self._server].quota_turns
        samples = (
            (quota, self._sample_queue_keys(quota))
            for quota in keys
            if not quota.startswith(LOCAL_PREFIX)
        )
        changed = tuple((quota, new) for quota, new in samples if new != known.get(quota, ()))
        return PublishWaiters(self._server, changed) if changed else None

    def _sample_queue_keys(self, quota: str) -> QuotaWaiters:
        return tuple(
            (
                size,
                tuple(line[place - 1].queue_key for place in _SAMPLED_RANKS if place <= len(line)),
            )
            for size, line in sorted(self._waiters.get(quota, {}).items())
        )
