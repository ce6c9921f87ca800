"""The HTTP event stream of real servers: available from every server, without gaps."""

import httpx
import pytest
from support.real.event_streams import events, stream_lines
from support.real.processes import SHORT_LEASE_S, ServerPool

from licraft.client import Client, LicraftError

pytest_plugins = ["support.real.pool_fixtures"]


def check_out_and_in(pool: ServerPool, server: str, feature: str = "cad"):
    """Check a seat out and in at a server."""
    with Client([pool.urls[server]], pool.client) as client, client.checkout(feature):
        pass


def test_grant_at_one_server_is_streamed_by_another(calm):
    with events(calm, "beta", kind="granted,returned", feature="cad") as told:
        check_out_and_in(calm, "gamma", "sim")
        check_out_and_in(calm, "alpha")
        first, second = next(told), next(told)
    assert [first["kind"], second["kind"]] == ["granted", "returned"]
    assert first["server"] == "alpha"
    assert first["checkout"] == second["checkout"]
    assert first["client"]["user"]


def test_reconnecting_subscriber_misses_no_event_at_any_server(calm):
    def grant(server, id):
        calm.checkin(server, calm.grant(server, id=id, client={"user": "rita"})["token"])

    wanted = {"kind": "granted", "user": "rita"}  # Events of earlier tests may still arrive.
    with events(calm, "alpha", **wanted) as told:
        for id in ("seen-1", "seen-2"):
            grant("alpha", id)
            assert next(told)["checkout"] == id
    # These two events come in one batch, so only the second has an `id:` line.
    with stream_lines(calm, "alpha", last="2", **wanted) as told:
        place = next(line for line in told if line.startswith("id: ")).removeprefix("id: ")
    missed = [f"missed-{number}" for number in range(3)]
    for id in missed:
        grant("beta", id)
    for server in calm.names:
        with events(calm, server, place, **wanted) as told:
            assert [next(told)["checkout"] for _ in missed] == missed


@pytest.mark.parametrize("query", [{"kind": "gone"}, {"kinds": "granted"}])
def test_a_filter_that_does_not_exist_is_refused(calm, query):
    headers = {"authorization": f"Bearer {calm.client}"}
    answer = httpx.get(f"{calm.urls['alpha']}/v1/events", params=query, headers=headers)
    assert answer.status_code == 400
    assert answer.json()["code"] == "invalid_request"


def test_denial_event_has_its_reason_and_help(calm):
    with events(calm, "gamma", kind="denied") as told:
        with Client(list(calm.urls.values()), calm.client) as client, pytest.raises(LicraftError):
            client.checkout("cad", count=101)
        denial = next(told)
    assert (denial["reason"], denial["count"]) == ("no_seats", 101)
    assert denial["help"] == "a smaller request, or a license for 101 seats: the pool has 100"


def test_stopping_server_closes_its_streams_and_peers_report_it_down(make_pool):
    pool = make_pool({"cad": 10}, lease_s=SHORT_LEASE_S)
    stopped, other = pool.names[1:]
    with events(pool, stopped) as told, events(pool, other, kind="server,leader") as news:
        pool.stop(stopped)
        list(told)  # Raises if the server aborts the stream instead of ending it.
        assert any(event["text"] == f"{stopped} is down" for event in news)


@pytest.mark.gate
def test_stalled_subscriber_does_not_block_others(calm):
    # Nothing is read from the first stream.
    with events(calm, "alpha"), events(calm, "alpha", kind="returned", feature="cam") as told:
        for _ in range(300):
            check_out_and_in(calm, "alpha")
        check_out_and_in(calm, "alpha", "cam")
        assert next(told)["server"] == "alpha"
