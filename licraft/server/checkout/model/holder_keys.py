"""The secret with which a client renews or returns its offline checkout.

A client deletes its offline seat if a pool accepts the key but has no such checkout. A pool that
was formed again from the same `pool.secret` must therefore not accept the original's keys, unless
it was restored from the original's backup.
"""

import hmac
from base64 import b32encode

from licraft.core.pool.state import PoolState
from licraft.server.consensus.pool_key import extract_key_seed

_KEY_BYTES = 10


def derive_holder_key(state: PoolState, id: str) -> str:
    """Return the key for a new offline checkout."""
    return _derive_key(state, id, state.instances[-1].id if state.has_own_holder_keys else "")


def is_holder_key(state: PoolState, id: str, key: str) -> bool:
    """Return whether this pool, or one that it was restored from, issued `key`."""
    keys = [derive_holder_key(state, id)]
    if any(state.restored) and not state.restore_parts:
        keys += [_derive_key(state, id, each) for each in ("", *(a.id for a in state.ancestors))]
    return any(hmac.compare_digest(each.encode(), key.encode()) for each in keys)


def _derive_key(state: PoolState, id: str, instance: str) -> str:
    digest = hmac.digest(
        extract_key_seed(state.secret), f"offline{instance} {id}".encode(), "sha256"
    )
    return b32encode(digest[:_KEY_BYTES]).decode().lower()
