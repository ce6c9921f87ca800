"""Denials, dry runs and the views of a feature show the same numbers."""

import re

import pytest
from msgspec import UNSET
from msgspec.structs import replace
from support.virtual.sites import Company

from licraft.cli.features import FEATURE_COLUMNS
from licraft.cli.flexnet.snapshot import LmstatSnapshot, OfflineAndReservedSeats
from licraft.core.counting import seat_counting
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.events import SeatChange
from licraft.schema.features import AllocationsRequest, BorrowingRequest, DistributionRequest
from licraft.schema.offline import OfflineRequest
from licraft.schema.policies import PolicyRequest
from licraft.server.checkout.quotas import shortage_denials
from licraft.server.state_change_events import _MAX_FEATURES_NAMED, _describe_seat_changes
from licraft.testing import InProcessPool, PriceCode
from licraft.util.headings import name_heading

ANN = ClientInfo(id="a", user="ann", host="ws1")


async def request(pool, server, count, feature="cad", client=None):
    return (await pool.checkout(server, CheckoutRequest(feature, count, client=client)))[1]


async def book(pool, **features):
    booking = BookingRequest("4711", features, 3600.0, client=ANN)
    assert (await pool.server("alpha").book(booking))[0] == 201


async def set_policy(pool, *rules):
    text = "number: 1\nrules:\n" + "".join(f"- {{{rule}}}\n" for rule in rules)
    await pool.server("alpha").admin.change_handlers.install_policy(
        PolicyRequest(text, anyway=True)
    )
    await pool.advance(1)


def view(pool, server="alpha"):
    return pool.server(server).admin.views.get_feature("cad")


def lmstat(pool):
    views = pool.server("alpha").admin.views
    kept = OfflineAndReservedSeats([], {"cad": views.list_rules("cad").rules}, [])
    facts = views.pool_status(), views.get_license(), [view(pool)], {}, frozenset(), [], kept
    return "\n".join(next(LmstatSnapshot(*facts).feature_sections()).format_lines())


@pytest.mark.parametrize("pause_s", [0, 3])
@pytest.mark.parametrize("count", [20, 40, 60])
async def test_a_denial_counts_the_same_for_any_request(count, pause_s, monkeypatch):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 100})
        await book(pool, cad=60)
        await request(pool, "beta", 30)
        await pool.advance(pause_s)
        with monkeypatch.context() as patch:
            patch.setattr(shortage_denials, "MAX_HOLDS_ITEMIZED", 0)
            patch.delattr(seat_counting, "count_idle_held_seats")  # It looks at every booking.
            denial = await request(pool, "gamma", count)
        check = await pool.server("alpha").check("cad", count, "", "bob", "ws2")
        assert (denial.in_use, check.taken, check.in_use) == (90, 90, 30)
        for each in (denial, check):
            assert each.summary.startswith(f"{count} requested, 90 of 100 seats are in use")
        assert denial.summary.endswith("including 60 offline or booked")
        assert check.help == f"{count - 10} more seats, or waiting for them"


@pytest.mark.gate
async def test_every_server_counts_each_kind_of_seat():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        await set_policy(
            pool, "linger: cad, for: ann, time: 20s", "reserve: cad, for: boss, seats: 5"
        )
        await book(pool, cad=4)
        await pool.server("beta").take_offline(OfflineRequest("cad", "lap", ["id.1234"], 3))
        await request(pool, "gamma", 1)
        await pool.checkin("beta", (await request(pool, "beta", 2, client=ANN)).token)
        await pool.advance(3)
        for name in pool.running:
            counts = view(pool, name).counts
            assert (counts.online, counts.lingering, counts.offline, counts.booked) == (3, 2, 3, 4)
            assert (counts.in_use, counts.taken, counts.available) == (6, 10, 15)
            assert (await pool.server(name).check("cad", 1, "", "bob", "ws2")).unused == 15
        assert (await pool.server("beta").check("cad", 1, "", "ann", "ws1")).unused == 17
        await pool.advance(22)
        now = view(pool)
        assert now.counts.lingering == 0
        assert replace(now, counts=UNSET).seat_counts == now.counts, "as from an earlier release"


async def test_seats_of_a_down_server_are_neither_available_nor_in_use():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        pool.crash("gamma")
        await pool.advance(5)
        await request(pool, "alpha", 20)
        counts, denial = view(pool).counts, await request(pool, "beta", 1)
        assert (counts.held_for_down, counts.available, counts.is_full) == (10, 0, True)
        assert (denial.in_use, denial.cause) == (20, "server_down")
        assert denial.detail.endswith("10 more are held for the clients of gamma, now down")
        assert "10 RESERVATIONs for GROUP down_server" in lmstat(pool)


async def test_no_view_calls_a_recovering_server_down():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        await request(pool, "beta", 1)
        await pool.advance(2)
        pool.crash("beta")
        pool.start("beta", reboot=True)
        await pool.advance(5)
        await request(pool, "alpha", 1)
        status = pool.server("alpha").admin.views.pool_status()
        assert [each.state for each in status.servers] == ["up"] * 3
        assert [each.code for each in status.concerns] == ["server_recovering"]
        denial = await request(pool, "alpha", 5)
        assert denial.detail.endswith("held for the clients of beta, now recovering")
        checks = [await pool.server("alpha").check("cad", n, "", "ann", "ws1") for n in (5, 6)]
        assert [check.help for check in checks] == [
            "waiting for up to one ttl, until the server has recovered",
            "1 more seat, once the seats that are held for a recovering server are available again",
        ]
        assert "1 RESERVATION for GROUP recovering_server" in lmstat(pool)


async def test_a_denial_names_the_idle_seats_that_the_status_does_not_count():
    async with Company() as company:
        pool, site = company.parent, await company.add_site(floor=5, cap=5)
        await company.hold(site, 2)
        await book(pool, cad=4)
        await pool.server("alpha").take_offline(OfflineRequest("cad", "lap", ["id.1234"], 1))
        await site.advance(20)
        assert view(pool).counts.in_use == 10 - 3 - 4
        assert (await request(pool, "alpha", 1)).summary == (
            "none left, 10 of 10 seats are in use, including 1 offline, 2 in use at sites, "
            "3 idle at sites and 4 booked but idle"
        )


@pytest.mark.parametrize(
    ("is_down", "reserved", "missing"), [(True, 0, 5), (False, 4, 9), (True, 4, 9)]
)
async def test_the_advised_number_of_seats_is_just_enough(is_down, reserved, missing):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        if reserved:
            await set_policy(pool, f"reserve: cad, for: boss, seats: {reserved}")
        await request(pool, "alpha", 5)
        if is_down:
            pool.crash("gamma")
        await pool.advance(5)
        check = await pool.server("alpha").check("cad", 30, "", "ann", "ws1")
        once = "once the seats that are held for a down server are available again"
        assert check.help == f"{missing} more seats, {once if is_down else 'or waiting for them'}"
        denial = await request(pool, "alpha", 30, client=ANN)
        assert (denial.held_for_down or 0, denial.reserved or 0) == (10 * is_down, reserved)
        if is_down:
            pool.start("gamma")
            await pool.advance(10)
        for added in (missing - 1, missing):
            await pool.install({"cad": 30 + added})
            check = await pool.server("alpha").check("cad", 30, "", "ann", "ws1")
            assert check.granted == (added == missing)


@pytest.mark.parametrize("source", ["an administrator has left", "the license has"])
async def test_a_denial_names_the_cause_of_an_excess(source):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 9})
        await request(pool, "alpha", 3)
        pool.crash("gamma")
        await pool.advance(5)
        if "license" in source:
            await pool.install({"cad": 2})
        else:
            changes = pool.server("alpha").admin.change_handlers
            await changes.add_or_retire_seats("cad", AllocationsRequest(-7))
        await pool.advance(1)
        assert f"; {source} only 2, " in (await request(pool, "alpha", 1)).summary


async def test_the_advice_for_reserved_seats_names_the_reservation():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 4})
        await set_policy(pool, "reserve: cad, for: boss, seats: 1")
        await request(pool, "alpha", 2)
        check = await pool.server("alpha").check("cad", 2, "", "ann", "ws1")
        assert check.help == "a checkin, or a smaller reservation in the policy"


async def test_shortages_include_those_of_products_but_no_other_denials():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 30}, prices=[PriceCode("solve", "cad", 16)])
        await set_policy(pool, "deny: cad, for: ann")
        await request(pool, "alpha", 1, "solve")
        assert (await request(pool, "alpha", 1, "solve")).code == "no_seats"
        assert (await request(pool, "alpha", 1, client=ANN)).code == "excluded"
        assert FEATURE_COLUMNS["SHORTAGES"](view(pool)) == 1


async def test_a_borrow_is_described_with_its_unit_and_source():
    async with InProcessPool(2) as pool:
        await pool.install({"cad": 30, "pts": 30}, prices=[PriceCode("solve", "pts", 30)])
        await request(pool, "beta", 30)
        await request(pool, "beta", 1, "solve")
        await pool.advance(2)
        log = b"".join(
            [batch async for batch in pool.server("beta").activity.usage_log.read("", "")]
        ).decode()
        for seats in ("seats of cad", "units of pts"):
            assert re.search(rf"beta borrowed 15 {seats} from alpha", log)


@pytest.mark.parametrize(
    ("in_units", "headings"),
    [
        ([], "SEATS Seat-hours PEAK"),
        ([False], "SEATS Seat-hours PEAK"),
        ([True], "UNITS Unit-hours PEAK"),
        ([True, False], "SEATS/UNITS Seat/unit-hours PEAK"),
    ],
)
def test_a_heading_names_what_its_rows_count(in_units, headings):
    found = [name_heading(each, in_units) for each in ("SEATS", "Seat-hours", "PEAK")]
    assert found == headings.split()


@pytest.mark.production_tick
async def test_a_borrowing_limit_is_named_only_if_it_keeps_seats_away():
    async with InProcessPool(2) as pool:
        await pool.install({"cad": 4})
        await pool.server("alpha").admin.change_handlers.set_borrowing_limits(
            "cad", BorrowingRequest(False)
        )
        await request(pool, "beta", 2)
        assert "2 of 4 seats are in use; beta has 2" in (await request(pool, "beta", 1)).detail
        await book(pool, cad=2)
        assert (await request(pool, "beta", 1)).detail.endswith("including 2 booked but idle")


async def test_units_are_called_units_and_a_booking_has_no_date():
    async with InProcessPool(1) as pool:
        await pool.install({"pts": 30}, prices=[PriceCode("solve", "pts", 16)])
        await book(pool, solve=1)
        denial = await request(pool, "alpha", 1, "solve")
        assert denial.detail.endswith("14 are free; ann has 16 in a booking for solve")
        assert "16 of 30 units are in use" in (await request(pool, "alpha", 15, "pts")).detail
        check = await pool.server("alpha").check("solve", 1, "", "bob", "ws2")
        assert check.help == "2 more units, or waiting for them"


async def test_a_refused_change_of_allocations_calls_units_units():
    async with InProcessPool(1) as pool:
        await pool.install({"pts": 30}, prices=[PriceCode("solve", "pts", 16)])
        changes = pool.server("alpha").admin.change_handlers
        for change, body, words in [
            (changes.add_or_retire_seats, AllocationsRequest(1), "add 1 unit,"),
            (changes.add_or_retire_seats, AllocationsRequest(-31), "retire 31 units,"),
            (changes.set_distribution, DistributionRequest("alpha:31"), "is 31 units,"),
        ]:
            detail = (await change("pts", body)).detail
            assert words in detail
            assert "30 units are licensed" in detail


@pytest.mark.parametrize(
    ("who", "shown"), [("host =ws1", "HOST ws1"), ("host ws1", "HOST ws1"), ("=ann", "GROUP ann")]
)
async def test_lmstat_names_the_owner_of_a_reservation(who, shown):
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 5})
        await set_policy(pool, f"reserve: cad, for: '{who}', seats: 1")
        assert f"1 RESERVATION for {shown} (" in lmstat(pool)


def test_an_event_says_one_more_feature_in_the_singular():
    changed = {f"f{number}": SeatChange(1, 2) for number in range(_MAX_FEATURES_NAMED + 1)}
    assert _describe_seat_changes(changed, "licensed")[0].endswith(", 1 more feature")
