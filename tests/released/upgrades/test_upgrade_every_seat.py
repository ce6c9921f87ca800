"""Pools since 0.4 and their sites are upgraded while they hold every kind of seat."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from support.real import site_processes
from support.real.processes import wait_for

from licraft.client import Client
from licraft.core.state_version import LATEST_STATE_VERSION, OLDEST_SERVED_VERSION
from released import holdings, license_models
from released.upgrade_fixtures import (
    PATIENCE_S,
    PREVIOUS,
    post,
    renew_all,
    restart_all,
    run_released_pool,
    state_version,
)
from released.upgrade_fixtures import python as python
from released.upgrade_fixtures import site as site

pytestmark = pytest.mark.gate

LASTING = ("/v1/offline", "/v1/bookings", "/v1/features/draw/named-users", "/v1/sites")


@pytest.fixture
def pool(python, tmp_path):
    yield from run_released_pool(python, tmp_path / "parent", 3)


def list_held(pool, server):
    """Return the pool's lists. Checkouts are only counted, because a lingering one changes IDs."""
    listed = license_models.list_held(lambda path: pool.get(server, path).body, LASTING)
    return listed, sorted((each["feature"], each["count"]) for each in pool.holders(server))


def check_retry_counts_once(pool, server):
    request = holdings.build_request("eve", feature="cad", wait=10)
    token = post(pool, server, "/v1/authorizations", request)["token"]
    for other in pool.names:
        assert post(pool, other, "/v1/authorizations", request | {"retry": True})["token"] == token
    pool.checkin(server, token)


def check_only_what_was_sold_is_free(pool):
    sold = {"solve": 2, "field": 1, "mesh": 3, "units": 100}
    for feature, count in sold.items():
        answer = pool.grant("beta", feature, count, wait=20)
        assert pool.checkout("gamma", feature).status in (403, 409), feature
        pool.checkin("beta", answer["token"])


@pytest.mark.soak
@pytest.mark.parametrize("python", ["5a956fb1"], indirect=True)
def test_a_killed_pool_keeps_even_the_seats_that_were_granted_in_excess(pool, site):
    pool.wait_ready()
    site.wait_ready()
    held, at_site = holdings.Holdings(pool), holdings.Holdings(site, pool)
    held.hold_every_kind()
    held.hold_excess()
    site_processes.join(site, site_processes.add_site(pool, "north", cap=3))
    at_site.check_out("fay", "cad", proved=True)
    before = list_held(pool, "alpha")

    with ThreadPoolExecutor() as threads, Client([*pool.urls.values()], pool.client) as client:
        waiting = threads.submit(client.checkout, "single", wait=600)
        wait_for(lambda: client.queue("single").waiting, PATIENCE_S, "a request waits")
        restart_all(pool)
        for name in pool.names:
            renew_all(pool, name, held.seats)
            holdings.check_new_requests(partial(post, pool, name))
            check_retry_counts_once(pool, name)
        renew_all(site, "alpha", at_site.seats)
        wait_for(lambda: list_held(pool, "alpha") == before, PATIENCE_S, f"still {before}")
        assert site_processes.leased(pool) >= 3, "offline, booked, and at the site"
        assert not waiting.done()

        for _ in range(2):  # These need a larger lease from the upgraded parent.
            at_site.check_out("gus", "cad", proved=True)
        restart_all(site)
        renew_all(site, "alpha", at_site.seats)
        assert site.get("alpha", "/v1/parent")["state"] == "connected"

        pool.checkin("alpha", *(seat["token"] for seat in held.seats))
        assert waiting.result(PATIENCE_S).valid
    for id, key in held.offline.items():
        assert pool.ask("gamma", "POST", f"/v1/offline/{id}/return", {"key": key}).status < 300
    assert pool.ask("gamma", "DELETE", "/v1/bookings/cheap").status < 300
    check_only_what_was_sold_is_free(pool)
    check_servers(pool, site)


def check_servers(*pools):
    for each in pools:
        assert each.unbalanced() == []
        assert all(map(each.running, each.names))
        assert not any("Traceback" in log.read_text() for log in each.directory.glob("*.log"))


def weld_terms(edition, offline):
    return {"feature": "weld", "count": 4, "options": {"edition": edition, "offline": offline}}


def hold_seats_at_site(at_site):
    at_site.check_out("fay", "cad")
    at_site.check_out("fay", "pre")
    at_site.book("site-job", {"cad": 1})
    at_site.check_out("ann", "cad", booking="site-job")
    at_site.take_offline("gus", "weld", 1, options=holdings.PRO)
    at_site.check_out("fay", "weld", options=holdings.PRO, proved=True)


def wait_for_proof(pool, seat, code):
    def has_code():
        body = {"tokens": [seat["token"]], "nonce": holdings.make_nonce(seat["vendor"])}
        return post(pool, "alpha", "/v1/heartbeats", body).get("proof", {}).get("codes") == [code]

    wait_for(has_code, PATIENCE_S, f"{seat['name']} is proved with the new code")
    seat["code"] = code


def check_pro_is_sold_out(*pools):
    for each in pools:

        def decide(each=each):
            status = each.checkout("alpha", "weld", options=holdings.PRO).status
            return status != 503 and status

        assert wait_for(decide, PATIENCE_S, "a decision") == 409


@pytest.mark.parametrize(
    ("python", "version"),
    [
        pytest.param("aa71ad0c", 5, marks=pytest.mark.soak),
        pytest.param("243a8e92", 6, marks=pytest.mark.soak),
        pytest.param("f6c723a7", 7, marks=pytest.mark.soak),
        (PREVIOUS, 8),
    ],
    indirect=["python"],
)
def test_seats_survive_the_upgrade_and_count_after_a_renewal(pool, site, version):
    pool.wait_ready()
    site.wait_ready()
    held = holdings.Holdings(pool)
    held.hold_every_kind(weld_terms("pro", "30d"), weld_terms("basic", "30d"))
    held.hold_remaining_seats()
    held.take_offline("dee", "weld", 20, options=holdings.PRO)
    held.check_out("bob", "weld", options=holdings.PRO, proved=True)
    site_processes.join(
        site, site_processes.add_site(pool, "north", cap=5, lease=3 * holdings.DAY_S)
    )
    at_site = holdings.Holdings(site, pool)
    hold_seats_at_site(at_site)

    def list_both():
        lasting = license_models.list_held(lambda path: site.get("alpha", path).body, LASTING[:2])
        return list_held(pool, "alpha"), lasting

    def check_seats(server):
        renew_all(pool, server, held.seats)
        renew_all(site, "alpha", at_site.seats)
        holdings.check_new_requests(partial(post, pool, server))
        wait_for(lambda: list_both() == before, PATIENCE_S, f"still {before}")

    before = list_both()
    assert state_version(pool) == state_version(site) == version
    if version < OLDEST_SERVED_VERSION:
        for each in site, pool:
            restart_all(each)
            check_seats("gamma")
    else:
        for each, name in ((pool, "gamma"), (site, "alpha"), (pool, "beta"), (pool, "alpha")):
            each.stop(name)
            if name == "beta":  # Its seats fail over to an upgraded server. The others' stay.
                renew_all(pool, "gamma", held.seats)
            each.start(name)
            each.wait_ready()
            check_seats(name)
    assert state_version(pool) == state_version(site) == LATEST_STATE_VERSION

    renewal = held.renew_first_code(weld_terms("pro", "60d"))
    wait_for(lambda: "60d" in str(site.get("alpha", "/v1/license").body), PATIENCE_S, "the renewal")
    check_pro_is_sold_out(pool, site)
    wait_for_proof(pool, held.seats[-1], renewal)
    wait_for_proof(site, at_site.seats[-1], renewal)
    check_seats("beta")
    pool.checkin("alpha", held.seats[-1]["token"])
    at_site.check_out("hal", "weld", options=holdings.PRO, proved=True)
    check_pro_is_sold_out(pool)
    check_servers(pool, site)
