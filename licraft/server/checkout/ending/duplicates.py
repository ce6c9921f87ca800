"""Ending the seats that a stalled server granted to a request that another server has served.

The client names the checkout that it keeps, and the request IDs that it will never use again (see
`CheckinRequest`). The server that receives this tells all servers until each has responded, so the
client need not know which one stalled, and may exit meanwhile.

A duplicate with the ID of the kept checkout needs care, because all records go by that ID:

* It ends as *expired*. A checkin would leave a permanent tombstone, and the application would lose
  its seats in the next failover.
* It stays if the application may be using it. A heartbeat that fails over to this server is served
  from the duplicate.
* An application may use its own ID again, and then gets a checkout that looks like a duplicate.
  Unless the ID is abandoned, the owner must therefore confirm that it still has the kept checkout.
"""

import asyncio
from dataclasses import dataclass
from itertools import starmap

import msgspec

from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import job_of_checkout, job_step_checkout_id
from licraft.schema.events import EventKind
from licraft.server.checkout.model.id_generator import public_checkout_id
from licraft.server.checkout.modes.sharing import SharedSeatManager
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.consensus.rpc import Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.server.seats.checkout_ownership import locate_checkout
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.token_fields import TokenFields

_PERIOD_S = 2.0
_RPC_TIMEOUT_S = 2.0
_PASSES = 2
"""How often each server must respond. After a stall, it may read the report before the request."""
_MAX_REPORTS = 5000
"""The most reports that wait for one server. Further duplicates are left to expire."""


class _Report(msgspec.Struct, array_like=True, frozen=True):
    """The ID that a duplicate would have, and the token of the checkout that its client keeps."""

    id: str
    kept_token: str
    is_abandoned: bool
    """Whether the client will never send a request with this ID again."""


@dataclass(slots=True)
class _Delivery:
    """How much longer a report is sent to one server."""

    deadline_s: float
    passes_left: int = _PASSES


DUPLICATES_RPC = Rpc(
    b"duplicates:", msgpack_codec(list[_Report]), msgpack_codec(bool), flushes_ledger=True
)
"""Ends a server's duplicates. The response is False if the reports must be sent again."""
HELD_RPC = Rpc(b"held?", msgpack_codec(list[str]), msgpack_codec(list[str]))
"""Returns those of the tokens whose checkouts a server has."""


class DuplicateRemover:
    """Passes a client's report of possible duplicates on, and ends those on this server."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        sharing: SharedSeatManager,
        quota_claimer: QuotaClaimer,
    ) -> None:
        self._context = context
        self._grants = grants
        self._sharing = sharing
        self._quota_claimer = quota_claimer
        self._started_wall_s = context.clock.wall()
        self._deliveries: dict[str, dict[_Report, _Delivery]] = {}
        self._failed_over_s: dict[str, float] = {}
        """When a heartbeat last failed over to this server, by checkout ID."""
        self._prune_at_size = _MAX_REPORTS
        context.peers.register(DUPLICATES_RPC, lambda _, reports: self._end_duplicates(reports))
        context.peers.register(HELD_RPC, lambda _, tokens: list(filter(self._is_held, tokens)))

    def report(self, kept_tokens: list[str], abandoned_ids: list[str]) -> None:
        """Have every server end the duplicates of one request, in the background."""
        verified = ((token, self._grants.token_issuer.verify(token)) for token in kept_tokens)
        kept = {token: fields for token, fields in verified if fields and fields.client.id}
        kept_by_id = {fields.id: token for token, fields in kept.items()}
        by_id = {id: _Report(id, token, is_abandoned=False) for id, token in kept_by_id.items()}
        for number, (token, fields) in enumerate(kept.items(), 1):
            job = job_of_checkout(fields.id)
            booking = self._context.state.bookings.get(job)
            for request_id in abandoned_ids:
                sent = public_checkout_id(request_id, fields.client.id)
                ids = [sent, f"{sent}.{number}"]  # A multi-feature checkout numbers its parts.
                if booking is not None:
                    ids += [job_step_checkout_id(job, booking, id) for id in ids]
                for id in ids:
                    by_id[id] = _Report(id, kept_by_id.get(id, token), is_abandoned=True)
        reports = list(by_id.values())
        deadline_s = self._context.now() + self._context.state.longest_ttl_s
        for server, member in self._context.state.servers.items():
            if not (reports and member.starts):
                continue
            if server not in self._deliveries:
                self._deliveries[server] = {}
                self._context.tasks.start(self._deliver(server))
            deliveries = self._deliveries[server]
            for report in reports[: _MAX_REPORTS - len(deliveries)]:
                deliveries[report] = _Delivery(deadline_s)

    def note_failover(self, id: str) -> None:
        """Note that the holder of checkout `id` may use a local checkout with that ID from now."""
        now = self._context.now()
        if len(self._failed_over_s) >= self._prune_at_size:
            oldest_s = now - self._context.state.longest_ttl_s
            self._failed_over_s = {
                each: at_s
                for each, at_s in self._failed_over_s.items()
                if at_s > oldest_s or self._grants.ledger.get(each) is not None
            }
            self._prune_at_size = 2 * len(self._failed_over_s) + _MAX_REPORTS
        self._failed_over_s[id] = now

    async def _deliver(self, server: str) -> None:
        """Send its reports to a server until it has handled them, or their duplicates expire."""
        deliveries = self._deliveries[server]
        try:
            while batch := dict(deliveries):
                is_done = await self._send(server, list(batch))
                for report, delivery in batch.items():
                    delivery.passes_left -= is_done
                    if not delivery.passes_left or self._context.now() > delivery.deadline_s:
                        del deliveries[report]
                await asyncio.sleep(_PERIOD_S)
        finally:
            del self._deliveries[server]

    async def _send(self, server: str, reports: list[_Report]) -> bool:
        if server == self._context.name:
            return await self._end_duplicates(reports)
        peers = self._context.peers
        return bool(await peers.try_call(server, DUPLICATES_RPC, reports, _RPC_TIMEOUT_S))

    async def _end_duplicates(self, reports: list[_Report]) -> bool:
        """End the local duplicates. Return False if some could not be judged yet."""
        by_owner: dict[str, dict[str, tuple[TokenFields, LedgerCheckout]]] = {}
        for report in reports:
            if self._grants.ledger.get(report.id) is None:
                continue  # This is the usual case, and saves verifying the token.
            kept = self._grants.token_issuer.verify(report.kept_token)
            if kept is None or (duplicate := self._find_duplicate(report.id, kept)) is None:
                continue
            owner = locate_checkout(self._context.state, kept)
            if report.is_abandoned:
                self._end(duplicate)
            # If the owner has missed a checkin, this may be a later use of the ID.
            elif owner in self._context.state.servers and not self._has_ended(duplicate):
                by_owner.setdefault(owner, {})[report.kept_token] = kept, duplicate
        return all(await asyncio.gather(*starmap(self._end_if_kept_is_held, by_owner.items())))

    async def _end_if_kept_is_held(
        self, owner: str, found: dict[str, tuple[TokenFields, LedgerCheckout]]
    ) -> bool:
        """End duplicates whose kept checkouts `owner` still has. `found` has both, by token.

        A checkout that existed before that response is not from a later use of the same ID.
        """
        heard_s = {token: duplicate.heard_s for token, (_, duplicate) in found.items()}
        held = await self._context.peers.try_call(owner, HELD_RPC, list(found), _RPC_TIMEOUT_S)
        for token in held or ():
            kept, duplicate = found[token]
            is_unchanged = duplicate.heard_s == heard_s[token]
            if is_unchanged and self._find_duplicate(kept.id, kept) is duplicate:
                self._end(duplicate)
        return held is not None

    def _is_held(self, token: str) -> bool:
        fields = self._grants.token_issuer.verify(token)
        return fields is not None and self._sharing.find_by_old_token(fields) is not None

    def _find_duplicate(self, id: str, kept: TokenFields) -> LedgerCheckout | None:
        """Return the local checkout `id` of the client of `kept`, unless anybody may use it."""
        checkout = self._grants.ledger.get(id)
        if checkout is None or checkout.client.id != kept.client.id:
            return None
        sharing = self._sharing
        if sharing.may_have_other_clients(checkout):
            return None
        if id in sharing.sharers and (id, kept.client.id) not in sharing.rosters.by_request:
            return None  # A shared seat keeps the ID of its first request.
        return None if id == kept.id and self._may_be_in_use(checkout, kept) else checkout

    def _may_be_in_use(self, checkout: LedgerCheckout, kept: TokenFields) -> bool:
        """Return whether the holder of `kept` may rely on the local checkout with the same ID."""
        state = self._context.state
        return (
            locate_checkout(state, kept) == self._context.name
            or checkout.id in self._failed_over_s
            or checkout.granted_at_s < self._started_wall_s  # Earlier failovers are forgotten.
            or any(checkout.id in server.moved_checkouts for server in state.servers.values())
        )

    def _has_ended(self, duplicate: LedgerCheckout) -> bool:
        return self._grants.tombstones.has_request_ended(duplicate.id, duplicate.client)

    def _end(self, duplicate: LedgerCheckout) -> None:
        if self._has_ended(duplicate):  # An expiry would let the returned token be used again.
            self._grants.checkin(duplicate.id)
        else:
            self._grants.tombstones.mark_lost(duplicate.id)
            self._grants.tombstones.flush()  # It must be written before the ledger drops this.
            self._grants.checkin(duplicate.id, EventKind.EXPIRED)
        self._quota_claimer.release_stale_claims([duplicate.id])
