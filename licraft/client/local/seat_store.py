"""The seat files as a running client sees them.

An activation must keep working if its directory is read-only or full. What cannot be saved
therefore stays in memory: a renewed ticket, and equally the service's refusal. It ends with the
process, so the next one asks the service again. The limit on programs needs only the lock files,
which exist since the activation.
"""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from licraft.errors import InvalidRequest, TextError
from licraft.offline.saved_seats import SavedSeat, SavedSeats
from licraft.offline.storage_directory import SEAT_SUFFIX
from licraft.util.clock import Clock


class ClientSeatStore(SavedSeats):
    """A store that remembers the changes to activations that it could not save."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(clock)
        self._unsaved: dict[str, tuple[SavedSeat, SavedSeat]] = {}
        """For each ID, the content of its file and what should have replaced it."""

    def read(self, id: str, state: str = SEAT_SUFFIX) -> SavedSeat:
        """Read a seat file. A ticket or a refusal that another process has saved since wins."""
        stored = super().read(id, state)
        if state == SEAT_SUFFIX and (entry := self._unsaved.get(id)):
            old, new = entry
            if (old.ticket, old.activation.refusal) == (stored.ticket, stored.activation.refusal):
                return replace(new)
        return stored

    def save(self, saved: SavedSeat, state: str = SEAT_SUFFIX) -> None:
        """Write a seat file. Raises InvalidRequest if that fails, even if `read` has the change."""
        id = saved.ticket.id
        try:
            super().save(saved, state)
        except InvalidRequest:
            if saved.ticket.is_activation and state == SEAT_SUFFIX:
                with suppress(TextError):
                    self._unsaved[id] = super().read(id), replace(saved)
            raise
        self._unsaved.pop(id, None)
