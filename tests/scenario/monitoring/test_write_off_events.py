"""Reports show a write-off once, whenever the server that commits it crashes."""

import asyncio
import json
from datetime import UTC, datetime, timedelta

import pytest

from licraft.reports.log.log_events import UsageLogReader
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.usage_report_builder import UsageReportBuilder
from licraft.schema.offline import OfflineRequest
from licraft.server.usage.usage_log import UsageLog
from licraft.testing import InProcessPool

HELD_S = 20


async def hold_and_write_off(pool):
    await pool.install({"cad": 5})
    server = pool.server("alpha")
    await server.take_offline(OfflineRequest("cad", "o1", count=2, machine=["m"]))
    await pool.advance(HELD_S)
    return asyncio.ensure_future(server.admin.change_handlers.write_off_offline_seats("o1"))


async def read_log(pool, name):
    """Return the number of write-offs in a server's usage log, and the reported seat-seconds."""
    log = [batch async for batch in pool.server(name).activity.usage_log.read("", "")]
    events = map(json.loads, b"".join(log).splitlines())
    now = datetime.fromtimestamp(pool.clocks[name].wall(), UTC)
    builder = UsageReportBuilder(ReportPeriod(now - timedelta(days=1), now, UTC))
    builder.process_events(UsageLogReader().read([log]))
    seat_s = builder.build_report().features[0].seat_hours * 3600
    return sum(event.get("reason") == "written off" for event in events), seat_s


@pytest.mark.parametrize("servers", [1, 3])
@pytest.mark.parametrize("is_on_disk", [False, True])
async def test_a_crash_before_the_event_has_spread_loses_nothing(servers, is_on_disk, monkeypatch):
    async with InProcessPool(servers) as pool:
        writing_off = await hold_and_write_off(pool)
        with monkeypatch.context() as patch:
            if not is_on_disk:
                patch.setattr(UsageLog, "tick", lambda _: None)
            patch.setattr(pool.server("alpha").activity.gossip, "tick", lambda _: None)
            assert await writing_off is None
            await pool.advance(0.3)
            pool.crash("alpha")
        await pool.advance(20)
        pool.start("alpha")
        await pool.advance(60)
        for name in pool.names:
            count, seat_s = await read_log(pool, name)
            assert count >= 1, name
            assert seat_s == pytest.approx(2 * HELD_S, abs=4), name


async def test_neither_a_new_leader_nor_a_restart_repeats_the_event():
    async with InProcessPool(3) as pool:
        assert await (await hold_and_write_off(pool)) is None
        for name in pool.names:
            await pool.advance(10)
            pool.crash(name)
            await pool.advance(10)
            pool.start(name)
        await pool.advance(20)
        assert [(await read_log(pool, name))[0] for name in pool.names] == [1, 1, 1]
