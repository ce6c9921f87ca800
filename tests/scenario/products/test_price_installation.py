"""A pool installs only prices that can work, and reports their changes and their expiry."""

import re
from datetime import date, timedelta

import msgspec
import pytest
from support.virtual.license_installation import a_pool, add, file_of, install

from licraft.errors import LicenseError
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.events import EventKind
from licraft.schema.licenses import Installed
from licraft.schema.offline import OfflineRequest
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester

TODAY, DAY = date(2026, 11, 21), timedelta(days=1)
UNITS = {"id": "u", "feature": "units", "count": 100}
SIM = {"id": "s", "feature": "sim", "paid_with": "units", "price": 25}
LITE = {"id": "l", "feature": "lite", "paid_with": "sim", "price": 1}


async def take(pool, feature, user="ann"):
    status, seat = await pool.checkout(
        "alpha", CheckoutRequest(feature, client=ClientInfo(user=user))
    )
    assert status == 201, seat
    return seat


async def pass_days(pool, days):
    for clock in pool.clocks.values():
        clock.set_wall(clock.wall() + days * 86_400)
    await pool.advance(5.0)


def alerts(pool):
    return pool.server("alpha").admin.views.pool_status().trouble


def license_events(pool):
    events = (each.event for each in pool.server("alpha").events.events_after(0))
    return [event.text for event in events if event.kind is EventKind.LICENSE]


async def test_the_license_lists_prices_and_the_audit_log_their_changes():
    async with a_pool() as pool:
        await install(pool, UNITS, SIM | {"count": 2, "level": "user"})
        alpha = pool.server("alpha")
        plain, priced = msgspec.to_builtins(alpha.admin.views.get_license().codes)
        assert {name: priced[name] for name in ("count", *priced.keys() - plain.keys())} == {
            **{"count": 0, "paid_with": "units", "price": "25", "cap": 2},
            **{"level": ["user"], "add_up": False, "order": 1},
        }
        assert alerts(pool) == []
        text = file_of(pool, UNITS, SIM | {"price": 30})
        REQUESTER.set(AdminRequester("ann", "alpha"))
        await alpha.admin.change_handlers.install_license(text)
        record = alpha.state.audit.recent[-1]
        assert record.before.endswith("price sim 25 units")
        assert record.after.endswith("price sim 30 units")


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        (LITE, "lite (code l) is paid with sim, which is itself paid with units (code s)"),
        (LITE | {"feature": "units", "paid_with": "cad"}, "sim (code s) is paid with units, which"),
        (LITE | {"paid_with": "unit"}, "the license has no code for unit (did you mean units?)"),
    ],
)
async def test_a_price_that_cannot_work_is_refused_on_every_way_in(code, reason):
    async with a_pool() as pool:
        codes = UNITS, SIM, {"feature": "cad", "count": 1}
        await install(pool, *codes)
        alpha, text = pool.server("alpha"), file_of(pool, *codes, code)
        assert reason in (await add(pool, code)).detail
        assert reason in (await alpha.admin.change_handlers.install_license(text)).detail
        with pytest.raises(LicenseError, match=re.escape(reason)):
            await alpha.license_manager.preview(text)
        await pool.stop("alpha")
        pool.given_license("alpha").write_text(text)
        pool.start("alpha")
        await pool.until(lambda: any(reason in line for line in alerts(pool)))
        assert pool.server("alpha").state.license.sequence == 1


@pytest.mark.parametrize("setting", [{"distribution": "alpha:0"}, {"threshold": 0.5}])
async def test_an_added_price_code_has_no_seats_to_distribute(setting):
    async with a_pool() as pool:
        await install(pool, UNITS)
        assert "the price code for sim has no seats" in (await add(pool, SIM, **setting)).detail


async def test_a_price_may_be_in_the_units_of_another_vendor():
    async with a_pool() as pool:
        await install(pool, UNITS)
        alpha, first, pool.key = pool.server("alpha"), pool.key, generate()
        alpha.license_manager.use_vendor_keys([first.public, pool.key.public])
        await install(pool, SIM)
        assert [code.id for code in alpha.state.license.codes] == ["u", "s"]
        pool.key = first
        refusal = await alpha.admin.change_handlers.install_license(
            file_of(pool, UNITS | {"feature": "x"})
        )
        assert "the license has no code for units" in refusal.detail


LEVELED = SIM | {"count": 4, "level": "user"}
NOW = "25 units per seat, cap 4, leveled by user"


@pytest.mark.parametrize(
    ("codes", "line"),
    [
        ([LEVELED | {"id": "t"}], ""),
        ([LEVELED | {"price": 20, "count": None}], ""),
        ([], f"sim: {NOW} now; no price with this file"),
        ([LEVELED | {"price": 26}], f"sim: {NOW} now; {NOW.replace('25', '26')} with this file"),
        ([LEVELED | {"count": 3}], f"sim: {NOW} now; {NOW.replace('4', '3')} with this file"),
        ([SIM], f"sim: {NOW} now; 25 units per seat with this file"),
        (
            [LEVELED | {"expires": TODAY}],
            f"sim: from 2026-11-22 on, no price; without this file {NOW}",
        ),
    ],
)
async def test_a_preview_names_prices_that_get_worse(codes, line):
    async with a_pool() as pool:
        await install(pool, UNITS, LEVELED)
        preview = await pool.server("alpha").license_manager.preview(file_of(pool, UNITS, *codes))
        assert (preview.lines, preview.fewer) == ([line] if line else [], bool(line))


async def test_a_preview_names_the_price_that_takes_the_place_of_seats():
    async with a_pool() as pool:
        await install(pool, UNITS, {"id": "old", "feature": "sim", "count": 3})
        code = make_code(pool.key, **SIM, replaces=["old"])
        assert (await pool.server("alpha").license_manager.preview(code)).lines == [
            "sim: 3 seats now, none with this code; it can be paid for instead: 25 units per seat"
        ]


async def test_a_preview_warns_once_of_a_product_that_nobody_can_afford():
    async with a_pool() as pool:
        await install(pool, UNITS, SIM)
        manager, few = pool.server("alpha").license_manager, UNITS | {"count": 24}
        warning = "sim: one seat costs 25 units (code s), but the license has only 24"
        assert warning in (await manager.preview(file_of(pool, few, SIM))).lines
        await install(pool, few, SIM)
        assert (await manager.preview(file_of(pool, few, SIM))).lines == []


async def test_a_price_code_is_reported_before_and_after_it_expires():
    async with a_pool(expiry_grace_s=2 * 86_400.0) as pool:
        await install(pool, UNITS, SIM | {"expires": TODAY + 31 * DAY})
        assert alerts(pool) == []
        await pass_days(pool, 1)
        assert alerts(pool) == [
            "sim (price code): expires on 2026-12-22, in 30 days, at the end of the day (UTC)"
        ]
        sim, units = await take(pool, "sim"), await take(pool, "units")
        assert (sim.expires, sim.expires_in_days, units.expires) == (
            "2026-12-22",
            30,
            msgspec.UNSET,
        )
        await pass_days(pool, 31)
        (alert,) = alerts(pool)
        assert alert.startswith("sim: expired on 2026-12-22: ask the vendor for a new code; check")
        assert "sim: its license expired on 2026-12-22" in license_events(pool)[-2]
        for status in ("renewed", "lost"):
            results = await pool.heartbeat("alpha", sim.token, units.token)
            assert [each.status for each in results] == [status, "renewed"]
            await pass_days(pool, 2)


async def test_a_renewed_price_raises_no_alert_and_its_change_is_an_event():
    async with a_pool() as pool:
        renewal = SIM | {"id": "t", "price": 30, "starts": TODAY + DAY, "replaces": ["s"]}
        await install(pool, UNITS, SIM | {"expires": TODAY}, renewal)
        assert alerts(pool) == []
        await pass_days(pool, 1)
        assert license_events(pool) == [
            "license file 1 is installed",
            "prices have changed: sim: 30 units per seat (before: 25 units per seat)",
        ]


async def test_alerts_name_the_products_of_expiring_units_and_prices_that_start_later():
    async with a_pool() as pool:
        later = SIM | {"id": "m", "feature": "mesh", "starts": TODAY + 9 * DAY}
        await install(pool, UNITS | {"expires": TODAY}, SIM, later)
        assert sorted(alerts(pool)) == [
            "mesh: its license starts on 2026-11-30",
            "units (100 units): expires on 2026-11-21, today, at the end of the day (UTC); this "
            "also affects sim",
        ]
        await pass_days(pool, 1)
        assert any(
            "ask the vendor for a new code; this also affects sim" in a for a in alerts(pool)
        )


async def test_an_alert_names_the_units_first_and_each_product_once():
    async with a_pool() as pool:
        await install(pool, UNITS | {"expires": TODAY}, SIM | {"expires": TODAY})
        assert alerts(pool) == [
            "units (100 units), sim (price code): expires on 2026-11-21, today, at the end of the "
            "day (UTC)"
        ]


async def test_bound_prices_need_bound_units():
    async with a_pool() as pool:
        await pool.until(pool.serving)
        bound = {"pool_key": pool.server("alpha").state.pool_key}
        await install(pool, UNITS | bound, SIM | bound, SIM | {"id": "t", "order": 2})
        assert alerts(pool) == []
        await install(pool, UNITS, SIM | bound)
        (alert,) = alerts(pool)
        assert alert.startswith("units: only 0 seats are bound to this pool's key")


@pytest.mark.parametrize(
    ("rule", "warning"),
    [
        ("{limit: sim, for: everyone, each: 2}", ""),
        ("{reserve: 's*', for: everyone, seats: 4}", ""),
        ("{reserve: sim, for: everyone, seats: 5}", "total 5 seats of sim, but the license has 4"),
        ("{allow: sim, for: ann}\n- {deny: '*', for: everyone}", ""),
        ("{deny: units, for: everyone}", "nobody at all can use units"),
        ("{limit: simm, for: everyone, each: 2}", "the pool has no feature `simm`"),
    ],
)
async def test_a_policy_may_name_products(rule, warning):
    async with a_pool() as pool:
        await install(pool, UNITS, SIM)
        admin, request = pool.server("alpha").admin, PolicyRequest(f"number: 1\nrules:\n- {rule}")
        doubts = (await admin.policy_preview.preview(request)).doubts
        assert [warning in doubt.detail for doubt in doubts] == [True] * bool(warning)
        assert isinstance(await admin.change_handlers.install_policy(request), Problem) == bool(
            warning
        )
        lines = (await pool.server("alpha").license_manager.preview(file_of(pool, UNITS))).lines
        assert any(line.startswith("policy 1, line 3") for line in lines) != bool(warning)


@pytest.mark.parametrize(
    "rules",
    [
        "{deny: units, for: everyone}",
        "{deny: '*', for: everyone}",
        "{deny: sim, for: everyone}",
        "{allow: sim, for: everyone}, {deny: '*', for: everyone}",
        "{allow: sim, for: everyone}, {deny: units, for: everyone}",
        "{allow: sim, for: ann}, {deny: '*', for: ann}, {deny: units, for: everyone}",
    ],
)
async def test_a_policy_is_no_outage_while_it_allows_a_product_or_its_units(rules):
    async with a_pool() as pool:
        await install(pool, UNITS, SIM)
        server, request = pool.server("alpha"), PolicyRequest(f"number: 1\nrules: [{rules}]", True)
        await server.admin.change_handlers.install_policy(request)
        await pool.advance(1.0)
        checks = [await server.check(name, 1, "", "ann", "ws1") for name in ("sim", "units")]
        codes = [each.code for each in server.admin.views.pool_status().concerns]
        assert ("no_usable_seats" in codes) != any(check.granted for check in checks)


@pytest.mark.parametrize(
    ("rule", "affected"),
    [
        ("{limit: sim, for: everyone, each: 1}", ["ann"]),
        ("{limit: units, for: everyone, each: 24}", ["ann", "bob"]),
        ("{limit: '*', for: everyone, each: 2}", []),
        ("{deny: sim, for: bob}", ["bob"]),
        ("{deny: units, for: bob}", ["bob"]),
        ("{allow: sim, for: ann}\n- {deny: '*', for: everyone}", ["bob"]),
        ("{max_time: units, for: everyone, time: 1m}", ["ann", "bob"]),
        (
            "{max_time: sim, for: ann, time: 9d}\n- {max_time: units, for: everyone, time: 1m}",
            ["bob"],
        ),
    ],
)
async def test_a_policy_preview_finds_holders_under_either_name(rule, affected):
    async with a_pool(ttl_s=600.0, tick_s=0.5) as pool:
        await install(pool, UNITS, SIM)
        for user in ("ann", "ann", "bob"):
            await take(pool, "sim", user)
        await pool.advance(61.0 if "max_time" in rule else 2.0)
        request = PolicyRequest(f"number: 1\nrules:\n- {rule}")
        preview = await pool.server("alpha").admin.policy_preview.preview(request)
        assert [name for each in preview.rules for name in each.refused] == affected


async def test_a_restored_pool_has_its_prices_and_counts_offline_products():
    codes = UNITS, SIM | {"count": 2}
    async with a_pool() as lost:
        await install(lost, *codes)
        alpha = lost.server("alpha")
        assert (await alpha.take_offline(OfflineRequest("sim", "lap7", ["id.1", "board.2"])))[
            0
        ] == 201
        backup = await alpha.admin.backups.create_backup()
    async with a_pool(key=lost.key) as pool:
        await pool.until(pool.serving)
        admin = pool.server("alpha").admin
        assert await admin.backups.restore(backup) is None
        assert isinstance(
            await admin.change_handlers.install_license(file_of(pool, *codes)), Installed
        )
        await pool.advance(2.0)
        await take(pool, "sim")
        assert (await pool.checkout("alpha", CheckoutRequest("sim")))[1].cause == "cap"
        statuses = [
            (await pool.checkout("alpha", CheckoutRequest("units", n)))[0] for n in (51, 50)
        ]
        assert statuses == [409, 201]
