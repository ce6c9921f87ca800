"""The audit: a chain of records, one for each change that an administrator asked for.

Each record names the SHA-256 of the one before it, and the chain is replicated state. So a line
that is altered, removed or moved in one server's file contradicts the next line, and the files of
the other servers. `core.rules.audited` makes the records.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, fields
from typing import Any

KEPT = 256
"""How many records are kept in the replicated state, for servers that were away."""

FIRST = "0" * 64
"""The value that the first record gives as the SHA-256 of the one before it."""

_NUMBERS = ("number", "index")


@dataclass(frozen=True, slots=True)
class AuditRecord:
    """One change; `before` and `after` have the parts of the replicated state that differ."""

    number: int
    """Counts the records of a pool from 1."""
    index: int
    """The log index at which the change was applied."""
    time: str
    """`PoolState.real_time_s`, in UTC."""
    who: str
    where: str
    what: str
    before: str
    after: str
    outcome: str
    previous: str
    """The SHA-256 of the record before this one."""

    @property
    def sha256(self) -> str:
        """The SHA-256 of all fields, in hexadecimal."""
        return hashlib.sha256(_json([getattr(self, name) for name in _FIELDS]).encode()).hexdigest()

    def line(self) -> str:
        """The record as a line of a file, without the line's end."""
        return _json({name: getattr(self, name) for name in _FIELDS} | {"sha256": self.sha256})


_FIELDS = tuple(field.name for field in fields(AuditRecord))


@dataclass(frozen=True, slots=True)
class AuditTail:
    """The end of the chain: the number and SHA-256 of the last record, and the last records."""

    count: int = 0
    sha256: str = FIRST
    recent: tuple[AuditRecord, ...] = ()

    def after(self, number: int) -> tuple[AuditRecord, ...]:
        """The records after the one with this number, as far as they are kept."""
        missing = max(0, self.count - number)
        return self.recent[-missing:] if missing else ()

    def fault(self) -> str | None:
        """A contradiction between the count, the hash and the recent records, or None."""
        last = self.recent[-1] if self.recent else None
        numbers = [record.number for record in self.recent]
        begin = self.count - len(numbers) + 1
        if numbers != list(range(begin, self.count + 1)) or (self.count and not last):
            return f"audit: {self.count} records, and the last ones are {numbers[:1]}..."
        if self.sha256 != (last.sha256 if last else FIRST):
            return f"audit: the hash of record {self.count} is not that of the chain"
        return None


@dataclass(frozen=True, slots=True)
class Gap:
    """A line for records that a server missed while it was away."""

    first: int
    last: int

    def line(self) -> str:
        """The gap as a line of a file, without the line's end."""
        return _json({"gap": [self.first, self.last]})


class AuditFault(ValueError):
    """A line of an audit file is damaged, or contradicts itself."""


def read_line(text: str) -> AuditRecord | Gap:
    """Read a line of an audit file; raises AuditFault if a server did not write exactly that."""
    try:
        plain = json.loads(text)
        read = _gap(plain) if "gap" in plain else _record(plain)
        same = read.line() == text
    except (ValueError, TypeError, KeyError, RecursionError):
        raise AuditFault("it is not a line of an audit: it was altered, or cut short") from None
    if not same:
        raise AuditFault("it was altered: its text and its hash do not belong together")
    return read


def chain_faults(records: Iterable[AuditRecord], begin: int = 1) -> Iterator[str]:
    """Check the order of a file's records; yields a line for missing, moved or altered ones.

    `begin` is the number that the first record should have.
    """
    number, previous = begin - 1, FIRST if begin == 1 else ""
    for record in records:
        if record.number > number + 1:
            lost = f"record {number + 1}"
            lost += f" to {record.number - 1} are" if record.number > number + 2 else " is"
            yield f"{lost} missing before record {record.number}"
            previous = ""
        elif record.number <= number:
            yield f"record {record.number} stands after record {number}: twice, or out of order"
            previous = ""
        if previous and record.previous != previous:
            yield (
                f"record {record.number} does not follow record {number} as that is now: one of"
                " them was altered"
            )
        number, previous = record.number, record.sha256


def _record(plain: Any) -> AuditRecord:
    record = AuditRecord(**{name: plain[name] for name in _FIELDS})
    if any(type(getattr(record, n)) is not (int if n in _NUMBERS else str) for n in _FIELDS):
        raise TypeError("a number is text, or a text is none")
    return record


def _gap(plain: Any) -> Gap:
    first, last = plain["gap"]
    if type(first) is not int or type(last) is not int or not 0 < first <= last:
        raise TypeError("no range of numbers")
    return Gap(first, last)


def _json(value: Any) -> str:
    return json.dumps(value, separators=(",", ":"))
