"""A flood of denied requests cannot fill the usage log, from which reports are built."""

from datetime import UTC, datetime, timedelta

import pytest

from licraft.reports.log.log_events import UsageLogReader
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.usage_report_builder import UsageReportBuilder
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.events import EventKind
from licraft.schema.problems import Problem
from licraft.server.usage.log_transfer import MAX_LINE_BYTES
from licraft.testing import InProcessPool

REFUSED = 3000


@pytest.mark.gate
@pytest.mark.parametrize("wish", ["nothing", "thing {}", "cad"])
async def test_flood_of_denials_is_aggregated_into_a_few_log_lines(wish):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        server = pool.server("alpha")
        for number in range(REFUSED):
            client = ClientInfo(f"c{number}", f"user{number}", "ws1", number)
            feature = wish.format(number)
            _, answer = await pool.checkout("alpha", CheckoutRequest(feature, 100, client=client))
            assert isinstance(answer, Problem)
        await pool.advance(70.0)
        lines = [part async for part in server.activity.usage_log.read("", "")]
        denied = [line for line in b"".join(lines).splitlines() if b'"denied"' in line]
        # Only the totals of a seat shortage list their requesters, in lines that a site can copy.
        assert len(denied) <= (160 if wish == "cad" else 102)
        assert max(map(len, denied)) < MAX_LINE_BYTES
        begin = datetime(2026, 11, 21, tzinfo=UTC)
        usage = UsageReportBuilder(ReportPeriod(begin, begin + timedelta(days=1)))
        usage.process_events(UsageLogReader().read([lines]))
        report = usage.build_report()
        assert sum(sum(use.denied.values()) for use in report.features) == REFUSED
        assert max(use.enough["100"] for use in report.features) == (wish == "cad") * 100 * REFUSED


async def test_occasional_denials_are_logged_individually_with_their_client():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        for number in range(8):
            client = ClientInfo(f"c{number}", f"user{number}", "ws1", number)
            await pool.checkout("alpha", CheckoutRequest("cud", client=client))
        await pool.advance(5.0)
        found = pool.server("beta").activity.denials.list_recent("", "").events
        assert {event.client.user for event in found} == {f"user{number}" for number in range(8)}
        assert {(event.kind, event.times) for event in found} == {(EventKind.DENIED, 1)}
