"""`ServerPool.grant` hides a missing quorum, and nothing else."""

from unittest import mock

import pytest
from support.real.processes import ServerResponse

pytest_plugins = ["support.real.pool_fixtures"]


def test_grant_takes_its_seat_once_and_retries_no_other_denial(make_pool):
    pool = make_pool({"cad": 2}, servers=1)
    checkout = pool.checkout

    def hide_first_grant(*arguments, **fields):
        response = checkout(*arguments, **fields)
        return response if sent.call_count > 1 else ServerResponse(503, {"code": "no_quorum"})

    with mock.patch.object(pool, "checkout", side_effect=hide_first_grant) as sent:
        seat = pool.grant("alpha")
    assert [holder["id"] for holder in pool.holders("alpha")] == [seat["id"]]
    with pytest.raises(AssertionError, match="no_seats"):
        pool.grant("alpha", count=2)
