"""Which seats expire soon because their codes expire, and which features have expired."""

from dataclasses import replace
from datetime import date, timedelta

import pytest
from support.state.pools import CAD, CAM, TODAY, code, license_file

from licraft.core.licenses.license import LicenseCode
from licraft.core.licenses.license_expiry import (
    UpcomingExpiry,
    find_expired_features,
    find_upcoming_expiries,
    licensed_until,
)

DAY = timedelta(days=1)


def soon(*codes: LicenseCode) -> dict[str, UpcomingExpiry]:
    return find_upcoming_expiries(license_file(1, *codes), "acme", TODAY)


@pytest.mark.parametrize(
    ("days", "notice"),
    [(31, None), (30, 30), (15, 30), (14, 14), (8, 14), (7, 7), (2, 7), (1, 1), (0, 1)],
)
def test_a_notification_is_due_30_14_7_and_1_days_ahead(days, notice):
    last = TODAY + days * DAY
    expected = {} if notice is None else {CAD: UpcomingExpiry(CAD, last, days, 9, notice)}
    assert soon(code(9, expires=last), code(2, feature=CAM)) == expected


def test_the_earliest_expiry_is_reported_with_all_seats_that_expire_on_that_day():
    last = TODAY + 5 * DAY
    assert soon(
        code(9, id="a", expires=last),
        code(4, id="b", expires=last),
        code(2, id="c", expires=last + DAY),
        code(7, id="d"),
    )[CAD] == UpcomingExpiry(CAD, last, 5, 13, 7)


def test_a_code_that_another_replaces_at_once_takes_no_seat_away():
    last = TODAY + 5 * DAY
    assert soon(code(9, id="a", expires=last), code(9, id="b", starts=last + DAY)) == {}
    newer = code(9, id="a", version="2", expires=last)
    assert soon(newer, code(9, id="b", version="1")) == {}
    assert soon(newer, code(4, id="b", version="1"))[CAD].seats == 5


def test_a_code_that_grants_nothing_today_takes_no_seat_away():
    last = TODAY + 5 * DAY
    assert soon(code(9, pool="other", expires=last)) == {}
    assert soon(code(9, expires=TODAY - DAY)) == {}
    mine = code(9, id="a", expires=last)
    theirs = replace(code(4, id="b", expires=last), pool_key="theirs")
    file = license_file(1, mine, theirs)
    assert find_upcoming_expiries(file, "acme", TODAY, "mine")[CAD] == UpcomingExpiry(
        CAD, last, 5, 9, 7
    )
    assert find_expired_features(license_file(1, theirs), "acme", last + DAY, "mine") == {}
    assert find_expired_features(license_file(1, theirs), "acme", last + DAY, "theirs") == {
        CAD: last
    }


@pytest.mark.parametrize(("days", "promised"), [(1, 1), (50, 50), (51, 51), (52, 51), (90, 51)])
def test_no_day_is_promised_after_the_last_of_many_daily_codes(days, promised):
    each = [TODAY + n * DAY for n in range(days)]
    file = license_file(1, *(code(9, id=f"{day}", starts=day, expires=day) for day in each))
    assert licensed_until(file, CAD, 1, "acme", TODAY) == each[promised - 1]


def test_a_code_may_expire_on_the_last_day_that_a_date_can_name():
    assert (
        find_upcoming_expiries(license_file(1, code(9, expires=date.max)), "acme", date.max) == {}
    )


def test_a_feature_has_expired_when_its_last_valid_code_has():
    file = license_file(
        1,
        code(9, id="a", expires=TODAY - 3 * DAY),
        code(9, id="b", expires=TODAY - DAY),
        code(9, id="c", starts=TODAY + DAY),
        code(9, id="d", feature=CAM, expires=TODAY - DAY),
        code(1, id="e", feature=CAM),
        code(1, id="f", feature="sim", trusted=False, expires=TODAY - DAY),
    )
    assert find_expired_features(file, "acme", TODAY) == {CAD: TODAY - DAY}
    assert find_expired_features(file, "acme", TODAY - DAY) == {}
    assert find_expired_features(file, "acme", TODAY + DAY) == {}
