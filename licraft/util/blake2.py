"""BLAKE2b that gives the same results on a Python in FIPS mode.

In that mode, RHEL's Python has no BLAKE2 with a key or a custom size. Tokens and IDs must not
differ between machines, so libsodium's takes its place. Neither is validated.
"""

import hashlib
from typing import TYPE_CHECKING


def _has_builtin_blake2() -> bool:
    try:
        hashlib.blake2b(digest_size=8)
    except (AttributeError, TypeError, ValueError):
        return False
    return True


if TYPE_CHECKING or _has_builtin_blake2():
    from hashlib import blake2b as blake2b
else:
    from nacl.hashlib import blake2b as blake2b
