"""The data that servers of different releases share: log entries and the replicated state.

Both are stored as text: a version followed by JSON. A log has one entry per line, preceded by the
first digits of the SHA-256 of the resulting state.
"""

import itertools
import sys
import types
import typing
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import fields, is_dataclass
from datetime import date
from enum import StrEnum
from pathlib import Path
from types import FrameType
from typing import Any

from hypothesis import HealthCheck, Phase, given, settings
from property.any_commands.walk import Walk
from support.state.strategies import histories

from licraft import core
from licraft.core.apply import apply
from licraft.core.codec import (
    CodecError,
    decode_entry,
    decode_state,
    encode_entry,
    encode_state,
    state_digest,
)
from licraft.core.log.commands import Command, ForgetMoves, LogEntry, PreferLeader, RequestHandover
from licraft.core.pool.state import PoolState
from licraft.core.rules import RULES
from licraft.core.state_version import LATEST_STATE_VERSION
from released import scripted_logs

DIGITS = 12
_CORE = str(Path(core.__file__).parent)


def as_text(data: bytes) -> str:
    """Convert encoded bytes to readable text."""
    return f"{data[0]} {data[1:].decode()}"


def as_bytes(text: str) -> bytes:
    """The reverse of `as_text`."""
    version, _, rest = text.partition(" ")
    return bytes([int(version)]) + rest.encode()


# --- Replaying recorded data ---


def misread_entries(lines: Iterable[str]) -> list[str]:
    """Return the entries that cannot be decoded, or that are encoded differently now."""
    return [line for line in lines if _again(line, _entry_again) != line]


def state_again(text: str) -> str:
    """Return a state after decoding and re-encoding it, or the reason why it cannot be decoded."""
    return _again(text, lambda data: encode_state(decode_state(data)))


def _entry_again(data: bytes) -> bytes:
    return encode_entry(decode_entry(data), data[0])


def _again(text: str, read_and_write: Callable[[bytes], bytes]) -> str:
    try:
        return as_text(read_and_write(as_bytes(text)))
    except CodecError as fault:
        return str(fault)


def other_state(lines: Iterable[str]) -> str:
    """Return the first log line after which the state differs from the recording, or "" if none
    does.

    The audit log is part of the state and has the names and values of everything that changed, so
    its last record is reported too.
    """
    state = PoolState()
    for index, line in enumerate(lines, 1):
        before, _, entry = line.partition(" ")
        apply(state, index, decode_entry(as_bytes(entry)))
        if state_digest(state)[:DIGITS] != before:
            last = state.audit.recent[-1:]
            return f"entry {index}: {line}" + "".join(
                f"; audit: {record.to_line()}" for record in last
            )
    return ""


def effective(logs: Iterable[list[str]]) -> set[str]:
    """The kinds of commands that change something in these logs."""
    read = [[decode_entry(as_bytes(line.partition(" ")[2])) for line in log] for log in logs]
    return {kind for log in read for kind, effect, *_ in _outcomes(log) if effect == "done"}


# --- Recording a new format ---


def every_command(version: int) -> list[str]:
    """Every command with all its optional parts, and without any."""
    lines = [
        as_text(encode_entry(LogEntry("alpha", 2, 7, (_filled(kind, whole),)), version))
        for kind in RULES
        for whole in (True, False)
    ]
    return sorted({*lines})


def whole_state(version: int) -> str:
    """A state in which every optional part is there."""
    state: PoolState = _filled(PoolState, True)
    state.version = version
    return as_text(encode_state(state))


def _filled(kind: Any, whole: bool) -> Any:
    return _Filler(whole).value(kind, "")


class _Filler:
    """Makes values that differ from each other, with all optional parts or without."""

    def __init__(self, whole: bool) -> None:
        self._whole = whole
        self._numbers = itertools.count(1)

    def value(self, kind: Any, name: str) -> Any:
        """A value of a type, for the field `name`."""
        origin, arguments = typing.get_origin(kind), typing.get_args(kind)
        if kind == Command:
            return PreferLeader(self.value(str, "server"))
        if origin in (types.UnionType, typing.Union):
            return self.value(arguments[0], name) if self._whole else None
        if origin is tuple and arguments[-1] is Ellipsis:
            return tuple(self.value(arguments[0], name) for _ in range(2 * self._whole))
        if origin is tuple:
            return tuple(self.value(argument, name) for argument in arguments)
        if origin is dict:
            keys = [self.value(arguments[0], name) for _ in range(2 * self._whole)]
            return {key: self.value(arguments[1], name) for key in keys}
        if isinstance(kind, type) and is_dataclass(kind):
            hints = typing.get_type_hints(kind)
            return kind(**{f.name: self.value(hints[f.name], f.name) for f in fields(kind)})
        if issubclass(kind, tuple):
            return kind(*(self.value(of, part) for part, of in typing.get_type_hints(kind).items()))
        if issubclass(kind, StrEnum):
            return [*kind][-1]
        if kind is bool:
            return self._whole
        number = next(self._numbers)
        plain = {str: f"{name} {number}", int: number, float: number + 0.25}
        return date(2027, 1, 1 + number % 28) if kind is date else plain[kind]


def logs(examples: int = 500) -> list[list[LogEntry]]:
    """Histories of a pool in which every kind of outcome of every command occurs."""
    found: list[tuple[set[object], list[LogEntry]]] = []

    @settings(
        max_examples=examples,
        phases=[Phase.generate],
        derandomize=True,
        database=None,
        deadline=None,
        suppress_health_check=list(HealthCheck),
    )
    @given(histories(administered=True, sites=True))
    def collect(log: list[LogEntry]) -> None:
        claim = RequestHandover("A", "cad", 1, "alpha", "beta", 1)
        log = [*log, LogEntry("", 0, 0, (claim, ForgetMoves(len(log) - 1)))]
        found.append((_happenings(log), log))

    collect()
    chosen = scripted_logs.stories()
    seen = set[object]().union(*map(_happenings, chosen))
    while True:
        happened, log = max(found, key=lambda each: len(each[0] - seen) / (10 + len(each[1])))
        if not happened - seen:
            return chosen + _walks_with_other_commands(chosen)
        seen |= happened
        chosen.append(log)


def _walks_with_other_commands(logs: list[list[LogEntry]]) -> list[list[LogEntry]]:
    """Return random logs in which the commands take effect that have none in `logs`."""

    def kinds(log: list[LogEntry]) -> set[str]:
        return {kind for kind, effect, *_ in _outcomes(log) if effect == "done"}

    found = []
    for number in range(1, 80):
        walk = Walk(number * LATEST_STATE_VERSION - 1)  # It begins with the newest version.
        walk.go()
        log = [decode_entry(entry) for entry in walk.log]
        found.append((kinds(log), log))
    seen, chosen = set[str]().union(*map(kinds, logs)), []
    while (best := max(found, key=lambda each: len(each[0] - seen)))[0] - seen:
        seen |= best[0]
        chosen.append(best[1])
    return chosen


def _happenings(log: Sequence[LogEntry]) -> set[object]:
    """The outcomes and events of each kind of command, and the lines of the core that ran."""
    seen = set[object]()

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        if not frame.f_code.co_filename.startswith(_CORE):
            return None
        if event == "line":
            seen.add((frame.f_code.co_filename.removeprefix(_CORE), frame.f_lineno))
        return trace

    sys.settrace(trace)
    try:
        return seen | _outcomes(log)
    finally:
        sys.settrace(None)


def _outcomes(log: Sequence[LogEntry]) -> set[tuple[str, ...]]:
    state, seen = PoolState(), set[tuple[str, ...]]()
    for index, entry in enumerate(log, 1):
        applied = apply(state, index, entry)
        events = {type(event).__name__ for event in applied.events}
        for command, outcome in zip(entry.commands, applied.outcomes, strict=True):
            kind = type(getattr(command, "command", command)).__name__
            seen |= {(kind, outcome.effect, outcome.code), *((kind, event) for event in events)}
    return seen


def written(log: Sequence[LogEntry], version: int) -> Iterator[str]:
    """A log's lines."""
    state = PoolState()
    for index, entry in enumerate(log, 1):
        apply(state, index, entry)
        yield f"{state_digest(state)[:DIGITS]} {as_text(encode_entry(entry, version))}"
