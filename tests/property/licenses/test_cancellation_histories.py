"""Whatever was sold before, and whatever is installed afterward, a cancellation holds.

The expected seats come from the codes as they were before the cancellation or the move.
"""

from contextlib import suppress
from datetime import timedelta

from hypothesis import given
from hypothesis import strategies as st
from property.licenses.random_orders import KEY, POOL_KEY, START, orders, place_order
from support.virtual.vendor_site import CUSTOMER, PublishingVendor

from licraft.core.licenses.license import NO_LICENSE, LicenseFile, compute_entitlements
from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.errors import LicenseError
from licraft.licensing.license_file import parse_license_file, write_license_file
from licraft.licensing.sale_endings import cancel_sale, move_to_pool
from licraft.server.license.merge import (
    append_license_codes,
    apply_cancellations,
    merge_file,
    renumber_earlier_file,
)

KEYS = [KEY.public]
NEW_POOL_KEY = "B" * 43
attempts = st.lists(st.tuples(st.sampled_from(["add", "replace", "roll back"]), st.integers(0, 20)))


def list_seats(codes, first_day, pool_key=POOL_KEY):
    """Return the seats by version on each of the following days."""
    file = LicenseFile(None, 1, "", tuple(codes))
    days = (first_day + timedelta(n) for n in range(0, 280, 2))
    found = (compute_entitlements(file, "acme", day, (), pool_key).get("cad") for day in days)
    return [each.versions if each else () for each in found]


def install(installed, codes, how="add"):
    file = parse_license_file(write_license_file(None, installed.sequence + 1, codes), KEYS)
    if how == "add":
        new = [code for code in codes if code not in installed.codes]
        file = append_license_codes(installed, new, "acme", KEYS) if new else installed
    else:
        file = (merge_file if how == "replace" else renumber_earlier_file)(installed, file, KEYS)
    return apply_cancellations(installed, file, KEYS, LATEST_STATE_VERSION)


def sell(history):
    """Return the vendor, and the customer's file after each order."""
    vendor, files = PublishingVendor(POOL_KEY, START, key=KEY), []
    for number, (kind, which, seats, days) in enumerate(history):
        vendor.sales.today += timedelta(days)
        with suppress(LicenseError):
            place_order(vendor, number, kind, which, seats)
        files += filter(None, [vendor.list_current_codes()])
    return vendor, files


def install_old_files(installed, files, later):
    """Yield the license after each attempt to bring an old file back."""
    for how, which in later:
        with suppress(LicenseError):
            installed = install(installed, files[which % len(files)], how)
        yield installed


@given(orders, st.integers(0, 20), st.none() | st.integers(0, 70), attempts)
def test_a_canceled_sale_lasts_until_its_last_day_and_never_returns(history, which, days, later):
    vendor, files = sell(history)
    sales, today = vendor.sales, vendor.sales.today
    sold = [sale.code for sale in sales.list_sales()]
    id = sold[which % len(sold)].id
    ending = [sale.code for sale in sales.list_linked(id)]
    others = list_seats([code for code in sold if code not in ending], today)
    kept = 0 if days is None else days // 2 + 1
    expected = list_seats(sold, today)[:kept] + others[kept:]

    cancel_sale(sales, KEY, id, None if days is None else today + timedelta(days))
    installed = install(install(NO_LICENSE, sold), vendor.list_current_codes() or sold)
    assert list_seats(installed.codes, today) == expected
    assert list_seats(vendor.list_current_codes(), today) == expected
    ids = {code.id for code in ending}
    for file in install_old_files(installed, files, later):
        assert not any(list_seats([code for code in file.codes if code.id in ids], today)[kept:])
    # The file that was installed before the cancellation takes none of the remaining days away.
    for how in ("replace", "roll back"):
        (file,) = install_old_files(installed, [sold], [(how, 0)])
        assert list_seats(file.codes, today) == expected


@given(orders, attempts)
def test_a_moved_customer_has_the_same_seats_and_only_in_the_new_pool(history, later):
    vendor, files = sell(history)
    today = vendor.sales.today
    sold = [sale.code for sale in vendor.sales.list_sales()]
    expected = list_seats(sold, today)
    if any(expected):
        move_to_pool(vendor.sales, KEY, NEW_POOL_KEY, customer=CUSTOMER)
        sent = vendor.list_current_codes()
        assert list_seats(sent, today, NEW_POOL_KEY) == expected
        installed = install(install(NO_LICENSE, sold), [code for code in sent if code.cancels])
        for file in (installed, *install_old_files(installed, files, later)):
            assert not any(list_seats(file.codes, today))
