"""Tracks what may have left a checkout without its quota claim, or a claim without its checkout.

The scans for missing and stale claims examine only that, so an idle server does no work for each
holder. A command that is not known to be harmless makes them examine everything.
"""

from collections.abc import Collection, Iterable

from licraft.core.log import commands
from licraft.core.log.events import AppliedEntry
from licraft.core.seats.pool_held_seats import is_step_checkout

SCAN_BATCH_SIZE = 500
"""The number of checkouts that one tick scans."""

_HARMLESS_COMMANDS = (
    *(commands.RenewLease, commands.RecordAlerts, commands.RecordFirstUse, commands.TakePlaces),
    *(commands.Borrow, commands.RequestLoan, commands.Release, commands.EndBorrow),
    *(commands.PublishWaiters, commands.OfferSeats, commands.PublishDemand, commands.BeginExchange),
)
"""Frequent commands that change no claim, and no checkout's need for one."""


class ScanBacklog:
    """The checkout IDs that the next round of a scan must examine."""

    def __init__(self) -> None:
        self._ids: dict[str, None] | None = None

    @property
    def has_all(self) -> bool:
        """Whether the next round is a full scan."""
        return self._ids is None

    def add(self, ids: Collection[str] | None) -> None:
        """Add some IDs, or all for None. More than one batch of them also means a full scan."""
        if self._ids is None or ids is None or len(self._ids) + len(ids) > SCAN_BATCH_SIZE:
            self._ids = None
        else:
            self._ids.update(dict.fromkeys(ids))

    def take(self) -> Iterable[str] | None:
        """Start a round. Return its IDs, or None for a full scan."""
        ids, self._ids = self._ids, {}
        return ids


class ScanTriggers:
    """Fills the backlogs of the two scans. Each scan also puts back what it finds unsettled."""

    def __init__(self) -> None:
        self.missing = ScanBacklog()
        self.stale = ScanBacklog()
        self._inputs: object = None

    def add(self, ids: Collection[str] | None) -> None:
        """Have both scans examine these IDs, or everything for None."""
        self.missing.add(ids)
        self.stale.add(ids)

    def on_ledger_changed(self, batches: Iterable[Collection[str]]) -> None:
        """Examine the checkouts that have entered or left the ledger."""
        for ids in batches:
            self.add(ids)

    def on_entry_applied(self, applied: AppliedEntry) -> None:
        """Examine the claims that a log entry may have changed."""
        for command in applied.commands:
            if not isinstance(command, _HARMLESS_COMMANDS):
                ids = _list_changed_claims(command)
                # A job step's claim also decides what its booking needs.
                self.add(None if ids is None or any(map(is_step_checkout, ids)) else ids)

    def compare_inputs(self, inputs: object) -> None:
        """Examine everything if `inputs`, which can change without a command, are new."""
        if inputs != self._inputs:
            self._inputs = inputs
            self.add(None)


def _list_changed_claims(command: commands.Command) -> Collection[str] | None:
    """Return the IDs of the claims that a command may change, or None if it may affect any."""
    match command:
        case commands.ClaimQuota() | commands.RekeyClaim():
            return [command.id]
        case commands.RenameClaim():
            return [command.id, command.new_id]
        case commands.EndClaims():
            return command.ids
        case commands.RecountClaims(complete=False):
            return [*(id for id, *_ in command.checkouts), *command.users]
        case _:
            return None
