"""A checkout whose end was lost counts until the first outage that may have lost it."""

import json
from datetime import UTC, datetime

import pytest

from licraft.reports.log.log_events import CurrentCheckouts, UsageLogReader
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.usage_report_builder import UsageReportBuilder


@pytest.mark.parametrize("restarted", ["alpha", "beta"])
@pytest.mark.parametrize(("reason", "hours"), [("orderly", 8.0), ("", 1.0)])
def test_an_orderly_restart_does_not_end_a_lost_checkout(restarted, reason, hours):
    outage = {"kind": "server", "silent": 10.0, "ttl": 60.0}
    events = {
        "01:00": {"kind": "granted", "feature": "cad", "count": 1, "checkout": "c"},
        "02:00": {**outage, "other": restarted, "text": f"{restarted} is down"},
        "02:01": {**outage, "other": restarted, "text": f"{restarted} is up", "reason": reason},
        "09:00": {**outage, "other": "alpha", "text": "alpha is up"},
    }
    log = "".join(
        json.dumps({"id": f"alpha.1.{n}", "time": f"2026-03-01T{at}:00Z", "server": "alpha", **e})
        + "\n"
        for n, (at, e) in enumerate(events.items(), 1)
    )
    end = datetime(2026, 3, 1, 12, tzinfo=UTC)
    period = ReportPeriod(end.replace(hour=0), end, UTC)
    builder = UsageReportBuilder(period, current_checkouts=CurrentCheckouts({"alpha": end}, {}))
    builder.process_events(UsageLogReader().read([[log.encode()]]))
    (use,) = builder.build_report().features
    assert use.seat_hours == pytest.approx(hours, abs=0.011)
