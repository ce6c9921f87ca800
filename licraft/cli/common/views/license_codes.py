"""How commands show the terms of license codes."""

from __future__ import annotations


def format_pool_binding(pool: str | None, pool_key: str | None) -> str | None:
    """Describe the pool name and key to which a code is bound, or return None if there are none."""
    return pool if pool_key is None else f"{pool or 'any'}, key {pool_key[:8]}..."
