"""The wording of transfers of seats, and the list of the latest ones in the event stream."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from itertools import islice

from licraft.core.seats.borrow_types import BorrowSource
from licraft.schema.events import EventKind, PoolEvent, SeatTransfer
from licraft.schema.failovers import TransferList, TransferView
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.util.plurals import format_count

MAX_TRANSFERS = 100
_MERGE_S = 10.0
"""Moves with the same feature, source, target and reason are listed as one if they are this close.
"""
_MERGE_DEPTH = 20
_REASONS = {
    "request": "requests at {target} needed more seats",
    "threshold": "{target} was above its borrowing threshold",
    "failover": "clients of a failed server needed new seats",
    "adoption": "{source} was down, and its clients failed over",
    "handover": "clients switched from {source} to {target}",
    "distribution": "to follow the distribution of seats",
    "excess": "they were being retired, or were no longer licensed or leased",
    "idle": "{source} had more than half of the unused seats",
    "out_of_service": "{source} was stopping, draining or leaving the pool",
}
_UNNAMED_LENDERS: dict[str, str] = {
    BorrowSource.LEADER: "the leader",
    BorrowSource.FREE: "",
    BorrowSource.DOWN: "a down server",
    BorrowSource.OTHERS: "another server",
}
"""The sources of a borrow by a server of an earlier release, whose event does not name the lender.
"""
_KINDS = frozenset((EventKind.BORROWED, EventKind.TRANSFERRED, EventKind.ADOPTED, EventKind.MOVED))


def describe_reason(transfer: SeatTransfer) -> str:
    """Return why seats moved, as a phrase."""
    phrase = _REASONS.get(transfer.reason)
    if phrase is None:
        return transfer.reason
    return phrase.format(source=transfer.source, target=transfer.target)


def describe_transfer(transfer: SeatTransfer, feature: str, count: int, unit: str) -> str:
    """Return a sentence that names the source, the target and the reason of a transfer."""
    seats = f"{format_count(count, unit)} of {feature}"
    source = transfer.source or "the free pool"
    if transfer.reason in ("request", "threshold", "failover"):
        what = f"{transfer.target} borrowed {seats} from {source}"
    else:
        what = f"{seats} moved from {source} to {transfer.target or 'the free pool'}"
    return f"{what} ({describe_reason(transfer)})"


@dataclass(slots=True)
class _Entry:
    first_time: str
    time: str
    feature: str
    count: int
    transfer: SeatTransfer


class RecentTransfers:
    """The latest transfers of seats in the whole pool."""

    def __init__(self, events: EventStream) -> None:
        self._transfers: deque[_Entry] = deque(maxlen=MAX_TRANSFERS)
        for stored in events.events_after(0):
            self._on_event(stored)
        events.listeners.append(self._on_event)

    def list_recent(self, unit_of: Callable[[str], str]) -> TransferList:
        """Return the transfers, newest first. `unit_of` names a feature's unit, such as `seat`."""
        return TransferList(
            [
                TransferView(
                    each.time,
                    each.feature,
                    each.count,
                    each.transfer.source,
                    each.transfer.target,
                    each.transfer.reason,
                    describe_reason(each.transfer),
                    describe_transfer(
                        each.transfer, each.feature, each.count, unit_of(each.feature)
                    ),
                )
                for each in sorted(self._transfers, key=lambda each: each.time, reverse=True)
            ]
        )

    def _on_event(self, stored_event: StoredEvent) -> None:
        event = stored_event.event
        if event.kind not in _KINDS or not event.count:
            return
        transfer = _read_transfer(event)
        for entry in islice(reversed(self._transfers), _MERGE_DEPTH):
            if (entry.feature, entry.transfer) == (event.feature, transfer):
                if _are_close(entry.first_time, event.time):
                    entry.time = max(entry.time, event.time)
                    entry.count += event.count
                    return
                break
        self._transfers.append(_Entry(event.time, event.time, event.feature, event.count, transfer))


def _read_transfer(event: PoolEvent) -> SeatTransfer:
    if event.transfer is not None:
        return event.transfer
    if event.kind is EventKind.BORROWED:
        return SeatTransfer(_UNNAMED_LENDERS.get(event.other, ""), event.server, event.reason)
    reason = "adoption" if event.kind is EventKind.ADOPTED else "handover"
    return SeatTransfer(event.other, event.server, reason)


def _are_close(first: str, second: str) -> bool:
    try:
        gap = datetime.fromisoformat(second) - datetime.fromisoformat(first)
    except TypeError, ValueError:  # A damaged line of the usage log.
        return False
    return abs(gap.total_seconds()) <= _MERGE_S
