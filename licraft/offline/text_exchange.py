"""Encoding of the short texts that users carry between an air-gapped machine and the pool.

1. The request names the seats, the duration, the user and the machine.
2. The response has the granted duration and the return key. The rest is known from the request.
3. The return text presents that key to check the seats in early.

These texts are not signed, because a signature would double their length and only applications with
a `vendor_key` could verify it. Such applications need the full ticket, which is too long to type.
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
from licraft.offline.base32_groups import (
    decode_groups,
    encode_groups,
    find_group_candidates,
    find_valid_runs,
)
from licraft.offline.fingerprint import TRAIT_BYTES

ID_BYTES = 5
_CHECK_BYTES = 3
_REQUEST = b"Q"
_ANSWER = b"A"
_RETURN = b"R"
_KIND_DESCRIPTIONS = {_REQUEST: "a request", _ANSWER: "an answer", _RETURN: "for a return"}


class RequestPayload(Struct, array_like=True, frozen=True):
    """An air-gapped machine's request for offline seats, which a user carries to the pool.

    `minutes` is 0 for the default duration. `id` and `machine` are stored as bytes to keep the
    encoded text short.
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
    def fingerprint(self) -> list[str]:
        """The machine's fingerprint, in the form that `fingerprint.machine_fingerprint` returns."""
        whole = self.machine.hex()
        return [whole[at : at + 2 * TRAIT_BYTES] for at in range(0, len(whole), 2 * TRAIT_BYTES)]


class ResponsePayload(Struct, array_like=True, frozen=True):
    """The pool's grant of offline seats, which a user carries to an air-gapped machine.

    It has the duration, the secret key for returning the seats, and the license terms. The duration
    `lasts_s` is measured from the time of the request.
    """

    lasts_s: int
    key: bytes
    version: str = ""
    options: dict[str, str] = {}


T = TypeVar("T", RequestPayload, ResponsePayload)


def generate_offline_id() -> str:
    """Generate an ID for an offline checkout that is short enough to type, such as `k3m97qpx`."""
    return encode_id(os.urandom(ID_BYTES))


def encode_id(data: bytes) -> str:
    """Encode an offline checkout's ID or secret return key as lowercase base32."""
    return b32encode(data).decode().lower()


def decode_id(id: str) -> bytes:
    """Decode an offline checkout's ID or secret return key from base32 to bytes.

    Raises TextError if it is not valid base32.
    """
    try:
        return b32decode(id.upper())
    except ValueError:
        raise TextError(f"{id}: this ID cannot be encoded in a short text") from None


def encode_request_text(request: RequestPayload) -> str:
    """Encode an offline checkout request as text that can be typed."""
    return _encode_with_checksum(_REQUEST, msgspec.msgpack.encode(request))


def decode_request_text(text: str) -> RequestPayload:
    """Decode an air-gapped machine's request for offline seats. Raises TextError."""
    return _decode_payload(_require_payload(_extract_payload(_REQUEST, text)), RequestPayload)


def encode_response_text(id: str, response: ResponsePayload) -> str:
    """Encode the pool's grant of offline seats as text to type on an air-gapped machine.

    The text is valid only for the request with this ID.
    """
    return _encode_with_checksum(_ANSWER, msgspec.msgpack.encode(response), id)


def decode_response_text(text: str, id: str) -> ResponsePayload | None:
    """Decode the pool's grant of offline seats from the text that a user typed.

    Return None if it responds to a different request.
    """
    body = _extract_payload(_ANSWER, text, id)
    return None if body is None else _decode_payload(body, ResponsePayload)


def encode_return_text(id: str, key: str) -> str:
    """Encode the text that returns offline seats to the pool."""
    return _encode_with_checksum(_RETURN, decode_id(id) + decode_id(key))


def decode_return_text(text: str) -> tuple[str, str]:
    """Decode the text with which an air-gapped machine returns its offline seats.

    Return the checkout's ID and its secret return key. Raises TextError if the text is invalid.
    """
    body = _require_payload(_extract_payload(_RETURN, text))
    return encode_id(body[:ID_BYTES]), encode_id(body[ID_BYTES:])


def _encode_with_checksum(kind: bytes, body: bytes, id: str = "") -> str:
    return encode_groups(kind + body + _compute_checksum(kind + body, id))


def _extract_payload(kind: bytes, text: str, id: str = "") -> bytes | None:
    """Find an encoded offline request, response or return in text, and return its bytes.

    The text may be a whole email. Return None if the checksum does not match.
    """
    readings = list(find_group_candidates(text))
    whole = False
    for groups in (*readings, *find_valid_runs(text)):
        with suppress(TextError):
            data = decode_groups(groups)
            content = data[:-_CHECK_BYTES]
            check = data[-_CHECK_BYTES:]
            if data[:1] == kind and _compute_checksum(content, id) == check:
                return content[1:]
            ends_at_typo = groups not in readings and readings[0].startswith(groups)
            whole = whole or (data[:1] == kind and not ends_at_typo)
    if not whole:
        found = _KIND_DESCRIPTIONS.get(decode_groups(readings[0])[:1], "something else")
        raise TextError(f"this text is {found}; expected one that is {_KIND_DESCRIPTIONS[kind]}")
    return None


def _require_payload(body: bytes | None) -> bytes:
    if body is None:
        raise TextError(
            "several groups of this text are mistyped: compare each group with the original"
        )
    return body


def _compute_checksum(content: bytes, id: str) -> bytes:
    return sha256(id.encode() + content).digest()[:_CHECK_BYTES]


def _decode_payload(body: bytes, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(body, type=kind)
    except msgspec.DecodeError:
        raise TextError("this text was made by another release of licraft") from None
