"""The wire format of Raft messages between servers: types, size limits and encoding.

PySyncObj represents a message as a dictionary. Here each kind of message is a struct with typed and
bounded fields, and anything else is rejected. Nothing is pickled, so a peer can neither make this
server run code nor make it buffer more than one frame.

In addition to PySyncObj's own fields, messages carry `seq`, the sequence number of an
`append_entries` request (S5); the `term` of an acknowledgment (S6); and the snapshot ID and offset
of a snapshot chunk (S8). The two pre-vote messages are also additions (L4).
`docs/internals/engine.rst` explains these defect numbers.

Other releases depend on each type's tag and field order, so neither may ever change.
"""

from collections.abc import Mapping
from functools import reduce
from operator import or_
from typing import Annotated, Any, NamedTuple

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import asdict

from licraft.replication.engine import MAX_COMMAND_BYTES

MAX_FRAME_BYTES = 16 * 1024 * 1024
MAX_ENTRIES = 200_000
MAX_PIECE_BYTES = 1024 * 1024
BATCH_BYTES = MAX_COMMAND_BYTES + 64 * 1024
"""The soft size limit of `append_entries`. It exceeds any command, so none is ever split (L8)."""

HELLO, RAFT, ASK, ANSWER, ANSWER_ERROR, PING, MEMBERS, REFUSED, DISMISSED = range(9)
"""The frame kinds. Raft messages travel in `RAFT` frames, and `ASK` and `ANSWER` carry RPCs."""

REGULAR = 0
"""The type byte of a log entry or proposal that contains a state machine command."""
NO_OP = 1
"""The type byte of the empty entry that begins a leader's term."""
MEMBERSHIP_CHANGE = 4
"""The type byte of a membership change. PySyncObj's own types 2 and 3 are pickled and rejected."""

type Message = dict[str, Any]
RaftEntry = tuple[bytes, int, int]
"""A log entry as PySyncObj stores it: (type byte and command, index, term)."""
SnapshotId = tuple[int, int]
"""Index and term of the last entry that a snapshot covers."""

Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Command = Annotated[bytes, Meta(min_length=1, max_length=MAX_COMMAND_BYTES + 1)]


class PeerHello(Struct, frozen=True, array_like=True):
    """The handshake frame that both sides of a connection send first.

    Both sides then use the newest protocol version that they have in common. Later releases may
    append fields.

    `server` is the sender's member ID (see `member_id`), and `to` is the recipient's name.

    Two fields keep servers of different pools from connecting:

    * `founders` is a digest of the servers with which the sender would form a new pool. It is
      empty once the pool exists.
    * `pool_key` identifies the pool that the sender's data belongs to; pool names are not
      unique. It is empty if the sender has no data and would form a pool. It is None if the
      sender omits it, as licraft 0.1.0 does.

    If `check` is true, the connection is only a probe, which asks whether the other side is the
    leader. A leader replies with its term in `leading`. A server that no peer is dialing also sends
    its `address` in probes, in case that address has changed.

    `state_version` is the newest state version that the sender reads. Releases before 0.6 omit it.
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
    state_version: object = None


class SnapshotHeader(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The metadata that precedes the state in a snapshot file (see `snapshot`)."""

    pool: str
    cluster: list[str]
    last: RaftEntry
    previous: RaftEntry


class SnapshotChunk(NamedTuple):
    """One chunk of a snapshot file that the leader sends to a follower.

    PySyncObj reads only the element at index 2, `last`, which marks the final chunk.
    """

    data: bytes
    first: bool
    last: bool
    id: SnapshotId
    offset: int
    total: int


# Raft messages. Field names match the keys of PySyncObj's dictionaries.


class _RaftMessage(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """Base class of Raft messages, which are encoded as arrays that start with a type tag."""


class _AppendEntries(_RaftMessage, tag=1, frozen=True):
    term: Count
    seq: Count
    commit_index: Count
    prevLogIdx: Count
    prevLogTerm: Count
    entries: Annotated[list[tuple[Command, Count, Count]], Meta(max_length=MAX_ENTRIES)]


class _InstallSnapshot(_RaftMessage, tag=2, frozen=True):
    term: Count
    seq: Count
    commit_index: Count
    index: Count
    index_term: Count
    offset: Count
    total: Count
    data: Annotated[bytes, Meta(min_length=1, max_length=MAX_PIECE_BYTES)]


class _Heartbeat(_RaftMessage, tag=3, frozen=True):
    term: Count
    seq: Count
    commit_index: Count


class _AppendEntriesResponse(_RaftMessage, tag=4, frozen=True):
    term: Count
    seq: Count
    next_node_idx: Count
    reset: bool
    success: bool


class _RequestVote(_RaftMessage, tag=5, frozen=True):
    term: Count
    last_log_index: Count
    last_log_term: Count


class _ResponseVote(_RaftMessage, tag=6, frozen=True):
    term: Count


class _PreVote(_RaftMessage, tag=7, frozen=True):
    term: Count
    round: Count
    last_log_index: Count
    last_log_term: Count


class _PreVoteResponse(_RaftMessage, tag=8, frozen=True):
    term: Count
    round: Count
    granted: bool


class _ForwardedProposal(_RaftMessage, tag=9, frozen=True):
    command: Command
    request_id: Count


class _ProposalAccepted(_RaftMessage, tag=10, frozen=True):
    request_id: Count
    log_idx: Count
    log_term: Count


class _ProposalRefused(_RaftMessage, tag=11, frozen=True):
    request_id: Count
    error: Annotated[int, Meta(ge=1, le=255)]


class _TimeoutNow(_RaftMessage, tag=12, frozen=True):
    term: Count


_TYPES: dict[str, type[_RaftMessage]] = {
    "next_node_idx": _AppendEntriesResponse,
    "request_vote": _RequestVote,
    "response_vote": _ResponseVote,
    "pre_vote": _PreVote,
    "pre_vote_answer": _PreVoteResponse,
    "apply_command": _ForwardedProposal,
    "timeout_now": _TimeoutNow,
}
"""Maps PySyncObj's message names to types. `_struct_type_for_message` handles names with several
types.
"""
_NAMES: dict[type[_RaftMessage], str] = {
    _AppendEntries: "append_entries",
    _InstallSnapshot: "append_entries",
    _Heartbeat: "append_entries",
    _ProposalAccepted: "apply_command_response",
    _ProposalRefused: "apply_command_response",
    **{kind: name for name, kind in _TYPES.items()},
}

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[_RaftMessage] = msgspec.msgpack.Decoder(reduce(or_, _NAMES))


class MessageError(Exception):
    """A peer message has an unknown type, exceeds a limit or is otherwise invalid."""


def encode_message(message: Mapping[str, Any]) -> bytes:
    """Encode a PySyncObj message. Raise MessageError if it is not one that servers may send."""
    kind: Any = _struct_type_for_message(message)
    try:
        if kind is _InstallSnapshot:
            chunk: SnapshotChunk = message["serialized"]
            index, index_term = chunk.id
            message = {**message, **chunk._asdict(), "index": index, "index_term": index_term}
        return _encoder.encode(kind(*map(message.__getitem__, kind.__struct_fields__)))
    except (KeyError, TypeError) as error:
        raise MessageError(f"{message['type']} message is incomplete: {error!r}") from error


def _struct_type_for_message(message: Mapping[str, Any]) -> type[_RaftMessage]:
    """Return the struct type for a PySyncObj message. Raise MessageError if there is none."""
    name = message["type"]
    if name == "append_entries":
        if "transmission" in message:
            raise MessageError("an entry in pieces is never sent: a batch holds any command")
        if "prevLogIdx" in message:
            return _AppendEntries
        return _Heartbeat if message["serialized"] is None else _InstallSnapshot
    if name == "apply_command_response":
        return _ProposalAccepted if message.get("error") is None else _ProposalRefused
    if name not in _TYPES:
        raise MessageError(f"no encoding for a {name!r} message")
    return _TYPES[name]


def decode_message(body: bytes) -> Message:
    """Decode a PySyncObj message. Raise MessageError, and no other exception, if it is invalid."""
    try:
        decoded = _decoder.decode(body)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError) as error:
        raise MessageError(f"malformed message of {len(body)} bytes: {error}") from error
    message: Message = asdict(decoded)
    message["type"] = _NAMES[type(decoded)]
    if isinstance(decoded, _AppendEntries):
        _validate_log_entries(decoded)
    elif isinstance(decoded, _Heartbeat):
        message["serialized"] = None
    elif isinstance(decoded, _InstallSnapshot):
        for field in ("index", "index_term", "offset", "total", "data"):
            del message[field]
        message["serialized"] = _to_snapshot_chunk(decoded)
    elif isinstance(decoded, _ForwardedProposal) and decoded.command[0] not in (
        REGULAR,
        MEMBERSHIP_CHANGE,
    ):
        raise MessageError(f"a forwarded command is of the refused type {decoded.command[0]}")
    return message


def _validate_log_entries(body: _AppendEntries) -> None:
    """Raise MessageError unless the entries have consecutive indexes and nondecreasing terms."""
    index = body.prevLogIdx
    term = body.prevLogTerm
    for command, entry_index, entry_term in body.entries:
        if entry_index != index + 1 or not term <= entry_term <= body.term:
            raise MessageError(f"append_entries with entry {entry_index} after {index}")
        if command[0] not in (REGULAR, NO_OP, MEMBERSHIP_CHANGE):
            raise MessageError(f"entry {entry_index} is of the refused type {command[0]}")
        index = entry_index
        term = entry_term


def _to_snapshot_chunk(body: _InstallSnapshot) -> SnapshotChunk:
    """Convert a message to a snapshot chunk. Raise MessageError if it extends past the snapshot."""
    end = body.offset + len(body.data)
    if end > body.total:
        raise MessageError(f"snapshot piece ends at {end} of {body.total} bytes")
    id_ = body.index, body.index_term
    return SnapshotChunk(
        body.data, body.offset == 0, end == body.total, id_, body.offset, body.total
    )
