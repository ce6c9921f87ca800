"""Messages that describe a queue position and the reason for a wait."""

from importlib.resources import files

import pytest

from licraft.cli.common.views.queue_messages import format_queue_position, format_wait_reason
from licraft.schema.queue import QueuePosition, WaitReason

USUAL = "; recent waits were about 5s"


@pytest.mark.parametrize(
    ("place", "text"),
    [
        (QueuePosition(1), f"next in the queue{USUAL}"),
        (QueuePosition(3, "seats", 2), f"number 3 in the queue (not enough seats){USUAL}"),
        (QueuePosition(9, "", 0), f"number 9 in the queue, and next for a seat{USUAL}"),
        (QueuePosition(9, "", 1), f"number 9 in the queue, and number 2 for a seat{USUAL}"),
        (QueuePosition(1, "limit", 0), "number 1 in the queue (limit reached)"),
        (QueuePosition(2, "newer", 1), f"number 2 in the queue (newer){USUAL}"),
    ],
)
def test_only_a_request_that_competes_for_seats_gets_an_estimate(place, text):
    assert format_queue_position(place, 5.0) == text


@pytest.mark.parametrize("reason", WaitReason)
def test_the_web_ui_has_the_same_words_for_each_reason(reason):
    script = (files("licraft") / "web/wait-reasons.js").read_text()
    assert f'["{reason}", "{format_wait_reason(reason)}"]' in script
