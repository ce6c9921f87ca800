"""Cached quota claims, from which a busy server grants without a commit.

A *cached claim* is a quota claim that belongs to a server rather than to a checkout. It covers one
checkout at a time, and after the checkin it covers the next one with the same limits. The pool
counts a cached claim whether or not it is in use, so no limit can be exceeded.

An idle cached claim must not get a request denied, so cached claims are kept to a minimum:

* A server has cached claims only while it is busy, and returns each after a few idle seconds.
* A request that a cached claim may be blocking recalls that claim, and is not denied before the
  claim has been returned.
* No server keeps a cached claim on a limit for which a request is waiting.
* Cached claims never cover the last seat of a limit, because a failed server cannot return them.

Only the server's memory links a checkout to its cached claim. A checkout therefore gets a quota
claim of its own when it lasts longer than a second, moves, or survives a restart (see
`QuotaClaimer`).
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from licraft.core.log.commands import ClaimQuota
from licraft.core.seats.quota import CACHED_CLAIM_PREFIX, cached_counter, group_cache_key
from licraft.policies.policy import QuotaDemand
from licraft.schema.events import LINGERING
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.quota_waiters import limit_quota_name

BUSY_PER_S = 200
"""The limited checkouts per second from which a server keeps cached claims."""
MAX_CACHED_CLAIMS = 20_000
RECALL_TIMEOUT_S = 2.0
_BUSY_FOR_S = 2.0
MAX_IDLE_S = 4.0
MAX_IN_USE_S = 1.0
_RECALLED_FOR_S = 5.0
"""How long a server takes no cached claims on a limit after a recall."""
_SWEEP_INTERVAL_S = 0.25
_HIT_RATE_WEIGHT = 0.02

RECALL_RPC: Rpc[list[str], None] = Rpc(b"recall:", msgpack_codec(list[str]), EMPTY)
"""Has a server return its cached claims on these quota counters."""

_Limits = tuple[tuple[str, int], ...]


def is_cached_claim_id(id: str) -> bool:
    """Return whether a quota claim is a cached claim."""
    return id.startswith(CACHED_CLAIM_PREFIX)


@dataclass(slots=True, eq=False)
class CachedClaim:
    """This server's record of one of its cached claims."""

    id: str
    limits: _Limits
    count: int
    used_s: float
    checkout: str
    """The ID of the checkout that it covers, or "" if it is idle."""
    is_closed: bool = False
    """Whether it is about to be returned, and so covers no further checkout."""


class ClaimCache:
    """Tracks this server's cached claims, and decides when to take, use and return one."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        policy_evaluator: PolicyEvaluator,
        has_checkout: Callable[[str], bool],
    ) -> None:
        """`has_checkout` returns whether a checkout is on this server or is being acquired."""
        self._context = context
        self._replicated = context.replicated
        self._now = context.clock.now
        self._grants = grants
        self._quota_waiters = grants.wait_queue.quota_waiters
        self._policy_evaluator = policy_evaluator
        self._has_checkout = has_checkout
        self.by_id: dict[str, CachedClaim] = {}
        self.by_checkout: dict[str, CachedClaim] = {}
        self._idle: dict[tuple[_Limits, int], dict[str, CachedClaim]] = {}
        """The idle cached claims by their limits and seat count, and then by ID."""
        self._recalled_until_s: dict[str, float] = {}
        self._epoch = 0, 0
        self._serial = self._requests = 0
        self._hit_rate = 0.0
        """The moving average of the fraction of requests that found an idle cached claim."""
        self._busy_until_s = float("-inf")
        self._rate_window = IntervalTimer(1.0)
        self._sweep_timer = IntervalTimer(_SWEEP_INTERVAL_S)
        context.peers.register(RECALL_RPC, lambda _, keys: self._mark_recalled(keys))

    def reset_if_outdated(self) -> bool:
        """Forget all cached claims if a recount has begun or this server has reentered service."""
        if self.is_current():
            return False
        self._epoch = self._current_epoch()
        self.by_id = {}
        self.by_checkout = {}
        self._idle = {}
        return True

    def is_current(self) -> bool:
        """Return whether the cached claims that this server knows of are still valid."""
        return self._epoch == self._current_epoch()

    def _current_epoch(self) -> tuple[int, int]:
        return self._replicated.state.quotas.recount_index, self._grants.incarnation

    # -- covering checkouts -------------------------------------------------------------------

    def use_idle(self, id: str, count: int, demand: QuotaDemand) -> bool:
        """Cover the checkout `id` with an idle cached claim, and return False if there is none."""
        self._requests += 1
        self._hit_rate *= 1 - _HIT_RATE_WEIGHT
        idle = self._idle.get((demand.limits, count))
        if not idle or not self._may_cover(id, demand, 0):
            return False
        _, cached = idle.popitem()
        if cached.id not in self._replicated.state.quotas.claims:
            cached.is_closed = True  # The request for it was canceled before it was committed.
            return False
        self._hit_rate += _HIT_RATE_WEIGHT
        cached.checkout = id
        cached.used_s = self._now()
        self.by_checkout[id] = cached
        return True

    def build_claim(
        self, id: str, feature: str, count: int, demand: QuotaDemand
    ) -> ClaimQuota | None:
        """Return the command for a new cached claim for the checkout `id`, if it should get one.

        If the command does not succeed, the caller must `discard` the cached claim.
        """
        state = self._replicated.state
        now = self._now()
        if not (
            self.is_busy()
            and len(self.by_id) < MAX_CACHED_CLAIMS
            and self._may_cover(id, demand, count)
            and self._policy_evaluator.can_recount_limits(feature)
        ):
            return None
        name = self._context.name
        self._serial += 1
        claim_id = f"{CACHED_CLAIM_PREFIX}{name} {self._grants.incarnation} {self._serial}"
        self.by_id[claim_id] = self.by_checkout[id] = CachedClaim(
            claim_id, demand.limits, count, now, id
        )
        keys = demand.keys + tuple(map(cached_counter, demand.keys))
        limits = demand.limits + tuple((cached_counter(k), limit - 1) for k, limit in demand.limits)
        return ClaimQuota(name, claim_id, feature, count, state.quotas.policy, keys, limits, ())

    def is_busy(self) -> bool:
        """Return whether this server has recently had many limited checkouts."""
        now = self._now()
        if self._requests >= BUSY_PER_S:
            self._busy_until_s = now + _BUSY_FOR_S
        return now < self._busy_until_s

    def are_claims_sparse(self) -> bool:
        """Return whether most requests find a cached claim, so that new ones need batching."""
        return self._hit_rate > 0.5

    def _may_cover(self, id: str, demand: QuotaDemand, extra_seats: int) -> bool:
        """Return whether a cached claim may cover a checkout, once `extra_seats` are counted."""
        quotas = self._replicated.state.quotas
        for key, limit in demand.limits:
            if (
                quotas.counts.get(CACHED_CLAIM_PREFIX + key, 0) + extra_seats >= limit
                or key in self._recalled_until_s
            ):
                return False
        return (
            self.is_current()
            and id not in self.by_checkout
            and id not in quotas.claims
            and self.has_uncontested_room(extra_seats, demand)
        )

    def has_uncontested_room(self, count: int, demand: QuotaDemand) -> bool:
        """Return whether only limits apply, `count` more seats fit them, and no request waits."""
        counts = self._replicated.state.quotas.counts
        has_waiters = self._quota_waiters.has_waiters
        for key, limit in demand.limits:
            if counts.get(key, 0) + count > limit or has_waiters(limit_quota_name(key, limit)):
                return False
        return demand.has_only_limits

    def covers(self, id: str, count: int, demand: QuotaDemand) -> bool:
        """Return whether a committed cached claim satisfies all quotas of the checkout `id`."""
        cached = self.by_checkout.get(id)
        return (
            cached is not None
            and (cached.limits, cached.count) == (demand.limits, count)
            and demand.has_only_limits
            and self.is_current()
            and cached.id in self._replicated.state.quotas.claims
        )

    def end_use(self, id: str) -> None:
        """Make the cached claim of the checkout `id` available, if that checkout has ended."""
        cached = self.by_checkout.get(id)
        if cached is None or self._has_checkout(id):
            return
        del self.by_checkout[id]
        cached.checkout = ""
        if self._grants.ledger.get(LINGERING + id) is not None:
            cached.checkout = LINGERING + id
            cached.is_closed = True
        elif not cached.is_closed:
            self._idle.setdefault((cached.limits, cached.count), {})[cached.id] = cached

    def discard(self, claim_id: str) -> None:
        """Forget a cached claim that is closed, or that was never committed."""
        cached = self.by_id.pop(claim_id, None)
        if cached is not None and self.by_checkout.get(cached.checkout) is cached:
            del self.by_checkout[cached.checkout]

    # -- returning cached claims --------------------------------------------------------------

    def close_due_claims(self) -> list[CachedClaim]:
        """Close the cached claims that should be returned, and list all closed ones."""
        now = self._now()
        keeps = self.is_busy() and self._grants.may_grant()
        if self._rate_window.start_if_due(now):
            self._requests = 0
        if not self._sweep_timer.start_if_due(now) and keeps:
            return []
        self._recalled_until_s = {
            key: until_s for key, until_s in self._recalled_until_s.items() if until_s > now
        }
        if not self.by_id:
            return []
        wanted = self._quota_waiters.awaited_limit_keys().union(self._recalled_until_s)
        for id in list(self.by_checkout):
            self.end_use(id)
        closed = [
            cached
            for cached in self.by_id.values()
            if cached.is_closed
            or not keeps
            or now > cached.used_s + (MAX_IN_USE_S if cached.checkout else MAX_IDLE_S)
            or (wanted and any(key in wanted for key, _ in cached.limits))
        ]
        for cached in closed:
            cached.is_closed = True
            idle = self._idle.get((cached.limits, cached.count), {})
            idle.pop(cached.id, None)
            if not idle:
                self._idle.pop((cached.limits, cached.count), None)
            if cached.checkout:
                self._sweep_timer.due_s = now  # It is returned once its checkout has its own claim.
        return closed

    def cached_counters(self, demand: QuotaDemand | None) -> list[str]:
        """Return those of a request's quota counters that include cached claims of any server."""
        counts = self._replicated.state.quotas.counts
        return [key for key in demand.keys if CACHED_CLAIM_PREFIX + key in counts] if demand else []

    def group_counters(self, features: Iterable[str]) -> list[str]:
        """Return the counters of the cached claims that keep these features' units in groups.

        Only release 0.4 created such cached claims, and a stored state may still have some.
        """
        counts = self._replicated.state.quotas.counts
        return [key for key in map(group_cache_key, features) if cached_counter(key) in counts]

    def recall_groups_for_waiters(self) -> None:
        """Recall the cached claims on the units that this server could not find in the pool."""
        queues = self._grants.wait_queue.busy_queues()
        short = (each.feature for each in queues if each.ready and not each.is_searching_for_seats)
        self.start_recall(self.group_counters(short))

    def start_recall(self, keys: Sequence[str]) -> None:
        """Ask all servers to return their cached claims on these counters."""
        context = self._context
        asked_until_s = self._now() + _RECALLED_FOR_S - RECALL_TIMEOUT_S / 2
        if new := [key for key in keys if self._recalled_until_s.get(key, 0.0) < asked_until_s]:
            self._mark_recalled(new)
            for server in context.state.servers.values():
                if server.is_active and server.name != context.name:
                    context.tasks.start(self._send_recall(server.name, new))

    async def recall(self, keys: Sequence[str]) -> None:
        """Have all servers return their cached claims on these counters, and wait for that."""
        context = self._context
        self.start_recall(keys)
        await context.wait_until(
            lambda: all(
                CACHED_CLAIM_PREFIX + key not in context.state.quotas.counts for key in keys
            ),
            RECALL_TIMEOUT_S,
        )

    async def _send_recall(self, server: str, keys: list[str]) -> None:
        await self._context.peers.try_call(server, RECALL_RPC, keys, RECALL_TIMEOUT_S)

    def _mark_recalled(self, keys: Sequence[str]) -> None:
        self._sweep_timer.due_s = now = self._now()
        self._recalled_until_s.update(dict.fromkeys(keys, now + _RECALLED_FOR_S))
