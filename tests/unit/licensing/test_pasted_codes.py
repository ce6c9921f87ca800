"""Codes mangled by mail clients and word processors are repaired if unambiguous, and reported
otherwise.
"""

import textwrap

import pytest
from hypothesis import given
from hypothesis import strategies as st

from licraft.errors import LicenseError
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate
from licraft.licensing.pasted_text import split_codes
from licraft.licensing.typo_locator import altered_place

KEY = generate()
KEYS = [KEY.public]


def with_hyphens(wanted: str) -> str:
    """A code that has `wanted`, hyphens, in its signature, once."""
    while True:
        code = make_code(KEY, feature="cad", count=5)
        if code.rpartition(".")[2].count("-") == len(wanted) and wanted in code[-60:]:
            return code


ONE, TWO = with_hyphens("-"), with_hyphens("--")

wraps = st.integers(20, 100)
quotings = st.sampled_from(["", "> ", ">", ">> ", "> > ", "| ", "  > ", "\t"])
line_ends = st.sampled_from(["\n", "\r\n", " \n", "=\n", "=\r\n", "\n\n", "\u00a0\n"])
arounds = st.sampled_from(
    [
        *(("", ""), ('"', '"'), ("'", "'"), ("`", "`"), ("<", ">"), ("\ufeff", ""), ("  ", ",\n")),
        *(("\u201c", "\u201d"), ("\u2018", "\u2019"), ("\u201e", "\u201c"), ("\u00ab", "\u00bb")),
    ]
)
hyphens = st.sampled_from(list("-\u2010\u2011\u2012\u2212\ufe58\ufe63\uff0d\u2013\u2014\u2015"))
invisible = st.sampled_from(list("\u00ad\u200b\u200c\u200d\u200e\u200f\u202a\u2060\u2066\ufeff"))


@given(wraps, quotings, line_ends, arounds, hyphens, invisible, st.data())
def test_changes_by_mail_clients_and_word_processors_are_undone(
    width, quoting, line_end, around, hyphen, dust, data
):
    code = data.draw(st.sampled_from([ONE, TWO]))
    place = data.draw(st.integers(0, len(code)))
    text = (code[:place] + dust + code[place:]).replace("-", hyphen)
    lines = textwrap.wrap(f"{around[0]}{text}{around[1]}", width, break_on_hyphens=False)
    pasted = line_end.join(f"{quoting}{line}" for line in lines)
    assert read_code(pasted, KEYS).code == code
    assert read_code(pasted, KEYS).trusted


def test_a_closing_quote_may_stand_alone_behind_a_soft_line_break():
    assert read_code(f'"{ONE[:60]}=\n{ONE[60:]}=\n"', KEYS).code == ONE


@pytest.mark.parametrize("dash", ["\u2013", "\u2014", "\u2015"])
def test_a_long_dash_stands_for_one_hyphen_or_for_two(dash):
    assert read_code(ONE.replace("-", dash), KEYS).code == ONE
    assert read_code(TWO.replace("--", dash), KEYS).code == TWO
    assert read_code(TWO.replace("-", dash), KEYS).code == TWO


def test_unrepairable_long_dash_is_reported_with_its_position():
    place = ONE.index("-") + 1
    with pytest.raises(
        LicenseError, match=rf"character {place} of .*U\+2014 EM DASH\)\. It stands for one hyphen"
    ):
        read_code(ONE.replace("-", "\u2014") + "AA", KEYS)


def test_text_without_the_code_prefix_gets_a_specific_error():
    for text, message in (
        (f"x{ONE}", "a code may begin at character 2"),
        (f"Dear\ncustomer: {ONE[:-9]}", "a code may begin at character 11 of line 2"),
        (f'"{ONE.lower()}"', "it begins with 'lic1.', not `LIC1.`: codes are case-sensitive"),
        ("LIC2.a.b", "it does not begin with `LIC1.`$"),
    ):
        with pytest.raises(LicenseError, match=message):
            read_code(text, KEYS)


def test_period_after_a_code_is_ignored():
    assert read_code(f"{ONE}.", KEYS).trusted


def test_error_position_refers_to_the_pasted_text():
    for text, place in (
        (f"  {ONE[:20]}+{ONE[21:]}", "character 21 of the"),
        (f"> {ONE[:20]}\n> {ONE[20:40]}\n> {ONE[40:50]}\u00e9{ONE[51:]}", "character 13 of line 3"),
    ):
        with pytest.raises(LicenseError, match=place):
            read_code(text, KEYS)


@pytest.mark.parametrize("width", [40, 76, 1000])
@pytest.mark.parametrize("quoting", ["", "> ", "  "])
def test_several_codes_in_one_text_are_separated(width, quoting):
    codes = [ONE, TWO, make_code(KEY, feature="sim", count=1)]
    lines = [line for code in codes for line in (*textwrap.wrap(code, width), "")]
    text = "\n".join(f"{quoting}{line}" for line in lines)
    assert [read_code(part, KEYS).code for part in split_codes(text)] == codes
    assert split_codes(f" \n\n{text}") == split_codes(text)
    assert split_codes(f"Dear customer,\n{text}\n-- \nVendor Inc.\n") == split_codes(text)
    assert split_codes("") == []


# -- one character altered ----------------------------------------------------------------


def altered(code: str, at: int, symbol: str) -> str:
    other = symbol if code[at] != symbol else chr(ord(symbol) + 1)
    return f"{code[:at]}{other}{code[at + 1 :]}"


@pytest.mark.gate
@pytest.mark.parametrize("at", [5, 8, 57, 130, 214, 219, 260])
def test_one_altered_character_is_found(at):
    if ONE[at] == ".":
        at += 1
    wrong = altered(ONE, at, "A")
    step = altered_place(wrong, KEYS)
    assert step == f"its character {at + 1} is {wrong[at]!r} but should be {ONE[at]!r}"


@pytest.mark.gate
def test_a_character_lost_added_or_swapped_is_found():
    assert ONE[57] != ONE[56]
    assert ONE[57] != ONE[58]
    lost = altered_place(ONE[:57] + ONE[58:], KEYS)
    assert lost == f"{ONE[57]!r} is missing before its character 58"
    added = f"{ONE[:57]}{altered(ONE, 57, 'Q')[57]}{ONE[57:]}"
    assert altered_place(added, KEYS) == f"its character 58, {added[57]!r}, was added"
    swapped = f"{ONE[:57]}{ONE[58]}{ONE[57]}{ONE[59:]}"
    assert altered_place(swapped, KEYS) == "its characters 58 and 59 are swapped"


@pytest.mark.gate
def test_code_with_more_than_one_typo_is_not_located():
    stranger = generate()
    twice = altered(altered(ONE, 57, "A"), 100, "A")
    assert altered_place(twice, KEYS) is None
    assert altered_place(make_code(stranger, feature="cad", count=5), KEYS) is None
    assert altered_place("LIC1." + "A" * 5000, KEYS) is None
