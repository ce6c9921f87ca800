"""A report on many events adds up. `benchmarks/usage_report.py` measures its speed."""

from datetime import UTC, datetime, timedelta

import pytest
from support.samples.usage_year import BEGIN_S, FEATURES, write_usage_log

from licraft.reports.log.log_events import UsageLogReader
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.usage_report_builder import UsageReportBuilder
from licraft.server.usage.log_files import read_time_range

EVENTS = 100_000


@pytest.mark.gate
def test_a_hundred_thousand_events_are_all_counted(tmp_path):
    written = write_usage_log(tmp_path, EVENTS)
    begin = datetime.fromtimestamp(BEGIN_S, UTC)
    usage = UsageReportBuilder(ReportPeriod(begin, begin + timedelta(days=500), UTC))
    lines = UsageLogReader()
    usage.process_events(lines.read([read_time_range(tmp_path, "", "")]))
    report = usage.build_report()
    assert (len(report.features), report.missing) == (FEATURES, 0)
    granted = sum(use.requests for use in report.features)
    denied = sum(sum(use.denied.values()) for use in report.features)
    still_open = 2 * granted + denied - written
    assert 0 <= still_open < 200
    assert all(use.peak <= use.enough["100"] for use in report.features)
