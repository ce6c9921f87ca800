"""The rules of a vendor's register: no order, however often it is given, doubles seats."""

import random
from datetime import date, timedelta
from itertools import combinations

import pytest

from licraft.core.licenses.license import LicenseFile, licensed_seat_counts
from licraft.errors import LicenseError
from licraft.licensing.codes import make_code, make_renewal, read_code
from licraft.licensing.keys import generate
from licraft.licensing.sale import Sale
from licraft.licensing.sale_endings import move_to_machine
from licraft.licensing.sales import SalesHistory

KEY = generate()
TODAY = date(2030, 6, 1)
ORDER = {"customer": "Acme", "id": "o-1", "feature": "cad", "count": 10, "version": "2027"}
ORDER["any_pool"] = True
YEAR = {**ORDER, "expires": "2030-12-31"}


def later(sales, days=0):
    """The same sales as the next command reads them."""
    again = SalesHistory(sales.today + timedelta(days))
    for sale in sales.list_sales():
        again.index_sale(sale, {sales.today})
    return again


def sold(*orders):
    sales = SalesHistory(TODAY)
    for order in orders:
        sales.sell(KEY, order)
        sales = later(sales)
    return sales


def seats(day, *sales):
    return licensed_seat_counts(
        LicenseFile(None, 1, "", tuple(s.code for s in sales)), "acme", day
    )["cad"]


def test_a_repeated_trial_is_the_same_code_on_a_later_day_and_a_longer_one_is_refused():
    sales = later(sold({**ORDER, "expires": "30d"}), 3)
    assert [sales.sell(KEY, {**ORDER, "customer": " ACME", "expires": "30d"})] == sales.list_sales()
    assert sales.unsaved == {}
    with pytest.raises(LicenseError, match="expires 2030-07-01, not 2030-08-03"):
        sales.sell(KEY, {**ORDER, "expires": "60d"})


@pytest.mark.parametrize(
    ("order", "fault"),
    [
        ({"count": 11}, "the id o-1 is already used by a code for Acme with count 10, not 11"),
        ({"customer": "Other"}, "a customer other than Other"),
        ({"id": None}, "Acme already has an identical code, o-1"),
        ({"id": "n", "customer": None}, "needs the customer's name"),
        ({"id": "n", "customer": "a\x1b[0m"}, "expected 1 to 200 printable"),
        ({"id": "n", "replaces": ["o-11"]}, r"no code 'o-11' \(did you mean o-1\?\)"),
        ({"id": "n", "replaces": ["o-1"], "feature": "sim"}, "o-1 is for cad, not for sim"),
        ({"id": "n", "replaces": ["o-1"], "customer": "B"}, "o-1 was sold to Acme, not to B"),
        ({"id": "n", "options": {"replaces": "o-11"}}, "pass the ids with --replaces"),
        ({"replaces": ["o-1"]}, "each code needs a unique id"),
    ],
)
def test_an_order_that_could_double_seats_is_refused(order, fault):
    sales = sold(YEAR)
    with pytest.raises(LicenseError, match=fault):
        sales.sell(KEY, {**YEAR, **order})
    assert sales.unsaved == {}


def test_a_code_for_another_pool_needs_the_name_of_its_customer():
    sales = sold({**YEAR, "pool_key": 43 * "a"})
    moved = {**YEAR, "id": "n", "replaces": ["o-1"], "pool_key": 43 * "b"}
    with pytest.raises(LicenseError, match="bound to another pool of Acme"):
        sales.sell(KEY, {**moved, "customer": None})
    assert sales.sell(KEY, moved).code.replaces == ("o-1",)


def test_a_code_is_replaced_once_and_the_refusal_names_the_newest():
    first = {"renews": "o-1", "expires": "365d"}
    sales = sold(YEAR, first, {"renews": "o-1:2031-12-31", "expires": "2032-12-31"})
    assert sales.sell(KEY, first) == sales.list_sales()[1]
    with pytest.raises(
        LicenseError, match=r"o-1 has already been replaced.* specify o-1:2032-12-31 instead"
    ):
        sales.sell(KEY, {"renews": "o-1", "expires": "3y"})


def test_codes_that_are_made_together_may_share_the_old_seats_and_no_more():
    sales = sold(YEAR)
    for id, count in (("a", 6), ("b", 4)):
        sales.sell(KEY, {**YEAR, "id": id, "count": count, "replaces": ["o-1"]})
    with pytest.raises(LicenseError, match="has already been replaced"):
        sales.sell(KEY, {**YEAR, "id": "c", "count": 1, "replaces": ["o-1"]})


def test_a_renewal_whose_id_would_be_too_long_is_made_once():
    renewal = {"renews": 64 * "x", "expires": "365d"}
    assert len(sold({**YEAR, "id": 64 * "x"}, renewal, renewal).list_sales()) == 2


def test_an_upgrade_of_some_seats_keeps_the_others_and_one_overdraft():
    sales = sold({**YEAR, "options": {"overdraft": "2", "solver": "fast"}})
    made = sales.upgrade(KEY, "o-1", "2028", 3)
    terms = [(s.code.id, s.code.count, s.code.version, s.code.overdraft) for s in made]
    assert terms == [("o-1:v2028", 3, "2028", 2), ("o-1:v2027", 7, "2027", 0)]
    assert [sale.code.program_options for sale in made] == 2 * [{"solver": "fast"}]
    assert seats(TODAY, *sales.list_sales()) == 10
    sales = later(sales, 1)
    assert sales.upgrade(KEY, "o-1", "2028", 3) == made
    assert sales.upgrade(KEY, "o-1:v2027", "2028")[0].code.id == "o-1:v2028:2"


@pytest.mark.parametrize(("count", "starts"), [(10, None), (20, date(2031, 1, 1))])
def test_upgrade_of_a_renewal_is_valid_at_once_unless_its_seats_differ(count, starts):
    sales = sold(YEAR, {"renews": "o-1", "expires": "365d", "count": count})
    (upgrade,) = sales.upgrade(KEY, "o-1:2031-12-31", "2028")
    assert (upgrade.code.starts, upgrade.code.expires) == (starts, date(2031, 12, 31))
    assert seats(TODAY, sales.list_sales()[0], upgrade) == 10  # The renewal was never installed.


@pytest.mark.parametrize(
    ("old", "version", "count", "fault"),
    [
        (None, "2028", None, "for every version"),
        ("2027", "2026", None, "2026 is not newer"),
        ("2027", "2028", 11, "has 10 seats"),
    ],
)
def test_invalid_upgrade_is_refused(old, version, count, fault):
    with pytest.raises(LicenseError, match=fault):
        sold({**YEAR, "version": old}).upgrade(KEY, "o-1", version, count)


def test_terms_are_not_taken_from_a_code_that_another_key_has_signed():
    sales = SalesHistory(TODAY)
    forged = make_code(generate(), feature="cad", count=999, id="o-1", version="1")
    sales.index_sale(Sale("Acme", read_code(forged, ())))
    with pytest.raises(LicenseError, match="not signed by this key"):
        sales.upgrade(KEY, "o-1", "2")
    with pytest.raises(LicenseError, match="not signed by this key"):
        sales.sell(KEY, {"renews": "o-1", "expires": "30d"})


def upgrade_yearly(id, years):
    """Sell 10 perpetual seats, and upgrade them once a year. Repeat each upgrade once."""
    sales = sold({**ORDER, "id": id})
    for year in range(2028, 2028 + years):
        made = sales.upgrade(KEY, id, str(year))
        sales = later(sales)
        assert sales.upgrade(KEY, id, str(year)) == made
        id = made[0].code.id
    return sales


@pytest.mark.parametrize("id", ["order-4711", "0b6f0c52-6d3e-4c4b-9a55-3f0f4f1d7a10", 64 * "x"])
def test_no_two_codes_of_a_long_chain_of_upgrades_add_up(id):
    sales = upgrade_yearly(id, 20)
    assert {seats(TODAY, *pair) for pair in combinations(sales.list_sales(), 2)} == {10}
    assert not list(sales.review_sale(sales.list_sales()[-1], ["version"]))


def fill_chain(**terms):
    """Upgrade one order until its next upgrade is refused. Return the sales and the latest ID."""
    sales = sold({**ORDER, "id": 64 * "x", **terms})
    for year in range(2028, 2100):
        id = sales.list_sales()[-1].code.id
        try:
            sales.upgrade(KEY, id, str(year))
        except LicenseError:
            return sales, id
        sales = later(sales)
    pytest.fail("no upgrade was refused")


@pytest.mark.parametrize(
    "replace",
    [
        lambda sales, id: sales.upgrade(KEY, id, "3000"),
        lambda sales, id: sales.upgrade(KEY, id, "3000", 4),
        lambda sales, id: sales.renew(KEY, id, {"count": 12}),
        lambda sales, id: sales.sell(KEY, {**ORDER, "id": "n", "replaces": [id]}),
        lambda sales, _: sales.reissue(generate(), [KEY.public], print),
    ],
)
def test_a_code_that_cannot_name_all_earlier_codes_is_refused(replace):
    sales, id = fill_chain()
    assert {seats(TODAY, sale, sales.get_sale(id)) for sale in sales.list_sales()[:-1]} == {10}
    with pytest.raises(LicenseError, match=f"no room .* with {64 * 'x'}, .* You can accept"):
        replace(sales, id)
    assert not sales.unsaved


def test_the_remedies_for_a_full_list_work():
    sales, id = fill_chain(expires="2030-12-31", pool_key="A" * 43)
    with pytest.raises(LicenseError, match="let the new code start after 2030-12-31"):
        sales.sell(KEY, {"renews": id, "starts": TODAY, "expires": "2031-12-31"})
    assert later(sales).sell(KEY, {"renews": id, "expires": "2031-12-31"}).code.replaces == (id,)
    moved = later(sales).sell(KEY, {**ORDER, "replaces": [id], "pool_key": "B" * 42 + "A"})
    assert id in moved.code.replaces
    order = {"id": "n", "feature": "cad", "count": 10, "replaces": [id]}
    recorded = sales.record_external_code("Acme", read_code(make_code(KEY, **order), [KEY.public]))
    assert later(sales).sell(KEY, order | {"customer": "Acme"}) == recorded
    assert any("no room" in line for line in sales.review_sale(recorded))


def test_an_id_that_would_rule_out_further_upgrades_is_refused():
    ids = [f"0d5c8a52-4f7e-4a3f-9c67-{number:012}" for number in range(7)]
    orders = [{**ORDER, "id": id, "replaces": ids[:n][-1:]} for n, id in enumerate(ids)]
    sales = sold(*orders[:-1])
    with pytest.raises(LicenseError, match=r"omit the id to get a short one, or .* at most 34"):
        sales.sell(KEY, orders[-1])
    latest = sales.sell(KEY, orders[-1] | {"id": None})
    assert later(sales).upgrade(KEY, latest.code.id, "2028")


def test_a_node_locked_license_can_be_moved_any_number_of_times():
    machines = "M1-S296E93D8-K5ABC3AF8-NDEEC121F-33C4", "M1-S3F9A02C1-K77D0B1E4-N0C55A9D2-AFD8"
    sales = sold({**ORDER, "id": 64 * "x", "count": None, "machine": machines[1]})
    for number in range(40):
        assert sales.is_unsaved(move_to_machine(sales, KEY, 64 * "x", machines[number % 2]))
        sales = later(sales)


def test_without_a_register_a_renewal_names_the_codes_that_may_still_be_valid():
    def renew(old, **terms):
        return read_code(make_renewal(KEY, old, **terms), [KEY.public])

    first = sold(YEAR).get_sale("o-1").code
    second = renew(first, starts=TODAY, expires=date(2031, 1, 31))
    third = renew(second, starts=TODAY, expires=date(2031, 2, 28))
    assert seats(TODAY, Sale("", first), Sale("", third)) == 10
    assert renew(third, expires=date(2032, 1, 1)).replaces == (third.id,)


def test_expiring_list_includes_expired_codes_and_omits_renewed_codes():
    ends = {"far": "2030-08-01", "soon": "2030-07-31", "lapsed": "2030-05-01", "old": "2029-01-01"}
    orders = [{**ORDER, "id": id, "expires": day} for id, day in ends.items()]
    renewed = [{**ORDER, "expires": "2030-06-02"}, {"renews": "o-1", "expires": "365d"}]
    sales = sold(*orders, *renewed, {**ORDER, "id": "never"})
    assert [sale.code.id for sale in sales.list_expiring(60)] == ["lapsed", "soon"]


@pytest.mark.parametrize("seed", range(20))
def test_no_choice_of_a_customers_codes_has_more_seats_than_were_sold(seed):
    chance = random.Random(seed)
    sales = sold(YEAR)
    for _ in range(25):
        sales = later(sales, chance.choice([0, 0, 1, 200]))
        before, old = later(sales), chance.choice(sales.list_sales()[-4:]).code
        try:
            if chance.random() < 0.5:
                early = chance.choice([None, None, sales.today])
                term = chance.choice(["30d", "365d"])
                sales.sell(KEY, {"renews": old.id, "expires": term, "starts": early})
            else:
                count = chance.choice([None, 1, 5])
                sales.upgrade(KEY, old.id, str(int(old.version) + 1), count)
        except LicenseError:
            sales = before
    assert len(sales.list_sales()) > 2
    for _ in range(200):
        installed = chance.sample(sales.list_sales(), chance.randint(1, len(sales.list_sales())))
        assert seats(sales.today + timedelta(chance.randrange(800)), *installed) <= 10


@pytest.mark.parametrize("days", [0, 40])
def test_a_code_that_outlasts_its_replacement_is_reissued_for_the_time_after_it(days):
    temporary = {"id": "more", "count": 20, "expires": "30d", "replaces": ["o-1"]}
    sales, key, warnings = later(sold(ORDER, temporary), days), generate(), []
    current, day = sales.reissue(key, [KEY.public], warnings.append), TODAY + timedelta(90)
    assert (seats(day, *current), seats(day, *sales.list_sales()), warnings) == (10, 10, [])
    assert (current[-1].code.starts, current[-1].code.expires) == (TODAY + timedelta(31), None)
    replaced = current[0].code.id if days == 0 else "more"
    with pytest.raises(LicenseError, match="has already been replaced"):
        later(sales).sell(
            key if days == 0 else KEY, {**temporary, "id": "again", "replaces": [replaced]}
        )


def test_a_trial_does_not_start_again_after_the_license_that_replaced_it():
    trial = {"customer": "Acme", "id": "t", "feature": "cad", "trial_days": 14}
    sales = sold(trial, {**YEAR, "replaces": ["t"]})
    (new,) = sales.reissue(generate(), [KEY.public], pytest.fail)
    assert new.code.count == 10


@pytest.mark.parametrize("seed", range(40))
def test_reissued_codes_grant_the_same_seats_on_every_day(seed):
    chance, key = random.Random(seed), generate()
    sales = sold({**ORDER, "expires": chance.choice(["60d", "9999-12-31"])})
    for number in range(chance.randint(1, 4)):
        starts = TODAY + timedelta(chance.randrange(40))
        order = {"id": f"r{number}", "feature": "cad", "count": 11 + number, "starts": starts}
        order["expires"] = starts + timedelta(chance.randrange(30))
        sales.sell(KEY, {**order, "replaces": [sales.list_sales()[-1].code.id]})
        sales = later(sales)
    sales = later(sales, chance.randrange(30))
    old, new = sales.list_sales(), sales.reissue(key, [KEY.public], pytest.fail)
    for day in (sales.today + timedelta(days) for days in range(80)):
        assert seats(day, *old) == seats(day, *new) == seats(day, *old, *new), day
        some = chance.sample(new, chance.randint(0, len(new)))
        assert seats(day, *old, *some) == seats(day, *old), day
    again = later(sales)
    assert (again.reissue(key, [KEY.public], pytest.fail), again.unsaved) == (new, {})
