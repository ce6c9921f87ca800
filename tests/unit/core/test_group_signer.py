"""The vendor key against which the units of a leveled group count."""

import pytest

from licraft.core.leveling import limit_signer


@pytest.mark.parametrize(
    ("group", "state_version", "signer"),
    [
        ("", 8, "a"),
        ("g proved by a", 9, "a"),
        ("g proved by a++", 9, "a"),
        ("g proved by a", 8, ""),
        ("g", 9, ""),
        ("g proved by b", 9, ""),
        ("g proved by a,b", 9, ""),
        ("g proved by b,a", 9, ""),
    ],
)
def test_a_member_keeps_its_key_only_if_the_whole_group_has_it(group, state_version, signer):
    assert limit_signer("a", group, state_version) == signer
