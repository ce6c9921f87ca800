"""A denial at the end of one slice of a long wait does not end the whole wait.

The client splits a long wait into several requests, called slices. It must keep waiting whether the
denial is for a lack of seats or for an exhausted quota.
"""

import pytest
from integration.helpers.client_fakes import Reply
from integration.helpers.client_responses import GRANT
from integration.helpers.client_responses import pool_fixture as pool_fixture

from licraft.client import Client, ClientError
from licraft.client.checkouts import checkout_state

SLICE_S = 0.2


@pytest.fixture(autouse=True)
def slices(monkeypatch):
    """Use short slices."""
    monkeypatch.setattr(checkout_state, "SLICE_S", SLICE_S)


def denied(code, after_s):
    status = 409 if code == "no_seats" else 403
    return Reply(status, {"status": status, "code": code, "detail": "none left"}, after_s=after_s)


@pytest.mark.parametrize("code", ["no_seats", "limit_reached"])
def test_wait_continues_after_a_slice_times_out(pool, code):
    alpha = pool.members[0]
    alpha.plan(GRANT, *[denied(code, SLICE_S)] * 3, None)
    with Client(pool.urls) as client, client.checkout("cad", wait=3600):
        assert len(alpha.calls(GRANT)) == 4


@pytest.mark.parametrize("code", ["no_seats", "limit_reached"])
def test_immediate_denial_is_final(pool, code):
    alpha = pool.members[0]
    alpha.plan(GRANT, *[denied(code, 0.0)] * 3, None)
    with Client(pool.urls) as client, pytest.raises(ClientError, match="none left"):
        client.checkout("cad", wait=3600)
    assert len(alpha.calls(GRANT)) == 1
