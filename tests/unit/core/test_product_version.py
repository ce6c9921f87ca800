"""Product versions compare in the order that their vendors intend, or are incomparable."""

import pytest
from support.state.pools import CAD, Pool, code

from licraft.core.log.commands import ServerUp
from licraft.core.product_version import (
    count_too_old_versions,
    covers_version,
    version_coverage_sort_key,
    version_sort_key,
)


@pytest.mark.parametrize(
    "versions",
    [
        "2024 2025.4 2026 2026.1 2026.10",
        "R2024b R2025a R2025b R2026a",
        "v5.5|5.5.1|v5.6-alpha|5.6.0-rc1|5.6.0-rc2|v5.6.0|v5.6.1",
        "2026|2026 SP1|2026 SP2|2027",
        "2026|2026 Service Pack 1|2026 sp2",
        "8|8u202|8u211|11",
        "1.0.2|1.0.2a|1.0.2k|1.1",
        "17 preview|17 Release Candidate 1|17.0",
        "Release 9|Version 10|v. 11",
        "A B C",
    ],
)
def test_versions_in_the_order_in_which_they_were_published(versions):
    names = versions.split("|") if "|" in versions else versions.split()
    assert [*map(version_sort_key, names)] == sorted(map(version_sort_key, names))
    for place, licensed in enumerate(names):
        assert all(covers_version(licensed, older) for older in names[: place + 1])
        begins = version_sort_key(licensed)[:-1]
        later = [n for n in names[place + 1 :] if version_sort_key(n)[: len(begins)] != begins]
        assert not any(covers_version(licensed, newer) for newer in later)


@pytest.mark.parametrize(
    ("licensed", "asked", "allowed"),
    [
        (None, "2026.1", True),
        ("2026", None, True),
        ("2026", "2026.1", True),
        ("2026.1", "2026", True),
        ("2026.1", "2026.1.9", True),
        (" 2026 ", "2026.1", True),
        ("2026", "R2026b", True),
        ("R2025b", "R2025b Update 3", True),
        ("5.6.0-rc1", "5.6.0", False),
        ("Gold", "gold", True),
        ("2026 Gold", "2025 Silver", True),
    ],
)
def test_a_code_covers_its_version_and_all_before(licensed, asked, allowed):
    assert covers_version(licensed, asked) is allowed


@pytest.mark.parametrize("asked", ["R2027", "2027b", "v2027", "2027 beta", "x2027", "beta", "-"])
@pytest.mark.parametrize("licensed", ["2026", "R2026b", "2026 SP1", "v2026.1"])
def test_letters_in_a_version_cannot_bypass_the_license(licensed, asked):
    assert not covers_version(licensed, asked)


@pytest.mark.parametrize(
    ("licensed", "asked"),
    [
        ("2026", "Gold"),
        ("2026", ""),
        ("2026", "\u0662\u0660\u0662\u0660"),  # 2020 in Arabic digits
        ("2026.1", "2026 SP1"),
        ("2026 Silver", "2026 Gold"),
        ("1.0 SP2", "1.0 Update 1"),
        ("R2025a", "2025b2"),  # A beta, or the second of 2025b?
    ],
)
def test_an_incomparable_version_is_not_covered(licensed, asked):
    assert covers_version(licensed, asked) is None
    assert covers_version(asked, licensed) is None


@pytest.mark.parametrize(
    ("asked", "too_new_for"),
    [("2024", 0), ("2025 SP1", 0), ("2026.0", 1), ("2026.5", 2), ("2027", 3), ("", 3)],
)
def test_an_application_cannot_use_seats_of_earlier_versions(asked, too_new_for):
    licensed = sorted(["", "2026", "2025", "2026.1"], key=version_coverage_sort_key)
    assert licensed == ["2025", "2026.1", "2026", ""]
    assert count_too_old_versions(tuple((version, 1) for version in licensed), asked) == too_new_for


def test_an_application_not_covered_by_a_newer_version_cannot_use_the_older_one_either():
    """Otherwise its seats would have to be tracked separately."""
    assert count_too_old_versions((("2026 Gold", 1), ("2026.1", 1), ("", 1)), "2026 Gold") == 2


def test_a_pool_reads_versions_as_the_first_release_until_all_servers_are_upgraded():
    """The first release took `v5.8` for a word, and older than any number."""
    pool = Pool(("alpha", "beta"))
    pool.renew("alpha")
    pool.install(code(30, version="v5.8"), code(20, version="5.7"))
    assert pool.feature(CAD).entitled == 20
    for name, entitled in (("alpha", 20), ("beta", 30)):
        pool.now(ServerUp(name, 2, 0.8, "upgraded", 2))
        assert pool.feature(CAD).entitled == entitled
