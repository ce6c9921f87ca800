"""A vendor's published files may arrive in any order, with repeats and gaps."""

from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from hypothesis import given
from hypothesis import strategies as st
from property.licenses.random_orders import KEY, POOL_KEY, START, VERSIONS, orders, place_order
from support.virtual.vendor_site import PublishingVendor

from licraft.core.licenses.license import CodeStatus, LicenseFile, license_code_statuses
from licraft.core.pool.state import PoolState
from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.errors import LicenseError
from licraft.licensing.update_files import read_update_file
from licraft.server.license.update_plan import plan_update, select_own_codes


def count_seats(codes, day):
    """Return the seats that cover each version on a day."""
    statuses = license_code_statuses(LicenseFile(None, 1, "", tuple(codes)), "acme", day)
    valid = [c for c, status in zip(codes, statuses, strict=True) if status is CodeStatus.VALID]
    return [sum(c.count for c in valid if int(c.version) >= version) for version in VERSIONS]


def deliver(vendor, installed, file, today, *, accept=False):
    """Return the pool's codes after it has seen a file, and what it holds."""
    clock_s = int(datetime(today.year, today.month, today.day, tzinfo=UTC).timestamp())
    state = PoolState("acme", version=LATEST_STATE_VERSION, pool_key=POOL_KEY, clock_s=clock_s)
    state = replace(state, license=LicenseFile("acme", 1, "", tuple(installed)))
    published = select_own_codes(read_update_file(file, KEY.public, POOL_KEY), KEY.public, state)
    plan = plan_update(state, published, KEY.public, [KEY.public], accept=accept)
    return [*(code for code in installed if code not in plan.dropped), *plan.added], plan.held


@given(orders, st.data())
def test_any_delivery_takes_nothing_away_and_never_exceeds_what_was_sold(orders, data):
    vendor = PublishingVendor(POOL_KEY, START, key=KEY)
    files, ever_sold, installed = [], [], []
    for number, (kind, which, seats, days) in enumerate(orders):
        vendor.sales.today += timedelta(days)
        today = vendor.sales.today
        with suppress(LicenseError):  # The register refuses some of these orders.
            place_order(vendor, number, kind, which, seats)
        files.append(vendor.write_file())
        ever_sold.append([sale.code for sale in vendor.sales.list_sales()])
        checked_days = [today + timedelta(days) for days in range(0, 150, 5)]
        for file in data.draw(st.lists(st.sampled_from(files), max_size=3)):
            before = installed
            installed, _ = deliver(vendor, installed, file, today)
            assert deliver(vendor, installed, file, today)[0] == installed, "it is idempotent"
            for day in checked_days:
                has = count_seats(installed, day)
                assert all(map(int.__ge__, has, count_seats(before, day))), "nothing is lost"
                assert all(map(int.__le__, has, count_without_reductions(ever_sold[-1], day)))

    # Without a reduction within a term, nothing waits for the administrator.
    automatic, held = deliver(vendor, installed, files[-1], today)
    assert not held or any(kind == "reduce" for kind, *_ in orders)
    accepted, held = deliver(vendor, automatic, files[-1], today, accept=True)
    assert not held
    for day in checked_days:
        assert count_seats(accepted, day) == count_seats(ever_sold[-1], day)


def count_without_reductions(codes, day):
    """Return the most seats that were ever sold for a day, adding up the separate purchases."""
    by_id = {code.id: code for code in codes}

    def find_purchase(code):
        return find_purchase(by_id[code.replaces[0]]) if code.replaces else code.id

    totals = [0] * len(VERSIONS)
    for purchase in {find_purchase(code) for code in codes}:
        own = [code for code in codes if find_purchase(code) == purchase]
        history = [count_seats(own[: n + 1], day) for n in range(len(own))]
        totals = [total + max(counts) for total, *counts in zip(totals, *history, strict=True)]
    return totals
