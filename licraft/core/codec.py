"""Serialization of log entries and pool state, for storage and for peer messages.

The first byte is the state version (see `core.state_version`). The rest is JSON without field
names: a dataclass is the list of the fields that exist in that version, and a command is its stored
name followed by that list. Dictionaries keep their insertion order, so servers that applied the
same log produce identical bytes.
"""

import hashlib
import json
import math
import types
import typing
from collections.abc import Callable, Iterable
from dataclasses import fields, is_dataclass
from datetime import date
from enum import StrEnum
from functools import cache
from operator import attrgetter, call
from typing import Any, cast

from licraft.core import state_version
from licraft.core.client_identity import ClientIdentity
from licraft.core.licenses.running_terms import RunningTerms
from licraft.core.log.commands import Command, LogEntry
from licraft.core.pool.state import PoolState
from licraft.core.prices import Product, ProductUse
from licraft.core.rules import RULES

_DECODE_ERRORS = (ValueError, TypeError, KeyError, OverflowError, RecursionError)
_MAX_INTEGER = 10**300
"""Any integer below this bound converts to a float, so rules can safely multiply it by one."""
_JSON = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, check_circular=False)
_COMMAND_TYPES: dict[str, type[Command]] = {kind.stored_name(): kind for kind in RULES}


class CodecError(ValueError):
    """The bytes are not a valid encoding of a log entry or a pool state."""


class VersionTooNew(CodecError):
    """The bytes were written in a newer state version than this release can read."""


def encode_entry(entry: LogEntry, version: int) -> bytes:
    """Encode a Raft log entry in the state format version `version`.

    Raise ValueError if one of the entry's commands does not exist in that version.
    """
    commands = [encode_command(command, version) for command in entry.commands]
    return join_encoded_commands(entry.server, entry.incarnation, entry.serial, commands, version)


def encode_command(command: Command, version: int) -> bytes:
    """Encode one Raft log command, to be added to an entry by `join_encoded_commands`.

    Raise ValueError if the command does not exist in the state format version `version`.
    """
    return _dump_json(_command_to_json_value(command, version))


def join_encoded_commands(
    server: str, incarnation: int, serial: int, commands: Iterable[bytes], version: int
) -> bytes:
    """Build an encoded log entry from commands that `encode_command` encoded in `version`."""
    head = _dump_json([server, incarnation, serial]).removesuffix(b"]")
    return b"".join((bytes([version]), head, b",[", b",".join(commands), b"]]"))


def decode_entry(data: bytes) -> LogEntry:
    """Decode a log entry, checking the type of every value. Raise CodecError if it is invalid."""
    return _decode_version_prefixed_json(LogEntry, data)


def encode_state(state: PoolState, to_json: Callable[[Any], bytes] | None = None) -> bytes:
    """Encode the pool state in the format version that the state itself records.

    Equal states produce equal bytes.

    `to_json` replaces the standard library's JSON encoder, which is slow on a large state.
    """
    return bytes([state.version]) + (to_json or _dump_json)(
        _to_json_value(PoolState, state, state.version)
    )


def decode_state(data: bytes) -> PoolState:
    """Decode a pool state, checking the type of every value. Raise CodecError if it is invalid."""
    state = _decode_version_prefixed_json(PoolState, data)
    if state.version != data[0]:
        raise CodecError(f"a state of version {state.version} written in version {data[0]}")
    return state


def state_digest(state: PoolState) -> str:
    """Return the hex SHA-256 of the pool state.

    All servers compute the same digest at a given log index.
    """
    return hashlib.sha256(encode_state(state)).hexdigest()


def _command_to_json_value(command: Command, version: int) -> list[Any]:
    """Convert a command to the JSON-ready list `[stored name, field values]`."""
    if version < command.SINCE:
        raise ValueError(f"{type(command).__name__} is not in version {version}")
    return [command.stored_name(), _to_json_value(type(command), command, version)]


def _read_command(json_value: Any, version: int) -> Command:
    kind, body = _require_list(json_value)
    command: Command = _make_json_decoder(cast(Any, _COMMAND_TYPES[kind]), version)(body)
    return command


def _dump_json(value: Any) -> bytes:
    return _JSON.encode(value).encode()


def _decode_version_prefixed_json[T](kind: type[T], data: bytes) -> T:
    version = data[0] if data else 0
    if version == 0:
        raise CodecError("no version")
    if version > state_version.LATEST_STATE_VERSION:
        raise VersionTooNew(
            f"written in version {version}, this licraft knows 1 to "
            f"{state_version.LATEST_STATE_VERSION}"
        )
    try:
        return _from_json_value(kind, json.loads(data[1:]), version)
    except CodecError:
        raise
    except _DECODE_ERRORS as error:
        raise CodecError(f"not of this version: {error!r}") from error


@cache
def _field_names(kind: Any, version: int) -> tuple[str, ...]:
    """Return the names of a dataclass's fields in state version `version`, in their stored order.

    That is the order of their declaration, unless the class has a `STORED_ORDER`.
    """
    names = [f.name for f in fields(kind) if f.metadata.get("since", 1) <= version]
    if order := getattr(kind, "STORED_ORDER", ""):
        names.sort(key=order.split().index)
    return tuple(names)


@cache
def _make_json_encoder(kind: Any, version: int) -> Callable[[Any], Any] | None:
    """Return a function that converts values of type `kind` to lists, strings and numbers.

    Return None if such values are already JSON-ready. The function is cached per type and version,
    because a state has many thousands of values and encoding it blocks the server.
    """
    origin = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    if kind is Command:
        return lambda command: _command_to_json_value(command, version)
    if origin in (types.UnionType, typing.Union):
        (inner,) = [_make_json_encoder(a, version) for a in arguments if a is not types.NoneType]
        return None if inner is None else lambda value: None if value is None else inner(value)
    if origin is tuple and arguments[-1] is Ellipsis:
        each = _make_json_encoder(arguments[0], version)
        return None if each is None else lambda value: [each(item) for item in value]
    if origin is tuple:
        if any(_make_json_encoder(argument, version) for argument in arguments):
            raise TypeError(f"the codec does not write {kind}")
        return None
    if origin is dict and is_dataclass(arguments[1]):
        return _make_dataclass_dict_encoder(arguments[1], version)
    if origin is dict:
        item = _make_json_encoder(arguments[1], version)
        if item is None:
            return lambda value: list(value.items())
        return lambda value: [(name, item(part)) for name, part in value.items()]
    if is_dataclass(kind):
        return _make_dataclass_encoder(cast(Any, kind), version)
    return date.isoformat if kind is date else None


def _make_dataclass_encoder(kind: Any, version: int) -> Callable[[Any], Any]:
    """Return a function that converts a dataclass instance to the list of its field values."""
    hints = typing.get_type_hints(kind)
    names = _field_names(kind, version)
    writers = [_make_json_encoder(hints[name], version) for name in names]
    special = [(place, write) for place, write in enumerate(writers) if write is not None]
    # `attrgetter` is faster than a loop, but returns a tuple only for two or more names.
    several = attrgetter(*names) if len(names) > 1 else None

    def write_fields(value: Any) -> list[Any]:
        row = list(several(value)) if several else [getattr(value, name) for name in names]
        for place, write in special:
            row[place] = write(row[place])
        return row

    return write_fields


def _make_dataclass_dict_encoder(kind: Any, version: int) -> Callable[[Any], Any]:
    """Return a function that converts a dict of dataclasses to (key, field values) pairs.

    The function works column by column, so that the loop over up to 100,000 rows runs in C.
    """
    hints = typing.get_type_hints(kind)
    columns = [
        (attrgetter(name), _make_json_encoder(hints[name], version))
        for name in _field_names(kind, version)
    ]

    def write_rows(value: dict[str, Any]) -> Any:
        if not value:
            return ()
        cells = []
        for get, write in columns:
            column = map(get, value.values())
            cells.append(column if write is None else map(write, column))
        return list(zip(value, zip(*cells, strict=True), strict=True))

    return write_rows


def _to_json_value(kind: Any, value: Any, version: int) -> Any:
    """Convert a value of type `kind` to JSON-ready lists, strings and numbers."""
    write = _make_json_encoder(kind, version)
    return value if write is None else write(value)


def _from_json_value[T](kind: type[T], json_value: Any, version: int) -> T:
    """Build a value of type `kind` from parsed JSON. Raise if the JSON has the wrong shape."""
    return cast(T, _make_json_decoder(cast(Any, kind), version)(json_value))


@cache
def _make_json_decoder(kind: Any, version: int) -> Callable[[Any], Any]:
    """Return a function that builds values of type `kind` from parsed JSON.

    The function is cached per state version.
    """
    origin = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    if kind is types.NoneType:
        return _make_exact_type_decoder(types.NoneType)
    if kind is Command:
        return lambda json_value: _read_command(json_value, version)
    if origin in (types.UnionType, typing.Union):
        return _make_optional_decoder(
            [_make_json_decoder(a, version) for a in arguments if a is not types.NoneType]
        )
    if origin is tuple:
        return _make_tuple_decoder(arguments, version)
    if kind in (ClientIdentity, Product, ProductUse, RunningTerms):
        read = _make_tuple_decoder(tuple(typing.get_type_hints(kind).values()), version)
        return lambda json_value: kind(*read(json_value))
    if origin is dict:
        return _make_dict_decoder(
            _make_json_decoder(arguments[0], version), _make_json_decoder(arguments[1], version)
        )
    if is_dataclass(kind):
        return _make_dataclass_decoder(cast(type[Any], kind), version)
    if isinstance(kind, type) and issubclass(kind, StrEnum):
        return kind
    if kind is date:
        return date.fromisoformat
    if kind is float:
        return _read_float
    if kind is int:
        return _read_int
    if kind is str:
        return _read_str
    return _make_exact_type_decoder(kind)


def _make_exact_type_decoder(kind: type[Any]) -> Callable[[Any], Any]:
    def read(json_value: Any) -> Any:
        if type(json_value) is not kind:
            raise CodecError(f"{json_value!r} is not {kind.__name__}")
        return json_value

    return read


def _read_int(json_value: Any) -> int:
    if type(json_value) is not int or not -_MAX_INTEGER < json_value < _MAX_INTEGER:
        raise CodecError(f"{json_value!r:.40} is no whole number that licraft writes")
    return json_value


def _read_float(json_value: Any) -> float:
    if type(json_value) not in (int, float):
        raise CodecError(f"{json_value!r} is not a number")
    number = float(json_value)
    if not math.isfinite(number):
        raise CodecError(f"{json_value!r} is not a finite number")
    return number


def _read_str(json_value: Any) -> str:
    if type(json_value) is not str:
        raise CodecError(f"{json_value!r} is not text")
    if not json_value.isascii():
        json_value.encode()  # Reject lone surrogates, which could not be encoded again.
    return json_value


def _make_optional_decoder(readers: list[Callable[[Any], Any]]) -> Callable[[Any], Any]:
    if len(readers) != 1:
        raise TypeError("the codec reads optional values, not other unions")
    read = readers[0]
    return lambda json_value: None if json_value is None else read(json_value)


def _make_tuple_decoder(arguments: tuple[Any, ...], version: int) -> Callable[[Any], Any]:
    if Ellipsis in arguments:
        each = _make_json_decoder(arguments[0], version)
        return lambda json_value: (
            () if json_value == [] else tuple(map(each, _require_list(json_value)))
        )
    readers = [_make_json_decoder(argument, version) for argument in arguments]

    def read(json_value: Any) -> tuple[Any, ...]:
        if type(json_value) is not list or len(json_value) != len(readers):
            raise CodecError(f"{json_value!r} is not a list of {len(readers)} values")
        return tuple(map(call, readers, json_value))

    return read


def _make_dict_decoder(
    key: Callable[[Any], Any], value: Callable[[Any], Any]
) -> Callable[[Any], Any]:
    return lambda json_value: {
        key(k): value(v) for k, v in (_require_list(pair) for pair in _require_list(json_value))
    }


def _make_dataclass_decoder(kind: type[Any], version: int) -> Callable[[Any], Any]:
    hints = typing.get_type_hints(kind)
    names = _field_names(cast(Any, kind), version)
    read = _make_tuple_decoder(tuple(hints[name] for name in names), version)
    if names == kind.__match_args__[: len(names)]:  # Positional arguments are much faster.
        return lambda json_value: kind(*read(json_value))
    return lambda json_value: kind(**dict(zip(names, read(json_value), strict=True)))


def _require_list(json_value: Any) -> list[Any]:
    if type(json_value) is not list:
        raise CodecError(f"{json_value!r} is not a list")
    return json_value
