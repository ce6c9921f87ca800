"""An offline seat lasts into a license renewal that can prove it. Otherwise the pool says why."""

import pytest
from support.virtual.offline_office import open_office
from support.virtual.proved_seats import CUSTOMER

from licraft.schema.checkouts import ClientInfo

PRICE = {"seats": None, "paid_with": "units"}
PRO = {"edition": "pro"}


def assert_period(office, seat, last_day, reason=""):
    assert office.last_day(seat) == last_day, seat.shortened
    assert reason in seat.shortened if reason else not seat.shortened
    assert office.list_faults(seat) == []
    listed = next(each for each in office.server.clients.offline.iter_seats() if each.id == seat.id)
    assert (listed.until, listed.shortened) == (seat.until, seat.shortened or "")


@pytest.mark.parametrize(
    ("renewal", "last_day", "reason"),
    [
        ({}, 21, ""),
        ({"replaces": ["old"]}, 21, ""),
        ({"first": 1, "replaces": ["old"]}, 21, ""),
        ({"version": "2028"}, 21, ""),
        ({"options": {"offline": "60d"}}, 21, ""),
        ({"options": {"share": "user"}}, 21, ""),
        ({"options": {"offline": "7d"}}, 7, "limited to 7d by the license's renewal"),
        ({"options": {"offline": "1d"}}, 2, "limited to 1d by its renewal"),
        ({"options": {"offline": "0"}}, 2, "forbidden by its renewal"),
        ({"last": 9}, 9, "no installed renewal"),
        ({"first": 4}, 2, "no installed renewal"),
        ({"pool_key": None}, 2, "not bound"),
        ({"key": CUSTOMER}, 2, "another key"),
        ({"version": "2026"}, 2, "older version"),
        ({"options": PRO}, 2, "other options"),
    ],
)
async def test_the_renewal_decides_the_period(renewal, last_day, reason):
    async with open_office() as office:
        new = office.sell(**{"first": 3, "last": 300, "version": "2027"} | renewal)
        await office.install(office.sell(0, 2, id="old", version="2027"), new)
        same = {"id": "lap7", "client": ClientInfo(user="ann")}
        assert_period(office, await office.take(**same), last_day, reason)
        assert_period(office, retried := await office.take(**same), last_day, reason)
        assert_period(office, await office.renew(retried), last_day, reason)


@pytest.mark.parametrize(
    ("price", "units", "last_day", "reason"),
    [
        ({}, {}, 21, ""),
        ({"price": 4}, {}, 21, ""),
        ({"seats": 1, "options": {"offline": "60d"}}, {}, 21, ""),
        ({"price": 6}, {}, 2, "another price"),
        ({"options": PRO}, {}, 2, "other options"),
        ({"pool_key": None}, {}, 2, "not bound"),
        ({}, {"pool_key": None}, 5, "code of units"),
        ({}, {"options": {"offline": "0"}}, 5, "forbidden"),
        ({}, {"seats": 4}, 5, "too few"),
    ],
)
async def test_a_product_needs_renewals_of_its_price_and_its_units(price, units, last_day, reason):
    async with open_office() as office:
        await office.install(
            office.sell(0, 2, price=5, **PRICE),
            office.sell(3, 300, **PRICE | {"price": 5} | price),
            office.sell(0, 5, 10, feature="units"),
            office.sell(6, 300, **{"seats": 10, "feature": "units"} | units),
        )
        assert_period(office, await office.take(), last_day, reason)


async def test_a_ticket_has_room_for_twelve_renewals():
    async with open_office() as office:
        await office.install(*(office.sell(day, day) for day in range(20)))
        assert_period(office, await office.take(), 12, "no room for more renewals")


@pytest.mark.parametrize(
    ("old", "renewals"),
    [
        ({}, [{"seats": 1}]),
        ({}, [{"seats": 1}, {"options": {"offline": "0"}}]),
        ({}, [{"seats": 1}, {"pool_key": None}]),
        ({"seats": None, "named_users": 2}, [{"seats": None, "named_users": 1}]),
    ],
)
async def test_only_the_renewed_seats_go_on(old, renewals):
    async with open_office() as office:
        await office.install(office.sell(0, 2, **old), *(office.sell(3, 99, **r) for r in renewals))
        assert_period(office, await office.take(), 21)
        assert_period(office, await office.take(), 2, "too few")


@pytest.mark.parametrize("first", [0, 3])
@pytest.mark.parametrize("replaces", [None, ["old"]])
async def test_a_renewal_that_is_installed_later_extends_the_seat(first, replaces):
    async with open_office() as office:
        await office.install(old := office.sell(0, 2, id="old"))
        assert_period(office, seat := await office.take(), 2, "no installed renewal")
        await office.install(old, office.sell(first, 300, replaces=replaces))
        assert_period(office, await office.renew(seat), 21)
        await office.pass_days(10)
        assert_period(office, await office.renew(seat), 31)
        assert_period(office, await office.renew(seat, 40), 40, "licraft's default limit")


async def test_a_ticket_is_not_replaced_by_one_that_proves_less():
    async with open_office() as office:
        await office.install(old := office.sell(0, 2), office.sell(3, 300))
        seat = await office.take()
        await office.install(old)
        assert "keep their current end" in (await office.renew(seat)).detail


async def test_an_older_client_gets_time_to_fetch_the_renewal():
    async with open_office() as office:
        await office.install(office.sell(0, 2), office.sell(3, 300))
        assert_period(office, seat := await office.take(accepts_renewals=False), 3, "too old")
        assert not seat.older_clients_until
        await office.pass_days(2.75)
        assert_period(office, await office.renew(seat, accepts_renewals=False), 24)


async def test_a_seat_without_a_proof_lasts_for_any_client():
    async with open_office() as office:
        await office.install(office.sell(0, 2, pool_key=None), office.sell(3, 99, pool_key=None))
        assert office.last_day(await office.take(accepts_renewals=False)) == 21


async def test_a_renewal_in_the_ticket_can_forbid_a_write_off():
    async with open_office() as office:
        await office.install(office.sell(0, 2), office.sell(3, 300, no_write_off=True))
        seat = await office.take()
        denial = await office.server.admin.change_handlers.write_off_offline_seats(seat.id)
        assert denial.status == 403


async def test_a_seat_that_runs_under_a_renewal_stays_counted_against_it():
    async with open_office() as office:
        foreign = office.sell(3, 300, 5, key=CUSTOMER)
        await office.install(office.sell(0, 2, 1), office.sell(3, 200, 1), foreign)
        assert_period(office, seat := await office.take(), 21)
        await office.pass_days(10)
        assert await office.start_all() == []
        assert_period(office, await office.renew(seat), 31)
        assert await office.start_all() == []


@pytest.mark.parametrize("seats", [1, 2])
async def test_a_request_that_is_repeated_under_the_renewal_has_a_proof(seats):
    async with open_office() as office:
        renewals = [office.sell(3, 300 + number, 1, version="2028") for number in range(seats)]
        await office.install(office.sell(0, 2, version="2027"), *renewals)
        same = {"id": "lap7", "client": ClientInfo(user="ann")}
        await office.take(**same)
        await office.pass_days(4)
        assert_period(office, await office.take(**same), 21)
