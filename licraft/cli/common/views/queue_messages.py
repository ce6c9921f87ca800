"""Messages about a waiting request: its queue position, reason and typical wait time."""

from collections.abc import Mapping

from licraft.cli.common.terminal.messages import print_message
from licraft.schema.queue import NON_COMPETING_REASONS, QueuePosition, WaitReason
from licraft.util.value_parsing import format_duration

_REASONS: dict[str, str] = {
    WaitReason.SEATS: "not enough seats",
    WaitReason.LIMIT: "limit reached",
    WaitReason.RESERVATION: "seats reserved for others",
    WaitReason.HOURS: "outside opening hours",
    WaitReason.BOOKING: "booking fully used",
    WaitReason.VERSION: "no seats for this version",
}
"""The web UI uses the same wording for these reasons."""


def print_queue_position(position: QueuePosition, typical_wait_s: float | None) -> None:
    """Print a waiting request's queue position to standard error."""
    print_message(format_queue_position(position, typical_wait_s))


def format_queue_position(position: QueuePosition, typical_wait_s: float | None = None) -> str:
    """Describe a queue position, with the reason and the typical wait time if known."""
    reason = f" ({format_wait_reason(position.reason)})" if position.reason else ""
    if position.reason in NON_COMPETING_REASONS:
        return f"number {position} in the queue{reason}"
    text = f"{'next' if position == 1 else f'number {position}'} in the queue{reason}"
    if position.ahead == 0 and position > 1:
        text += ", and next for a seat"
    elif position.ahead is not None and position.ahead < position - 1:
        text += f", and number {position.ahead + 1} for a seat"
    return text if typical_wait_s is None else f"{text}; {format_typical_wait(typical_wait_s)}"


def format_wait_reason(reason: str) -> str:
    """Describe why a checkout request is waiting in the queue."""
    return _REASONS.get(reason or WaitReason.SEATS, reason)


def format_wait_reasons(requests: Mapping[str, object]) -> str:
    """Format the number of waiting requests for each reason as a comma-separated list."""
    return ", ".join(f"{format_wait_reason(reason)}: {count}" for reason, count in requests.items())


def format_typical_wait(typical_wait_s: float) -> str:
    """Return a phrase that says roughly how long recent requests waited for seats."""
    return (
        "recent waits were about "
        f"{format_duration(round(typical_wait_s, -1 if typical_wait_s > 60 else 0))}"
    )
