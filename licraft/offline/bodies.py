"""Backward-compatible re-exports of the HTTP bodies in `licraft.schema.offline`."""

from licraft.schema.offline import MAX_OFFLINE_SEATS as MAX_SEATS
from licraft.schema.offline import (
    MAX_TICKET_CHARS,
    MAX_TIME_S,
    Key,
    OfflineList,
    OfflineRenewal,
    OfflineRequest,
    OfflineReturn,
    OfflineSeat,
    OfflineView,
    Trait,
    Traits,
)

__all__ = [
    "MAX_SEATS",
    "MAX_TICKET_CHARS",
    "MAX_TIME_S",
    "Key",
    "OfflineList",
    "OfflineRenewal",
    "OfflineRequest",
    "OfflineReturn",
    "OfflineSeat",
    "OfflineView",
    "Trait",
    "Traits",
]
