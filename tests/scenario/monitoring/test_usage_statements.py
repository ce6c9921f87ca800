"""The usage statement of a real pool counts what its programs used, whatever fails."""

import asyncio
import json
from datetime import UTC, datetime, timedelta

import msgspec
import pytest
from click.testing import CliRunner
from support.virtual.failover_helpers import wait_until_marked_down
from support.virtual.named_users import install, request_for, sign
from support.virtual.scenario_helpers import (
    heartbeat_and_confirm,
    must_checkout,
    send_one_heartbeat,
)
from support.virtual.usage_reports import run_job

from licraft.cli.report.command import report as report_command
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate
from licraft.licensing.license_file import write_license_file
from licraft.licensing.statements import read_statements
from licraft.offline.ticket import parse_ticket
from licraft.reports.log.log_events import UsageLogReader
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.usage_report_builder import UsageReportBuilder
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.offline import OfflineRequest, OfflineReturn
from licraft.schema.problems import Problem
from licraft.server.admin.views import usage_reports
from licraft.testing import InProcessPool, PriceCode

TTL_S = 20.0
RENEWAL_AGE_S = 1.0
"""The mean age of a server's last lease renewal, whose time is in whole seconds."""


@pytest.fixture(autouse=True)
def compute_in_this_process(monkeypatch):
    monkeypatch.setattr(usage_reports._ReportProcess, "run", run_job)


async def request(pool, server, **parameters):
    service = pool.server(server).admin.usage_reports
    return await service.get_statement({"month": "2026-11", **parameters})


async def get_statement(pool, server="alpha", **parameters):
    await pool.advance(1.0)
    text = msgspec.json.encode(await request(pool, server, **parameters)).decode()
    (found,) = read_statements(text)
    assert found.statement.pool_key == pool.server(server).state.pool_key
    return found.statement


async def assert_usage(pool, peak, seat_seconds, gaps=(), tolerance_s=0.5):
    """Check the statement of every server, since each has the events in a different order."""
    for server in pool.running:
        statement = await get_statement(pool, server)
        (use,) = statement.features
        assert use.peak == peak, server
        assert use.seat_hours * 3600 == pytest.approx(seat_seconds, abs=peak * tolerance_s), server
        assert {gap.kind for gap in statement.gaps} == {"month_not_finished", "no_log", *gaps}


async def report_usage(pool, server):
    now = datetime.fromtimestamp(pool.clocks[server].wall(), UTC)
    usage = UsageReportBuilder(ReportPeriod(now - timedelta(days=1), now, UTC))
    log = [batch async for batch in pool.server(server).activity.usage_log.read("", "")]
    usage.process_events(UsageLogReader().read([log]))
    return usage.build_report().features[0]


async def test_a_crashed_program_counts_until_its_last_heartbeat():
    async with InProcessPool(ttl_s=TTL_S) as pool:
        await pool.install({"cad": 30})
        token = await must_checkout(pool, "beta", 4)
        await pool.advance(12.0)
        await send_one_heartbeat(pool, "beta", token)
        await pool.advance(10.0)
        await assert_usage(pool, 4, 4 * 12, tolerance_s=1.0)  # It has not expired yet.
        await pool.advance(TTL_S)
        assert not pool.server("beta").grants.ledger
        await assert_usage(pool, 4, 4 * 12)


async def test_checkouts_add_up_to_a_peak_only_if_a_heartbeat_shows_that_they_overlapped():
    async with InProcessPool(1, ttl_s=TTL_S) as pool:
        await pool.install({"cad": 30})
        first = await must_checkout(pool, "alpha", 2)
        await pool.advance(1.0)
        await must_checkout(pool, "alpha", 1)
        assert (await get_statement(pool)).features[0].peak == 2
        assert (await report_usage(pool, "alpha")).peak == 3
        await send_one_heartbeat(pool, "alpha", first)
        assert (await get_statement(pool)).features[0].peak == 3


async def test_a_crashed_job_step_counts_until_its_last_heartbeat():
    async with InProcessPool(1, ttl_s=TTL_S) as pool:
        await pool.install({"cad": 30})
        ann = ClientInfo("prolog", "ann", "node1")
        await pool.server("alpha").book(BookingRequest("4711", {"cad": 4}, 3600.0, client=ann))
        _, step = await pool.checkout(
            "alpha", CheckoutRequest("cad", 3, client=ann, booking="4711")
        )
        await pool.advance(12.0)
        await send_one_heartbeat(pool, "alpha", step.token)
        await pool.advance(TTL_S + 2)
        await assert_usage(pool, 4, 3 * 12)  # Creating the booking is a brief checkout.


@pytest.mark.gate
@pytest.mark.parametrize("failure", ["drain", "crash", "partition", "short partition"])
@pytest.mark.parametrize("ending", ["checkin", "crash"])
async def test_a_seat_that_moves_counts_once(failure, ending):
    """A partitioned server expires the checkout although it has moved, and logs that too."""
    async with InProcessPool(ttl_s=TTL_S) as pool:
        await pool.install({"cad": 30})
        token, began_s = await must_checkout(pool, "beta", 4), pool.now()
        await pool.advance(3.0)
        if failure == "drain":
            await pool.server("beta").admin.change_handlers.drain("beta", on=True)
            await pool.advance(1.0)
        else:
            pool.crash("beta") if failure == "crash" else pool.log.isolate("beta")
            await wait_until_marked_down(pool, "beta")
        moved = await heartbeat_and_confirm(pool, "gamma", token)
        assert moved.status == "adopted"
        for _ in range(3):
            await pool.advance(10.0)
            await send_one_heartbeat(pool, "gamma", moved.token)
            if failure == "short partition":
                pool.log.heal()
        used_s = pool.now() - began_s
        if ending == "checkin":
            await pool.checkin("gamma", moved.token)
        pool.start("beta") if failure == "crash" else pool.log.heal()
        await pool.advance(TTL_S + 2)
        await assert_usage(pool, 4, 4 * used_s, [] if failure == "drain" else ["server_down"])
        held_s = used_s + (TTL_S if ending == "crash" else 0.0)
        for server in pool.names:  # A usage report counts the seats until they were free again.
            use = await report_usage(pool, server)
            assert (use.peak, use.seat_hours) == (4, pytest.approx(4 * held_s / 3600, abs=0.006))


async def test_a_program_that_is_lost_with_its_server_counts_until_that_went_down():
    async with InProcessPool(ttl_s=TTL_S) as pool:
        await pool.install({"cad": 30})
        await must_checkout(pool, "beta", 4)
        began_s = pool.now()
        await pool.advance(5.0)
        pool.crash("beta")
        used_s = pool.now() - began_s - RENEWAL_AGE_S
        await wait_until_marked_down(pool, "beta")
        gaps = "server_down", "server_unreachable", "checkouts_estimated"
        await assert_usage(pool, 4, 4 * used_s, gaps, RENEWAL_AGE_S)
        await pool.until(lambda: pool.server("alpha").state.servers["beta"].reclaimed)
        await assert_usage(pool, 4, 4 * used_s, gaps, RENEWAL_AGE_S)


@pytest.mark.parametrize("ending", ["none", "checkin", "replaced"])
@pytest.mark.parametrize("outage", ["kill", "reboot", "power failure"])
async def test_the_time_in_which_the_whole_pool_was_off_is_not_counted(outage, ending):
    async with InProcessPool(1, ttl_s=TTL_S) as pool:
        await pool.install({"cad": 30})
        token = await must_checkout(pool, "alpha", 20)
        await pool.advance(5.0)
        await send_one_heartbeat(pool, "alpha", token)
        await pool.advance(3.0)
        await pool.stop("alpha") if outage == "reboot" else pool.crash("alpha")
        await pool.advance(100.0)
        pool.start("alpha", reboot=outage != "kill")
        await pool.until(pool.server("alpha").lease.may_grant)
        if ending == "replaced":
            request = CheckoutRequest("cad", 1, instead_of=token, wait=2 * TTL_S)
            token = (await pool.checkout("alpha", request))[1].token
        if ending != "none":
            await pool.checkin("alpha", token)
        await pool.advance(TTL_S + 10)
        # A reboot loses the time of the last heartbeat, so the last lease renewal stands in for it.
        heard_s = 5.0 if outage == "kill" else 8.0 - RENEWAL_AGE_S
        gaps = {"server_down"} if outage != "reboot" else set()
        gaps |= {"checkouts_estimated"} if outage != "kill" else set()
        await assert_usage(pool, 20, 20 * heard_s, gaps, 0.5 if outage == "kill" else RENEWAL_AGE_S)
        used_s = (await report_usage(pool, "alpha")).seat_hours * 3600 / 20
        assert 5.0 <= used_s <= heard_s + TTL_S + pool.lease_s + 2


async def test_orderly_restarts_leave_no_gap():
    async with InProcessPool(ttl_s=TTL_S, raft=True) as pool:
        await pool.install({"cad": 30})
        used_s = 0.0
        for name in pool.names * 2:
            await pool.stop(name)
            await pool.until(pool.serving)
            other = pool.running[0]
            token = await must_checkout(pool, other, 1)
            await pool.advance(2.0)
            await pool.checkin(other, token)
            used_s += 2.0
            pool.start(name)
            await pool.advance(8.0)
        await assert_usage(pool, 1, used_s)


async def test_a_statement_gives_the_versions_that_ran_but_no_free_text():
    async with InProcessPool(1, ttl_s=TTL_S) as pool:
        await pool.install({"cad": 30})
        versions = {"R2026a": 5, "2025 SP1": 4, "2.0 built by ann": 2, "ann": 1, None: 1}
        requests = (CheckoutRequest("cad", count, version=name) for name, count in versions.items())
        seats = [(await pool.checkout("alpha", request))[1] for request in requests]
        await pool.advance(18.0)
        for seat in seats:
            await pool.checkin("alpha", seat.token)
        (use,) = (await get_statement(pool)).features
        found = {row.version: row.seat_hours for row in use.versions}
        assert found == {"R2026a": 0.025, "2025 SP1": 0.02, "other": 0.015, "": 0.005}
        assert use.seat_hours == 0.065


async def test_use_above_the_license_follows_its_changes_and_has_no_names():
    async with InProcessPool(ttl_s=600.0) as pool:
        overdraft = {"overdraft": "5"}
        await pool.install({"cad": 10}, options=overdraft)
        client = ClientInfo("id", "mallory", "workstation")
        _, seat = await pool.checkout("beta", CheckoutRequest("cad", 13, client=client, wait=5.0))
        await pool.advance(18.0)
        await pool.install({"cad": 12}, options=overdraft)
        await pool.advance(18.0)
        await pool.install({"cad": None})
        await pool.advance(18.0)
        await pool.checkin("beta", seat.token)
        statement = await get_statement(pool)
        (use,) = statement.features
        licensed = [(each.seats, each.uncounted) for each in use.licensed]
        assert licensed == [(0, False), (10, False), (12, False), (None, True)]
        assert (use.peak, use.peak_above) == (13, 3)
        assert use.seat_hours == pytest.approx(13 * 0.015, abs=0.002)
        assert use.seat_hours_above == pytest.approx((3 + 1) * 0.005, abs=0.001)
        for name in ("mallory", "workstation", *pool.names, "1000000000"):
            assert name not in msgspec.json.encode(statement).decode()


async def test_products_add_up_to_the_units_that_paid_for_them():
    prices = [
        PriceCode(*each, level="user") for each in [("view", "units", 6), ("mesh", "units", 21)]
    ]
    async with InProcessPool(1, ttl_s=600.0) as pool:
        await pool.install({"units": 90, "other": 1}, prices=prices)
        tokens = []
        for product in ("mesh", "view"):
            wanted = CheckoutRequest(product, client=ClientInfo(product, "ann", "ws1"))
            tokens.append((await pool.checkout("alpha", wanted))[1].token)
        for token in tokens:
            await pool.advance(36.0)
            await pool.checkin("alpha", token)
        statement = await get_statement(pool, features="units")
        (use,) = statement.features
        assert (use.peak, round(use.seat_hours, 2)) == (21, 0.27)
        assert [
            (row.product, row.peak, round(row.seat_hours, 2), round(row.unit_hours, 2))
            for row in use.products
        ] == [("mesh", 1, 0.01, 0.21), ("view", 1, 0.02, 0.06)]
        assert statement.gaps[-1].kind == "features_omitted"
        assert (await request(pool, "alpha", features="mesh")).field == "features"


async def install_codes(pool, keys, *codes):
    server = pool.server("alpha")
    server.license_manager.use_vendor_keys([key.public for key in keys])
    parsed = [read_code(code, ()) for code in codes]
    text = write_license_file(None, server.state.license.sequence + 1, parsed)
    assert not isinstance(await server.admin.change_handlers.install_license(text, True), Problem)
    await pool.advance(1.0)


async def list_features(pool, **parameters):
    return [use.feature for use in (await get_statement(pool, **parameters)).features]


async def test_a_statement_has_the_features_of_one_vendor():
    own, rival = keys = generate(), generate()
    codes = [
        make_code(own, feature="units", count=9, vendor="Acme"),
        make_code(own, feature="cad", count=9, vendor="Acme"),
        make_code(rival, feature="sim", count=250),
        make_code(rival, feature="mesh", paid_with="units", price=1),
    ]
    async with InProcessPool(1) as pool:
        await install_codes(pool, keys, *codes)
        await pool.checkout("alpha", CheckoutRequest("mesh", client=ClientInfo("m", "ann", "ws1")))
        for choice in ({}, {"features": "cad\nsim"}, {"vendor": "Acme", "features": "sim"}):
            refusal = await request(pool, "alpha", **choice)
            assert f"{rival.public.fingerprint} (mesh, sim)" in refusal.detail
        assert (await request(pool, "alpha", vendor="Nobody")).field == "vendor"
        assert await list_features(pool, vendor=rival.public.fingerprint) == ["sim"]
        cad, units = (await get_statement(pool, vendor="Acme")).features
        assert (cad.feature, units.peak, units.products) == ("cad", 1, [])


async def test_a_removed_feature_stays_its_vendors():
    own, rival = keys = generate(), generate()
    cad, cam = (make_code(own, feature=name, count=9) for name in ("cad", "cam"))
    async with InProcessPool(1) as pool:
        await install_codes(pool, keys, cad, cam, make_code(rival, feature="sim", count=250))
        await install_codes(pool, [own], cad)
        assert [code.feature for code in pool.server("alpha").state.license.codes] == ["cad"]
        assert (await request(pool, "alpha")).field == "vendor"
        assert await list_features(pool, vendor=own.public.fingerprint) == ["cad", "cam"]
        for _ in range(10):  # The pool forgets the first file.
            await install_codes(pool, [own], cad, make_code(own, feature="cad", count=1))
        assert "no longer knows the vendor of cam, sim" in (await request(pool, "alpha")).detail
        assert await list_features(pool, features="cad\ncam") == ["cad", "cam"]


async def test_a_vendor_with_a_new_key_is_still_one_vendor():
    old, new = keys = generate(), generate()
    codes = [
        make_code(old, id="a", feature="cad", count=9),
        make_code(new, feature="cad", count=9, replaces=["a"]),
        make_code(old, feature="cam", count=1),
        make_code(new, feature="sim", count=1),
    ]
    async with InProcessPool(1) as pool:
        await install_codes(pool, keys, *codes)
        assert await list_features(pool) == ["cad", "cam", "sim"]


async def test_no_statement_is_signed_for_the_future_or_without_a_quorum():
    async with InProcessPool() as pool:
        assert (await request(pool, "alpha", month="2026-12")).field == "month"
        assert (await get_statement(pool, month="")).month == "2026-10"
        pool.log.isolate("beta")
        await wait_until_marked_down(pool, "beta")
        refused = await request(pool, "beta")
        assert isinstance(refused, Problem)
        assert refused.code == "no_quorum"


async def test_an_offline_seat_that_goes_to_a_waiting_request_counts_once():
    async with InProcessPool() as pool:
        await pool.install({"cad": 1})
        beta = pool.server("beta")
        _, seat = await beta.take_offline(OfflineRequest("cad", "lap", ["id.1234", "board.5678"]))
        waiting = asyncio.ensure_future(pool.checkout("gamma", request_for("bob", wait=20.0)))
        await pool.advance(2.0)
        beta.proposer._engine.lag_s = 0.8
        await beta.clients.offline.check_in("lap", OfflineReturn(parse_ticket(seat.ticket)[0].key))
        await pool.checkin("gamma", (await waiting)[1].token)
        assert (await get_statement(pool)).features[0].peak == 1
        assert (await report_usage(pool, "alpha")).peak == 1


async def test_every_report_has_the_named_places_and_the_people_turned_away():
    async with InProcessPool(1) as pool:
        await install(pool, sign(pool, count=5, named_users=1))
        for user in ("ann", "bob", "BOB", *(f"user{number}" for number in range(12))):
            await pool.checkout("alpha", request_for(user))
        await pool.advance(4.0)
        assert (await get_statement(pool)).features[0].named_places == 1
        service = pool.server("alpha").admin.usage_reports
        (use,) = json.loads(bytes(await service.get_report({})))["features"]
        assert use["named_users"] == {
            "places": 1,
            "assigned": 1,
            "turned_away": 13,
            "denied": 14,
            "needed": 14,
            "buy": 13,
        }
        advice = "have 1 named-user place, and 13 people were turned away: buy 13 places"
        assert advice in use["advice"]
        for option, text in {
            "--by=user": advice,
            "--html": advice,
            "--csv": ",1,,13,14,14,13",
        }.items():
            arguments = ["usage", "--dir", str(pool.data_dir("alpha")), option]
            assert text in CliRunner().invoke(report_command, arguments).stdout

        await install(pool, sign(pool, count=5, named_users=10))
        await pool.checkout("alpha", request_for("bob"))
        await pool.advance(1.0)
        (use,) = json.loads(bytes(await service.get_report({})))["features"]
        assert (use["named_users"]["needed"], use["named_users"]["buy"]) == (14, 4)
