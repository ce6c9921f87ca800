"""The Raft messages that servers of different releases exchange, as JSON and as bytes."""

from typing import Any

from licraft.replication.peer_messages import SnapshotChunk, decode_message, encode_message

_APPEND = {"type": "append_entries", "term": 9, "seq": 41, "commit_index": 7}
MESSAGES: list[dict[str, Any]] = [
    _APPEND
    | {
        "prevLogIdx": 6,
        "prevLogTerm": 5,
        "entries": [(b"\x00\x01[1]", 7, 5), (b"\x01", 8, 8), (b"\x04\x01[2]", 9, 9)],
    },
    _APPEND | {"serialized": None},
    _APPEND | {"serialized": SnapshotChunk(b"piece", False, True, (6, 5), 300, 305)},
    {
        "type": "next_node_idx",
        "term": 9,
        "seq": 41,
        "next_node_idx": 10,
        "reset": False,
        "success": True,
    },
    {"type": "request_vote", "term": 9, "last_log_index": 8, "last_log_term": 7},
    {"type": "response_vote", "term": 9},
    {"type": "pre_vote", "term": 9, "round": 3, "last_log_index": 8, "last_log_term": 7},
    {"type": "pre_vote_answer", "term": 9, "round": 3, "granted": True},
    {"type": "apply_command", "command": b"\x00\x01[1]", "request_id": 12},
    {"type": "apply_command_response", "request_id": 12, "log_idx": 10, "log_term": 9},
    {"type": "apply_command_response", "request_id": 12, "error": 4},
    {"type": "timeout_now", "term": 9},
]
"""One message of each type, as a PySyncObj dictionary. All numbers within a message differ."""


def lines() -> list[str]:
    """The messages' bytes, in hexadecimal, in their order."""
    return [encode_message(message).hex() for message in MESSAGES]


def misread(released: list[str]) -> list[str]:
    """Return the messages that are no longer decoded or encoded as they were."""
    return [
        str(message)
        for message, line in zip(MESSAGES, released, strict=True)
        if encode_message(message).hex() != line or decode_message(bytes.fromhex(line)) != message
    ]
