"""Reporting this server's checkouts to the leader, and querying the checkouts of other servers.

Each server sends its whole ledger to a new leader, and then its changes every second. The leader
can therefore list the checkouts of a server that has stopped responding. A pool-wide listing
queries each server directly, and falls back to the leader's copy for unreachable servers.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from heapq import nlargest
from itertools import islice
from operator import attrgetter

import msgspec

from licraft.core.seats.ledger import LedgerCheckout
from licraft.errors import PeerUnreachable
from licraft.replication.engine import EngineStatus
from licraft.server.context import ServerContext
from licraft.server.events.stream import BUSY
from licraft.server.seats import ledger_messages
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_messages import (
    CONDITIONAL_REVOKE_RPC,
    HOST_RPC,
    LARGEST_RPC,
    LIST_LIMIT,
    LIST_OWN_RPC,
    LIST_REPORTED_RPC,
    REPORT_RPC,
    REVOKE_RPC,
    SEARCH_RPC,
    TOMBSTONES_RPC,
    UNUSED_RPC,
    CheckoutQuery,
    CheckoutQueryResult,
    ConditionalRevokeRequest,
    EndedCheckoutsReport,
    HostQuery,
    LargestCheckoutQuery,
    LedgerReport,
    LedgerReportAck,
    LendableSeats,
    LendableSeatsRequest,
    ListLedgerRequest,
    ListReportedRequest,
    ReportedCheckout,
    RevokePeerRequest,
    RevokePeerResponse,
)
from licraft.server.seats.revocations import Revoker
from licraft.server.seats.sharer_rosters import SharerRosters
from licraft.util.hooks import unset_hook

log = logging.getLogger(__name__)


_CHUNK = 500
_SORT_BATCH_SIZE = 1_000
_GRANTED_AT_S = attrgetter("granted_at_s")
_RPC_TIMEOUT_S = 2.0
_REPORT_INTERVAL_S = 1.0
# The interval between reports while nothing changes.
_IDLE_REPORT_INTERVAL_S = 5.0


class _ReportedLedger:
    """The leader's copy of the checkouts that one server has reported."""

    def __init__(self, first: LedgerReport) -> None:
        self.term = first.term
        self.incarnation = first.incarnation
        self.next_number = 0
        self.as_of_s = 0.0
        self.shards: dict[str, dict[str, bytes]] = {}
        """Encoded checkouts by id, sharded by id suffix. Encoding cuts memory use to a third."""

    def apply_report(self, report: LedgerReport) -> None:
        """Apply the additions and removals in a report."""
        for checkout in report.added:
            part = self.shards.setdefault(checkout.id[-2:], {})
            part[checkout.id] = ledger_messages.encode(checkout)
        for id in report.removed:
            self.shards.get(id[-2:], {}).pop(id, None)

    def __iter__(self) -> Iterator[ReportedCheckout]:
        """Iterate over all checkouts. Reports may safely be applied during the iteration."""
        for key in list(self.shards):
            yield from map(ledger_messages.decode_checkout, list(self.shards[key].values()))


class LedgerSync:
    """Reports this server's ledger to the leader, and queries other servers' checkouts.

    While this server is the leader, it also stores the reports of its peers.
    """

    def __init__(
        self, context: ServerContext, grants: GrantManager, revoker: Revoker, rosters: SharerRosters
    ) -> None:
        self._rosters = rosters
        self._revoker = revoker
        self._context = context
        self._grants = grants
        self._peer_ledgers: dict[str, _ReportedLedger] = {}
        # The leader, Raft term and local incarnation of the last report.
        self._last_target: tuple[str | None, int, int] | None = None
        self._report_number = 0
        self._last_report_s = float("-inf")
        self._is_reporting = False
        self.reported_idle_s: Callable[[LedgerCheckout], float] = unset_hook
        """A hook that returns the idle time to list for a checkout."""
        peers = context.peers
        peers.register(
            REPORT_RPC, lambda sender, report: LedgerReportAck(self._accept_report(sender, report))
        )
        peers.register(
            LIST_OWN_RPC, lambda _, request: self._handle_list_request(context.name, request)
        )
        peers.register(
            LIST_REPORTED_RPC, lambda _, request: self._handle_list_request(request.server, request)
        )
        peers.register(SEARCH_RPC, lambda _, search: self._query_locally(search))
        peers.register(LARGEST_RPC, lambda _, search: self._query_locally(search))
        peers.register(HOST_RPC, lambda _, search: self._query_locally(search))
        peers.register(REVOKE_RPC, self._handle_revoke_request)
        peers.register(CONDITIONAL_REVOKE_RPC, self._handle_revoke_request)
        peers.register(TOMBSTONES_RPC, self._add_tombstones)
        peers.register(UNUSED_RPC, lambda _, request: grants.lendable_seats(request.feature))

    # -- reporting to the leader ----------------------------------------------------------

    def tick(self, status: EngineStatus) -> None:
        """Start sending a report if one is due."""
        pause_s = self._context.now() - self._last_report_s
        if self._is_reporting or pause_s < _REPORT_INTERVAL_S:
            return
        target = (status.leader, status.term, self._grants.incarnation)
        if (
            pause_s >= _IDLE_REPORT_INTERVAL_S
            or self._grants.changed
            or self._last_target != target
        ):
            self._last_report_s = self._context.now()
            self._is_reporting = True
            self._context.tasks.start(self._report_to_leader()).add_done_callback(
                self._on_report_done
            )

    def _on_report_done(self, _: asyncio.Task[None]) -> None:
        self._is_reporting = False

    async def _report_to_leader(self) -> None:
        """Send the leader this server's checkout changes since the last report.

        A new leader is sent the whole ledger instead.
        """
        status = self._context.raft_status()
        leader = status.leader
        if leader != self._context.name:
            await self._discard_peer_ledgers()
        target = (leader, status.term, self._grants.incarnation)
        # Changes during this report go into the next one.
        changes = self._grants.pop_ledger_changes()
        if sum(map(len, changes)) > BUSY:
            await self._broadcast_ended_checkouts(changes)
        if leader is None or leader == self._context.name:
            self._last_target = target
            while changes:
                changes.pop()
                await asyncio.sleep(0)  # Freeing them all at once would stall the event loop.
            return
        batches = _split_into_reports(changes.pop(0) for _ in range(len(changes)))
        if self._last_target != target:
            self._report_number = 0
            batches = _split_into_reports(
                {checkout.id: checkout for checkout in part}
                for part in self._grants.ledger.iter_batches(_CHUNK // 2)
            )
        self._last_target = target
        items = next(batches, [])
        while await self._send_report(leader, status.term, items):
            items = next(batches, [])
            if not items:
                return
        self._last_target = None

    async def _broadcast_ended_checkouts(
        self, changes: list[dict[str, LedgerCheckout | None]]
    ) -> None:
        """Tell peers in bulk which checkouts have ended permanently.

        This is used when too many have ended to announce each one in its own event.
        """
        grants = self._grants
        servers = self._grants.state.servers
        me = servers.get(self._context.name)
        if me is None:
            return
        others = [name for name in self._context.raft_status().connected if name in servers]
        supports = self._context.peers.supports
        for part in changes:
            moved = grants.ledger.departing.keys() | me.moved_checkouts.keys()
            ended = [id for id, checkout in part.items() if checkout is None and id not in moved]
            request = EndedCheckoutsReport(grants.tombstones.exclude_lost(ended))
            batches = [
                self._send_best_effort(name, request)
                for name in others
                if supports(name, TOMBSTONES_RPC)
            ]
            await asyncio.gather(*batches)

    async def _send_best_effort(self, server: str, request: EndedCheckoutsReport) -> None:
        """Send a message to a peer once, without retrying.

        If the message is lost, the peer can detect the loss from the event stream.
        """
        try:
            await self._context.peers.call(server, TOMBSTONES_RPC, request, _RPC_TIMEOUT_S)
        except PeerUnreachable:
            log.debug("could not send the list of ended checkouts to %s", server)

    async def _discard_peer_ledgers(self) -> None:
        """Free the copies of peers' ledgers that this server collected as the leader.

        The work is done in steps, so that it does not block the event loop.
        """
        records = self._peer_ledgers
        self._peer_ledgers = {}
        for ledger in records.values():
            while ledger.shards:
                ledger.shards.popitem()
                await asyncio.sleep(0)

    async def _send_report(
        self, leader: str, term: int, items: list[tuple[str, LedgerCheckout | None]]
    ) -> bool:
        report = LedgerReport(
            term,
            self._grants.incarnation,
            self._report_number,
            [self._to_reported_checkout(checkout) for _, checkout in items if checkout is not None],
            [id for id, checkout in items if checkout is None],
        )
        self._report_number += 1
        try:
            return (
                await self._context.peers.call(leader, REPORT_RPC, report, _RPC_TIMEOUT_S)
            ).taken
        except (PeerUnreachable, msgspec.MsgspecError) as error:
            log.debug("report to %s: %s", leader, error)
            return False

    def _to_reported_checkout(self, checkout: LedgerCheckout) -> ReportedCheckout:
        heard_ago_s = self._context.now() - checkout.heard_s
        heard_at_s = self._context.clock.wall() - heard_ago_s
        return ReportedCheckout(
            checkout.id,
            checkout.feature,
            checkout.units,
            checkout.client,
            checkout.granted_at_s,
            heard_at_s,
            checkout.product,
        )

    def _to_listed_checkout(
        self, checkout: LedgerCheckout, query: CheckoutQuery
    ) -> ReportedCheckout:
        """Add what only this server knows. A shared seat is listed under a matching client."""
        found = self._to_reported_checkout(checkout)
        found.idle_s = self.reported_idle_s(checkout)
        if checkout.id in self._rosters.by_id:
            clients = self._rosters.list_clients(checkout)
            clients.sort(key=query.matches_client, reverse=True)
            found.client = clients[0]
            found.sharers = tuple(clients[1:])
        return found

    # -- handling peer requests ---------------------------------------------------------------

    async def _handle_list_request(
        self, server: str, request: ListLedgerRequest | ListReportedRequest
    ) -> CheckoutQueryResult:
        query = CheckoutQuery(server, request.feature, request.user, limit=request.limit)
        return await self._query_locally(query)

    async def _handle_revoke_request(
        self, sender: str, request: RevokePeerRequest
    ) -> RevokePeerResponse:
        digest = request.digest if isinstance(request, ConditionalRevokeRequest) else ""
        unchanged = (id for id in request.ids if not self._revoker.has_changed(id, digest))
        revoked = [id for id in unchanged if self._revoker.revoke(id)]
        # The sender gives up earlier, and then reports that the outcome is unknown.
        has_ended = await self._revoker.wait(revoked, 2 * _RPC_TIMEOUT_S)
        return RevokePeerResponse(revoked if has_ended else [])

    def _add_tombstones(self, sender: str, request: EndedCheckoutsReport) -> RevokePeerResponse:
        self._grants.tombstones.mark_batch_permanently_ended(request.ids)
        return RevokePeerResponse([])

    def _accept_report(self, server: str, report: LedgerReport) -> bool:
        """Apply a report to the leader's copy of a server's ledger.

        Return False if it is out of sequence.
        """
        if report.term != self._context.raft_status().term:
            return False
        if report.number == 0:
            self._peer_ledgers[server] = _ReportedLedger(report)
        ledger = self._peer_ledgers.get(server)
        if (
            ledger is None
            or (ledger.term, ledger.incarnation) != (report.term, report.incarnation)
            or ledger.next_number != report.number
        ):
            return False
        ledger.next_number += 1
        ledger.as_of_s = self._context.clock.wall()
        ledger.apply_report(report)
        return True

    async def _query_locally(self, query: CheckoutQuery) -> CheckoutQueryResult:
        """Run a query against this server's own ledger, or against its copy of a peer's ledger."""
        if query.server != self._context.name:
            return await self._query_peer_ledger_copy(query)
        heard_s = self._context.now() - query.silent_s
        is_silent = (lambda a: a.heard_s <= heard_s) if query.silent_s else None
        shared = self._rosters.by_id

        def matches_sharer(checkout: LedgerCheckout) -> bool:
            clients = self._rosters.list_clients(checkout) if checkout.id in shared else ()
            return any(map(query.matches_client, clients))

        ledger = iter(self._grants.ledger)
        chosen, total = await _select_matches(ledger, query, is_silent, matches_sharer)
        lines: list[ReportedCheckout] = []
        for start in range(0, len(chosen), _CHUNK):
            lines += [
                self._to_listed_checkout(each, query) for each in chosen[start : start + _CHUNK]
            ]
            await asyncio.sleep(0)
        return CheckoutQueryResult(lines, total > 0, self._context.clock.wall(), total)

    async def _query_peer_ledger_copy(self, query: CheckoutQuery) -> CheckoutQueryResult:
        """Query the checkouts that a peer has reported, excluding those that have since moved."""
        ledger = self._peer_ledgers.get(query.server)
        if ledger is None or not ledger.next_number or query.silent_s:
            return CheckoutQueryResult([], False, None)
        server = self._grants.state.servers.get(query.server)
        if server is not None and server.reclaimed:
            return CheckoutQueryResult(
                [], False, ledger.as_of_s
            )  # No client relies on them any longer.
        gone = server.moved_checkouts if server is not None else {}
        there = (checkout for checkout in ledger if checkout.id not in gone)
        chosen, total = await _select_matches(there, query)
        return CheckoutQueryResult(chosen, total > 0, ledger.as_of_s, total)

    # -- sending peer requests ----------------------------------------------------------------

    async def fetch_lendable_seats(
        self, server: str, feature: str, within_s: float
    ) -> LendableSeats | None:
        """Ask a peer how many seats of a feature it could lend.

        Return None if it does not respond in time.
        """
        return await self._context.peers.try_call(
            server, UNUSED_RPC, LendableSeatsRequest(feature), within_s
        )

    async def query_checkouts(self, query: CheckoutQuery) -> CheckoutQueryResult:
        """List a server's matching checkouts, asking the leader if that server is unreachable.

        If there are more matches than the limit, the oldest checkouts are returned.
        """
        leader = self._context.raft_status().leader
        for peer in dict.fromkeys((query.server, leader)):
            if peer == self._context.name:
                return await self._query_locally(query)
            if peer is not None:
                try:
                    return await self._query_peer(query, peer)
                except PeerUnreachable:
                    pass
        return CheckoutQueryResult([], False, None)

    async def _query_peer(self, query: CheckoutQuery, peer: str) -> CheckoutQueryResult:
        """Query a peer's checkouts, with a plain listing if that will do."""
        peers = self._context.peers
        if isinstance(query, LargestCheckoutQuery):
            return await peers.call(peer, LARGEST_RPC, query, _RPC_TIMEOUT_S)
        if isinstance(query, HostQuery):
            if peers.supports(peer, HOST_RPC):
                return await peers.call(peer, HOST_RPC, query, _RPC_TIMEOUT_S)
            wider = CheckoutQuery(*msgspec.structs.astuple(query)[:-1])
            wider.text = query.text or query.host.partition(".")[0].casefold()
            wider.limit = LIST_LIMIT
            found = await self._query_peer(wider, peer)
            found.checkouts = [
                each for each in found.checkouts if query.matches_client(each.client)
            ]
            found.total = 0
            return found
        searches = query.text or query.id or query.silent_s or query.from_s
        if searches or query.limit < LIST_LIMIT:
            return await peers.call(peer, SEARCH_RPC, query, _RPC_TIMEOUT_S)
        plain = query.feature, query.user, query.limit
        if peer == query.server:
            return await peers.call(peer, LIST_OWN_RPC, ListLedgerRequest(*plain), _RPC_TIMEOUT_S)
        request = ListReportedRequest(query.server, *plain)
        return await peers.call(peer, LIST_REPORTED_RPC, request, _RPC_TIMEOUT_S)

    async def find_checkout(self, servers: Iterable[str], id: str) -> ReportedCheckout | None:
        """Find a checkout by id on any of `servers`."""
        listings = await asyncio.gather(
            *(self.query_checkouts(CheckoutQuery(name, id=id)) for name in servers)
        )
        found = (a for listing in listings for a in listing.checkouts if a.id == id)
        return next(found, None)

    async def _revoke_on_peer(self, server: str, id: str, digest: str) -> list[str]:
        peers = self._context.peers
        if digest and peers.supports(server, CONDITIONAL_REVOKE_RPC):
            request = ConditionalRevokeRequest([id], digest)
            call = peers.call(server, CONDITIONAL_REVOKE_RPC, request, _RPC_TIMEOUT_S)
        else:
            call = peers.call(server, REVOKE_RPC, RevokePeerRequest([id]), _RPC_TIMEOUT_S)
        return (await call).revoked

    async def revoke_on_any_peer(
        self, servers: Iterable[str], id: str, digest: str = ""
    ) -> tuple[bool, list[str]]:
        """Revoke a checkout on whichever peer has it, unless it does not match a given `digest`.

        Return whether it was revoked, and the unreachable peers. Without a `digest`, this server
        rejects its tokens from now on, even if its owner does not respond.
        """
        names = [name for name in servers if name != self._context.name]
        if names and not digest:
            self._grants.tombstones.mark_permanently_ended(id)
        answers = await asyncio.gather(
            *(self._revoke_on_peer(name, id, digest) for name in names), return_exceptions=True
        )
        silent = []
        for name, response in zip(names, answers, strict=True):
            if isinstance(response, PeerUnreachable):
                silent.append(name)
            elif isinstance(response, BaseException):
                raise response
        is_revoked = any(isinstance(reply, list) and reply for reply in answers)
        if digest and is_revoked:
            self._grants.tombstones.mark_permanently_ended(id)
        return is_revoked, silent


def rank_by_size(checkout: LedgerCheckout | ReportedCheckout) -> tuple[int, float]:
    """Return a sort key by which the greatest checkout is the oldest of the largest."""
    return checkout.units, -checkout.granted_at_s


def _split_into_reports(
    changes: Iterable[Mapping[str, LedgerCheckout | None]],
) -> Iterator[list[tuple[str, LedgerCheckout | None]]]:
    """Split changes into chunks of one report each. No id appears twice in a chunk."""
    for part in changes:
        items = iter(part.items())
        while piece := list(islice(items, _CHUNK)):
            yield piece


async def _select_matches[CheckoutT: (LedgerCheckout, ReportedCheckout)](
    ledger: Iterator[CheckoutT],
    query: CheckoutQuery,
    only: Callable[[CheckoutT], bool] | None = None,
    matches_sharer: Callable[[CheckoutT], bool] = lambda _: False,
) -> tuple[list[CheckoutT], int]:
    """Return the oldest matching checkouts, and a count that shows whether any were omitted.

    The count is 0 if all matches are returned, and otherwise the total number of matches. The scan
    yields to the event loop between chunks, so requests are still served. A `LargestCheckoutQuery`
    returns the oldest of the largest matches.
    """
    chosen: list[CheckoutT] = []
    in_order = 0
    total = 0
    limit = query.limit
    is_for_all = not (query.user or query.text or isinstance(query, HostQuery))
    newest_s = float("inf")
    while some := list(islice(ledger, _CHUNK)):
        found = [
            a
            for a in (filter(only, some) if only else some)
            if query.feature in ("", a.feature, a.product and a.product.feature)
            and query.id in ("", a.id)
            and a.granted_at_s >= query.from_s
            and (is_for_all or query.matches_client(a.client) or matches_sharer(a))
        ]
        if isinstance(query, LargestCheckoutQuery):
            chosen = nlargest(1, chosen + found, key=rank_by_size)
            found = []
        total += len(found)
        chosen += [a for a in found if a.granted_at_s <= newest_s]
        if len(chosen) > in_order + _SORT_BATCH_SIZE:
            chosen.sort(key=_GRANTED_AT_S)  # Fast, because the list is mostly sorted.
            if len(chosen) > limit:
                del chosen[limit + 1 :]
                newest_s = chosen[-1].granted_at_s
            in_order = len(chosen)
        await asyncio.sleep(0)
    chosen.sort(key=_GRANTED_AT_S)
    return chosen[:limit], total if total > limit else 0
