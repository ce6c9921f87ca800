"""The pool-wide wait queue: listing its requests, and moving one to the front.

A waiting request exists only in the memory of the server that its client contacted. Listing the
queue therefore queries every server. The result is cached for at least a second, however many
clients ask for their position.
"""

import asyncio
from bisect import bisect_left
from functools import cached_property
from itertools import chain, groupby, islice
from math import inf
from operator import attrgetter

import msgspec
from msgspec import UNSET

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import DenialCode
from licraft.core.pool.state import PoolState
from licraft.core.prices import Product
from licraft.core.site_records.sites import SITE_ID_PREFIX
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.events import LINGERING, EventKind
from licraft.schema.pool import Concern
from licraft.schema.problems import Problem
from licraft.schema.public_client_ids import hash_client_id, public_client_info
from licraft.schema.queue import NON_COMPETING_REASONS, QueuedView, QueueList, WaitReason
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.admin.queue.deadlocks import Deadlock, UnitsWanted, find_deadlock
from licraft.server.admin.views.company_lists import SITE_SEPARATOR
from licraft.server.admin.views.product_views import ProductViews
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.server.events.queue_stats import QueueStats
from licraft.server.events.stream import EventStream, product_view
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.queue_order import make_moved_key, split_queue_key
from licraft.server.seats.queue_statistics import visible_waiters
from licraft.server.seats.waiters import Waiter
from licraft.util.clock import format_timestamp

DEFAULT_LIMIT = 1000
_PEER_TIMEOUT_S = 0.4
_FRESH_S = 1.0
_RECOUNTED_WAITERS = 100
"""In a longer queue, counting for each new request would take too long."""
_LISTED_PER_S = 2500
"""A longer queue is refreshed less often, so that listing it takes a constant share of the time."""
_BATCH_SIZE = 500
_DEADLOCK_CHECK_S = 3.0


class OtherWay(msgspec.Struct, array_like=True, gc=False):
    """A further way to serve a waiting request, in the same feature's queue."""

    count: int
    reason: str
    product: Product | None


class RequestDetails(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What decides, besides the client's identity, which seats a request may have."""

    version: str = ""
    options: tuple[str, ...] = ()
    project: str = ""
    display: str = ""


_NO_DETAILS = RequestDetails()


class QueuedRequest(msgspec.Struct, array_like=True, gc=False):
    """A checkout request that is waiting for seats, in the form sent between servers.

    `who` is the secret ID with which the client identifies itself. `reason` says why the request
    waits, and `group` names the leveled group that it would join.
    """

    feature: str
    turn: int
    began_s: float
    who: str
    count: int
    client: ClientIdentity
    server: str
    reason: str = WaitReason.SEATS.value
    product: Product | None = None
    group: str = ""
    may_overtake: bool = False
    other_ways: tuple[OtherWay, ...] = ()
    details: RequestDetails = _NO_DETAILS

    def list_products(self) -> dict[str, QueuedRequest]:
        """Return the request as it appears under each product that it would accept."""
        found = {self.product.feature: self} if self.product else {}
        for alternative in self.other_ways:
            if alternative.product and alternative.product.feature not in found:
                found[alternative.product.feature] = msgspec.structs.replace(
                    self,
                    count=alternative.count,
                    reason=alternative.reason,
                    product=alternative.product,
                )
        return found


_feature = attrgetter("feature")


def _encode_queued_requests(requests: list[QueuedRequest]) -> bytes:
    """Encode waiting requests for a peer, omitting the fields that most do not need."""
    astuple = msgspec.structs.astuple
    return msgspec.msgpack.encode(
        [
            each
            if each.product or each.other_ways or each.details != _NO_DETAILS
            else astuple(each)[: -6 if each.reason == WaitReason.SEATS else -5]
            for each in requests
        ]
    )


QUEUE_RPC = Rpc(b"queue?", EMPTY, msgpack_codec(list[QueuedRequest], _encode_queued_requests))
"""Lists the requests that are waiting at a peer."""


class _QueueSnapshot:
    """The waiting requests of the whole pool at one moment, indexed for fast lookup."""

    def __init__(self, rows: list[QueuedRequest], unreachable_servers: list[str]) -> None:
        self.unreachable_servers = unreachable_servers
        """The servers that did not report their waiting requests."""
        rows.sort(key=attrgetter("feature", "turn", "server", "began_s"))
        self._rows = rows
        self.queues = {name: list(of) for name, of in groupby(rows, _feature)}
        """The waiting requests for each feature, in queue order."""
        self.non_competing_positions: dict[str, list[int]] = {}
        """For each feature, the queue positions of the requests that do not compete for seats."""
        self.oldest_s: dict[str, float] = {}
        """For each feature, when the oldest request that competes for seats started to wait."""
        for name, queue in self.queues.items():
            self.non_competing_positions[name] = [
                n for n, row in enumerate(queue, 1) if row.reason in NON_COMPETING_REASONS
            ]
            competing = (row.began_s for row in queue if row.reason not in NON_COMPETING_REASONS)
            self.oldest_s[name] = min(competing, default=inf)

    def count_competing_ahead(self, feature: str, position: int) -> int:
        """Return how many of the requests ahead of a queue position are waiting only for seats.

        Requests that something else holds back, such as a policy limit, are not counted.
        """
        return position - 1 - bisect_left(self.non_competing_positions[feature], position)

    def find_requests(self, feature: str) -> list[tuple[int, QueuedRequest]]:
        """Return the requests for a feature or product, with their queue positions."""
        return [*enumerate(self.queues.get(feature, ()), 1), *self._by_product.get(feature, ())]

    @cached_property
    def _by_product(self) -> dict[str, list[tuple[int, QueuedRequest]]]:
        found: dict[str, list[tuple[int, QueuedRequest]]] = {}
        for queue in self.queues.values():
            for place, row in enumerate(queue, 1):
                for product, shown in row.list_products().items():
                    found.setdefault(product, []).append((place, shown))
        return found

    @cached_property
    def stand_ins(self) -> dict[str, str]:
        return {
            hash_client_id(row.who): row.client.user.removeprefix("site ")
            for row in self._rows
            if row.client.id.startswith(SITE_ID_PREFIX)
        }

    def find_deadlocks(self, state: PoolState) -> list[Deadlock]:
        """Return the requests that wait for the units of waiting groups, for each feature."""
        groups = state.quotas.groups
        waiting = {row.group for row in self._rows} & groups.keys()
        # The units of lingering checkouts become free by themselves.
        held = {
            name: groups[name].units
            for name in waiting
            if not any(id.startswith(LINGERING) for id in groups[name].members)
        }
        # A request with alternatives may yet be served in another way. Earlier releases list them
        # as `ID`, `ID/1` and so on.
        alternatives: dict[str, set[tuple[str, str]]] = {}
        for row in self._rows if held else ():
            alternatives.setdefault(row.who.partition("/")[0], set()).add((row.feature, row.group))
        found = []
        for feature in sorted({groups[name].feature for name in held}):
            queue = (
                _to_units_wanted(row, held.get(row.group, 0))
                for row in self.queues.get(feature, ())
                if row.reason not in NON_COMPETING_REASONS
                and len(alternatives[row.who.partition("/")[0]]) == 1
            )
            seats = state.table.features[feature]
            found.append(find_deadlock(feature, seats.deployed - seats.excess_seats, queue))
        return [deadlock for deadlock in found if deadlock is not None]

    def find_client_requests(self, id: str) -> list[tuple[int, QueuedRequest]]:
        """Return a client's waiting requests with their queue positions.

        `id` is either the secret ID that the client sent, or its hash, which the queue listing
        shows.
        """
        last, previous = self._client_index
        at = last.get(id if id in last else self._client_ids_by_hash.get(id, ""), -1)
        found = []
        while at >= 0:
            row = self._rows[at]
            found.append((at - bisect_left(self._rows, row.feature, key=_feature) + 1, row))
            at = previous[at]
        return found[::-1]

    @cached_property
    def _client_index(self) -> tuple[dict[str, int], list[int]]:
        """An index for finding all of a client's requests in the snapshot.

        It holds the row of each client's last request and, for each row, the row of the same
        client's previous request. Unlike one list per client, this creates no work for the garbage
        collector.
        """
        last: dict[str, int] = {}
        previous = []
        for at, row in enumerate(self._rows):
            previous.append(last.get(row.who, -1))
            last[row.who] = at
        return last, previous

    @cached_property
    def _client_ids_by_hash(self) -> dict[str, str]:
        return {hash_client_id(id): id for id in self._client_index[0]}


class PoolQueue:
    """This server's cached view of the wait queues on all servers in the pool."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        events: EventStream,
        change_handlers: AdminChangeHandlers,
        product_views: ProductViews,
    ) -> None:
        self._product_views = product_views
        self._deadlock_timer = IntervalTimer(_DEADLOCK_CHECK_S)
        self._suspected: set[str] = set()
        self._deadlocks: list[Deadlock] = []
        self._context = context
        self._grants = grants
        self._change_handlers = change_handlers
        self._events = events
        self._queried_s = float("-inf")
        self._fresh_s = _FRESH_S
        self._fetch_task: asyncio.Task[_QueueSnapshot] | None = None
        self._stats = QueueStats(events)
        context.peers.register(QUEUE_RPC, lambda *_: self._list_local_requests())

    async def list_waiting(
        self, feature: str = "", id: str = "", limit: int = DEFAULT_LIMIT
    ) -> QueueList:
        """List the waiting requests in queue order, optionally filtered by feature or client.

        `id` selects a client, either by the secret ID that it sent with its request, or by the hash
        of that ID, which this list shows.
        """
        listing = await self._cached_snapshot()
        paid_with = self._product_views.list_counted_features(feature)
        if id:
            rows = [
                (place, row.list_products().get(feature, row))
                for place, row in listing.find_client_requests(id)
                if feature in ("", row.feature, *row.list_products())
            ]
            total = len(rows)
        elif paid_with:
            rows = listing.find_requests(feature)
            total = len(rows)
        else:
            queues = [listing.queues.get(feature, [])] if feature else [*listing.queues.values()]
            rows = list(islice(chain.from_iterable(enumerate(each, 1) for each in queues), limit))
            total = sum(map(len, queues))
        found = [
            _to_queued_view(request, place, listing.count_competing_ahead(request.feature, place))
            for place, request in rows[:limit]
        ]
        now_s = self._context.clock.wall()
        # A product without seats waits as long as its units do.
        queued = paid_with[0] if self._product_views.is_without_seats(feature) else feature
        since_s = min(now_s, listing.oldest_s.get(queued, now_s))
        names = {feature: queued} if feature else {f: f for f in self._stats.features_with_waits}
        usual = {name: seconds for name, of in names.items() if (seconds := self.median_wait_s(of))}
        pace_s = self._stats.average_wait_per_seat_s(queued, since_s, now_s)
        held = self._stats.checkout_durations_s(queued)
        deadlocks = [
            each.text
            for each in self._deadlocks
            if feature in ("", each.feature) or each.feature in paid_with
        ]
        return QueueList(
            found, total, usual, listing.unreachable_servers, pace_s, held, deadlocks or UNSET
        )

    async def list_stand_ins(self) -> dict[str, str]:
        """Return the site of each request that waits here on a site's behalf, by its public ID."""
        return (await self._cached_snapshot()).stand_ins

    def tick(self) -> None:
        """Look for deadlocks from time to time, while leveled groups exist and requests wait."""
        context = self._context
        if not (context.state.quotas.groups or self._suspected):
            return
        if self._deadlock_timer.start_if_due(context.now()):
            is_waiting = any(server.waiting for server in context.state.servers.values())
            if is_waiting and context.state.quotas.groups:
                context.tasks.start(self._check_for_deadlocks())
            else:
                self._suspected = set()
                self._deadlocks = []

    async def _check_for_deadlocks(self) -> None:
        """Report those deadlocks that the previous check has found as well.

        The servers' queues and the groups are not read at the same instant, so a single check can
        take a request that has just been served for one that is stuck.
        """
        found = (await self._cached_snapshot()).find_deadlocks(self._context.state)
        self._deadlocks = [each for each in found if each.feature in self._suspected]
        self._suspected = {each.feature for each in found}

    def deadlock_alerts(self) -> list[Concern]:
        """Return an alert for each feature whose units leveled groups hold and wait for."""
        return [each.to_alert() for each in self._deadlocks]

    async def get_queue_position(self, feature: str, turn: int) -> int:
        """Return the position of a waiting request in a feature's pool-wide queue.

        `turn` is the key by which the request is sorted in the queue.
        """
        queue = (await self._cached_snapshot()).queues.get(feature, [])
        return bisect_left(queue, turn, key=attrgetter("turn")) + 1

    async def list_blocked_request_keys(self, feature: str) -> list[int]:
        """Return the sort keys of a feature's queued requests that a free seat would not help.

        Something else holds these requests back, such as a policy limit. The keys are in queue
        order.
        """
        listing = await self._cached_snapshot()
        return [
            listing.queues[feature][n - 1].turn
            for n in listing.non_competing_positions.get(feature, ())
        ]

    def median_wait_s(self, feature: str) -> float | None:
        """Return a feature's median recent wait in seconds, or None if nobody has waited."""
        return self._stats.median_wait_s(feature)

    async def find_waiting(self, id: str) -> list[QueuedView] | Problem:
        """Return a client's waiting requests as they are now."""
        self._queried_s = float("-inf")
        return (await self.list_waiting("", id)).waiting or self._not_waiting_error(id)

    async def find_moved(self, id: str) -> list[QueuedView]:
        """Return a client's waiting requests, once their server has applied a move to the front."""
        key = make_moved_key(self._context.state.waiting.first.get(id, 0))
        deadline_s = self._context.now() + _FRESH_S
        while self._context.now() < deadline_s:
            self._queried_s = float("-inf")
            found = (await self._cached_snapshot()).find_client_requests(id)
            if all(request.turn <= key for _, request in found):
                break
            await asyncio.sleep(_FRESH_S / 10)
        return (await self.list_waiting("", id)).waiting

    def _not_waiting_error(self, id: str) -> Problem:
        detail = (
            f"no waiting request has the id {id}: run `licraft queue` to list the waiting requests"
        )
        there, _, site = id.rpartition(SITE_SEPARATOR)
        if there and site in self._context.state.sites:
            detail = f"this request waits at the site {site}: move it there, as {there}"
        return Problem(404, DenialCode.NOT_FOUND, detail, field="id")

    async def move_to_front(self, id: str) -> Problem | None:
        """Move a waiting client to the front of the queue. Return None on success."""
        waits = next(
            (request for _, request in (await self._cached_snapshot()).find_client_requests(id)),
            None,
        )
        if waits is None:
            return self._not_waiting_error(id)
        _, user, host, _, _ = waits.client
        who = f"{waits.count} of {waits.feature}, {user}@{host}"
        # Anyone may read the log, so it gets the public ID.
        problem = await self._change_handlers.move_to_front_of_queue(hash_client_id(waits.who), who)
        self._queried_s = float("-inf")  # The order has changed, so invalidate the cache.
        return problem

    def announce_wait(self, request: Waiter) -> None:
        """Emit a `waiting` event for a request, with its queue position and reason."""
        self._context.tasks.start_detached(self._emit_waiting_event(request))

    async def _emit_waiting_event(self, request: Waiter) -> None:
        feature = request.condition.feature
        queue = (await self._cached_snapshot()).queues.get(feature, [])
        if request.wait_list is None or request.decision.done():
            return
        ahead = bisect_left(queue, request.queue_key, key=attrgetter("turn"))
        local = self._grants.queue(feature)
        if ahead + len(local.waiters) <= _RECOUNTED_WAITERS:
            # The snapshot misses the latest requests, and may have this one's previous attempt.
            ahead = sum(row.server != self._context.name for row in queue[:ahead])
            ahead += sum(each.queue_key < request.queue_key for each in visible_waiters(local))
        self._events.emit(
            EventKind.WAITING,
            feature=feature,
            count=request.count,
            client=public_client_info(request.client),
            seconds=request.timeouts.deadline_s - request.began_s,
            reason=request.wait_reason.value,
            place=ahead + 1,
            product=product_view(request.condition.product),
        )

    async def _list_local_requests(self) -> list[QueuedRequest]:
        ahead_s = self._context.clock.wall() - self._context.now()
        name = self._context.name
        waiters = [
            each
            for queue in self._grants.wait_queue.busy_queues()
            for each in visible_waiters(queue)
        ]
        rows: list[QueuedRequest] = []
        for first in range(0, len(waiters), _BATCH_SIZE):
            if first:
                await asyncio.sleep(0)  # Yield to the event loop so that checkouts are not delayed.
            rows += (
                _to_queued_request(each, name, ahead_s)
                for each in waiters[first : first + _BATCH_SIZE]
            )
        return rows

    async def _cached_snapshot(self) -> _QueueSnapshot:
        now = self._context.now()
        if self._fetch_task is None or now >= self._queried_s + self._fresh_s:
            self._queried_s = now
            self._fetch_task = asyncio.get_running_loop().create_task(self._fetch_snapshot())
        return await asyncio.shield(self._fetch_task)

    async def _fetch_snapshot(self) -> _QueueSnapshot:
        servers = self._context.state.servers.values()
        others = [s.name for s in servers if s.name != self._context.name and s.is_active]
        calls = (self._context.peers.try_call(n, QUEUE_RPC, None, _PEER_TIMEOUT_S) for n in others)
        answers = await asyncio.gather(*calls)
        silent = [name for name, said in zip(others, answers, strict=True) if said is None]
        rows = await self._list_local_requests() + [one for said in answers if said for one in said]
        self._fresh_s = max(_FRESH_S, len(rows) / _LISTED_PER_S)
        await asyncio.sleep(0)  # Yield to the event loop so that checkouts are not delayed.
        return _QueueSnapshot(rows, silent)


def _to_queued_request(waiter: Waiter, server: str, ahead_s: float) -> QueuedRequest:
    """Convert a waiting checkout request to the form that is sent to other servers.

    `ahead_s` is the wall clock time minus the monotonic clock time.
    """
    standing = waiter.condition
    began_s = waiter.began_s + ahead_s
    who = waiter.entry.client_key
    reason = waiter.wait_reason
    return QueuedRequest(
        standing.feature,
        waiter.queue_key,
        began_s,
        who,
        standing.count,
        waiter.client,
        server,
        reason,
        standing.product,
        standing.level_group,
        standing.may_overtake,
        _list_other_ways(waiter) if waiter.entry.has_alternatives else (),
        _to_details(waiter.entry.request),
    )


def _to_details(request: CheckoutRequest | None) -> RequestDetails:
    if request is None:
        return _NO_DETAILS
    client = request.client or ClientInfo()
    options = tuple(request.options or ())
    return RequestDetails(
        request.version or "", options, client.project or "", client.display or ""
    )


def _list_other_ways(waiter: Waiter) -> tuple[OtherWay, ...]:
    return tuple(
        OtherWay(alternative.count, alternative.wait_reason, alternative.condition.product)
        for alternative in waiter.entry.alternatives
        if alternative is not waiter and alternative.condition.feature == waiter.condition.feature
    )


def _to_units_wanted(request: QueuedRequest, group_units: int) -> UnitsWanted:
    product = request.product.feature if request.product else ""
    needed = min([request.count, *(alternative.count for alternative in request.other_ways)])
    return UnitsWanted(
        request.client, product, needed, request.may_overtake, request.group, group_units
    )


def _to_queued_view(request: QueuedRequest, position: int, ahead: int) -> QueuedView:
    priority, _ = split_queue_key(request.turn)
    details = request.details
    client = public_client_info(request.client)
    if details.project or details.display:
        client = msgspec.structs.replace(
            client, project=details.project or UNSET, display=details.display or UNSET
        )
    return QueuedView(
        position,
        hash_client_id(request.who),
        request.feature,
        request.count,
        client,
        request.server,
        format_timestamp(request.began_s),
        priority,
        request.reason,
        ahead,
        product_view(request.product),
        version=details.version,
        options=list(details.options) or None,
    )
