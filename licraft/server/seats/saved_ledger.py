"""Rebuilds a checkout ledger from the lines of its file (see `ledger_entries`)."""

from dataclasses import dataclass, field
from math import inf

from licraft.core.seats.ledger import LedgerCheckout
from licraft.server.seats.ledger_entries import (
    EndEntry,
    IncarnationEntry,
    LedgerHeader,
    LegacyGrantEntry,
    MovedIndexEntry,
    RecoveryEntry,
    RenewalEntry,
    RosterEntry,
    StoredCheckout,
)

RENEWALS_PER_LINE = 4
"""How many renewals take about as much space as a checkout's line."""


@dataclass(frozen=True, slots=True)
class SavedLedger:
    """A server's checkout ledger as loaded from disk.

    It reflects every move of a checkout between servers up to the Raft log index `moved_index`.
    """

    incarnation: int
    boot: str
    clean_shutdown: bool
    checkouts: tuple[LedgerCheckout, ...]
    moved_index: int = 0
    has_renewals: bool = False
    """Whether each checkout's `heard_s` is the time of its last renewal, in the current boot."""
    lost_renewed_s: float | None = None
    """During a recovery: the latest time at which a checkout that is missing here was renewed."""
    unconfirmed: dict[str, int] = field(default_factory=dict)
    """During a recovery: the seats by feature that the missing checkouts may hold."""

    def is_trustworthy(self, last_incarnation: int, boot: str) -> bool:
        """Return whether this saved ledger is certain to be complete.

        It must have every checkout from the server's last period of service.
        """
        same_boot = bool(boot) and self.boot == boot
        return self.incarnation == last_incarnation and (self.clean_shutdown or same_boot)


class SavedRoster:
    """The tokens of a shared checkout's clients, as the ledger file has them."""

    def __init__(self) -> None:
        self.tokens: dict[str, None] = {}
        self.is_complete = False


def apply_roster_change(rosters: dict[str, SavedRoster], change: RosterEntry) -> None:
    """Add and remove the clients of a shared checkout."""
    saved = rosters.setdefault(change.id, SavedRoster())
    saved.is_complete = change.is_complete
    saved.tokens.update(dict.fromkeys(change.joined))
    for token in change.left:
        saved.tokens.pop(token, None)


class LedgerReplay:
    """The ledger as of the lines that have been applied so far."""

    def __init__(self, header: LedgerHeader, rosters: dict[str, SavedRoster]) -> None:
        self._incarnation = header.incarnation
        self._boot = header.boot
        self._moved_index = header.moved_index
        self._rosters = rosters
        self._live: dict[str, LedgerCheckout] = {}
        self._features: dict[str, str] = {}
        self._has_renewals = False
        self._recovery = RecoveryEntry(None, {})
        self.lines = 0

    def apply(self, line: object) -> None:
        """Apply a line after the header."""
        self.lines += 1
        match line:
            case StoredCheckout():
                line.feature = self._features.setdefault(line.feature, line.feature)
                self._live[line.id] = line
            case EndEntry():
                self._live.pop(line.id, None)
                self._rosters.pop(line.id, None)
            case RenewalEntry():
                self._apply_renewals(line)
            case RosterEntry():
                apply_roster_change(self._rosters, line)
            case RecoveryEntry():
                self._recovery.renewed_s = line.renewed_s
                self._recovery.unconfirmed.update(line.unconfirmed)
            case LegacyGrantEntry() as g:
                feature = self._features.setdefault(g.feature, g.feature)
                self._live[g.id] = StoredCheckout(g.id, feature, g.count, g.token, g.granted_at_s)
            case MovedIndexEntry():
                self._moved_index = line.index
            case IncarnationEntry():
                self._forget_times_unless_from(line.boot)
                self._incarnation = line.incarnation
                self._boot = line.boot
                self._moved_index = line.moved_index

    def _apply_renewals(self, entry: RenewalEntry) -> None:
        ids = entry.ids
        if ids is None:
            self._has_renewals = True
            ids = list(self._live)
        self.lines += len(ids) // RENEWALS_PER_LINE
        for id in ids:
            checkout = self._live.get(id)
            if checkout is not None:
                checkout.heard_s = entry.heard_s

    def _forget_times_unless_from(self, boot: str) -> None:
        """Discard times from another boot, which the monotonic clock cannot be compared with."""
        if not boot or boot != self._boot:
            self._has_renewals = False
            if self._recovery.renewed_s is not None:
                self._recovery.renewed_s = inf

    def finish(self, boot: str, *, clean_shutdown: bool) -> SavedLedger:
        """Return the ledger for a process in the given boot."""
        self._forget_times_unless_from(boot)
        return SavedLedger(
            self._incarnation,
            self._boot,
            clean_shutdown,
            tuple(self._live.values()),
            self._moved_index,
            self._has_renewals,
            self._recovery.renewed_s,
            self._recovery.unconfirmed,
        )
