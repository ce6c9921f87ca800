"""The clients of this server's shared seats.

A shared seat is one checkout in the ledger, with a *roster* of the clients that use it. Each one
has the same kind of entry, with its own token and heartbeat time. The ledger holds the token of one
of them, and gets another when that client leaves.

A roster is saved in the ledger file, and moves with its seat in a handover. If it is lost, the
server rebuilds it from heartbeats. It is *complete* again after one TTL, because every client has
then sent a heartbeat or stopped using the seat.
"""

import re
import zlib
from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import islice

from msgspec import structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.leases import checkout_expiry_time
from licraft.core.rules.checkout_moves import is_fenced
from licraft.core.seats.ledger import MAX_EXPIRY_DELAY_S, LedgerCheckout
from licraft.schema.events import EventKind
from licraft.schema.public_client_ids import hash_client_id
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_entries import RosterEntry
from licraft.server.seats.ledger_file import LedgerFile
from licraft.server.seats.token_fields import SharerMark, TokenDetails, TokenFields
from licraft.server.seats.tokens import decode_trusted_token
from licraft.server.seats.tombstones import EndState
from licraft.util.clock import Clock

_MAX_HANDED_OVER = 1_000
"""A longer roster is not put into the Raft log, but rebuilt by the seat's new server."""
_MAX_DROPPED_PER_TICK = 250
LEGACY_SUFFIX = re.compile(r"(\+[0-9]+)+\Z")
"""What servers before 0.5 appended to the client ID in the token of a client that joins."""


@dataclass(slots=True)
class Sharer:
    """One client of the shared checkout `seat_id`."""

    seat_id: str
    token: str
    fields: TokenFields
    mark: SharerMark
    heard_s: float
    keys: tuple[str, ...] = ()
    """The counters that the client matches in the policy with the number `policy`."""
    policy: int = 0

    @property
    def request_key(self) -> tuple[str, str]:
        """What a retry of the client's request has in common with it."""
        return self.mark.request, sent_identity(self.fields).id


@dataclass(slots=True)
class Roster:
    """The clients of a shared checkout by `SharerMark.id`, in the order of their arrival."""

    id: str
    sharers: dict[str, Sharer] = field(default_factory=dict)
    is_complete: bool = True


_NO_ROSTER = Roster("")


def mark_of(fields: TokenFields) -> SharerMark:
    """Return a token's mark, or a substitute if it was issued without one."""
    if fields.sharer is not None:
        return fields.sharer
    request = "" if LEGACY_SUFFIX.search(fields.client.id) else fields.id
    return SharerMark(hash_client_id(repr((fields.id, *fields.client))), request)


def sent_identity(fields: TokenFields) -> ClientIdentity:
    """Return a token's client without the suffix that a ledger file from before 1.2 may have."""
    client = fields.client
    mark = fields.sharer
    return client._replace(id=client.id.removesuffix(_suffix(mark))) if mark else client


def _suffix(mark: SharerMark) -> str:
    return f"+{zlib.crc32(mark.id.encode())}"


def _tombstone_key(sharer_id: str) -> str:
    return f"sharer {sharer_id}"


def sharer_key(fields: TokenFields) -> str:
    """Return the key of the tombstone and the fence for one client of a shared seat."""
    return _tombstone_key(mark_of(fields).id)


class SharerRosters:
    """Keeps the rosters of this server's shared checkouts, and issues their clients' tokens."""

    def __init__(self, grants: GrantManager, ledger_file: LedgerFile, clock: Clock) -> None:
        self._grants = grants
        self._file = ledger_file
        self._clock = clock
        self.by_id: dict[str, Roster] = {}
        self.by_token: OrderedDict[str, Sharer] = OrderedDict()
        """All sharers, starting with the one that has been silent for the longest time."""
        self.by_request: dict[tuple[str, str], Sharer] = {}
        self._complete_at_s: dict[str, float] = {}
        self.listeners: list[Callable[[str], None]] = []
        """Called with a checkout's ID after its roster has changed or ended."""
        self.newly_ended: list[str] = []
        """The IDs of the sharers whose end the other servers have yet to be notified of."""
        grants.watched = self.by_id
        grants.on_end = self._close
        grants.on_revoke = self._end_all

    @property
    def timeout_s(self) -> float:
        """How long after its last heartbeat a client has certainly stopped using its seat."""
        state = self._grants.state
        return checkout_expiry_time(0.0, state.longest_ttl_s, state.drift) + MAX_EXPIRY_DELAY_S

    # -- rosters ------------------------------------------------------------------------------

    def open(
        self, id: str, tokens: Iterable[str], *, is_complete: bool, renews: bool = True
    ) -> Roster:
        """Start or extend the roster of a checkout with the clients that hold `tokens`.

        Without `renews`, the checkout keeps its deadline.
        """
        roster = self.by_id.setdefault(id, Roster(id))
        if not is_complete:
            roster.is_complete = False
            self._complete_at_s.pop(id, None)
            self._complete_at_s[id] = self._clock.now() + self.timeout_s
        entered = [self._enter(roster, token, renews=renews) for token in tokens]
        self._record_change(roster, tuple(sharer.token for sharer in entered))
        return roster

    def restore_saved(self) -> None:
        """Reopen the rosters that the ledger file had when this process started."""
        for id, saved in list(self._file.rosters.items()):
            if id in self.by_id:
                continue
            if self._grants.ledger.get(id) is None:
                del self._file.rosters[id]  # The saved ledger was not used.
            else:
                self.open(id, list(saved.tokens), is_complete=saved.is_complete, renews=False)

    def list_clients(self, checkout: LedgerCheckout) -> list[ClientIdentity]:
        """Return one client for each user and host that uses a checkout, the listed one first."""
        found = {(checkout.client.user, checkout.client.host): checkout.client}
        for sharer in self.by_id.get(checkout.id, _NO_ROSTER).sharers.values():
            client = sharer.fields.client
            found.setdefault((client.user, client.host), client)
        return list(found.values())

    def list_for_handover(self, id: str) -> tuple[str, ...]:
        """Return the tokens of all clients of a checkout, or () if they cannot be handed over."""
        roster = self.by_id.get(id)
        if roster is None or not roster.is_complete or len(roster.sharers) > _MAX_HANDED_OVER:
            return ()
        return tuple(each.token for each in roster.sharers.values())

    def receive(self, checkout: LedgerCheckout, tokens: Iterable[str]) -> None:
        """Take over the complete roster of a checkout that has moved here."""
        reissued = [self.reissue_token(checkout, decode_trusted_token(each)) for each in tokens]
        self.open(checkout.id, reissued, is_complete=True)

    def _close(self, id: str) -> None:
        roster = self.by_id.pop(id)
        self._complete_at_s.pop(id, None)
        self._file.rosters.pop(id, None)
        for sharer in roster.sharers.values():
            self._remove_from_indexes(sharer)
            if not self._grants.has_moved_away(id):
                self._mark_lost(sharer)
        for notify in self.listeners:
            notify(id)

    def _record_change(
        self, roster: Roster, joined: tuple[str, ...] = (), left: tuple[str, ...] = ()
    ) -> None:
        if roster.id not in self._file.rosters:
            joined = tuple(each.token for each in roster.sharers.values())
        self._file.append_roster_change(RosterEntry(roster.id, joined, left, roster.is_complete))
        checkout = self._grants.ledger.get(roster.id)
        if checkout is not None and roster.sharers:
            self._list_under_present_client(checkout, roster)
        for notify in self.listeners:
            notify(roster.id)

    def _list_under_present_client(self, checkout: LedgerCheckout, roster: Roster) -> None:
        """Keep a present client's token in the ledger.

        One with a license proof is preferred, because a recount of the proved seats reads it.
        """
        listed = self.by_token.get(checkout.token)
        newest = next(reversed(roster.sharers.values()))
        if listed is None or (newest.fields.is_proved and not listed.fields.is_proved):
            chosen = max(roster.sharers.values(), key=lambda each: each.fields.is_proved)
            self._replace_ledger_token(checkout, chosen.token)

    def _replace_ledger_token(self, old: LedgerCheckout, token: str) -> None:
        self._grants.ledger.remove(old.id)
        self._grants.add_to_ledger(old.feature, old.id, old.count, token, old.granted_at_s)

    # -- sharers ------------------------------------------------------------------------------

    def issue_token(
        self, seat: LedgerCheckout, client: ClientIdentity, details: TokenDetails
    ) -> str:
        """Return a token for one more client of a seat."""
        grants = self._grants
        return grants.token_issuer.issue(
            seat.id, seat.feature, seat.count, grants.server, grants.incarnation, client, details
        )

    def reissue_token(self, seat: LedgerCheckout, old: TokenFields) -> str:
        """Return a token that names this server, for the same sharer as the token `old`."""
        grants = self._grants
        details = structs.replace(
            old.details or TokenDetails(), needs=old.needs or None, sharer=mark_of(old)
        )
        return grants.token_issuer.issue(
            seat.id,
            seat.feature,
            seat.count,
            grants.server,
            grants.incarnation,
            old.client,
            details,
        )

    def add(self, roster: Roster, token: str, policy: int = 0, keys: tuple[str, ...] = ()) -> None:
        """Add the client that holds `token`, and matches the counters `keys` of a policy."""
        sharer = self._enter(roster, token)
        sharer.policy = policy
        sharer.keys = keys
        self._record_change(roster, (sharer.token,))

    def _enter(self, roster: Roster, token: str, *, renews: bool = True) -> Sharer:
        fields = decode_trusted_token(token)
        mark = mark_of(fields)
        sharer = roster.sharers.setdefault(mark.id, Sharer(roster.id, token, fields, mark, 0.0))
        self.by_token[sharer.token] = sharer
        if mark.request:
            self.by_request[sharer.request_key] = sharer
        if renews:
            self.renew(sharer)
        else:
            sharer.heard_s = self._clock.now()
        return sharer

    def renew(self, sharer: Sharer) -> LedgerCheckout | None:
        """Restart the TTL of a client and its seat. Return the seat, unless it is moving away."""
        sharer.heard_s = self._clock.now()
        self.by_token.move_to_end(sharer.token)
        checkout = self._grants.ledger.get(sharer.seat_id)
        if checkout is not None:
            self._grants.renew(checkout)
        return checkout

    def remove(self, checkout: LedgerCheckout, fields: TokenFields) -> bool:
        """End a client's use of a seat for good. Return whether others may still be using it."""
        roster = self.by_id[checkout.id]
        self.mark_ended(fields)
        if (sharer := roster.sharers.get(mark_of(fields).id)) is not None:
            self._drop(roster, sharer)
        if not (roster.sharers or roster.is_complete):
            grants = self._grants
            seat = checkout
            # No known client is left, so the ledger gets a token that nobody holds.
            unheld = grants.token_issuer.issue(
                seat.id, seat.feature, seat.count, grants.server, 0, fields.client, fields.details
            )
            self._replace_ledger_token(checkout, unheld)
        return bool(roster.sharers) or not roster.is_complete

    def undo_joins(self, tokens: Iterable[str]) -> None:
        """Remove clients whose requests have failed after joining, and may be sent again."""
        for token in tokens:
            sharer = self.by_token.get(token)
            if sharer is not None and self._grants.ledger.get(sharer.seat_id) is not None:
                roster = self.by_id[sharer.seat_id]
                self._drop(roster, sharer)
                self._expire_if_unused(roster)

    def _drop(self, roster: Roster, sharer: Sharer) -> None:
        del roster.sharers[sharer.mark.id]
        self._remove_from_indexes(sharer)
        self._record_change(roster, left=(sharer.token,))

    def _remove_from_indexes(self, sharer: Sharer) -> None:
        del self.by_token[sharer.token]
        if self.by_request.get(sharer.request_key) is sharer:
            del self.by_request[sharer.request_key]

    # -- tombstones ---------------------------------------------------------------------------

    def end_state(self, fields: TokenFields) -> EndState:
        """Return how a client's own use of a shared seat has ended, if that is recorded."""
        key = sharer_key(fields)
        state = self._grants.state
        if any(is_fenced(state, key, server, "") for server in state.servers):
            return EndState.FINAL
        return self._grants.tombstones.end_state(key, "", 0)

    def mark_ended(self, fields: TokenFields) -> None:
        """Make all tokens of a sharer useless, including those from before a move."""
        mark = mark_of(fields)
        self.record_ended([mark.id])
        self.newly_ended.append(mark.id)
        self._grants.tombstones.mark_request_ended(mark.request, sent_identity(fields))

    def record_ended(self, sharer_ids: Iterable[str]) -> None:
        """Write the tombstones of sharers that have checked in or were revoked."""
        for id in sharer_ids:
            self._grants.tombstones.mark_permanently_ended(_tombstone_key(id))

    def _end_all(self, id: str) -> None:
        for sharer in self.by_id[id].sharers.values():
            self.mark_ended(sharer.fields)

    def _mark_lost(self, sharer: Sharer) -> None:
        if self.end_state(sharer.fields) is not EndState.FINAL:
            self._grants.tombstones.mark_lost(_tombstone_key(sharer.mark.id))

    # -- timeouts -----------------------------------------------------------------------------

    def tick(self) -> None:
        """Drop silent clients, complete rebuilt rosters, and end the seats that nobody uses."""
        if not self.by_id:
            return
        now = self._clock.now()
        ledger = self._grants.ledger
        silent_s = now - self.timeout_s
        for _ in range(_MAX_DROPPED_PER_TICK):
            sharer = next(iter(self.by_token.values()), None)
            if sharer is None or sharer.heard_s > silent_s:
                break
            if ledger.is_being_handed_over(sharer.seat_id):
                self.renew(sharer)
                continue
            roster = self.by_id[sharer.seat_id]
            self._mark_lost(sharer)
            self._drop(roster, sharer)
            self._expire_if_unused(roster)
        for id, due_s in list(islice(self._complete_at_s.items(), _MAX_DROPPED_PER_TICK)):
            if now >= due_s and not ledger.is_being_handed_over(id):
                del self._complete_at_s[id]
                roster = self.by_id[id]
                roster.is_complete = True
                self._record_change(roster)
                self._expire_if_unused(roster)

    def _expire_if_unused(self, roster: Roster) -> None:
        if roster.is_complete and not roster.sharers:
            self._grants.tombstones.mark_lost(roster.id)
            self._grants.checkin(roster.id, EventKind.EXPIRED)
