"""Tables on a terminal: wrapping, wide characters, colors and consoles without them."""

import io
import sys

import click
import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from rich.cells import cell_len

from licraft.cli.common.terminal.output import print_table

ROWS = [("a1", 5, "up", "the CAD team in building 7"), ("b22", 1000, "down", "設計部の山田さん")]


class Terminal(io.TextIOWrapper):
    def isatty(self):
        return True


def show(rows, width, headings=("ID", "SEATS", "STATE", "CONTACT"), encoding="utf-8", **variables):
    screen = Terminal(io.BytesIO(), encoding, "replace")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "stdout", screen)
        for name, value in {"COLUMNS": width, "TERM": "xterm", "NO_COLOR": "", **variables}.items():
            patch.setenv(name, str(value))
        print_table({name: lambda row, n=n: row[n] for n, name in enumerate(headings)}, rows)
    return screen.buffer.getvalue().decode(encoding)


def test_a_narrow_terminal_wraps_text_at_spaces_and_between_wide_characters():
    assert click.unstyle(show(ROWS, 32)).splitlines() == [
        "ID   SEATS  STATE  CONTACT",
        "────────────────────────────────",
        "a1       5  up     the CAD team",
        "                   in building 7",
        "b22   1000  down   設計部の山田",
        "                   さん",
    ]


@given(st.lists(st.text("ab -設計e\u0301", max_size=40), max_size=4), st.integers(22, 60))
@example(["aaaaaaaa\u0301"], 22)
@example(["aaaaa \u0301"], 22)
def test_wrapping_loses_no_character_and_keeps_the_columns_aligned(texts, width):
    rows = [(text, "47-11@alpha", 12345) for text in texts]
    lines = click.unstyle(show(rows, width + 2, ("USER", "ID", "SEATS"))).splitlines()
    assert max(map(cell_len, lines)) <= width + 2
    firsts = [line for line in lines if line.endswith("  47-11@alpha  12345")]
    assert [cell_len(line) for line in firsts] == [cell_len(lines[1])] * len(rows)
    shown = "".join(line.removesuffix("47-11@alpha  12345") for line in lines[2:])
    assert shown.replace(" ", "") == "".join(texts).replace(" ", "")


def test_ids_and_numbers_stay_whole_even_if_the_table_cannot_fit():
    assert click.unstyle(show(ROWS, 8)).count("b22   1000  down") == 1


def test_headings_are_bold_and_states_have_colors():
    shown = show(ROWS, 80)
    assert shown.startswith(click.style("ID   SEATS  STATE  CONTACT", bold=True))
    assert click.style("up   ", "green") in shown
    assert click.style("down ", "red") in shown


@pytest.mark.parametrize("variables", [{"NO_COLOR": "1"}, {"TERM": "dumb"}])
def test_colors_can_be_turned_off(variables):
    assert show(ROWS, 80, **variables) == click.unstyle(show(ROWS, 80))


def test_an_old_console_gets_neither_escape_sequences_nor_box_characters(monkeypatch):
    monkeypatch.setattr("licraft.util.portable.shells.enable_escape_sequences", lambda: False)
    assert show([("a1", 5, "up", "ann")], 80, encoding="cp1252").splitlines() == [
        "ID  SEATS  STATE  CONTACT",
        "-------------------------",
        "a1      5  up     ann",
    ]
