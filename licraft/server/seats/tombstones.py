"""Tombstones: records of how checkouts ended, which decide whether they may be reacquired.

A checkout ends in one of two ways. It is *lost* if the client's machine was suspended or its server
failed; the client may then get new seats with its old token. It ends *permanently* if it is checked
in or revoked; the token is then useless, even after a restart or on another server.

Writing a tombstone would double the cost of each checkin. A server therefore assumes a default for
a checkout that is in no ledger, and stores tombstones only for the exceptions:

* A checkout that this server granted is assumed to have ended permanently.

* A checkout that a peer granted is assumed to be lost, unless the peer reported otherwise.

These defaults are unsafe if this server has missed events or lost part of its tombstone file. It
then trusts only explicit tombstones. The defaults apply again to checkouts that are granted after
the affected server next enters service.
"""

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime
from enum import Enum
from functools import partial
from pathlib import Path

import msgspec

from licraft.core.client_identity import ClientIdentity
from licraft.core.seats.ledger import LedgerCheckout
from licraft.schema.events import EventKind
from licraft.schema.public_client_ids import public_client_id
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.server.seats.checkout_ownership import locate_checkout
from licraft.server.seats.token_fields import TokenFields
from licraft.server.usage.log_files import split_into_whole_line_chunks
from licraft.util.clock import Clock
from licraft.util.portable.data_files import open_data_file, remove_data_file, rename_data_file

log = logging.getLogger(__name__)

MAX_PER_GENERATION = 250_000
"""The most tombstones per generation. Two generations are kept, using at most about 90 MB of
memory.
"""
_DAY_S = 86_400.0
_MAX_GENERATION_AGE_S = 7 * _DAY_S
"""The age at which a generation is rotated even if it is not full."""
_ANONYMOUS = "-"
"""The placeholder for the client id in a tombstone key if the client has none."""
_REQUEST_PREFIX = "request "
_NEVER = 2**62
_BLOCK_BYTES = 1024 * 1024
_FINAL_END_EVENTS = (EventKind.RETURNED, EventKind.REVOKED, EventKind.OFFLINE)
_START_EVENTS = (EventKind.GRANTED, EventKind.MOVED, EventKind.ADOPTED)


class EndState(Enum):
    """How a checkout that is in no server's ledger ended."""

    FINAL = "over"
    """The checkout was checked in or revoked, and can never be reacquired."""
    LOST = "lost"
    UNKNOWN = "unknown"


class _Tombstone(msgspec.Struct, tag="=", array_like=True, gc=False):
    """A record of the wall-clock time at which a checkout ended.

    The time is negated if the checkout can never be reacquired.
    """

    id: str
    at_s: float
    on_record: bool = False
    """Whether the checkout was reacquired. If so, it reverts to lost if this server loses its
    ledger.
    """


class _TombstoneBatch(msgspec.Struct, tag="-", array_like=True):
    """A record that many checkouts of another server have ended permanently."""

    ids: list[str]
    at_s: float


class _TombstoneCoverage(msgspec.Struct, tag="s", array_like=True):
    """A line of the tombstone file that says for which periods the tombstones are complete.

    `starts` maps each server to its first period of service (incarnation) with complete records.
    `since_s` is when this file was started; the file is rotated periodically.
    """

    starts: dict[str, int]
    since_s: float


_encode_lines = msgspec.json.Encoder().encode_lines
_decode_lines = msgspec.json.Decoder(_Tombstone | _TombstoneBatch | _TombstoneCoverage).decode_lines


class Tombstones:
    """The persistent store that distinguishes lost checkouts from checked-in or revoked ones."""

    def __init__(
        self,
        server: str,
        path: Path,
        replicated: ReplicatedState,
        events: EventStream,
        clock: Clock,
    ) -> None:
        """Load the tombstones of earlier runs from `path` and from its rotated predecessor."""
        self._server = server
        self._path = path
        self._replicated = replicated
        self._events = events
        self._clock = clock
        self._current: dict[str, float] = {}
        """The current generation: `_Tombstone.at_s` by key. `_previous` is the generation before
        it.
        """
        self._previous: dict[str, float] = {}
        self._reacquired: set[str] = set()
        """The keys of the tombstones that have `on_record` set."""
        self._generation_started_s = clock.wall()
        self._covered_from: dict[str, int] = {}
        """For each server, the first incarnation whose ended checkouts are all known; 1 by
        default.
        """
        self._unwritten: list[_Tombstone | _TombstoneBatch | _TombstoneCoverage] = []
        self._is_writable = True
        self._loaded = self._load_generations()
        if not self._loaded:
            for stored in events.events_after(0):
                # Older releases have no tombstones, but store events for reports.
                self._on_event(stored)
        events.listeners.append(self._on_event)

    # -- queries ------------------------------------------------------------------------------

    def end_state(
        self, id: str, server: str, incarnation: int = 1, client: ClientIdentity | None = None
    ) -> EndState:
        """Return whether a checkout was lost, has ended permanently, or has an unknown fate.

        `server` is the server that granted the checkout, and `incarnation` is the earliest of its
        periods of service in which it may have done so. `client` distinguishes clients that used
        the same checkout id.
        """
        at_s = self._find_tombstone_time(
            id, public_client_id(client.id) or _ANONYMOUS if client else ""
        )
        if at_s:
            return EndState.LOST if at_s > 0 else EndState.FINAL
        if incarnation < self._first_covered_incarnation(server):
            return EndState.UNKNOWN
        return EndState.FINAL if server == self._server else EndState.LOST

    def _first_covered_incarnation(self, server: str) -> int:
        first = self._covered_from.get(server, 1)
        if first == _NEVER and (member := self._replicated.state.servers.get(server)):
            return member.base_incarnation + 1  # The name has been added to the pool again.
        return first

    def end_state_for_token(self, fields: TokenFields) -> EndState:
        """Return how the token's checkout ended, given that it is in no server's ledger."""
        at = locate_checkout(self._replicated.state, fields)
        if at in (fields.server, ""):
            return self.end_state(fields.id, fields.server, fields.incarnation, fields.client)
        return self.end_state(fields.id, at, client=fields.client)

    def is_permanently_ended(self, id: str) -> bool:
        """Return whether a checkout is recorded as ended for good, so it cannot be reacquired.

        Pass the checkout's id. To ask about one client of a shared checkout, pass that client's
        token instead.
        """
        return self._find_tombstone_time(id) < 0

    def has_request_ended(self, id: str, client: ClientIdentity) -> bool:
        """Return whether the seats that a client requested under `id` were checked in or revoked.

        Unlike `end_state`, this assumes no default, because the request may never have arrived.
        """
        if self._events.has_just_ended(id, client):
            return True
        client_key = public_client_id(client.id) or _ANONYMOUS
        keys = id, _REQUEST_PREFIX + id
        return any(self._find_tombstone_time(key, client_key) < 0 for key in keys)

    def _find_tombstone_time(self, id: str, client_key: str = "") -> float:
        """Return `_Tombstone.at_s` of the checkout's latest tombstone, or 0 if it has none."""
        at_s = self._current.get(id) or self._previous.get(id, 0.0)
        return (
            max(at_s, self._find_tombstone_time(f"{id} {client_key}"), key=_tombstone_precedence)
            if client_key
            else at_s
        )

    def exclude_lost(self, ids: list[str]) -> list[str]:
        """Return `ids` without the checkouts that are marked as lost.

        The rest have ended permanently.
        """
        noted = self._current
        earlier = self._previous
        return [id for id in ids if (noted.get(id) or earlier.get(id, 0.0)) <= 0]

    # -- updates ------------------------------------------------------------------------------

    def mark_permanently_ended(self, id: str, client: ClientIdentity | None = None) -> None:
        """Record that a checkout cannot be reacquired once it leaves the ledger.

        If `client` is given, this applies only to that client.
        """
        self._add_tombstone(client_tombstone_key(id, client), -self._clock.wall())

    def mark_request_ended(self, id: str, client: ClientIdentity) -> None:
        """Record the end of a request whose checkout has another ID, or outlives the request."""
        self.mark_permanently_ended(_REQUEST_PREFIX + id, client)

    def mark_step_ended(self, id: str, client: ClientIdentity) -> None:
        """Record the end of a job step under the ID that it sent, which outlives its booking."""
        self.mark_request_ended(id.partition("@")[2].partition(".")[2], client)

    def mark_reacquired(self, id: str, client: ClientIdentity) -> None:
        """Record that a client has been given new seats for a checkout marked as lost.

        Do nothing if the checkout has no such mark. A needless record would make the checkout look
        permanently ended if this server later lost its ledger.
        """
        client_key = public_client_id(client.id) or _ANONYMOUS
        if self._find_tombstone_time(id, client_key) > 0:
            self._add_tombstone(f"{id} {client_key}", -self._clock.wall(), on_record=True)

    def mark_moved_away(self, checkout: LedgerCheckout) -> None:
        """Undo `mark_reacquired` for a checkout that has moved to a peer.

        Otherwise, it would look permanently ended here, and could not fail over to this server.
        """
        if not self._reacquired:
            return  # Reading the client would decode the token.
        key = f"{checkout.id} {public_client_id(checkout.client.id) or _ANONYMOUS}"
        if key in self._reacquired:
            self._mark_lost_again(key)

    def _mark_lost_again(self, key: str) -> None:
        # The time stays the same, so that a later event from another server takes precedence.
        at_s = abs(self._find_tombstone_time(key))
        self._unwritten.append(self._store_in_memory(_Tombstone(key, at_s)))

    def mark_lost(self, id: str) -> None:
        """Record that a checkout ended without its holder's involvement, and may be reacquired."""
        self._add_tombstone(id, self._clock.wall())

    def mark_batch_permanently_ended(self, ids: list[str]) -> None:
        """Record that a large batch of another server's checkouts can never be reacquired."""
        at_s = self._clock.wall()
        self._current.update(dict.fromkeys(ids, -at_s))
        self._unwritten.append(_TombstoneBatch(ids, at_s))
        self._rotate_if_due()

    def _add_tombstone(self, id: str, at_s: float, *, on_record: bool = False) -> None:
        """Add a tombstone and queue it for writing, unless the key has a more recent one."""
        known_s = self._find_tombstone_time(id)
        if _tombstone_precedence(at_s) < _tombstone_precedence(known_s):
            return  # Events from different servers can arrive in any order.
        if at_s != known_s or id in self._reacquired:
            self._unwritten.append(self._store_in_memory(_Tombstone(id, at_s, on_record)))
            self._rotate_if_due()

    def _store_in_memory(self, note: _Tombstone) -> _Tombstone:
        self._current[note.id] = note.at_s
        if note.on_record:
            self._reacquired.add(note.id)
        else:
            self._reacquired.discard(note.id)
        return note

    def _rotate_if_due(self) -> None:
        """Start a new tombstone file if the current one is full or too old.

        Only two generations are kept, so the tombstones of the oldest one are dropped.
        """
        if (
            len(self._current) < MAX_PER_GENERATION
            and self._clock.wall() - self._generation_started_s < _MAX_GENERATION_AGE_S
        ):
            return
        self.flush()
        if self._previous and self._clock.wall() - self._generation_started_s < _DAY_S:
            # The dropped tombstones may still be needed.
            self._record_missed_events(self._replicated.state.servers)
        self._previous = self._current
        self._current = {}
        self._reacquired &= self._previous.keys()
        self._generation_started_s = self._clock.wall()
        self._unwritten.append(
            _TombstoneCoverage(dict(self._covered_from), self._generation_started_s)
        )
        if self._is_writable:
            self._modify_file_or_delete_on_error(
                lambda: rename_data_file(self._path, self._previous_path)
            )

    def _record_missed_events(self, servers: Iterable[str]) -> None:
        """Record that this server may have missed how some checkouts on `servers` ended."""
        running = self._replicated.state.servers
        for name in servers:
            if name in running:
                self._covered_from[name] = running[name].next_incarnation
        self._unwritten.append(
            _TombstoneCoverage(dict(self._covered_from), self._generation_started_s)
        )

    def _on_event(self, stored_event: StoredEvent) -> None:
        """Update the tombstones when a checkout on any server ends or starts again."""
        event = stored_event.event
        own = stored_event.event.server == self._server
        client_key = (event.client.id if event.client else "") or _ANONYMOUS
        noted = f"{event.checkout} {client_key}"
        if event.kind in _FINAL_END_EVENTS:
            self._add_tombstone(noted, -_parse_event_time(event.time))
        elif event.kind is EventKind.EXPIRED:
            self._add_tombstone(noted, _parse_event_time(event.time))
        elif (
            event.kind in _START_EVENTS
            and not own
            and self._find_tombstone_time(event.checkout, client_key)
        ):
            self._add_tombstone(
                noted, _parse_event_time(event.time)
            )  # Granted again under the same id.
        elif event.kind is EventKind.MISSED and own is bool(event.other):
            self._record_missed_events([event.other or event.server])

    # -- startup ------------------------------------------------------------------------------

    def start_incarnation(self, incarnation: int, *, has_full_ledger: bool) -> None:
        """Record which servers' tombstones are known to be complete, as this server enters service.

        `has_full_ledger` says whether this server's checkout ledger survived intact. If not, the
        tombstones for earlier checkouts are treated as incomplete.
        """
        state = self._replicated.state
        if incarnation == 1:
            # In a new pool, no server has granted anything yet.
            knows = state.membership == 1 + sum(s.incarnation for s in state.servers.values())
        else:
            knows = has_full_ledger and self._loaded
        if not knows:
            for id in sorted(self._reacquired):  # These were lost again, along with the ledger.
                self._mark_lost_again(id)
            self._covered_from = dict.fromkeys(state.past_names, _NEVER)
            self._covered_from |= {name: s.next_incarnation for name, s in state.servers.items()}
            self._covered_from[self._server] = incarnation
        self._unwritten.append(
            _TombstoneCoverage(dict(self._covered_from), self._generation_started_s)
        )

    # -- persistence --------------------------------------------------------------------------

    @property
    def _previous_path(self) -> Path:
        return self._path.with_name(f"{self._path.name}.1")

    def flush(self) -> None:
        """Append unwritten tombstones to the file.

        If that fails, delete the file: after a restart, an incomplete file would be mistaken for a
        complete one.
        """
        if not self._unwritten:
            return
        lines = self._unwritten
        self._unwritten = []
        if self._is_writable:
            self._modify_file_or_delete_on_error(lambda: self._append_to_file(_encode_lines(lines)))

    def _append_to_file(self, data: bytes) -> None:
        with open(self._path, "ab", opener=open_data_file) as file:
            file.write(data)

    def _modify_file_or_delete_on_error(self, change: Callable[[], None]) -> None:
        try:
            change()
        except OSError as error:
            log.error("%s: cannot be written: %s", self._path, error.strerror)
            self._is_writable = False
            with suppress(OSError):
                remove_data_file(self._path)

    def _load_generations(self) -> bool:
        """Load the current and the previous tombstone file; return whether the current exists."""
        try:
            self._load_file(self._previous_path)
            self._previous = self._current
            self._current = {}
            return self._load_file(self._path)
        except (OSError, msgspec.MsgspecError) as error:
            log.warning("%s: cannot be read (%s); starting a new file", self._path, error)
            self._previous = {}
            self._current = {}
            self._covered_from = {}
            for path in (self._path, self._previous_path):
                self._modify_file_or_delete_on_error(partial(remove_data_file, path))
            return False

    def _load_file(self, path: Path) -> bool:
        """Load one file, truncating any incomplete last line. Return whether it had any content."""
        if not path.exists():
            return False
        whole = 0
        with open(path, "r+b", opener=open_data_file) as file:
            for block in split_into_whole_line_chunks(iter(lambda: file.read(_BLOCK_BYTES), b"")):
                whole += len(block)
                for line in _decode_lines(block):
                    if isinstance(line, _Tombstone):
                        self._store_in_memory(line)
                    elif isinstance(line, _TombstoneBatch):
                        self._current.update(dict.fromkeys(line.ids, -line.at_s))
                    else:
                        self._covered_from = line.starts
                        self._generation_started_s = line.since_s
            file.truncate(whole)
        return whole > 0


def client_tombstone_key(id: str, client: ClientIdentity | None) -> str:
    """Return the key of a checkout's tombstone for one client, or for all if `client` is None."""
    return f"{id} {public_client_id(client.id) or _ANONYMOUS}" if client else id


def _tombstone_precedence(at_s: float) -> tuple[float, bool]:
    """Return the key that decides between two records of how the same checkout ended.

    The later record wins. In a tie, `EndState.FINAL` (ended permanently) wins, which is the safe
    choice.
    """
    return abs(at_s), at_s < 0


def _parse_event_time(time: str) -> float:
    """Convert an event's ISO 8601 time to Unix seconds."""
    return datetime.fromisoformat(time).timestamp()
