"""Seats for a machine that never has a network: short texts that people carry.

1. The machine asks: which seats, for how long, for which user and machine.
2. The pool answers: for how long, and the key to give them back. The request names the rest.
3. To give them back early, the machine shows that key.

No text is signed, since a signature would double its length and only programs with a `vendor_key`
could check it. They need the whole ticket, which is too long to type.
"""

from __future__ import annotations

import os
from base64 import b32decode, b32encode
from contextlib import suppress
from hashlib import sha256
from typing import TypeVar

import msgspec
from msgspec import Struct

from licraft.errors import TextError
from licraft.offline.groups import pasted, read_groups, spelled
from licraft.offline.machine import TRAIT_BYTES

ID_BYTES = 5
_CHECK_BYTES = 3
_REQUEST, _ANSWER, _RETURN = b"Q", b"A", b"R"
_NAMES = {_REQUEST: "a request", _ANSWER: "an answer", _RETURN: "for a return"}


class Asked(Struct, array_like=True, frozen=True):
    """A machine's request; `minutes` is 0 for the default time.

    `id` and `machine` are bytes, which are shorter than texts.
    """

    id: bytes
    machine: bytes
    feature: str
    count: int
    minutes: int
    user: str = ""
    host: str = ""
    version: str = ""

    @property
    def traits(self) -> list[str]:
        """The traits of the machine, as `machine.traits` has them."""
        whole = self.machine.hex()
        return [whole[at : at + 2 * TRAIT_BYTES] for at in range(0, len(whole), 2 * TRAIT_BYTES)]


class Answered(Struct, array_like=True, frozen=True):
    """The pool's answer: seconds from the request on, the key, and the version and options."""

    lasts_s: int
    key: bytes
    version: str = ""
    options: dict[str, str] = {}


T = TypeVar("T", Asked, Answered)


def new_id() -> str:
    """An id for offline seats, which is short enough to be typed: `k3m97qpx`."""
    return seat_id(os.urandom(ID_BYTES))


def seat_id(data: bytes) -> str:
    """The letters of an id or a key."""
    return b32encode(data).decode().lower()


def id_bytes(id: str) -> bytes:
    """The bytes of an id or a key; raises TextError for one that was not made here."""
    try:
        return b32decode(id.upper())
    except ValueError:
        raise TextError(f"{id}: such an id does not fit into a text") from None


def request_text(asked: Asked) -> str:
    """The text of a request."""
    return _text(_REQUEST, msgspec.msgpack.encode(asked))


def read_request(text: str) -> Asked:
    """The request of a text; raises TextError."""
    return _decoded(_whole(_read(_REQUEST, text)), Asked)


def answer_text(id: str, answered: Answered) -> str:
    """The text of an answer, which fits the request with this id alone."""
    return _text(_ANSWER, msgspec.msgpack.encode(answered), id)


def read_answer(text: str, id: str) -> Answered | None:
    """The answer of a text; None if it is for another request."""
    body = _read(_ANSWER, text, id)
    return None if body is None else _decoded(body, Answered)


def return_text(id: str, key: str) -> str:
    """The text that gives seats back."""
    return _text(_RETURN, id_bytes(id) + id_bytes(key))


def read_return(text: str) -> tuple[str, str]:
    """The id and the key of such a text; raises TextError."""
    body = _whole(_read(_RETURN, text))
    return seat_id(body[:ID_BYTES]), seat_id(body[ID_BYTES:])


def _text(kind: bytes, body: bytes, id: str = "") -> str:
    return spelled(kind + body + _check(kind + body, id))


def _read(kind: bytes, text: str, id: str = "") -> bytes | None:
    """The content of a text of this kind, which may be in a mail; None if its check is wrong."""
    readings, whole = list(pasted(text)), False
    for groups in readings:
        with suppress(TextError):
            data = read_groups(groups)
            content, check = data[:-_CHECK_BYTES], data[-_CHECK_BYTES:]
            if data[:1] == kind and _check(content, id) == check:
                return content[1:]
            whole = whole or data[:1] == kind
    if not whole:
        found = _NAMES.get(read_groups(readings[0])[:1], "something else")
        raise TextError(f"this text is {found}; expected one that is {_NAMES[kind]}")
    return None


def _whole(body: bytes | None) -> bytes:
    if body is None:
        raise TextError("several groups of this text are mistyped: compare them all")
    return body


def _check(content: bytes, id: str) -> bytes:
    return sha256(id.encode() + content).digest()[:_CHECK_BYTES]


def _decoded(body: bytes, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(body, type=kind)
    except msgspec.DecodeError:
        raise TextError("this text was made by another release of licraft") from None
