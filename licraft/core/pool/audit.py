"""The audit log: a hash chain with one record for each administrative change.

Each record contains the SHA-256 of the previous record, and the chain is part of the replicated
state. A line that is altered, removed or moved in one server's audit file therefore contradicts
both the next line and the other servers' files. `core.rules.audit` creates the records.
"""

import hashlib
import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, fields
from typing import Any

MAX_RECENT_RECORDS = 256
"""How many records the replicated state retains, so that servers can catch up after downtime."""

INITIAL_HASH = "0" * 64
"""The `previous` hash of the first record in the chain."""

_INTEGER_FIELDS = ("number", "index")
_EXPIRY = re.compile(r"expire audit records through=([0-9]{1,18}) ")


@dataclass(frozen=True, slots=True)
class AuditRecord:
    """One audited change. `before` and `after` describe the parts of the state that changed."""

    number: int
    """The record's position in the pool's audit log, starting at 1."""
    index: int
    """The log index at which the change was applied."""
    time: str
    """`PoolState.median_wall_clock_s`, in UTC."""
    who: str
    where: str
    what: str
    before: str
    after: str
    outcome: str
    previous: str
    """The SHA-256 of the previous record."""

    @property
    def sha256(self) -> str:
        """The SHA-256 of all fields, in hexadecimal."""
        return hashlib.sha256(
            _compact_json([getattr(self, name) for name in _FIELDS]).encode()
        ).hexdigest()

    @property
    def expired_through(self) -> int:
        """The last record that this one declares as expired, or 0 for any other kind of record."""
        return int(found[1]) if (found := _EXPIRY.match(self.what)) else 0

    def to_line(self) -> str:
        """Return the record as a JSON line for the audit file, without the newline."""
        return _compact_json(
            {name: getattr(self, name) for name in _FIELDS} | {"sha256": self.sha256}
        )


_FIELDS = tuple(field.name for field in fields(AuditRecord))


@dataclass(frozen=True, slots=True)
class AuditTail:
    """The end of the audit chain: the record count, the last hash and the most recent records."""

    count: int = 0
    sha256: str = INITIAL_HASH
    recent: tuple[AuditRecord, ...] = ()

    def records_after(self, number: int) -> tuple[AuditRecord, ...]:
        """Return the retained records that follow record `number`."""
        missing = max(0, self.count - number)
        return self.recent[-missing:] if missing else ()

    def find_inconsistency(self) -> str | None:
        """Check that the record count, the last hash and the recent records agree.

        Return a description of the mismatch, or None.
        """
        last = self.recent[-1] if self.recent else None
        numbers = [record.number for record in self.recent]
        begin = self.count - len(numbers) + 1
        if numbers != list(range(begin, self.count + 1)) or (self.count and not last):
            return f"audit: {self.count} records, and the last ones are {numbers[:1]}..."
        if self.sha256 != (last.sha256 if last else INITIAL_HASH):
            return f"audit: the hash of record {self.count} is not that of the chain"
        return None


@dataclass(frozen=True, slots=True)
class AuditGap:
    """An audit file line that marks a range of records the server missed while it was down."""

    first: int
    last: int

    def to_line(self) -> str:
        """Return the gap as a JSON line for the audit file, without the newline."""
        return _compact_json({"gap": [self.first, self.last]})


class AuditLineError(ValueError):
    """A line in an audit file is corrupt or does not match its own hash."""


def parse_audit_line(text: str) -> AuditRecord | AuditGap:
    """Parse one line of an audit file. Raise `AuditLineError` if it is corrupt or was altered."""
    try:
        plain = json.loads(text)
        read = _parse_gap(plain) if "gap" in plain else _parse_record(plain)
        same = read.to_line() == text
    except ValueError, TypeError, KeyError, RecursionError:
        raise AuditLineError(
            "not a valid audit record: the line was altered or truncated"
        ) from None
    if not same:
        raise AuditLineError("the record was altered: its content does not match its hash")
    return read


def find_last_expired(records: Iterable[AuditRecord]) -> int:
    """Return the number up to which, according to these records, the log may have been deleted."""
    return max((record.expired_through for record in records), default=0)


def find_chain_errors(records: Iterable[AuditRecord], begin: int = 1) -> Iterator[str]:
    """Verify the hash chain, and yield a message for each missing, moved or altered record.

    `begin` is the expected number of the first record.
    """
    number = begin - 1
    previous = INITIAL_HASH if begin == 1 else ""
    for record in records:
        if record.number > number + 1:
            lost = f"record {number + 1}"
            lost += f" to {record.number - 1} are" if record.number > number + 2 else " is"
            yield f"{lost} missing before record {record.number}"
            previous = ""
        elif record.number <= number:
            yield (
                f"record {record.number} appears after record {number}: duplicated or out of order"
            )
            previous = ""
        if previous and record.previous != previous:
            yield (
                f"record {record.number} does not match the hash of record {number}: one of them "
                "was altered"
            )
        number = record.number
        previous = record.sha256


def _parse_record(plain: Any) -> AuditRecord:
    record = AuditRecord(**{name: plain[name] for name in _FIELDS})
    if any(type(getattr(record, n)) is not (int if n in _INTEGER_FIELDS else str) for n in _FIELDS):
        raise TypeError("a field has the wrong type")
    return record


def _parse_gap(plain: Any) -> AuditGap:
    first, last = plain["gap"]
    if type(first) is not int or type(last) is not int or not 0 < first <= last:
        raise TypeError("invalid range of record numbers")
    return AuditGap(first, last)


def _compact_json(value: Any) -> str:
    return json.dumps(value, separators=(",", ":"))
