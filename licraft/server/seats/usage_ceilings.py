"""Durable upper bounds on the seats in use, which limit the cost of losing the ledger.

The ledger file is not synced, so after a power failure a server does not know its checkouts. It
does know each feature's *ceiling*, which is synced before any response lets usage exceed it. The
seats above the ceiling are certainly unused, and can be granted at once.

A thread keeps the ceilings ahead of usage. Only a burst that outruns it has to wait for the disk.
If that takes too long, the file is deleted for a few seconds, which makes the whole allocation the
ceiling.

A checkout can move here while this process is dead. Ceilings are therefore stored relative to
`ServerState.received`, so that each such move raises them.
"""

import asyncio
import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from threading import Lock

import msgspec

from licraft.errors import DataError
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.context import ServerContext
from licraft.server.seats.grants import GrantManager
from licraft.util.atomic_files import fsync_directory, write_atomically
from licraft.util.portable.data_files import remove_data_file

log = logging.getLogger(__name__)

FILE_NAME = "ceilings.json"
PERIOD_S = 5.0
"""How often the ceilings are lowered to fit the peak usage since the last time."""
MAX_BLOCKED_S = 0.05
"""How long responses may wait for new ceilings in each period."""
_WRITE_TASK = "write ceilings"

_Ceilings = dict[str, int]
"""Ceilings by feature, less the seats received. The default is 0."""


class _CeilingsFile(msgspec.Struct):
    incarnation: int
    ceilings: _Ceilings


def choose_ceiling(used: int, allocation: int) -> int:
    """Add a quarter of the unused seats, and some room for borrowed seats at a busy server."""
    return used + max((allocation - used + 2) // 4, used // 32)


class UsageCeilings:
    """Keeps this server's ceilings on disk, and reads those of an earlier process."""

    def __init__(self, context: ServerContext, grants: GrantManager) -> None:
        self._context = context
        self._grants = grants
        self._path = context.config.data_dir / FILE_NAME
        self._incarnation = 0
        # What the disk has, and what it will have after the latest write. None is no file.
        self._stored: _Ceilings | None = None
        self._latest: _Ceilings | None = None
        self._serial = 0
        self._write_lock = Lock()
        self._period = IntervalTimer(PERIOD_S)
        self._period_inputs: object = None
        self._blocked_s = 0.0
        self._approached: set[str] = set()
        self._has_logged_error = False

    def load(self, incarnation: int) -> dict[str, int] | None:
        """Return the most seats that the clients of `incarnation` may use, or None if unknown."""
        try:
            saved = msgspec.json.decode(self._path.read_bytes(), type=_CeilingsFile)
        except OSError, ValueError:
            return None
        if saved.incarnation != incarnation:
            return None
        return {
            feature: saved.ceilings.get(feature, 0) + self._received.get(feature, 0)
            for feature in self._context.state.table.features
        }

    def start_incarnation(self, incarnation: int) -> None:
        """Start without ceilings, because those of an earlier incarnation are never trusted."""
        self._incarnation = incarnation
        self._serial += 1
        self._stored = self._latest = self._period_inputs = None
        self._period.due_s = float("-inf")

    def cover_new_peaks(self) -> None:
        """Ensure that no ceiling on disk is below the seats in use, or raise `DataError`."""
        risen = self._grants.new_peaks
        used = {each: self._count_used(each) - self._received.get(each, 0) for each in risen}
        if _exceeds(used, self._stored) or _exceeds(used, self._latest):
            began_s = self._context.now()
            ceilings = None
            if self._latest is not None and self._blocked_s < MAX_BLOCKED_S:
                ceilings = self._latest | self._choose(risen)
            self._serial += 1
            self._stored = self._latest = self._write(self._serial, self._incarnation, ceilings)
            self._blocked_s += self._context.now() - began_s
        elif self._latest is not None:
            for feature, wanted in self._choose(risen).items():
                # At least half of the headroom is gone.
                if 2 * self._latest.get(feature, 0) < wanted + used[feature] + 1:
                    self._approached.add(feature)
        risen.clear()

    def tick(self, *, slow_disk: bool) -> None:
        """Raise or lower the ceilings in the background."""
        context = self._context
        if context.tasks.is_running(_WRITE_TASK):
            return
        ceilings = self._latest
        if slow_disk:
            ceilings = None  # No response should wait for such a disk.
        elif self._period.start_if_due(context.now()):
            ceilings = self._start_period()
        elif ceilings is not None and self._approached:
            ceilings = ceilings | self._choose(self._approached)
        self._approached.clear()
        if ceilings is not self._latest and ceilings != self._latest:
            self._latest = ceilings
            self._serial += 1
            context.tasks.start(self._write_in_thread(self._serial, ceilings), _WRITE_TASK)

    def _start_period(self) -> _Ceilings | None:
        """Return ceilings for the peaks of the period that ends, and start new peaks."""
        grants = self._grants
        state = self._context.state
        ceilings = self._latest
        # An idle server must not go through thousands of features.
        inputs = grants.peaks, len(grants.unconfirmed), state.license.sequence, grants.moved_index
        if ceilings is None or inputs != self._period_inputs:
            ceilings = self._choose(state.table.features)
        self._period_inputs = inputs
        self._blocked_s = 0.0
        grants.peaks = dict(grants.ledger.in_use)
        return ceilings

    @property
    def _received(self) -> Mapping[str, int]:
        member = self._context.state.servers.get(self._context.name)
        return member.received if member else {}

    def _count_used(self, feature: str) -> int:
        grants = self._grants
        known = max(grants.peaks.get(feature, 0), grants.ledger.in_use.get(feature, 0))
        return known + grants.unconfirmed.get(feature, 0)

    def _choose(self, features: Iterable[str]) -> _Ceilings:
        received = self._received
        return {
            feature: choose_ceiling(self._count_used(feature), self._grants.allocation(feature))
            - received.get(feature, 0)
            for feature in features
        }

    async def _write_in_thread(self, serial: int, ceilings: _Ceilings | None) -> None:
        try:
            stored = await asyncio.to_thread(self._write, serial, self._incarnation, ceilings)
        except DataError:
            # The disk has the old ceilings or the new ones, so the lower of each applies.
            known = [each for each in (self._stored, ceilings) if each is not None]
            stored = {name: min(c.get(name, 0) for c in known) for each in known for name in each}
        if serial == self._serial:
            self._stored = self._latest = stored

    def _write(self, serial: int, incarnation: int, ceilings: _Ceilings | None) -> _Ceilings | None:
        """Store and return the ceilings, or else delete the file and return None."""
        with self._write_lock:
            if serial != self._serial:
                return None  # A newer write has overtaken this one.
            if ceilings is not None:
                content = msgspec.json.encode(_CeilingsFile(incarnation, ceilings))
                try:
                    write_atomically(self._path, content)
                except OSError as error:
                    if not self._has_logged_error:
                        log.error("%s: cannot be written: %s", self._path, error.strerror)
                    self._has_logged_error = True
                else:
                    return ceilings
            self._delete()
            return None

    def _delete(self) -> None:
        try:
            with suppress(FileNotFoundError):
                remove_data_file(self._path)
                fsync_directory(self._path.parent)
        except OSError as error:
            raise DataError(
                f"{self._path}: can be neither written nor removed ({error.strerror}); fix the "
                "file system and start the server again"
            ) from error


def _exceeds(used: Mapping[str, int], ceilings: _Ceilings | None) -> bool:
    return ceilings is not None and any(
        count > ceilings.get(feature, 0) for feature, count in used.items()
    )
