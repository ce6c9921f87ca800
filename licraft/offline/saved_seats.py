"""On-disk storage of this machine's offline seats: one file per checkout, private to the user.

The file extension gives the state of the checkout:

* `.asked`: the request is waiting for a response.
* `.seat`: the seats can be used.
* `.returning`: this machine has returned the seats, but the pool may not know that yet.
* `.returned`: the seats were returned. The file remains until their original expiry, so that a
  restored copy of the `.seat` file is detected.
* `.held`: an empty marker file, whose inode and ctime are recorded in the `.seat` file. These
  change if the directory is restored from a backup. The seats are then verified with the pool,
  if it is reachable, before they are used.

Each process that uses a seat holds a lock on one of its `.lock` files. The operating system
releases the lock no matter how the process exits. These files are created with the `.seat` file, so
that a process in a read-only sandbox can lock them too.

Processes and threads, in Python and in C, follow two rules:

* A change that depends on a file's content reads and writes it under `files.lock`, which is never
  held during a request.
* A request that checks out or returns seats is sent while holding all of the checkout's own locks,
  and only if its `.asked` or `.returning` file is still there once they are held.
"""

from __future__ import annotations

import glob
import os
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from threading import get_ident
from typing import IO

import msgspec
from msgspec import Struct

from licraft.errors import InvalidRequest, TextError
from licraft.offline.fingerprint import (
    MAX_TRAITS,
    is_same_machine,
    machine_fingerprint,
    spare_traits,
)
from licraft.offline.license_files import MAX_FILE_BYTES, read_regular_file
from licraft.offline.proof_dates import advance_to_day
from licraft.offline.storage_directory import (
    ASKED_SUFFIX,
    HELD_SUFFIX,
    RETURNING_SUFFIX,
    SEAT_SUFFIX,
    offline_directory,
)
from licraft.offline.ticket import Ticket, parse_ticket, read_period
from licraft.offline.trusted_time import TrustedTime
from licraft.schema.checkouts import FeatureCount
from licraft.schema.offline import MAX_OFFLINE_SEATS
from licraft.util.atomic_files import PRIVATE, atomic_write, fsync_directory
from licraft.util.clock import Clock, SystemClock, format_timestamp
from licraft.util.portable.locks import try_lock

RETURNED = ".returned"
GIVEN_BACK = "it was given back"
_CLOCK_SETBACK_WARNING_S = 60.0
_EXPIRED_RETENTION_S = 7 * 86_400.0
_MAX_LOCK_SLOTS = 2 * MAX_OFFLINE_SEATS
_MAX_TIME_S = 1e12
_LOCK_TIMEOUT_S = 5.0
_LOCK_POLL_S = 0.002
_SEAT_MODE = 0o666 if sys.platform == "win32" else PRIVATE
"""On Windows, a seat's file has the permissions of its directory, as in the C client."""
_MAKE_WRITABLE = "make this directory writable"
_USE_ANOTHER = "set LICRAFT_OFFLINE to use another directory"


class ActivationState(Struct, omit_defaults=True, frozen=True):
    """What the programs on a machine share about an activation. Clients of 1.0 drop it.

    `budget_s` and `waited_since_s` are in the seat's trusted time.
    """

    entered_s: float = 0.0
    """When the key was entered. Checkouts prefer the latest."""
    problem: str = ""
    """Why the last renewal failed."""
    refusal: str = ""
    """The error code, if `problem` is the service's refusal. The ticket has then expired."""
    budget_s: float = 0.0
    """When the rate limit for the requests of failing checkouts has fully recovered."""
    waited_s: float = 0.0
    """How long closing programs have waited for renewals since `waited_since_s`."""
    waited_since_s: float = 0.0


class SavedSeat(Struct, omit_defaults=True):
    """The content of the file in which this machine stores one offline checkout.

    The ticket, issued by the pool, says how long the seats are valid. That duration is counted from
    `asked_s`, the local time at which this machine sent the request. The pool starts counting
    later, so the seats expire here before the pool reclaims them, even if the two clocks differ.

    `moment` is the latest time that this machine has observed.
    """

    ticket: Ticket
    asked_s: float
    moment: TrustedTime
    signed: str = ""
    """The full signed ticket, for applications that require a license proof."""
    by_text: bool = False
    held: str = ""
    """The inode and ctime of the `.held` marker file when the pool last confirmed the checkout."""
    paid: FeatureCount | None = None
    """The units that the pool holds, if the seats are of a product."""
    activation: ActivationState = ActivationState()

    @property
    def length_s(self) -> float:
        """The total duration of the checkout in seconds."""
        return float(self.ticket.until - self.ticket.taken)

    @property
    def requested_s(self) -> float:
        """The duration that was requested, which a renewal requests again."""
        return read_period(self.signed).requested_s or self.length_s

    @property
    def until_s(self) -> float:
        """The expiry time by this machine's wall clock, as a Unix timestamp."""
        return self.asked_s + self.length_s - self.moment.ahead_s

    @property
    def left_s(self) -> float:
        """The seconds that remain until the checkout expires."""
        return self.asked_s + self.length_s - self.moment.seen_s

    @property
    def places(self) -> int:
        """The number of processes that may use the checkout at once, with one seat each.

        This exceeds the seat count if the license lets processes of the same user and host share a
        seat.
        """
        options = self.ticket.options
        alike = {kind.strip() for kind in options.get("share", "").lower().split(",")}
        if not alike <= {"user", "host"}:
            return self.ticket.count
        maximum = options.get("share_limit", "")
        programs = int(maximum) if maximum.isdecimal() else _MAX_LOCK_SLOTS
        return min(self.ticket.count * programs, _MAX_LOCK_SLOTS)

    @property
    def until(self) -> str:
        """The expiry time by this machine's wall clock, such as `2026-12-30T12:00:00Z`."""
        return format_timestamp(self.until_s)


class SeatFileStatus(Struct):
    """The status of one offline seat file. If the seats are unusable, `fault` gives the reason.

    This machine may renew or return the seats only if `ours` is true; otherwise another machine may
    be using them. `old` means that the file may have been restored from a backup, so only the pool
    knows whether the checkout still exists.
    """

    id: str
    saved: SavedSeat | None
    fault: str = ""
    ours: bool = True
    hint: str = ""
    old: bool = False


class SeatLocks:
    """File locks on the offline seats that this process uses, held until `free` or process exit."""

    def __init__(self, files: list[IO[bytes]]) -> None:
        self._files = files

    def free(self) -> None:
        """Release the locks, so that other processes can use the seats."""
        while self._files:
            with self._files.pop() as file:
                _unlock_file(file)


class SavedSeats:
    """The store of offline seat files in this user's offline directory."""

    def __init__(self, clock: Clock | None = None) -> None:
        self.clock: Clock = clock or SystemClock()
        self.folder = Path(offline_directory())
        self._machine: list[str] = []

    @property
    def machine(self) -> list[str]:
        """This machine's fingerprint."""
        self._machine = self._machine or machine_fingerprint()
        return self._machine

    def fingerprint_for(self, ticket: Ticket) -> list[str]:
        """Return this machine's fingerprint, with any spare devices that a ticket names."""
        missing = {*ticket.machine} - {*self.machine}
        return [*self.machine, *sorted(missing and missing & spare_traits())][:MAX_TRAITS]

    @contextmanager
    def lock(self) -> Iterator[bool]:
        """Keep others from changing the seat files, and yield whether that worked. Not reentrant.

        The block runs in any case, because neither a full disk nor a stopped process may prevent a
        renewal or a return.
        """
        file = None
        deadline = time.monotonic() + _LOCK_TIMEOUT_S
        with suppress(OSError):
            path = self.folder / "files.lock"
            while not (file := _try_lock(_open_lock(path, "wb"))) and time.monotonic() < deadline:
                time.sleep(_LOCK_POLL_S)  # File locks have no timeout of their own.
        try:
            yield file is not None
        finally:
            SeatLocks([file] if file else []).free()

    def has_file(self, id: str, *states: str) -> bool:
        """Return whether a checkout has a file with any of these extensions."""
        return any(os.path.exists(self.folder / f"{id}{state}") for state in states)

    def is_unanswered(self, id: str) -> bool:
        """Return whether a request is saved, and no response to it ever was."""
        is_answered = self.has_file(id, SEAT_SUFFIX, RETURNING_SUFFIX, RETURNED)
        return self.has_file(id, ASKED_SUFFIX) and not is_answered

    def all(self) -> list[SeatFileStatus]:
        """List all offline seats, including unusable ones, starting with the newest activation.

        Seats that expired long ago are deleted. An activation stays, because it can be renewed.
        """
        found = []
        for seat in map(self.look, self._list_checkout_ids(SEAT_SUFFIX)):
            saved = seat.saved
            if not saved or saved.ticket.is_activation or saved.left_s >= -_EXPIRED_RETENTION_S:
                found.append(seat)
            elif seat.ours:
                self.forget_if_expired(seat.id)
        return sorted(found, key=lambda seat: -seat.saved.activation.entered_s if seat.saved else 0)

    def look(self, id: str) -> SeatFileStatus:
        """Read and validate the offline checkout with this ID, and return its current status."""
        try:
            saved = self.read(id)
        except TextError as damage:
            return SeatFileStatus(id, None, str(damage), ours=False)
        saved.moment = saved.moment.advance(self.clock)
        ticket = saved.ticket
        if ticket.id != id:
            return SeatFileStatus(
                id, saved, f"its file is a copy of {ticket.id}{SEAT_SUFFIX}", ours=False
            )
        if self.has_file(id, RETURNING_SUFFIX, RETURNED):
            return SeatFileStatus(id, saved, GIVEN_BACK, ours=False)
        if not is_same_machine(ticket.machine, self.fingerprint_for(ticket)):
            where = f", {ticket.host}" if ticket.host else ""
            return SeatFileStatus(
                id, saved, f"it was checked out on another machine{where}", ours=False
            )
        if saved.activation.refusal:
            return SeatFileStatus(id, saved, saved.activation.problem)
        if saved.moment.unsure:
            now = format_timestamp(self.clock.wall())
            fault = (
                f"the clock shows {now}, which is earlier than a time it showed before: "
                "correct the clock, or renew the seat"
            )
            return SeatFileStatus(id, saved, fault)
        if saved.left_s <= 0:
            return SeatFileStatus(id, saved, f"it expired on {saved.until}")
        behind = saved.moment.ahead_s > _CLOCK_SETBACK_WARNING_S
        hint = "the clock was set back, but that does not extend the seat" if behind else ""
        # No checkout waits for an activation service, which is asked in the background instead.
        is_old = not (ticket.is_activation or self.is_held(saved))
        return SeatFileStatus(id, saved, hint=hint, old=is_old)

    def read(self, id: str, state: str = SEAT_SUFFIX) -> SavedSeat:
        """Read a seat file. Raises TextError if it is corrupt or missing."""
        path = self.folder / f"{id}{state}"
        try:
            content, _, check = read_regular_file(str(path), MAX_FILE_BYTES).partition(b"\n")
            if sha256(content).hexdigest().encode() == check.strip():
                saved = msgspec.json.decode(content, type=SavedSeat)
                moment = saved.moment
                times = (
                    saved.asked_s,
                    saved.length_s,
                    moment.seen_s,
                    moment.steady_s,
                    moment.ahead_s,
                )
                if all(abs(each) < _MAX_TIME_S for each in times):
                    return saved
        except OSError as error:
            raise TextError(f"{path} cannot be read: {error.strerror}") from None
        except (ValueError, OverflowError, RecursionError, msgspec.DecodeError):
            pass
        raise TextError(f"{path} is damaged")

    def create_directory(self) -> None:
        """Create the directory of the seat files. Raises InvalidRequest."""
        try:
            if str(self.folder).startswith("~"):
                raise FileNotFoundError(0, "this user has no home directory")
            self.folder.mkdir(0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise self._make_directory_error("save", error, _USE_ANOTHER) from None

    def save(self, saved: SavedSeat, state: str = SEAT_SUFFIX) -> None:
        """Write a seat file atomically. Raises InvalidRequest if it cannot be written."""
        self.create_directory()
        content = msgspec.json.encode(saved)
        path = self.folder / f"{saved.ticket.id}{state}"
        try:
            with atomic_write(path, _SEAT_MODE, suffix=f".{os.getpid()}.{get_ident()}.new") as file:
                file.write(content + b"\n" + sha256(content).hexdigest().encode() + b"\n")
        except OSError as error:
            advice = f"{_MAKE_WRITABLE}, or {_USE_ANOTHER} for new seats"
            raise self._make_directory_error("save", error, advice) from None

    @contextmanager
    def edit(self, id: str) -> Iterator[SavedSeat]:
        """Yield a seat file's content, and save any changes. Raises TextError or InvalidRequest."""
        with self.lock():
            saved = self.read(id)
            before = msgspec.structs.replace(saved)
            yield saved
            if saved != before:
                self.save(saved)

    def _make_directory_error(self, action: str, error: OSError, advice: str) -> InvalidRequest:
        reason = f"{error.strerror}; {advice}"
        return InvalidRequest(f"cannot {action} offline seats in {self.folder}: {reason}")

    def asked(self) -> list[SavedSeat]:
        """List the saved offline checkout requests that the pool has not responded to yet."""
        found = []
        for id in self._list_checkout_ids(ASKED_SUFFIX):
            with suppress(TextError):
                found.append(self.read(id, ASKED_SUFFIX))
        return found

    def returned(self) -> list[SavedSeat]:
        """List the offline checkouts that were returned early and have not reached their expiry.

        A record of each returned checkout is kept, to detect a seat file that is restored from a
        backup. This method also deletes the records of checkouts that have expired.
        """
        return [*self.returning(), *self._list_unexpired_checkouts(RETURNED)]

    def returning(self) -> list[SavedSeat]:
        """List the locally returned seats whose return the pool has not confirmed yet."""
        return self._list_unexpired_checkouts(RETURNING_SUFFIX)

    def _list_unexpired_checkouts(self, state: str) -> list[SavedSeat]:
        found = []
        for id in self._list_checkout_ids(state):
            if saved := self._read_unexpired(id, state):
                found.append(saved)
            else:
                self.forget_if_expired(id, state)
        return found

    def _read_unexpired(self, id: str, state: str) -> SavedSeat | None:
        with suppress(TextError):
            saved = self.read(id, state)
            if saved.asked_s + saved.length_s > saved.moment.advance(self.clock).seen_s:
                return saved
        return None

    def forget_if_expired(self, id: str, state: str = SEAT_SUFFIX) -> bool:
        """Delete a checkout whose file is expired or damaged. Return False if it is neither."""
        with self.lock():
            if self._read_unexpired(id, state):
                return False
            if self.has_file(id, state):
                self.forget(id)
        return True

    def forget(self, id: str) -> None:
        """Delete all files of the offline checkout with this ID."""
        for path in self.folder.glob(f"{glob.escape(id)}.*"):
            with suppress(OSError):
                path.unlink()

    def keep(self, saved: SavedSeat) -> SavedSeat:
        """Save an offline checkout that the pool has just granted or confirmed."""
        self.save_grant(saved, None)
        return saved

    def save_grant(self, saved: SavedSeat, previous: Ticket | None) -> bool:
        """Save the pool's response to a request, or to the renewal of the ticket `previous`.

        A longer renewal that was saved in the meantime stays. Return False if the seats were
        returned in the meantime.
        """
        id = saved.ticket.id
        saved.moment = saved.moment.advance(self.clock)
        self.create_directory()
        with self.lock():
            if self.has_file(id, RETURNED):
                return False
            state = RETURNING_SUFFIX if self.has_file(id, RETURNING_SUFFIX) else SEAT_SUFFIX
            stored = self._read_unexpired(id, state)
            if (
                stored
                and previous
                and stored.ticket.until > max(previous.until, saved.ticket.until)
            ):
                return True
            if state == SEAT_SUFFIX:
                self._confirm(saved)
            self.save(saved, state)
            self.remove(id, ASKED_SUFFIX)
        return True

    def advance_ticket(self, id: str) -> bool:
        """Make a seat's ticket show today's license code, and return whether that changed it."""
        today = datetime.fromtimestamp(self.clock.wall(), UTC).date()
        with self.lock():
            saved = self.read(id)
            signed = saved.signed and advance_to_day(saved.signed, today)
            if signed == saved.signed:
                return False
            saved.signed = signed
            saved.ticket = parse_ticket(signed)[0]
            self.save(saved)
        return True

    def _confirm(self, saved_seat: SavedSeat) -> None:
        # The marker may exist already. If it cannot be created, the pool is asked again later.
        with suppress(OSError):
            (self.folder / f"{saved_seat.ticket.id}{HELD_SUFFIX}").touch(0o600, exist_ok=False)
        saved_seat.held = self._marker_file_identity(saved_seat.ticket.id)
        for path in self._list_slot_paths(saved_seat):
            with suppress(OSError):
                path.touch(0o600, exist_ok=False)

    def _list_slot_paths(self, seat: SavedSeat) -> Iterator[Path]:
        return (self.folder / f"{seat.ticket.id}.{n}.lock" for n in range(1, seat.places + 1))

    def is_held(self, saved: SavedSeat) -> bool:
        """Return whether a seat file is the original, and not a copy or a restored backup.

        Each seat file has an empty `.held` marker file, and records the marker's inode and ctime
        whenever the pool confirms the seats. Copying the files changes both values, so they no
        longer match the record. This method does not check whether the seats have expired.
        """
        return saved.held != "" and saved.held == self._marker_file_identity(saved.ticket.id)

    def _marker_file_identity(self, id: str) -> str:
        """Return the inode and ctime of the `.held` marker file, which change if it is copied."""
        try:
            file = (self.folder / f"{id}{HELD_SUFFIX}").stat()
        except OSError:
            return ""
        return f"{file.st_ino}.{file.st_ctime_ns}"

    def remove(self, id: str, state: str) -> None:
        """Delete the checkout's file with the extension `state`, if it exists."""
        with suppress(OSError):
            (self.folder / f"{id}{state}").unlink()

    def places(self, seat: SavedSeat, count: int) -> SeatLocks | None:
        """Lock `count` seats of an offline checkout for use by this process.

        Return the locks, or None if other processes on this machine are using too many of the
        seats. Raises InvalidRequest if locking fails, for example because the disk is full or the
        file system does not support locks.
        """
        files: list[IO[bytes]] = []
        seat_locks = SeatLocks(files)
        try:
            for path in self._list_slot_paths(seat):
                if len(files) == count:
                    return seat_locks
                file = _try_lock(_open_slot(path))
                if file is not None:
                    files.append(file)
        except OSError as error:
            seat_locks.free()
            advice = f"{_MAKE_WRITABLE}, on a file system that supports locks"
            raise self._make_directory_error("lock", error, advice) from None
        if len(files) == count:
            return seat_locks
        seat_locks.free()
        return None

    def give_up(self, seat: SavedSeat, state: str = RETURNED) -> None:
        """Mark offline seats as returned, so that this machine can no longer use them.

        This only renames the seat file, so it works even on a full disk.
        """
        id = seat.ticket.id
        with self.lock():
            is_returning = self.has_file(id, RETURNING_SUFFIX) and not self.has_file(
                id, SEAT_SUFFIX
            )
            try:
                self._rename(id, RETURNING_SUFFIX if is_returning else SEAT_SUFFIX, state)
                fsync_directory(self.folder)  # Or a power failure could bring the seats back.
            except OSError as error:
                raise self._make_directory_error("return", error, _MAKE_WRITABLE) from None
            self.remove(id, HELD_SUFFIX)

    def undo_return(self, id: str, *, was_held: bool) -> None:
        """Make seats usable again after a return that the pool did not execute.

        If that fails, a later operation completes the return, or verifies the seats with the pool.
        """
        with self.lock(), suppress(OSError, TextError, InvalidRequest):
            self._rename(id, RETURNING_SUFFIX, SEAT_SUFFIX)
            if was_held:
                saved = self.read(id)
                self._confirm(saved)
                self.save(saved)

    def has_heard(self, id: str) -> None:
        """Record that the pool has acknowledged the return of the seats with this ID."""
        with self.lock(), suppress(OSError):
            self._rename(id, RETURNING_SUFFIX, RETURNED)

    def _rename(self, id: str, old_state: str, new_state: str) -> None:
        (self.folder / f"{id}{old_state}").replace(self.folder / f"{id}{new_state}")

    def _list_checkout_ids(self, state: str) -> Iterable[str]:
        """List the IDs of the checkouts that have a file with the extension `state`."""
        try:
            names = os.listdir(self.folder)
        except OSError:
            return []
        return sorted(name[: -len(state)] for name in names if name.endswith(state))


def _open_slot(path: Path) -> IO[bytes]:
    """Open a seat's lock file, for writing if possible, because NFS locks no other file."""
    try:
        return _open_lock(path, "wb")
    except OSError:
        if not os.path.exists(path):
            raise
        return _open_lock(path, "rb")


def _open_lock(path: Path, mode: str) -> IO[bytes]:
    """Open a lock file, without blocking if a FIFO is in its place."""
    extra = getattr(os, "O_NONBLOCK", 0)
    return open(path, mode, opener=lambda name, flags: os.open(name, flags | extra, 0o666))


def _try_lock(file: IO[bytes]) -> IO[bytes] | None:
    """Lock a file, or close it and return None if another process holds the lock.

    Raises OSError on failure.
    """
    is_locked = False
    try:
        is_locked = try_lock(file.fileno())
    finally:
        if not is_locked:
            file.close()
    return file if is_locked else None


def _unlock_file(file: IO[bytes]) -> None:
    """Release a lock explicitly, because a child process may have inherited the file descriptor."""
    if sys.platform != "win32":
        import fcntl

        fcntl.flock(file, fcntl.LOCK_UN)
