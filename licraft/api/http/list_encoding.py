"""Encodes long lists as JSON in batches, so that checkouts are served in between."""

import asyncio
from collections.abc import Iterable
from itertools import islice
from typing import Any

from msgspec import Raw, json

_BATCH_ROWS = 500


async def encode_rows(rows: Iterable[object]) -> list[Any]:
    """Return each row pre-encoded as JSON, for use in place of the rows in a response body."""
    remaining = iter(rows)
    encoded = []
    while some := [Raw(json.encode(row)) for row in islice(remaining, _BATCH_ROWS)]:
        encoded += some
        await asyncio.sleep(0)
    return encoded
