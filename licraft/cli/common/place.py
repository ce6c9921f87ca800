"""Tells people their place in the queue, and how long others have waited."""

from __future__ import annotations

from licraft.cli.common.messages import say
from licraft.values import shown_duration


def say_place(place: int, usual_s: float | None) -> None:
    """Tell the user at a terminal the place in the queue."""
    say(place_text(place, usual_s))


def place_text(place: int, usual_s: float | None) -> str:
    """The place in the queue, and how long it may take."""
    text = "next in the queue" if place == 1 else f"number {place} in the queue"
    return text if usual_s is None else f"{text}; {waited_of_late(usual_s)}"


def waited_of_late(usual_s: float) -> str:
    """For how long people have waited, in round figures."""
    return (
        f"of late people waited about {shown_duration(round(usual_s, -1 if usual_s > 60 else 0))}"
    )
