"""The history of a pool in its license request, and what it tells a vendor about copies.

Each time that servers form a pool, the pool gets a new instance ID. A restore forms a pool with the
old pool key, and inherits the history in the backup. A vendor's sales register remembers the
histories of each pool key, so it notices when the instance behind a key has changed. Requests are
not signed and customers do lose pools, so a change only ever causes a warning.
"""

# Without this, the annotation of the field `date` would mean that field, and not the class.
from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from datetime import date
from pathlib import Path

import msgspec
from msgspec import Struct

from licraft.errors import LicenseError
from licraft.licensing.quoting import one_line
from licraft.schema.pool import PoolInstanceView
from licraft.util.atomic_files import atomic_write

PoolHistory = list[PoolInstanceView]
"""The instances that a pool was restored from, oldest first, and then the pool itself."""

_ID = "[0-9a-f]{12}"
_DAY = "[0-9]{4}-[0-9]{2}-[0-9]{2}"
_HISTORY_LINE = re.compile(
    rf"(?m)^\W*instance\s+({_ID})(?:, restored ({_DAY}) from a backup of ({_DAY}))?\s*$"
)


class PoolRequest(Struct):
    """What a customer's `licraft license request` says about the pool."""

    pool_key: str
    history: PoolHistory


class _RecordedRequest(Struct):
    """A request whose history differed from that of the pool's previous request."""

    date: date
    history: PoolHistory
    warning: str = ""


def format_history_lines(history: Sequence[PoolInstanceView]) -> str:
    """Format a pool's history for a license request, in lines that are too short to be wrapped."""
    return "".join(
        f"  instance  {each.id}"
        + (f", restored {each.restored} from a backup of {each.backup}" if each.restored else "")
        + "\n"
        for each in history
    )


def parse_history_lines(text: str) -> PoolHistory:
    """Return the history in a license request, which may be quoted in an email."""
    found = {fields[0]: PoolInstanceView(*fields) for fields in _HISTORY_LINE.findall(text)}
    return list(found.values())


def validate_history(value: object) -> PoolHistory:
    """Convert the `pool_history` of an order to a history. Raises LicenseError."""
    try:
        history = msgspec.convert(value, PoolHistory, from_attributes=True)
    except msgspec.ValidationError as error:
        raise LicenseError(f"`pool_history` is wrong: {one_line(str(error))}") from None
    if parse_history_lines(format_history_lines(history)) != history:
        raise LicenseError(
            "`pool_history` is wrong: expected the list from `licraft license request --json`"
        )
    return history


def record_requests(
    register: Path, requests: Sequence[tuple[str, PoolRequest]], today: date
) -> Iterator[str]:
    """Remember the requests of customers next to a locked sales register, and yield warnings.

    The requests have a file of their own, because vendors' scripts expect one sale in each row of
    the register. A problem with that file does not prevent a sale.
    """
    path = register.with_suffix(".pools.json")
    try:
        data = path.read_bytes() if path.exists() else b"{}"
        pools = msgspec.json.decode(data, type=dict[str, list[_RecordedRequest]])
    except (OSError, msgspec.DecodeError, UnicodeDecodeError) as error:
        yield f"{path} cannot be read, so restores are not checked: {one_line(str(error))}"
        return
    warnings = []
    is_changed = False
    for customer, request in requests:
        known = pools.setdefault(request.pool_key, [])
        earlier = [each for each in known if each.history]
        if earlier and earlier[-1].history == request.history:
            continue
        if warning := _describe_change(earlier, request.history):
            warning = f"{customer}, pool key {request.pool_key[:8]}...: {warning}"
            warnings.append(warning)
        known.append(_RecordedRequest(today, request.history, warning))
        is_changed = True
    try:
        if is_changed:
            with atomic_write(path, 0o666) as file:
                file.write(msgspec.json.format(msgspec.json.encode(pools)) + b"\n")
    except OSError as error:
        warnings.append(f"{path} cannot be written, so the request is not saved: {error.strerror}")
    yield from warnings


def _describe_change(earlier: Sequence[_RecordedRequest], history: PoolHistory) -> str:
    """Compare a pool's history with its earlier requests, and return a warning or ""."""
    ids = [each.id for each in history]
    now = history[-1]
    restored = (
        f"the pool was restored on {now.restored} from a backup of {now.backup}. That is normal "
        "after a loss of servers, provided that the old servers no longer run"
    )
    if not earlier:
        return restored if now.restored else ""
    last = earlier[-1].history[-1]
    seen = earlier[-1].date
    known = {each.id for request in earlier for each in request.history}
    # An old backup does not identify its pool, so it may well come from the last known instance.
    has_unknown_origin = history[0].restored and known.isdisjoint(ids)
    if last.id in ids or has_unknown_origin:
        return restored if now.restored else ""
    if now.id in known:
        cause = "which had already been succeeded by"
        unless = "this request is an old one"
    else:
        cause = "which does not descend from"
        unless = "the other instance was lost"
    return (
        f"POSSIBLE COPY: this request is from instance {now.id}, {cause} instance {last.id} (seen "
        f"on {seen}). Unless {unless}, two pools grant the same seats: ask the customer"
    )
