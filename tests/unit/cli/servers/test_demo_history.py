"""The demo's simulated history looks like an office, and appears only in usage reports."""

from collections import Counter
from datetime import UTC, date, datetime, timedelta

import msgspec
import pytest

from licraft.cli.demo.history import simulate_history, write_history
from licraft.schema.events import EventKind, PoolEvent, SeatChange
from licraft.server.usage.log_files import UsageFiles, read_time_range
from licraft.server.usage.report_jobs import ReportDateRange, ReportJob, StatementJob
from licraft.server.usage.report_worker import compute_report
from licraft.server.usage.simulated_usage import SIMULATED_NOTE, simulated_usage_path
from licraft.server.usage.statement_usage import compute_monthly_usage
from licraft.util.clock import format_timestamp

SEATS = {"cad": 30, "sim": 20, "render": 10}
STARTED = datetime(2026, 11, 25, 11, 0).astimezone()


@pytest.fixture(scope="module")
def usage(tmp_path_factory):
    """The usage log directory of a demo that has installed its license."""
    directory = tmp_path_factory.mktemp("usage")
    time = format_timestamp(STARTED.timestamp() + 1)
    licensed = {feature: SeatChange(0, count) for feature, count in SEATS.items()}
    event = PoolEvent("alpha.1.1", time, EventKind.LICENSE, "alpha", licensed=licensed)
    UsageFiles(directory).append([msgspec.json.encode(event)])
    write_history([directory], SEATS, STARTED)
    return directory


def report(usage, first, last):
    days, now_s = ReportDateRange(first, last, "", None), STARTED.timestamp() + 2 * 86_400
    return compute_report(
        ReportJob(days, "alpha", str(usage), now_s, SEATS, SEATS, None, [], [], []), id
    )


def test_a_report_is_marked_and_recommends_the_feature_that_is_short(usage):
    found = report(usage, date(2026, 10, 27), date(2026, 11, 25))
    assert found.notes == [SIMULATED_NOTE]
    advice = {use.feature: use.advice for use in found.features}
    assert "have 10 seats" in advice["render"]
    assert ": buy " in advice["render"]
    assert "buy" not in advice["sim"]
    assert report(usage, date(2026, 11, 26), date(2026, 11, 26)).notes == []


def test_statements_and_the_log_itself_have_no_simulated_usage(usage):
    job = StatementJob(
        "2026-11", (), str(usage), STARTED.timestamp() + 60, SEATS, None, [], [], [], False
    )
    assert not any(use.peak for use in compute_monthly_usage(job, id).features)
    assert b"simulated" not in b"".join(read_time_range(usage, "", ""))
    assert len(UsageFiles(usage).read_last_lines(10)) == 1


def test_the_history_is_written_once(usage):
    before = simulated_usage_path(usage).read_bytes()
    write_history([usage], {"other": 1}, STARTED + timedelta(days=9))
    assert simulated_usage_path(usage).read_bytes() == before


def test_the_history_ends_before_the_real_usage_of_an_earlier_run(tmp_path):
    time = format_timestamp(STARTED.timestamp())
    UsageFiles(tmp_path).append(
        [msgspec.json.encode(PoolEvent("a.1.1", time, EventKind.LEADER, "a"))]
    )
    write_history([tmp_path], {"cad": 2}, datetime(2027, 1, 1, tzinfo=UTC))
    assert time.encode() in simulated_usage_path(tmp_path).read_bytes().splitlines()[-1]


@pytest.mark.parametrize("seats", [{"cad": 1}, {"cad": 3, "sim": 7}, {"units": 1001}])
def test_the_history_stays_within_the_license_and_leaves_nothing_open(seats):
    in_use, weekdays = Counter(), Counter()
    for event in simulate_history(seats, STARTED):
        if event.kind is EventKind.GRANTED:
            in_use[event.feature] += event.count
            weekdays[datetime.fromisoformat(event.time).astimezone().weekday()] += 1
            assert in_use[event.feature] <= seats[event.feature]
        elif event.kind is EventKind.RETURNED:
            in_use[event.feature] -= event.count
    assert not any(in_use.values())
    assert weekdays[1] > 3 * weekdays[6]


def test_the_seed_determines_the_history():
    first, again, other = (simulate_history({"cad": 3}, STARTED, seed) for seed in (1, 1, 2))
    assert first == again != other
