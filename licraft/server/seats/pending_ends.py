"""Checkouts that the pool has ended, and whose holders may not know that yet.

The heartbeat response that says `lost` may itself get lost. Such a checkout therefore stays in the
ledger without being renewed, until its holder confirms with a checkin or its last TTL runs out.

Safety rests on the ledger alone. The records here only repeat the response and name the reason, so
they are not saved or moved. After a restart or a failover, the next heartbeat is judged again.
"""

from dataclasses import dataclass, field

from licraft.core.seats.ledger import LedgerCheckout
from licraft.schema.checkouts import HeartbeatResult
from licraft.schema.events import EventKind
from licraft.schema.public_client_ids import public_client_id
from licraft.server.events.stream import StoredEvent
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.heartbeat_entries import HeartbeatEntry
from licraft.server.seats.sharer_rosters import SharerRosters, mark_of
from licraft.server.seats.tokens import decode_trusted_token


@dataclass(slots=True)
class _PendingEnd:
    """The code and the cause with which holders of one checkout have lost it, by sharer ID."""

    granted_at_s: float
    """A later checkout may reuse the ID, but not the grant time."""
    losses: dict[str, tuple[str, str | None]] = field(default_factory=dict)


class PendingEnds:
    """The one way in which a heartbeat ends a running checkout, or one client's share of it."""

    def __init__(self, server: str, grants: GrantManager, rosters: SharerRosters) -> None:
        self._server = server
        self._grants = grants
        self._rosters = rosters
        self.by_id: dict[str, _PendingEnd] = {}
        grants.find_end_reason = self._find_reason_of_all

    def end(
        self, checkout: LedgerCheckout, entry: HeartbeatEntry, code: str, cause: str | None = None
    ) -> HeartbeatResult:
        """Stop renewing a checkout for the sender of a heartbeat, and return the result for it."""
        pending = self._find(checkout) or _PendingEnd(checkout.granted_at_s)
        pending.losses[self._identify(checkout, entry.current_token)] = code, cause
        self.by_id[checkout.id] = pending
        # If this heartbeat converted the checkout, the client still knows it by the old ID.
        return HeartbeatResult(entry.fields.id, "lost", code=code, cause=cause)

    def repeat_result(
        self, checkout: LedgerCheckout, entry: HeartbeatEntry
    ) -> HeartbeatResult | None:
        """Return the result that the sender of a heartbeat may have missed, or None."""
        pending = self._find(checkout)
        loss = pending.losses.get(self._identify(checkout, entry.token)) if pending else None
        return self.end(checkout, entry, *loss) if loss else None

    def find_reason(self, checkout: LedgerCheckout, token: str) -> str:
        """Return the code with which the holder of `token` has lost a checkout, or ""."""
        pending = self._find(checkout)
        loss = pending.losses.get(self._identify(checkout, token)) if pending else None
        return loss[0] if loss else ""

    def has_ended(self, id: str) -> bool:
        """Return whether all holders of the checkout with this ID have lost it."""
        checkout = self._grants.ledger.get(id) if id in self.by_id else None
        return checkout is not None and bool(self._find_reason_of_all(checkout))

    def tick(self) -> None:
        """Forget the checkouts that have left the ledger."""
        ledger = self._grants.ledger
        for id in [id for id in self.by_id if not (ledger.get(id) or id in ledger.departing)]:
            del self.by_id[id]

    def forget_if_granted_again(self, stored_event: StoredEvent) -> None:
        """Let a checkout simply expire if its client has used its ID again at another server.

        A later revocation would leave a tombstone that keeps the new checkout from failing over.
        """
        event = stored_event.event
        if event.checkout not in self.by_id or event.kind is not EventKind.GRANTED:
            return
        old = self._grants.ledger.get(event.checkout)
        client = event.client.id if event.client else ""
        if old and event.server != self._server and client == public_client_id(old.client.id):
            del self.by_id[old.id]

    def _find_reason_of_all(self, checkout: LedgerCheckout) -> str:
        pending = self._find(checkout)
        roster = self._rosters.by_id.get(checkout.id)
        if pending is None or (roster and roster.sharers.keys() - pending.losses.keys()):
            return ""
        return self.find_reason(checkout, checkout.token)

    def _find(self, checkout: LedgerCheckout) -> _PendingEnd | None:
        pending = self.by_id.get(checkout.id)
        return pending if pending and pending.granted_at_s == checkout.granted_at_s else None

    def _identify(self, checkout: LedgerCheckout, token: str) -> str:
        """Return the same ID for all tokens of a holder, also for those from before a move."""
        is_shared = checkout.id in self._rosters.by_id
        return mark_of(decode_trusted_token(token if is_shared else checkout.token)).id
