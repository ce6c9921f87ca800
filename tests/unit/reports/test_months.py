"""What a report says of each month, and how many seats to buy."""

import csv
import io
import json
import re
import time
from datetime import UTC, date, datetime, timedelta

import msgspec
import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.reports.history.license_history import LicenseChangeLog, prevailing_seat_count
from licraft.reports.model.periods import default_first_day
from licraft.reports.model.recommendations import PeriodDemand, recommend_purchase
from licraft.reports.rendering.svg_chart import Bar, render_bar_chart
from licraft.schema.checkouts import ClientInfo
from licraft.schema.events import EventKind, PoolEvent, SeatChange
from licraft.server.usage.log_files import UsageFiles


def day_of_work(day: datetime, granted: int, denied: int) -> list[PoolEvent]:
    """Seats of cad that are held for an hour, each by somebody else, and denials in that hour."""
    events = []

    def add(at: datetime, kind: EventKind, number: int, **more) -> None:
        id, who = f"alpha.{day:%m%d}.{len(events)}", ClientInfo(user=f"u{number}", host="ws")
        event = PoolEvent(id, f"{at:%Y-%m-%dT%H:%M:%S}Z", kind, "alpha", "", "cad", 1, **more)
        events.append(msgspec.structs.replace(event, client=who))

    for number in range(granted):
        add(day, EventKind.GRANTED, number, checkout=f"{day:%m%d}-{number}")
    for number in range(denied):
        at = day + timedelta(minutes=9)
        add(at, EventKind.DENIED, granted + number, reason="no_seats")
    for number in range(granted):
        at = day + timedelta(hours=1)
        checkout = f"{day:%m%d}-{number}"
        add(at, EventKind.RETURNED, number, checkout=checkout, seconds=3600.0)
    return events


@pytest.fixture
def report(tmp_path, monkeypatch):
    """Run the command on the log of a growing company that has had 120 seats since July."""
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    licensed = {"cad": SeatChange(90, 120)}
    events = [
        PoolEvent("a.1.1", "2026-05-01T00:00:00Z", EventKind.LEADER, "alpha"),
        *day_of_work(datetime(2026, 6, 3, 9, tzinfo=UTC), 90, 10),
        PoolEvent("a.1.2", "2026-07-01T00:00:00Z", EventKind.LICENSE, "alpha", licensed=licensed),
        *day_of_work(datetime(2026, 10, 7, 9, tzinfo=UTC), 120, 40),
        *day_of_work(datetime(2026, 11, 4, 9, tzinfo=UTC), 120, 20),
        PoolEvent("a.1.3", "2026-12-01T00:00:00Z", EventKind.LEADER, "alpha"),
    ]
    UsageFiles(tmp_path / "usage").append([msgspec.json.encode(event) for event in events])

    def run(*options: str) -> str:
        done = CliRunner().invoke(cli, ["report", "usage", "--dir", str(tmp_path), *options])
        assert done.exit_code == 0, done.output
        return done.stdout

    yield run
    monkeypatch.undo()
    time.tzset()


def test_report_shows_how_many_seats_the_busiest_month_needs(report):
    shown = report("--from", "2026-05-01", "--by", "month")
    said = "cad: you have 120 seats; 159 would have been enough in October 2026: buy 39"
    assert said in shown.splitlines()
    rows = {line.split()[1]: line.split()[2:] for line in shown.splitlines() if "cad  " in line}
    assert rows["2026-05"] == ["90", "0", "0", "0", "0.0", "0", "0"]
    assert rows["2026-06"] == ["90", "90", "100", "99", "90.0", "90", "10"]
    assert rows["2026-10"] == ["120", "120", "160", "159", "120.0", "120", "40"]


def test_json_and_csv_have_the_same_months(report):
    options = ("--by", "month")  # of twelve months the log has seven
    found = json.loads(report("--json", *options))
    (use,) = found["features"]
    assert (use["licensed"], use["buy"]) == (120, 39)
    assert found["shares"] == use["months"]
    rows = list(csv.DictReader(io.StringIO(report("--csv", *options))))
    assert [row["month"] for row in rows] == [f"2026-{month:02}" for month in range(5, 12)]
    for row, month in zip(rows, use["months"], strict=True):
        for name in ("peak", "wanted", "licensed", "requests", "denied"):
            assert row[name] == str(month[name])
        assert row["enough_for_99_percent"] == str(month["enough"]["99"])
    (row,) = csv.DictReader(io.StringIO(report("--csv", "--from", "2026-05-01")))
    assert (row["licensed"], row["buy"]) == ("120", "39")


def test_html_report_shows_the_shortage_of_each_month(report):
    page = report("--html", "--from", "2026-05-01")
    assert "<b>cad</b>: you have 120 seats; 159 would have been enough in October 2026" in page
    bars = re.findall(r"<title>(2026-\d\d: [^<]*)</title>(.*?)</g>", page)
    assert [title for title, _ in bars][4:] == [
        "2026-09: 0 wanted, 120 licensed",
        "2026-10: 159 wanted, 120 licensed",
        "2026-11: 139 wanted, 120 licensed",
    ]
    height = {
        kind: float(h) for kind, h in re.findall(r"class=(\w+) [^>]*height=\"(.*?)\"", bars[5][1])
    }
    assert height["lack"] / height["use"] == pytest.approx(39 / 120, rel=0.01)
    assert ">Oct</text>" in bars[5][1]
    days = report("--html", "--from", "2026-10-05", "--to", "2026-10-11")
    assert "<title>2026-10-07: 120 in use, 160 wanted</title>" in days
    assert ">7 Oct</text>" in days


@pytest.mark.parametrize("most", [0, 1, 5, 6, 11, 120, 999, 5_000_001])
def test_a_scale_has_few_round_marks_up_to_the_highest_bar(most):
    drawn = render_bar_chart([Bar(most, 0, None, "")], "")
    marks = [int(mark.replace(",", "")) for mark in re.findall(r'end">([\d,]+)<', drawn)]
    assert marks[0] == 0
    assert marks[-1] >= max(most, 1) > marks[-2]
    assert len(marks) <= 6
    assert {mark / (marks[1] or 1) for mark in marks} == set(range(len(marks)))
    assert f"{marks[1]}".rstrip("0") in ("1", "2", "5")


@pytest.mark.parametrize(
    ("end", "first"),
    [
        (datetime(2026, 12, 24, 9), date(2026, 1, 1)),
        (datetime(2026, 12, 1), date(2025, 12, 1)),
        (datetime(2027, 1, 1), date(2026, 1, 1)),
    ],
)
def test_a_table_by_month_has_twelve_months(end, first):
    assert default_first_day(end, "month") == first


YEAR = PeriodDemand("from 2026-01-01 to 2026-12-31", 900, 149)
MAY, JUNE = PeriodDemand("in May 2026", 400, 140), PeriodDemand("in June 2026", 99, 300)


@pytest.mark.parametrize(
    ("licensed", "whole", "months", "days", "buy", "said"),
    [
        (120, YEAR, [MAY, JUNE], 365, 20, "140 would have been enough in May 2026: buy 20"),
        (120, YEAR, [JUNE], 365, 29, "149 would have been enough from 2026-01-01 to"),
        (120, YEAR, [MAY], 30, 29, "149 would have been enough from 2026-01-01 to"),
        (140, YEAR, [MAY], 365, 0, ""),
        (None, YEAR, [MAY], 365, None, ""),
        (1, YEAR, [MAY], 6, None, "1 seat, and 149 were needed; less than a week is too short"),
        (120, JUNE, [JUNE], 30, None, "fewer than 100 requests are too few to say how many"),
        (300, JUNE, [JUNE], 30, None, ""),
    ],
)
def test_a_purchase_is_advised_only_where_enough_is_known(licensed, whole, months, days, buy, said):
    number, sentence = recommend_purchase(licensed, whole, months, days)
    assert number == buy
    assert said in sentence
    assert bool(said) == bool(sentence)


@pytest.mark.parametrize(
    ("licensed", "seats", "said"),
    [
        (
            20,
            range(18, 26),
            ": buy 5; demand grows by 12 seats a year: at that rate you need 37 next",
        ),
        (20, range(18, 26), "next year, so buy 17 in total by then"),
        (30, range(18, 26), "next year, so buy 7 by then"),
        (30, range(18, 26), "you have 30 seats, enough so far; demand grows by 12 seats a year"),
        (37, range(18, 26), ""),
        (30, range(21, 26), ""),
        (30, [25] * 8, ""),
        (30, range(25, 17, -1), ""),
        (26, [18, 25, 17, 24, 18, 25, 19, 24], ""),
    ],
    ids=[
        "short",
        "total",
        "later",
        "short soon",
        "enough",
        "few months",
        "level",
        "falling",
        "unsteady",
    ],
)
def test_steady_growth_is_carried_on_to_next_year(licensed, seats, said):
    months = [PeriodDemand("in a month", 400, count) for count in seats]
    _, sentence = recommend_purchase(licensed, YEAR, months, 365)
    assert said in sentence
    assert bool(said) == bool(sentence)


def test_licensed_seats_are_known_back_to_the_first_event_without_them():
    seats = LicenseChangeLog()
    seats.record_change(100, None)  # of an older release
    seats.record_change(200, {"cad": SeatChange(5, 9), "sim": SeatChange(0, 1)})
    seats.record_change(300, {"sim": SeatChange(1, 0)})
    cad, sim = seats.history_for("cad", None), seats.history_for("sim", 0)
    assert [prevailing_seat_count(cad, begin, begin + 100) for begin in (0, 100, 200, 300)] == [
        None,
        5,
        9,
        9,
    ]
    assert [prevailing_seat_count(sim, begin, begin + 100) for begin in (100, 200, 300)] == [
        0,
        1,
        0,
    ]
    assert prevailing_seat_count(cad, 0, 110) == 5
    assert prevailing_seat_count(sim, 0, 210) == 1
    assert prevailing_seat_count(seats.history_for("cam", None), 0, 400) is None
    assert prevailing_seat_count(seats.history_for("cam", 7), 0, 400) == 7


def test_advice_distinguishes_licensed_seats_from_seats_in_service():
    """With an overdraft the table above the advice shows more seats than are licensed."""
    _, sentence = recommend_purchase(2, YEAR, [MAY], 365, in_service=4)
    assert sentence.startswith("you have 2 seats licensed (4 in service); ")
