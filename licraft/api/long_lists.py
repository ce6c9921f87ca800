"""Encodes long lists a few rows at a time, so that checkouts are served in between."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from itertools import islice
from typing import Any

from msgspec import Raw, json

_ROWS_AT_ONCE = 500


async def encode_rows(rows: Iterable[object]) -> list[Any]:
    """The rows as JSON, to stand in their place in a response body."""
    remaining, encoded = iter(rows), []
    while some := [Raw(json.encode(row)) for row in islice(remaining, _ROWS_AT_ONCE)]:
        encoded += some
        await asyncio.sleep(0)
    return encoded
