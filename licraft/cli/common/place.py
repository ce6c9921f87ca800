"""Describes a request's place in the queue, why it waits, and how long others have waited."""

from __future__ import annotations

from collections.abc import Mapping

from licraft.cli.common.messages import say
from licraft.monitoring.queue import HELD_BACK, QueuePlace, WaitReason
from licraft.values import shown_duration

_REASONS: dict[str, str] = {
    WaitReason.SEATS: "not enough seats",
    WaitReason.LIMIT: "limit reached",
    WaitReason.RESERVATION: "seats reserved for others",
    WaitReason.HOURS: "outside opening hours",
    WaitReason.BOOKING: "booking fully used",
    WaitReason.VERSION: "no seats for this version",
}
"""The web UI has the same words, in `web/waiting.js`."""


def say_place(place: QueuePlace, usual_s: float | None) -> None:
    """Tell the user at a terminal the place in the queue."""
    say(place_text(place, usual_s))


def place_text(place: QueuePlace, usual_s: float | None = None) -> str:
    """The place in the queue, the reason if it is known, and how long it may take."""
    reason = f" ({reason_text(place.reason)})" if place.reason else ""
    if place.reason in HELD_BACK:
        return f"number {place} in the queue{reason}"
    text = f"{'next' if place == 1 else f'number {place}'} in the queue{reason}"
    if place.ahead == 0 and place > 1:
        text += ", and next for a seat"
    elif place.ahead is not None and place.ahead < place - 1:
        text += f", and number {place.ahead + 1} for a seat"
    return text if usual_s is None else f"{text}; {waited_of_late(usual_s)}"


def reason_text(reason: str) -> str:
    """Why a request waits. Earlier releases send no reason: they list only waits for seats."""
    return _REASONS.get(reason or WaitReason.SEATS, reason)


def reasons_text(requests: Mapping[str, object]) -> str:
    """Numbers of waiting requests by their reason."""
    return ", ".join(f"{reason_text(reason)}: {count}" for reason, count in requests.items())


def waited_of_late(usual_s: float) -> str:
    """For how long people have waited, in round figures."""
    return (
        f"of late people waited about {shown_duration(round(usual_s, -1 if usual_s > 60 else 0))}"
    )
