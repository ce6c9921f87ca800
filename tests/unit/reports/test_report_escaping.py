"""CSV and HTML reports escape user-supplied text."""

import csv
import io
from html.parser import HTMLParser

import pytest
from hypothesis import given
from hypothesis import strategies as st

from licraft.reports.model.recommendations import format_recommendation
from licraft.reports.model.usage_model import FeatureUsage, UsageReport, UsageRow
from licraft.reports.rendering.csv_report import render_usage_csv
from licraft.reports.rendering.html_report import render_usage_html

HOSTILE = ("=1+1", "+1", "-1", "@x", "\tx", "\rx", '<script>alert("1")</script>', 'a",\r\n"b')


def feature(name: str = "cad", **more) -> FeatureUsage:
    """Some use of a feature."""
    fields = {
        "seats": 10,
        "peak": 6,
        "mean": 2.5,
        "seat_hours": 1800.25,
        "requests": 1200,
        "waited": 3,
        "denied": {"no_seats": 2},
        "idle": 4,
        "enough": {"95": 5, "99": 6, "100": 7},
        "week": [0.5] * 168,
        "days": [6] * 30,
        "wanted_days": [7] * 30,
    }
    return FeatureUsage(name, **fields | more)


def report(names, by: str = "") -> UsageReport:
    """A report with these names of features, and of users."""
    shares = [UsageRow(name, name, 1, 1.5, 2, 3) for name in names] if by else []
    begin, end = "2026-11-01T00:00:00+01:00", "2026-12-01T00:00:00+01:00"
    return UsageReport(begin, end, by, 0, [], [feature(name) for name in names], shares)


@pytest.mark.parametrize("by", ["", "user"])
def test_a_spreadsheet_gets_data_and_no_formula(by):
    text = render_usage_csv(report(HOSTILE, by))
    head, *rows = csv.reader(io.StringIO(text, newline=""))
    assert text.count("\r\n") == len(rows) + 1
    assert head[0] == "feature"
    assert len(rows) == len(HOSTILE)
    assert {len(row) for row in rows} == {len(head)}
    for name, row in zip(HOSTILE, rows, strict=True):
        shown = "".join(c if c.isprintable() else " " for c in name)
        assert row[0].removeprefix("'") == shown
        assert not row[0].startswith(("=", "+", "-", "@"))


FORMULA = tuple("=+-@\uff1d\uff0b\uff0d\uff20")


ODD = ";|:\t\n\r\", 'a\x1b\0\u202e"


@given(
    st.lists(st.text("".join(FORMULA) + ODD, min_size=1, max_size=9), max_size=4),
    st.sampled_from(";|\t:,"),
)
def test_no_cell_is_a_formula_wherever_a_spreadsheet_splits_lines(names, separator):
    """Text that is safe for one CSV parser may be unsafe for another."""
    text = render_usage_csv(report(names, "user"))
    assert all(c.isprintable() for c in text.replace("\r\n", ""))
    for row in csv.reader(io.StringIO(text, newline=""), delimiter=separator):
        assert not [cell for cell in row if cell.strip(' "').startswith(FORMULA)]


def test_plain_cells_are_as_scripts_read_them():
    """Scripts cut lines at commas."""
    text = render_usage_csv(report(["cad", "sim-2026.1", "Müller/ann@ws 1"], "user"))
    assert text.splitlines()[0] == "feature,user,peak,seat_hours,requests,denied"
    assert text.splitlines()[1] == "cad,cad,1,1.5,2,3"
    assert text.splitlines()[3] == "Müller/ann@ws 1,Müller/ann@ws 1,1,1.5,2,3"


def test_html_report_neutralizes_bidirectional_overrides():
    assert "\u202e" not in render_usage_html(report(["\u202eann", "b\x1b[2J"], "user"))


def test_html_report_escapes_user_text_and_is_self_contained():
    class Reader(HTMLParser):
        tags: set[str] = set()
        links: list[tuple[str, str | None]] = []
        text = ""

        def handle_starttag(self, tag, attrs):
            self.tags.add(tag)
            self.links += [each for each in attrs if each[0] in ("src", "href", "onload")]

        def handle_data(self, data):
            self.text += data

    page = render_usage_html(report(HOSTILE, "user"))
    reader = Reader()
    reader.feed(page)
    assert "script" not in reader.tags
    assert reader.links == []
    assert "url(" not in page
    assert HOSTILE[6] in reader.text
    assert "2026-11-01 to 2026-11-30" in reader.text


@pytest.mark.parametrize(
    ("use", "said"),
    [
        (feature(), "6 seats would have served 99 % of the requests at once. 4 of the 10 in"),
        (feature(seats=4, idle=0), "at once: 2 more than are in service."),
        (feature(seats=None, idle=None), "at once."),
        (feature(enough={"95": 0, "99": 0, "100": 0}, denied={}), "Nobody used it."),
    ],
)
def test_a_sentence_says_how_many_seats_are_enough(use, said):
    assert said in format_recommendation(use)
