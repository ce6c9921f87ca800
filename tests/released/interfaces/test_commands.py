"""Scripts that use the released commands still work and get the same exit statuses."""

import copy
from typing import Any

import pytest

from released import commands, text

RELEASED: commands.Manifest = text.read("commands")
OPTION = {"type": "integer range", "min": 1, "max": 9, "default": 3}


def test_scripts_find_their_commands_options_and_exit_statuses() -> None:
    assert commands.broken(RELEASED, commands.describe()) == []


@pytest.mark.parametrize(
    "now",
    [
        {"-n, --count": OPTION},
        {"-n, --count, --seats": OPTION},
        {"-n, --count": OPTION | {"max": 10, "min": 0, "variable": "LICRAFT_COUNT"}},
        {"-n, --count": OPTION, "--user": {"type": "text"}, "argument 1": {"type": "text"}},
    ],
)
def test_a_command_may_accept_more_arguments(now: dict[str, Any]) -> None:
    assert _compared({"-n, --count": OPTION}, now) == []


@pytest.mark.parametrize(
    ("now", "fault"),
    [
        ({"--count": OPTION}, "-n, --count is gone"),
        ({"-n": OPTION, "--count": OPTION}, "-n, --count is gone"),
        ({"-n, --count": OPTION | {"type": "text"}}, "type was integer range and is text"),
        ({"-n, --count": OPTION | {"default": 4}}, "default was 3 and is 4"),
        ({"-n, --count": OPTION | {"max": 8}}, "max was 9 and is 8"),
        ({"-n, --count": OPTION | {"min": 2}}, "min was 1 and is 2"),
        ({"-n, --count": OPTION | {"required": True}}, "required was None and is True"),
        (
            {"-n, --count": OPTION, "argument 1": {"type": "text", "required": True}},
            "argument 1 was not asked for before",
        ),
        (
            {"-n, --count": OPTION, "options": {"come first": True}},
            "options was not asked for before",
        ),
    ],
)
def test_a_command_that_rejects_a_released_command_line_is_detected(
    now: dict[str, Any], fault: str
) -> None:
    (found,) = _compared({"-n, --count": OPTION}, now)
    assert fault in found


@pytest.mark.parametrize(
    ("before", "now", "is_more"),
    [
        ({"type": "text", "many": True}, {"type": "text"}, False),
        ({"type": "text"}, {"type": "text", "many": True}, True),
        ({"type": "choice", "choices": ["on"]}, {"type": "choice", "choices": ["on", "off"]}, True),
        ({"type": "choice", "choices": ["on"]}, {"type": "choice", "choices": ["off"]}, False),
        ({"type": "flag", "off": "--no-wait"}, {"type": "flag"}, False),
        ({"status": 3}, {"status": 1}, False),
    ],
)
def test_only_additions_are_compatible(
    before: dict[str, Any], now: dict[str, Any], is_more: bool
) -> None:
    assert (_compared({"--x": before}, {"--x": now}) == []) is is_more


def test_a_removed_command_is_detected() -> None:
    today = copy.deepcopy(RELEASED)
    del today["licraft license diff"]
    assert commands.broken(RELEASED, today) == ["licraft license diff: there is no such command"]


def _compared(before: dict[str, Any], now: dict[str, Any]) -> list[str]:
    return commands.broken({"licraft x": before}, {"licraft x": now})
