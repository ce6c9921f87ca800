"""Usage by group, project and version is right, adds up, and needs no names."""

from datetime import UTC, datetime

import msgspec
import pytest
from support.virtual.scenario_helpers import send_one_heartbeat
from support.virtual.usage_reports import run_job

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.schema.usage_report import UseSheet
from licraft.server.admin.views import usage_reports
from licraft.server.events import denials
from licraft.server.usage import repeated_checkouts
from licraft.testing import InProcessPool

HOUR_SEATS = 360
"""This many seats use one seat-hour in 10 s."""


@pytest.fixture(autouse=True)
def compute_in_this_process(monkeypatch):
    monkeypatch.setattr(usage_reports._ReportProcess, "run", run_job)


async def install_policy(pool, number, groups, rules="[]"):
    policy = PolicyRequest(f"number: {number}\ngroups: {groups}\nrules: {rules}\n")
    await pool.server(pool.leader).admin.change_handlers.install_policy(policy)
    await pool.advance(1.0)


async def check_out(pool, user, project="", version=None, count=HOUR_SEATS, host="ws", **more):
    client = ClientInfo(user, user, host, project=project)
    request = CheckoutRequest("cad", count, version=version, client=client, **more)
    return (await pool.checkout("alpha", request))[1]


async def work(pool, seconds, *seats):
    await pool.advance(seconds)
    for seat in seats:
        await pool.checkin("alpha", seat.token)


async def break_down(pool, by):
    """Return the hours, requests and denials of each name, after checking that they add up."""
    await pool.advance(8.0)
    report = await pool.server("alpha").admin.usage_reports.get_report({"by": by, "zone": "UTC"})
    sheet = msgspec.json.decode(report, type=UseSheet)
    (total,) = sheet.features
    assert sum(row.requests for row in sheet.shares) == total.requests
    assert sum(row.denied for row in sheet.shares) == total.denied
    hours = float(sheet.csv.splitlines()[1].split(",")[4])
    assert sum(row.seat_hours for row in sheet.shares) == pytest.approx(hours, abs=0.02)
    assert sheet.shares_csv.startswith(f"feature,{by},")
    return {row.name: (round(row.seat_hours, 1), row.requests, row.denied) for row in sheet.shares}


async def test_each_department_pays_for_the_time_in_which_the_user_was_there():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 3 * HOUR_SEATS})
        await install_policy(pool, 1, "{design: ann, lab: host lab*, staff: 'group design, bob'}")
        await work(
            pool,
            10.0,
            await check_out(pool, "ann", "Bridge", "2026.1", host="lab1"),
            await check_out(pool, "bob", "bridge", "2025"),
            await check_out(pool, "eve"),
        )
        await install_policy(pool, 2, "{design: joe, sales: ann}")
        seat = await check_out(pool, "ann", "tower", "2026.1")
        await check_out(pool, "joe", "tower", "2025", count=3 * HOUR_SEATS)
        await work(pool, 20.0, seat)
        assert await break_down(pool, "group") == {
            "design": (1.0, 1, 1),
            "staff": (1.0, 1, 0),
            "sales": (2.0, 1, 0),
            "": (1.0, 1, 0),
        }
        found = await break_down(pool, "project")
        assert found == {"Bridge": (2.0, 2, 0), "tower": (2.0, 1, 1), "": (1.0, 1, 0)}
        found = await break_down(pool, "version")
        assert found == {"2026.1": (3.0, 2, 0), "2025": (1.0, 1, 1), "": (1.0, 1, 0)}


async def test_lingering_seats_job_steps_and_reacquired_seats_keep_their_version():
    async with InProcessPool(1, ttl_s=20.0) as pool:
        await pool.install({"cad": 3 * HOUR_SEATS}, version="2030")
        await install_policy(pool, 1, "{design: ann}", "[{linger: cad, for: ann, time: 10s}]")
        joe = ClientInfo("prolog", "joe", "ws")
        await pool.server("alpha").book(
            BookingRequest("4711", {"cad": HOUR_SEATS}, 3600.0, client=joe)
        )
        step = await check_out(pool, "joe", version="2", booking="4711")
        lost = await check_out(pool, "bob", version="3")
        await work(pool, 10.0, await check_out(pool, "ann", version="1"), step)
        await pool.advance(15.0)
        converted = await send_one_heartbeat(pool, "alpha", lost.token)
        assert converted.status == "converted"
        await work(pool, 10.0, converted)
        found = await break_down(pool, "version")
        hours = {name: round(figures[0]) for name, figures in found.items()}
        assert hours == {"1": 2, "2": 1, "3": 3, "": 0}


async def test_totals_of_brief_checkouts_and_of_denials_keep_their_project(monkeypatch):
    monkeypatch.setattr(repeated_checkouts, "ALLOWANCE", 2)
    monkeypatch.setattr(denials, "FOR_SEATS", 1)
    monkeypatch.setattr(denials, "MINUTE_S", 4.0)
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 2})
        for number in range(30):
            await work(pool, 0.1, await check_out(pool, "ann", "abb"[number % 3], count=1))
        await check_out(pool, "ann", "a", count=2)
        for number in range(4):
            await check_out(pool, f"user{number}", "b", count=1)
        await pool.advance(8.0)
        assert await break_down(pool, "project") == {"a": (0.0, 11, 0), "b": (0.0, 20, 4)}
        log = b"".join(
            [each async for each in pool.server("alpha").activity.usage_log.read("", "")]
        )
        assert b'"summed"' in log
        assert b'"requesters"' in log


def test_a_period_has_the_same_days_as_in_the_command():
    now = datetime(2026, 11, 21, 12, tzinfo=UTC)
    days = usage_reports.parse_date_range({"to": "2026-10-31", "zone": "UTC"}, now.timestamp())
    assert (str(days.first), str(days.last)) == ("2026-10-02", "2026-10-31")
