"""Pools of 1.1 are upgraded while programs run terms whose code has been replaced."""

from functools import partial

import pytest
from support.real.bound_licenses import install
from support.real.processes import wait_for
from support.real.site_processes import add_site, join

from licraft.vendor import make_code
from released import holdings
from released.upgrade_fixtures import (
    PATIENCE_S,
    post,
    renew_all,
    restart_all,
    run_released_pool,
)
from released.upgrade_fixtures import python as python
from released.upgrade_fixtures import site as site

pytestmark = [pytest.mark.gate, pytest.mark.parametrize("python", ["3c3c8051"], indirect=True)]

PRO = {"options": ["edition=pro"], "version": "2"}
BASIC = {"options": ["edition=basic"]}


@pytest.fixture
def three(python, tmp_path):
    yield from run_released_pool(python, tmp_path / "three", 3)


@pytest.fixture
def parent(python, tmp_path):
    yield from run_released_pool(python, tmp_path / "parent", 1)


def make_seller(pool):
    pool.wait_ready()
    key = wait_for(lambda: pool.get("alpha", "/v1/pool")["pool_key"], PATIENCE_S, "a pool key")

    def sell(count, version, **options):
        terms = {"count": count, "version": version, "options": options, "pool_key": key}
        return make_code(pool.vendor, feature="cad", **terms)

    return sell


def hold(pool, user, **needs):
    token = pool.grant("alpha", wait=30, client={"user": user}, **needs)["token"]
    return {"name": user, "token": token, "code": None}


def list_editions(pool):
    return pool.get("alpha", "/v1/features")["features"][0]["by_options"]


def assert_denied(pool, **needs):
    response = pool.checkout("alpha", wait=2, **needs)
    assert response.code == "no_seats", response


@pytest.mark.soak
def test_three_servers_keep_all_seats_and_then_count_the_combination(three):
    sell = make_seller(three)
    kept = sell(1, "1", edition="pro"), sell(2, "2", edition="basic")
    install(three, *kept, sell(1, "2", edition="pro"), sequence=1, at="alpha")
    ann = hold(three, "ann", **PRO)
    laptop = holdings.build_request("cy", feature="cad", machine=["laptop"], seconds=3600)
    laptop |= {"options": ["edition=basic"]}
    offline = wait_for(lambda: post(three, "alpha", "/v1/offline", laptop).get("id"), 30, "a seat")
    install(three, *kept, sell(1, "2", edition="pro", cloud="yes"), sequence=2, at="alpha")
    restart_all(three)
    renew_all(three, "alpha", [ann])
    assert_denied(three, **PRO)
    assert offline in str(three.get("beta", "/v1/offline").body)
    hold(three, "dee", **BASIC)
    assert_denied(three, **BASIC)
    renew_all(three, "alpha", [ann])
    three.checkin("alpha", ann["token"])
    hold(three, "bob", **PRO)
    assert "Traceback" not in three.logs()


@pytest.mark.parametrize("first", ["parent", "site"])
def test_a_sites_withdrawn_edition_stays_counted_through_both_upgrades(parent, site, first):
    sell = make_seller(parent)
    site.wait_ready()
    pro, basic = sell(1, "2", edition="pro"), partial(sell, version="2", edition="basic")
    install(parent, pro, basic(2), sequence=1, at="alpha")
    join(site, add_site(parent, "lyon"))
    ann = hold(site, "ann", **PRO)
    order = (parent, site) if first == "parent" else (site, parent)
    for number, upgraded in enumerate(order, 1):
        install(parent, basic(3), sequence=2 * number, at="alpha")
        wait_for(lambda: not list_editions(site), PATIENCE_S, "the site has the new license")
        site.checkin("alpha", hold(site, "bob", **BASIC)["token"])
        restart_all(upgraded)
        install(parent, pro, basic(3), sequence=2 * number + 1, at="alpha")
        # Until both are upgraded, the site's displaced holder may block a second seat, as in 1.1.
        count = 1 if number == 1 else 3
        for pool in parent, site:
            assert_denied(pool, **PRO)
            pool.checkin("alpha", hold(pool, "bob", count=count, **BASIC)["token"])
        renew_all(site, "alpha", [ann])
    site.checkin("alpha", ann["token"])
    hold(parent, "dee", **PRO)
    assert "Traceback" not in parent.logs() + site.logs()
