"""The bodies of calls about a whole pool: its settings, and the usage log of a lost one."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

MAX_TTL_S = 7 * 86400.0


class PoolSettings(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`PUT /v1/pool`: settings to change; those that are left out stay.

    People see the pool as `shown_as`, or by its own name if that is empty.
    """

    ttl: Annotated[float, Meta(gt=0, le=MAX_TTL_S)] | None = None
    shown_as: Annotated[str, Meta(max_length=64)] | None = None


class SavedUsage(Struct, forbid_unknown_fields=True):
    """`PUT /v1/saved/usage`: a part of a usage log, numbered from 0; the last has no lines."""

    part: Annotated[int, Meta(ge=0)]
    lines: str
