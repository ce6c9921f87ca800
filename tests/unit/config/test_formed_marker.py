"""When a server that has had data may start without it."""

from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from licraft.provisioning.formed_marker import FormedMarker, may_start_empty, read_marker

NOW = datetime(2027, 1, 5, 12, tzinfo=UTC)
FOUNDER = FormedMarker(join=False, secret_digest="a")


@pytest.mark.parametrize(
    ("change", "may_start"),
    [
        ({}, False),
        ({"generation": 2}, True),
        ({"join": True}, True),
        ({"secret_digest": "b"}, True),
        ({"secret_digest": ""}, False),
        ({"permit": "2027-01-05T11:00:00+00:00"}, True),
        ({"permit": "2027-01-04T11:00:00+00:00"}, False),
        ({"permit": "2027-01-05"}, False),
        ({"permit": "yes"}, False),
    ],
)
def test_only_a_deliberate_change_allows_an_empty_start_and_only_once(change, may_start):
    current = replace(FOUNDER, **change)
    assert may_start_empty([], current, NOW)
    assert may_start_empty([FOUNDER], current, NOW) == may_start
    assert not may_start_empty([FOUNDER, current], current, NOW)


def test_an_empty_file_is_a_marker(tmp_path):
    (tmp_path / "marker").touch()
    assert not may_start_empty([read_marker(tmp_path / "marker")], FOUNDER, NOW)
