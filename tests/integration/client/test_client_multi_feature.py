"""An application checks out several features in one request."""

import asyncio

import pytest

from licraft.client import AsyncClient, Client, InvalidRequest, NoSeatsAvailable, SeatLost

pytestmark = pytest.mark.real_time
pytest_plugins = ["support.real.pool_fixtures"]

BOTH = {"cad": 1, "sim": 2}


def held(client):
    """Return the ids of all checkouts in the pool."""
    return {each.id for each in client.authorizations().authorizations}


def test_all_features_are_checked_out_and_in_together(calm):
    with Client(list(calm.urls.values()), calm.client) as client:
        with client.checkout_all(BOTH) as seats:
            assert seats.valid
            assert {feature: seat.count for feature, seat in seats.items()} == BOTH
            assert seats["sim"].server == seats["cad"].server
            ids = {seat.id for seat in seats.values()}
            assert ids <= held(client)
        assert not seats.valid
        assert not ids & held(client)
        with pytest.raises(SeatLost, match="checked in"):
            seats.ensure()


def test_if_one_is_denied_none_is_held(calm):
    with Client(list(calm.urls.values()), calm.client) as client:
        with pytest.raises(NoSeatsAvailable, match="sim: 31 requested"):
            client.checkout_all({"cad": 1, "sim": 31})
        assert not held(client)
        for wrong in ({}, ["cad"], {"cad": 0}):
            with pytest.raises(InvalidRequest):
                client.checkout_all(wrong)


def test_multi_feature_seats_survive_a_server_failure(enduring):
    async def hold():
        async with AsyncClient(list(enduring.urls.values()), enduring.client) as client:
            async with client.checkout_all(BOTH) as seats:
                before = seats["cad"].server
                enduring.kill(before)
                async with asyncio.timeout(20):
                    while before in {seat.server for seat in seats.values()}:
                        assert seats.valid
                        await asyncio.sleep(0.1)
                assert seats.valid
            enduring.start(before)

    asyncio.run(hold())
