"""BLAKE2 hashes that give the same results on a Python in FIPS mode.

In that mode, RHEL's Python has no BLAKE2 with a key or a custom size. Tokens, IDs and peer messages
must not differ between servers, so another implementation takes its place. Neither is validated.
"""

from __future__ import annotations

import hashlib
import struct
from typing import TYPE_CHECKING

_MASK = 0xFFFFFFFF
_BLOCK_BYTES = 64
# The initialization vector, the message schedule and the quarter rounds of BLAKE2s (RFC 7693).
_IV = struct.unpack(
    ">8I", bytes.fromhex("6a09e667bb67ae853c6ef372a54ff53a510e527f9b05688c1f83d9ab5be0cd19")
)
_SIGMA = [
    [int(digit, 16) for digit in row]
    for row in (
        *("0123456789abcdef", "ea489fd61c02b753", "b8c052fdae367194", "7931dcbe265a40f8"),
        *("905724afe1bc683d", "2c6a0b834d75fe19", "c51fed4a0763928b", "db7ec13950f4862a"),
        *("6fe9b308c2d714a5", "a2847615fb9e3cd0"),
    )
]
_LANES = (
    *((0, 4, 8, 12), (1, 5, 9, 13), (2, 6, 10, 14), (3, 7, 11, 15)),
    *((0, 5, 10, 15), (1, 6, 11, 12), (2, 7, 8, 13), (3, 4, 9, 14)),
)


def _has_builtin_blake2() -> bool:
    try:
        hashlib.blake2b(digest_size=8)
    except (AttributeError, TypeError, ValueError):
        return False
    return True


_IS_BUILTIN = _has_builtin_blake2()

if TYPE_CHECKING or _IS_BUILTIN:
    from hashlib import blake2b as blake2b
else:
    from nacl.hashlib import blake2b as blake2b


def blake2s_digest(data: bytes, size: int) -> bytes:
    """Return the BLAKE2s hash of `data` with `size` bytes."""
    if _IS_BUILTIN:
        return hashlib.blake2s(data, digest_size=size).digest()
    # libsodium has no BLAKE2s, and OpenSSL's has only one size.
    state = [_IV[0] ^ 0x01010000 ^ size, *_IV[1:]]
    for start in range(0, len(data) or 1, _BLOCK_BYTES):
        end = min(len(data), start + _BLOCK_BYTES)
        block = data[start:end].ljust(_BLOCK_BYTES, b"\0")
        state = _compress(state, block, end, is_last=end == len(data))
    return struct.pack("<8I", *state)[:size]


def _compress(state: list[int], block: bytes, offset: int, *, is_last: bool) -> list[int]:
    words = struct.unpack("<16I", block)
    v = [*state, *_IV]
    v[12] ^= offset & _MASK
    v[13] ^= offset >> 32
    v[14] ^= _MASK if is_last else 0
    for schedule in _SIGMA:
        order = iter(schedule)
        for a, b, c, d in _LANES:
            for first, second in ((16, 12), (8, 7)):
                v[a] = (v[a] + v[b] + words[next(order)]) & _MASK
                v[d] = _rotate_right(v[d] ^ v[a], first)
                v[c] = (v[c] + v[d]) & _MASK
                v[b] = _rotate_right(v[b] ^ v[c], second)
    return [state[i] ^ v[i] ^ v[i + 8] for i in range(8)]


def _rotate_right(word: int, bits: int) -> int:
    return (word >> bits | word << (32 - bits)) & _MASK
