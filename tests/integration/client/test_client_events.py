"""Clients stream a pool's events, even while servers fail and restart."""

from itertools import islice

import pytest
from support.network.loopback import free_ports

from licraft.client import Client, ClientError, NotAuthorized, PoolUnavailable

pytest_plugins = ["support.real.pool_fixtures"]


def test_event_stream_resumes_after_a_server_failure(enduring):
    urls = list(enduring.urls.values())
    with Client(urls, enduring.admin, user="ann") as client:
        told = client.events(["granted", "returned"], user="ann", last=5)
        client.checkout("sim").checkin()
        first = list(islice(told, 2))
        assert [event.kind for event in first] == ["granted", "returned"]
        enduring.kill("alpha")  # First in the list, so it serves the stream.
        try:
            client.checkout("sim", 3).checkin()
            assert [(event.kind, event.count) for event in islice(told, 2)] == [
                ("granted", 3),
                ("returned", 3),
            ]
        finally:
            enduring.start("alpha")
            enduring.wait_ready()
        told.close()
        assert client.history(1).step_s == 60
        assert client.denials("sim", "nobody") == []


def test_event_stream_fails_immediately_without_access_or_servers(calm):
    with Client(list(calm.urls.values()), "wrong") as client, pytest.raises(NotAuthorized):
        next(client.events())
    with Client([f"127.0.0.1:{free_ports(1)[0]}"]) as client, pytest.raises(PoolUnavailable):
        next(client.events())


def test_closing_the_client_ends_the_event_stream(calm):
    with Client(list(calm.urls.values()), calm.client) as client:
        told = client.events(last=1)
        next(told)
    with pytest.raises(ClientError):
        next(told)
