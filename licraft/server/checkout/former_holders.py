"""After an outage, clients whose seats expired during it get them back before anyone else.

Such a client asks for new seats with its old token in `instead_of`. Two things protect it:

* A server that resumes service lets nothing expire until these clients have had time to ask. Each
  then exchanges its own checkout, together with its quota claim.
* If its checkout is in no ledger that can be reached, its request goes to the front of the queue.

Neither affects safety: seats are only freed later, or granted in another order.
"""

import asyncio

from licraft.core.log.commands import RequestHandover
from licraft.core.log.events import BorrowOpened, CheckoutMoved
from licraft.core.pool.state import ServerStatus
from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.schema.checkouts import CheckoutRequest
from licraft.server.checkout.modes.sharing import SharedSeatManager
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.server_lease import SETTLING_S, ServerLease
from licraft.server.context import ServerContext
from licraft.server.seats.checkout_moves import CheckoutMover
from licraft.server.seats.checkout_ownership import locate_checkout
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.queue_order import TOP_PRIORITY, split_queue_key
from licraft.server.seats.token_fields import TokenFields
from licraft.server.seats.tombstones import EndState

RETURN_S = 6.0
"""How long the next former holder is awaited. Clients retry at least every 4.4 s."""
CONTESTED_S = 20.0
"""How long former holders are awaited if requests from before the outage's end want their seats."""
HUNG_SERVER_S = 35.0
"""How long they are awaited for each down server. Clients of 1.0 take 25 s to leave a hung one."""
PRIORITY_TTLS = 3
"""For how many `ttl` they come first. A down server's seats take one, or more after an election."""
_FETCH_INTERVAL_S = 2.0


class FormerHolders:
    """Recognizes the former holders of seats after an outage, and decides how long to wait."""

    def __init__(
        self,
        context: ServerContext,
        lease: ServerLease,
        grants: GrantManager,
        mover: CheckoutMover,
        sharing: SharedSeatManager,
    ) -> None:
        self._context = context
        self._lease = lease
        self._grants = grants
        self._mover = mover
        self._sharing = sharing
        self._last_arrival_s = float("-inf")
        self._arrived: set[str] = set()
        self._missing: set[str] = set()
        """The checkouts that their servers have reported not to have."""
        self._short_features: set[str] = set()
        self._kept_until_s: dict[str, float] = {}
        self._fetch_timer = IntervalTimer(_FETCH_INTERVAL_S)

    def are_awaited(self) -> bool:
        """Return whether expired seats must be kept, because their holders could not renew them."""
        lease = self._lease
        if not lease.is_valid():
            return not lease.leaving
        now = self._context.now()
        state = self._context.state
        if now < lease.resumed_s + min(SETTLING_S, state.ttl_s):
            if now < max(lease.resumed_s, self._last_arrival_s) + RETURN_S:
                return True
            down = sum(each.status is ServerStatus.DOWN for each in state.servers.values())
            if now < lease.resumed_s + down * HUNG_SERVER_S:
                return True
            # Without a ledger, former holders are themselves waiting for the seats to be freed.
            if now < lease.resumed_s + CONTESTED_S and not self._grants.is_recovering:
                return self._has_earlier_waiter()
        self._arrived.clear()
        return False

    def recognize(self, request: CheckoutRequest, token: str) -> TokenFields | None:
        """Return the token's contents if it shows that the client had these seats in an outage."""
        if not self._is_outage_recent():
            return None
        fields = self._grants.token_issuer.verify(token)
        if fields is None or not fields.covers(request):
            return None
        is_here = self._sharing.find_by_old_token(fields) is not None
        if not is_here and self._sharing.end_state(fields) is EndState.FINAL:
            return None
        self._record_arrival(fields.id)
        if (until_s := self._kept_until_s.get(fields.feature)) is not None:
            self._kept_until_s[fields.feature] = max(until_s, self._context.now() + RETURN_S)
        return fields

    async def fetch_checkout(self, request: CheckoutRequest, token: str) -> None:
        """Give a former holder's checkout a moment to move here, so that it can be exchanged."""
        fields = self.recognize(request, token)
        if fields is not None and (handover := self._request_handover(fields)):
            await asyncio.wait([handover], timeout=self._context.state.lease_s / 2)

    def tick(self) -> None:
        """Fetch the checkouts of queued former holders, whose servers may have come back since."""
        if not self._fetch_timer.start_if_due(self._context.now()):
            return
        if not self._is_outage_recent():
            self._missing.clear()
            return
        wait_queue = self._grants.wait_queue
        for queue in wait_queue.busy_queues():
            for entry, waiters in list(queue.waiters.items()):
                if entry.former_checkout is None:
                    continue
                if self._grants.ledger.get(entry.former_checkout.id) is None:
                    self._request_handover(entry.former_checkout)
                    continue
                for waiter in [each for each in waiters if each.wait_list is not None]:
                    wait_queue.reevaluate(waiter)

    def report_short_features(self) -> tuple[str, ...]:
        """Return the features that former holders have been waiting for since the last report.

        No server then grants them to others. Queue order alone would not ensure that, because
        peers know nothing of these requests between two borrows. A feature stays listed until no
        former holder has asked for a while, because some may be between two long polls.
        """
        before = self._short_features
        self._short_features = {
            queue.feature
            for queue in self._grants.wait_queue.busy_queues()
            if any(waiter.entry.former_checkout for waiter in queue.ready)
        }
        now = self._context.now()
        self._kept_until_s = {name: at for name, at in self._kept_until_s.items() if at > now}
        self._kept_until_s |= dict.fromkeys(before & self._short_features, now + 2 * RETURN_S)
        return tuple(sorted(self._kept_until_s))

    def _is_outage_recent(self) -> bool:
        length_s = PRIORITY_TTLS * self._context.state.longest_ttl_s
        return self._context.now() < self._lease.resumed_s + length_s

    def _request_handover(self, fields: TokenFields) -> asyncio.Future[CheckoutMoved] | None:
        if fields.sharer is not None or is_step_checkout(fields.id) or fields.id in self._missing:
            return None
        state = self._context.state
        owner = state.servers.get(locate_checkout(state, fields))
        if owner is None or not owner.is_active or fields.feature in owner.unconfirmed:
            return None
        if not self._lease.may_grant() or owner.name not in self._context.raft_status().connected:
            return None
        return self._mover.request_handover(fields, owner.name)

    def on_checkout_moved(self, event: CheckoutMoved) -> None:
        """Stop asking for a checkout that its server no longer has."""
        if not event.has_moved and event.server == self._context.name:
            self._missing.add(event.id)

    def on_handover_requested(self, event: RequestHandover) -> None:
        """Note that a peer is fetching a checkout for its holder."""
        self._record_arrival(event.id)

    def on_borrow_opened(self, event: BorrowOpened) -> None:
        """Note that a former holder has joined the queue of a peer."""
        seats = self._context.state.table.features.get(event.feature)
        borrow = seats.pending.get(event.server) if seats else None
        if borrow is not None and split_queue_key(borrow.since)[0] == TOP_PRIORITY:
            self._record_arrival(f"{borrow.server} {event.feature} {borrow.need}")

    def _record_arrival(self, key: str) -> None:
        if key not in self._arrived and self.are_awaited():
            self._arrived.add(key)
            self._last_arrival_s = self._context.now()

    def _has_earlier_waiter(self) -> bool:
        """Return whether a request may have been waiting since before service resumed."""
        state = self._context.state
        keys = [b.since for seats in state.table.features.values() for b in seats.pending.values()]
        for server in state.servers.values():
            for waiters in server.quota_turns.values():
                keys += (key for _, some in waiters for key in some)
        # A borrow shows only its first request, so a former holder may hide earlier ones.
        return any(
            priority == TOP_PRIORITY or index <= self._lease.resumed_index
            for priority, index in map(split_queue_key, keys)
        ) or any(
            entry.began_s < self._lease.resumed_s
            for queue in self._grants.wait_queue.busy_queues()
            for entry in queue.waiters
        )
