"""What license codes grant: dates, versions, pools, sums, distributions."""

from dataclasses import replace
from datetime import date, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.state.pools import ALPHA, BETA, CAD, CAM, GAMMA, TODAY, code, license_file

from licraft.core.licenses.license import (
    CodeStatus,
    Entitlement,
    LicenseCode,
    compute_entitlements,
    license_code_statuses,
)

DAY = timedelta(days=1)


def entitled(*codes: LicenseCode, pool: str = "acme", today: date = TODAY) -> Entitlement:
    return compute_entitlements(license_file(1, *codes), pool, today)[CAD]


@pytest.mark.parametrize(
    ("starts", "expires", "status"),
    [
        (None, None, CodeStatus.VALID),
        (TODAY, TODAY, CodeStatus.VALID),  # both days are inclusive
        (TODAY + DAY, None, CodeStatus.NOT_STARTED),
        (TODAY - DAY, None, CodeStatus.VALID),
        (None, TODAY - DAY, CodeStatus.EXPIRED),
        (None, TODAY + DAY, CodeStatus.VALID),
        (TODAY + DAY, TODAY - DAY, CodeStatus.NOT_STARTED),
    ],
)
def test_dates_are_inclusive(starts, expires, status):
    assert code(5, starts=starts, expires=expires).status("acme", TODAY) is status


@pytest.mark.parametrize(
    ("pool", "status"),
    [(None, CodeStatus.VALID), ("acme", CodeStatus.VALID), ("other", CodeStatus.OTHER_POOL)],
)
def test_a_code_may_be_bound_to_a_pool(pool, status):
    assert code(5, pool=pool).status("acme", TODAY) is status


def test_the_first_problem_is_the_one_reported():
    bad = code(5, trusted=False, pool="other", starts=TODAY + DAY)
    faults = [CodeStatus.BAD_SIGNATURE, CodeStatus.OTHER_POOL, CodeStatus.NOT_STARTED]
    steps = [bad, replace(bad, trusted=True), replace(bad, trusted=True, pool=None)]
    assert [step.status("acme", TODAY) for step in steps] == faults


def test_codes_add_up():
    both = entitled(
        code(10, "alpha:6^beta:4", id="a", expires=TODAY + DAY, threshold=0.5),
        code(5, "beta:5", id="b", starts=TODAY - DAY, expires=TODAY, threshold=0.9),
    )
    assert both.count == 15
    assert both.status is CodeStatus.VALID
    assert both.distribution == (("alpha", 6), ("beta", 9))
    assert both.threshold == 0.5
    assert (both.starts, both.expires) == (TODAY - DAY, TODAY)


def test_codes_without_a_distribution_are_split_evenly_beside_those_with_one():
    both = license_file(1, code(5, "beta:4", id="a"), code(7, id="b"), code(6, feature=CAM))
    found = compute_entitlements(both, "acme", TODAY, (ALPHA, BETA, GAMMA))
    assert found[CAD].distribution == ((ALPHA, 3), (BETA, 6), (GAMMA, 2))
    assert found[CAM].distribution == ()


def test_a_newer_version_supersedes_an_older_one():
    file = license_file(1, code(10, version="2025"), code(3, version="2026"), code(4, feature=CAM))
    assert license_code_statuses(file, "acme", TODAY) == [
        CodeStatus.SUPERSEDED,
        CodeStatus.VALID,
        CodeStatus.VALID,
    ]
    assert {f: e.count for f, e in compute_entitlements(file, "acme", TODAY).items()} == {
        CAD: 3,
        CAM: 4,
    }


def statuses(*codes: LicenseCode, rules: int = 2) -> list[str]:
    return [
        str(status)
        for status in license_code_statuses(license_file(1, *codes), "acme", TODAY, None, rules)
    ]


def test_codes_of_several_versions_add_up():
    both = entitled(
        code(3, version="2025", replaces=""),
        code(2, version="2026", replaces=""),
        code(1, replaces=""),
        code(4, version="v2026", replaces=""),
    )
    assert (both.count, both.version) == (10, None)
    assert both.versions == (("2025", 3), ("v2026", 6), ("", 1))


def test_an_upgrade_replaces_a_code_by_name_and_what_that_replaced():
    first = code(3, id="a", version="2025", replaces="")
    other = code(9, id="b", version="2025", replaces="")
    second = code(3, id="c", version="2026", replaces="a")
    third = code(3, id="d", version="2027", replaces="c")
    assert statuses(first, other, second) == ["superseded", "valid", "valid"]
    assert statuses(first, other, second, third) == ["superseded", "valid", "superseded", "valid"]
    over = replace(second, expires=TODAY - DAY)
    assert statuses(first, other, over) == ["valid", "valid", "expired"]
    assert statuses(first, other, over, third) == ["superseded", "valid", "expired", "valid"]
    elsewhere = replace(second, feature=CAM)
    assert statuses(first, elsewhere) == ["valid", "valid"]


def test_of_codes_that_replace_each_other_one_stays():
    pair = code(3, id="a", replaces="b"), code(3, id="b", replaces="a")
    assert statuses(*pair) == ["valid", "superseded"]
    assert statuses(code(3, id="a", replaces="a")) == ["valid"]


def test_first_release_codes_replace_only_older_first_release_codes():
    sold = code(10, version="2025"), code(5, version="2026")
    new = code(3, version="2024", replaces=""), code(2, version="2027", replaces="")
    assert statuses(*sold, *new) == ["superseded", "valid", "valid", "valid"]
    assert statuses(*sold, *new, rules=1) == ["superseded"] * 3 + ["valid"]


def test_an_overdraft_is_not_a_licensed_seat():
    some = entitled(code(3, replaces="", overdraft=2), code(1, id="x", overdraft=7))
    assert (some.count, some.overdraft, some.versions) == (4, 2, (("", 6),))
    assert code(3, replaces="", overdraft=2).program_options == {}


@pytest.mark.parametrize(
    "newer",
    [
        code(3, version="2026", trusted=False),
        code(3, version="2026", pool="other"),
        code(3, version="2026", starts=TODAY + DAY),
        code(3, version="2026", expires=TODAY - DAY),
    ],
)
def test_only_a_valid_code_supersedes(newer):
    assert entitled(code(10, version="2025"), newer).count == 10


def test_a_feature_without_a_valid_code_is_listed_and_grants_nothing():
    codes = [code(9, id=str(n), expires=TODAY - n * DAY, version="7") for n in (3, 1, 2)]
    none = entitled(*codes)
    assert (none.count, none.status, none.version) == (0, CodeStatus.EXPIRED, "7")
    assert none.expires == TODAY - DAY  # The last of several days.
    assert none.distribution == ()


days = st.none() | st.dates(TODAY - 5 * DAY, TODAY + 5 * DAY)
codes = st.builds(
    code,
    st.integers(0, 9),
    feature=st.sampled_from([CAD, CAM]),
    version=st.sampled_from([None, "1", "2", "10"]),
    starts=days,
    expires=days,
    pool=st.sampled_from([None, "acme", "other"]),
    trusted=st.booleans(),
)


@given(st.lists(codes, max_size=6))
def test_the_sum_is_that_of_the_valid_codes_of_the_newest_version(codes):
    def oracle(feature: str) -> int:
        good = [
            c
            for c in codes
            if c.feature == feature
            and c.trusted
            and c.pool in (None, "acme")
            and (c.starts or date.min) <= TODAY <= (c.expires or date.max)
        ]
        newest = max((int(c.version or 0) for c in good), default=0)
        return sum(c.count for c in good if int(c.version or 0) == newest)

    found = compute_entitlements(license_file(1, *codes), "acme", TODAY)
    assert {f: e.count for f, e in found.items()} == {c.feature: oracle(c.feature) for c in codes}
    for entitlement in found.values():
        assert entitlement.status is CodeStatus.VALID or entitlement.count == 0


@pytest.mark.parametrize("state_version", [1, 2])
@pytest.mark.parametrize(
    "only",
    [
        code(10),
        code(10, version="2026", threshold=0.5),
        code(10, replaces="", overdraft=2),
        code(10, version="2026", replaces="", overdraft=2, starts=TODAY, expires=TODAY),
        code(10, expires=TODAY - timedelta(days=1)),
        code(10, version="2026", trusted=False),
    ],
)
def test_the_single_code_shortcut_agrees_with_the_general_rule(only, state_version):
    """A code with a distribution takes the general code path."""

    def entitlement(code):
        file = license_file(1, code)
        return compute_entitlements(file, "acme", TODAY, state_version=state_version)[code.feature]

    spread = entitlement(replace(only, distribution=(("alpha", only.count),)))
    assert entitlement(only) == replace(spread, assigned_seats=(), distribution=())
