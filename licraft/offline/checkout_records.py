"""Files with the tokens of running checkouts, so that a crashed process's seats can be recovered.

Every process that relies on the seats keeps the file locked. A file that can be locked exclusively
therefore belongs to processes that are gone. Whoever finds it may use its tokens as their owner
would have, so servers need not take anyone's word for a crash. That holds only within one boot: a
file from another boot may be on a clone of a machine whose processes still run.

A seat stays in its record until a server confirms the checkin. If none does, it moves to an
unlocked record of its own, which has the field `exchange_until`. No process relies on such a
*returned* seat, so that record is valid in any boot.

Whoever checks in a record's seats deletes it if the pool confirms that. If the pool does not know
them, their server may be down. The record then gets the field `checked_in`, a Unix time, which
keeps the other jobs that start on this machine from repeating the checkin at once.

The C client uses the same files. `licraft exec` loads this module, so it imports little. No
failure here affects a checkout: without a record, the seats expire after their TTL.
"""

from __future__ import annotations

import json
import os
import socket
import sys
import time
from contextlib import suppress

from licraft.offline.storage_directory import state_directory
from licraft.util.portable.locks import try_lock
from licraft.util.portable.uptime import boottime, read_boot_id

TYPE_CHECKING = False  # Avoids importing `typing`, which is slow to load.
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

LONG_TTL_S = 60.0
"""Only seats with a longer TTL are recorded. Others expire soon, and cost no disk access."""
MAX_RECORDED = 100
"""The most checkouts in one record, which is rewritten at each change."""
_MAX_BYTES = 1024 * 1024
_MAX_TOKEN_CHARS = 2048
_REPEAT_AFTER_S = 15.0
"""How long a checkin that the pool has not confirmed is not repeated."""
_DAMAGE = (OSError, ValueError, LookupError, TypeError, OverflowError, RecursionError)
_SAME_BOOT_S = 10.0
"""On systems without a boot ID, how much two estimates of one boot's time may differ."""
_FIRST_INHERITED_FD = 100
"""Above the descriptors that shell scripts and make(1) use."""


class RecordedSeat:
    """A checkout in a record. `url` is that of the server that holds it."""

    def __init__(self, feature: str, count: int, url: str, token: str) -> None:
        self.feature = str(feature)
        self.count = int(count)
        self.url = str(url)
        self.token = str(token)


class CheckoutRecord:
    """The record of one client in this process. Its file exists only while it lists seats."""

    def __init__(self, servers: Sequence[str]) -> None:
        self._servers = list(servers)
        self._origin: dict[str, object] = {}
        self._fd = -1
        self._pid = 0
        self._content = b""
        self.path = ""

    def save(self, seats: Sequence[RecordedSeat]) -> None:
        """Replace the recorded seats. There is no fsync, which would make checkouts slow."""
        if self._pid != os.getpid():
            self.path = ""  # After a fork, the file is the parent's.
        with suppress(OSError):
            if seats:
                self._write(seats)
            elif path := self.path:
                self.path = ""
                _remove_and_close(path, self._fd)

    def leave_returned(self, seats: Sequence[RecordedSeat], exchange_s: float) -> None:
        """Leave an unlocked record of seats whose checkin is unconfirmed.

        For `exchange_s` seconds a checkout may take their place. Later they are only checked in.
        """
        left = CheckoutRecord(self._servers)
        with suppress(OSError):
            left._create()
            try:
                left._origin["exchange_until"] = int(time.time() + exchange_s) if exchange_s else 0
                left._write(seats)
            finally:
                os.close(left._fd)

    def _write(self, seats: Sequence[RecordedSeat]) -> None:
        if not self.path:
            self._create()
        fields = {**self._origin, "servers": self._servers, "seats": [*map(vars, seats)]}
        # With padding, one write replaces the content, so a crash cannot leave half of it.
        content = json.dumps(fields).encode().ljust(len(self._content))
        if content != self._content:
            _overwrite(self._fd, content)
            self._content = content

    def _create(self) -> None:
        directory = _find_directory()
        if not os.path.isabs(directory):
            raise FileNotFoundError("this user has no home directory")
        if not os.path.isdir(directory):
            os.makedirs(directory, 0o700, exist_ok=True)
        path = os.path.join(directory, f"{os.urandom(16).hex()}.json")
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
        try:
            _lock(fd, shared=True)
        except OSError:
            _remove_and_close(path, fd)
            raise
        self._origin = {
            "machine": _read_installation_id(),
            "boot": read_boot_id(),
            "booted": _estimate_boot_time(),
        }
        self._fd = fd
        self._pid = os.getpid()
        self._content = b""
        self.path = path


class AbandonedRecord:
    """The record of a process that has ended without checking in, or of an unconfirmed checkin."""

    def __init__(
        self,
        path: str,
        servers: Sequence[str],
        seats: Sequence[RecordedSeat],
        is_this_boot: bool,
        exchange_until: float | None = None,
    ) -> None:
        self.is_returned = exchange_until is not None
        self.is_unused = is_this_boot or self.is_returned
        """Whether it is certain that no process relies on the seats, not even on a clone."""
        self.may_exchange = exchange_until is None or time.time() < exchange_until
        self.path = path
        self.servers = frozenset(servers)
        self.seats = seats
        self._fd: int | None = None

    def __enter__(self) -> bool:
        """Lock the record, and return False if another process is recovering its seats."""
        self._fd = _open_unless_locked(self.path)
        return self._fd is not None

    def __exit__(self, *_: object) -> None:
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None

    def was_just_checked_in(self) -> bool:
        """Return whether the locked record has a recent `mark_checked_in`."""
        with suppress(*_DAMAGE):
            if self._fd is not None:
                return bool(0 <= time.time() - _read(self._fd)["checked_in"] < _REPEAT_AFTER_S)
        return False

    def mark_checked_in(self) -> None:
        """Note in the locked record that the pool has responded to the checkin of its seats."""
        with suppress(*_DAMAGE):
            if self._fd is not None:
                fields = _read(self._fd) | {"checked_in": int(time.time())}
                _overwrite(self._fd, json.dumps(fields).encode().ljust(os.fstat(self._fd).st_size))

    def remove(self) -> None:
        """Delete the locked record, once its checkouts have ended."""
        if self._fd is not None:
            _remove_and_close(self.path, self._fd)
            self._fd = None


def find_abandoned_records(servers: Sequence[str]) -> list[AbandonedRecord]:
    """List the records of clients that used one of `servers`, and no longer use the seats."""
    return [
        record
        for record in list_unlocked_records()
        if record.is_unused and not record.servers.isdisjoint(servers)
    ]


def list_unlocked_records() -> list[AbandonedRecord]:
    """List this machine's records that no process has locked, including those of other boots."""
    directory = _find_directory()
    try:
        names = sorted(os.listdir(directory))
    except OSError:
        return []
    return [*filter(None, (_read_if_abandoned(os.path.join(directory, name)) for name in names))]


def share_record_lock(path: str) -> None:
    """Keep a record locked until this process and all that it starts have exited. POSIX only."""
    if sys.platform == "win32":  # Never reached. The type check for Windows needs it.
        raise NotImplementedError("Windows has no inherited locks")
    import fcntl

    with open(path, "rb") as file:
        _lock(file.fileno(), shared=True)
        fcntl.fcntl(file, fcntl.F_DUPFD, _FIRST_INHERITED_FD)


def _read_if_abandoned(path: str) -> AbandonedRecord | None:
    try:
        # The owner of an empty file may be about to lock it.
        if not os.path.getsize(path) or (fd := _open_unless_locked(path)) is None:
            return None
        try:
            fields = _read(fd)
        finally:
            os.close(fd)
        if fields["machine"] != _read_installation_id() or len(fields["seats"]) > MAX_RECORDED:
            return None
        seats = [
            RecordedSeat(s["feature"], s["count"], s["url"], s["token"]) for s in fields["seats"]
        ]
        if not all(map(_is_intact, seats)):
            return None
        boot = read_boot_id()
        is_this_boot = fields["boot"] == boot and (
            bool(boot) or abs(fields["booted"] - _estimate_boot_time()) < _SAME_BOOT_S
        )
        until = fields.get("exchange_until")
        return AbandonedRecord(path, fields["servers"], seats, is_this_boot, until)
    except _DAMAGE:
        return None


def _is_intact(seat: RecordedSeat) -> bool:
    """Return whether a seat can be shown to the user, and a server would accept its checkin."""
    is_token = seat.token.isascii() and 0 < len(seat.token) <= _MAX_TOKEN_CHARS
    return is_token and (seat.feature + seat.token).isprintable()


def _read(fd: int) -> Any:
    """Parse the start of an open record, which is all of it unless the record is damaged."""
    os.lseek(fd, 0, os.SEEK_SET)
    return json.loads(os.read(fd, min(os.fstat(fd).st_size, _MAX_BYTES)))


def _overwrite(fd: int, content: bytes) -> None:
    os.lseek(fd, 0, os.SEEK_SET)
    os.write(fd, content)


def _estimate_boot_time() -> int:
    return int(time.time() - boottime())


def _find_directory() -> str:
    # A home directory may be shared by machines that do not see each other's locks.
    return os.path.join(state_directory(), "checkouts", socket.gethostname().lower())


def _read_installation_id() -> str:
    """Return what distinguishes Linux machines that have the same host name."""
    try:
        with open("/etc/machine-id", "rb") as file:
            return file.read(32).decode(errors="replace")
    except OSError:
        return ""


def _open_unless_locked(path: str) -> int | None:
    try:
        fd = os.open(path, os.O_RDWR)
    except OSError:
        return None
    try:
        _lock(fd, shared=False)
    except OSError:
        os.close(fd)
        return None
    return fd


def _lock(fd: int, *, shared: bool) -> None:
    if not try_lock(fd, shared=shared):
        raise BlockingIOError("another process has locked the record")


def _remove_and_close(path: str, fd: int) -> None:
    # Windows cannot delete an open file, and an unlocked one must not list seats.
    with suppress(OSError):
        os.unlink(path) if sys.platform != "win32" else os.ftruncate(fd, 0)
    with suppress(OSError):
        os.close(fd)
        if sys.platform == "win32":
            os.unlink(path)
