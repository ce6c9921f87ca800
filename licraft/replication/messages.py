"""The messages between the servers of a pool: their types, bounds and bytes.

PySyncObj writes a message as a dictionary. Here each kind is a type whose fields have types and
bounds, and everything else is refused: a peer can neither make this server run code nor make it
hold more memory than one frame. Nothing is pickled.

Beside PySyncObj's own fields a message carries `seq`, the number of the `append_entries` that it
is or answers (S5), the `term` of an acknowledgement (S6), the identity and offset of a piece of a
snapshot (S8), and the two messages of the pre-vote (L4). `docs/engine.rst` explains the numbers.

Other releases read a type's number and the order of its fields: neither ever changes.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import reduce
from operator import or_
from typing import Annotated, Any, NamedTuple, TypeAlias

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import asdict

from licraft.replication.engine import MAX_COMMAND_BYTES

MAX_FRAME_BYTES = 16 * 1024 * 1024
MAX_ENTRIES = 200_000
MAX_PIECE_BYTES = 1024 * 1024
BATCH_BYTES = MAX_COMMAND_BYTES + 64 * 1024
"""Soft size of one `append_entries`: above any command, so that PySyncObj never splits one (L8)."""

HELLO, RAFT, ASK, ANSWER, ANSWER_ERROR, PING, MEMBERS, REFUSED, DISMISSED = range(9)
"""The kinds of frames; the messages of this module travel in those of kind `RAFT`."""

REGULAR = 0
"""A log entry or a proposal with a command of the state machine."""
NO_OP = 1
"""The empty entry that begins a leader's term."""
CHANGE = 4
"""A command that changes the members. 2 and 3 are PySyncObj's own, pickled, and refused."""

Message: TypeAlias = dict[str, Any]
Entry: TypeAlias = tuple[bytes, int, int]
"""A log entry as PySyncObj holds it: type byte and command, index, term."""
SnapshotId: TypeAlias = tuple[int, int]
"""Index and term of the last entry that a snapshot covers."""

Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Command = Annotated[bytes, Meta(min_length=1, max_length=MAX_COMMAND_BYTES + 1)]


class Hello(Struct, frozen=True, array_like=True):
    """The first frame of both sides of a connection; later releases may add fields.

    Both go on in the newest version of the protocol that both speak. `founders` is a digest of
    the servers of which the sender would form a pool, and empty once there is one: two servers
    that would form different pools must not talk. With `check` the side that dialed only wants
    to know `leading`, the term that the other side leads, if it does.

    `pool_key` belongs to one pool only, where names may be used again: two servers with data of
    different pools must not talk. It is empty for a server without data that would form a pool,
    and None if the sender does not say, as licraft 0.1.0. `address` is where a server that nobody
    dials can be reached, which it tells in a check: it may have moved.
    """

    newest: int
    oldest: int
    pool: str
    server: str
    founders: str
    to: str
    check: bool
    leading: int | None
    pool_key: str | None = None
    address: object = None


class SnapshotHeader(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The part of a snapshot file before the state: see `snapshot`."""

    pool: str
    cluster: list[str]
    last: Entry
    previous: Entry


class Piece(NamedTuple):
    """A part of a snapshot file; PySyncObj reads only the element at 2."""

    data: bytes
    first: bool
    last: bool
    id: SnapshotId
    offset: int
    total: int


# Raft's messages. Fields are named as in PySyncObj's dictionaries.


class _Body(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """Base of the encoded forms: arrays whose first element is the type's number."""


class _AppendEntries(_Body, tag=1, frozen=True):
    term: Count
    seq: Count
    commit_index: Count
    prevLogIdx: Count
    prevLogTerm: Count
    entries: Annotated[list[tuple[Command, Count, Count]], Meta(max_length=MAX_ENTRIES)]


class _SnapshotPiece(_Body, tag=2, frozen=True):
    term: Count
    seq: Count
    commit_index: Count
    index: Count
    index_term: Count
    offset: Count
    total: Count
    data: Annotated[bytes, Meta(min_length=1, max_length=MAX_PIECE_BYTES)]


class _Heartbeat(_Body, tag=3, frozen=True):
    term: Count
    seq: Count
    commit_index: Count


class _NextNodeIdx(_Body, tag=4, frozen=True):
    term: Count
    seq: Count
    next_node_idx: Count
    reset: bool
    success: bool


class _RequestVote(_Body, tag=5, frozen=True):
    term: Count
    last_log_index: Count
    last_log_term: Count


class _ResponseVote(_Body, tag=6, frozen=True):
    term: Count


class _PreVote(_Body, tag=7, frozen=True):
    term: Count
    round: Count
    last_log_index: Count
    last_log_term: Count


class _PreVoteAnswer(_Body, tag=8, frozen=True):
    term: Count
    round: Count
    granted: bool


class _ApplyCommand(_Body, tag=9, frozen=True):
    command: Command
    request_id: Count


class _ApplyAccepted(_Body, tag=10, frozen=True):
    request_id: Count
    log_idx: Count
    log_term: Count


class _ApplyRefused(_Body, tag=11, frozen=True):
    request_id: Count
    error: Annotated[int, Meta(ge=1, le=255)]


class _TimeoutNow(_Body, tag=12, frozen=True):
    term: Count


_TYPES: dict[str, type[_Body]] = {
    "next_node_idx": _NextNodeIdx,
    "request_vote": _RequestVote,
    "response_vote": _ResponseVote,
    "pre_vote": _PreVote,
    "pre_vote_answer": _PreVoteAnswer,
    "apply_command": _ApplyCommand,
    "timeout_now": _TimeoutNow,
}
"""PySyncObj's name of a message -> its type; `_type_of` knows the two names with several types."""
_NAMES: dict[type[_Body], str] = {
    _AppendEntries: "append_entries",
    _SnapshotPiece: "append_entries",
    _Heartbeat: "append_entries",
    _ApplyAccepted: "apply_command_response",
    _ApplyRefused: "apply_command_response",
    **{kind: name for name, kind in _TYPES.items()},
}

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[_Body] = msgspec.msgpack.Decoder(reduce(or_, _NAMES))


class MessageError(Exception):
    """A message is not one of the known types, or breaks a bound or a rule of its type."""


def encode(message: Mapping[str, Any]) -> bytes:
    """Return the bytes of a message; raises MessageError for one that no server may send."""
    kind: Any = _type_of(message)
    try:
        if kind is _SnapshotPiece:
            piece: Piece = message["serialized"]
            index, index_term = piece.id
            message = {**message, **piece._asdict(), "index": index, "index_term": index_term}
        return _encoder.encode(kind(*map(message.__getitem__, kind.__struct_fields__)))
    except (KeyError, TypeError) as fault:
        raise MessageError(f"{message['type']} message is incomplete: {fault!r}") from fault


def _type_of(message: Mapping[str, Any]) -> type[_Body]:
    """Return the type of a message; raises MessageError if there is none."""
    name = message["type"]
    if name == "append_entries":
        if "transmission" in message:
            raise MessageError("an entry in pieces is never sent: a batch holds any command")
        if "prevLogIdx" in message:
            return _AppendEntries
        return _Heartbeat if message["serialized"] is None else _SnapshotPiece
    if name == "apply_command_response":
        return _ApplyAccepted if message.get("error") is None else _ApplyRefused
    if name not in _TYPES:
        raise MessageError(f"no encoding for a {name!r} message")
    return _TYPES[name]


def decode(body: bytes) -> Message:
    """Return the message in `body`; raises MessageError, and nothing else, if it is malformed."""
    try:
        decoded = _decoder.decode(body)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError) as fault:
        raise MessageError(f"malformed message of {len(body)} bytes: {fault}") from fault
    message: Message = asdict(decoded)
    message["type"] = _NAMES[type(decoded)]
    if isinstance(decoded, _AppendEntries):
        _check_entries(decoded)
    elif isinstance(decoded, _Heartbeat):
        message["serialized"] = None
    elif isinstance(decoded, _SnapshotPiece):
        for field in ("index", "index_term", "offset", "total", "data"):
            del message[field]
        message["serialized"] = _piece_of(decoded)
    elif isinstance(decoded, _ApplyCommand) and decoded.command[0] not in (REGULAR, CHANGE):
        raise MessageError(f"a forwarded command is of the refused type {decoded.command[0]}")
    return message


def _check_entries(body: _AppendEntries) -> None:
    """Raise MessageError unless the entries follow without a gap, in terms that never fall."""
    index, term = body.prevLogIdx, body.prevLogTerm
    for command, entry_index, entry_term in body.entries:
        if entry_index != index + 1 or not term <= entry_term <= body.term:
            raise MessageError(f"append_entries with entry {entry_index} after {index}")
        if command[0] not in (REGULAR, NO_OP, CHANGE):
            raise MessageError(f"entry {entry_index} is of the refused type {command[0]}")
        index, term = entry_index, entry_term


def _piece_of(body: _SnapshotPiece) -> Piece:
    """Return the piece of a snapshot; raises MessageError if it ends beyond the snapshot."""
    end = body.offset + len(body.data)
    if end > body.total:
        raise MessageError(f"snapshot piece ends at {end} of {body.total} bytes")
    id_ = body.index, body.index_term
    return Piece(body.data, body.offset == 0, end == body.total, id_, body.offset, body.total)
