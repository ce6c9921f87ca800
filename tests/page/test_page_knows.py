"""The page never says more than it knows: a lost server, network or token, and a wrong clock."""

import re
import signal
from datetime import UTC, datetime, timedelta

import pytest
from support.processes import wait_for

from licraft.licensing.codes import make_code
from page.browser import missing
from page.pages import FIELD, headline, press, row, serious_faults

if reason := missing():
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate


def test_a_wrong_clock_of_the_machine_loses_no_denial(look):
    ahead = datetime.now(UTC) + timedelta(hours=25)
    page = look("#/feature/cad", before=lambda page: page.clock.install(time=ahead))
    expect(row(page, "cad").locator(".notes")).to_contain_text("1 denied")
    expect(page.locator(".denied")).to_contain_text(re.compile(r"wanted 2 seats at \d\d:\d\d"))


def test_the_view_for_the_wall_begins_with_its_first_sentence(look):
    page = look("#/feature/cad", viewport={"width": 1280, "height": 600})
    expect(page.get_by_role("region", name="Who has seats of cad")).to_be_visible()
    page.get_by_role("link", name="The view for a screen on the wall").click()
    expect(page.get_by_role("link", name="Leave the wall view")).to_be_in_viewport()
    expect(headline(page)).to_be_in_viewport()


def test_only_healthy_servers_count_as_servers_that_may_fail(look, pool):
    view = pool.get("alpha", "/v1/pool").body
    unhealthy = set()

    def respond(route):
        servers = [s | {"healthy": s["name"] not in unhealthy} for s in view["servers"]]
        route.fulfill(json=view | {"servers": servers})

    page = look(before=lambda page: page.route("**/v1/pool", respond))
    expect(page.get_by_text("All 3 servers are up, and one may fail.")).to_be_visible()
    unhealthy.add("gamma")
    page.reload()
    expect(page.get_by_text("All 3 servers are up, and none may fail.")).to_be_visible()


def test_a_reader_too_many_is_told_so(look):
    def crowd(page):
        page.route("**/v1/events*", lambda route: route.fulfill(status=429, json={}))

    page = look(before=crowd)
    expect(page.locator(".live")).to_have_text("read each few seconds")
    expect(page.locator(".events")).to_contain_text("Too many are watching")


def test_after_a_laptops_sleep_the_page_is_where_it_was(look, pool):
    page = look("#/feature/cad", at="beta")
    expect(page.get_by_role("region", name="Who has seats of cad")).to_be_visible()
    for _ in range(3):
        page.context.set_offline(True)
        expect(headline(page)).to_contain_text("This machine has no network. This picture is of")
        expect(page.locator(".warning")).not_to_contain_text("is silent")
        page.wait_for_timeout(6000)  # The gap itself.
        page.context.set_offline(False)
        expect(headline(page)).to_contain_text("cad is full.")
        expect(page.locator(".warning")).to_have_count(0)
        expect(page.locator(".live")).to_have_text("live")
        assert page.url == f"{pool.urls['beta']}/#/feature/cad"
    page.context.set_offline(True)
    expect(page.locator("main.old")).to_be_visible()
    assert serious_faults(page) == []


def test_a_wall_that_cannot_ask_the_others_keeps_its_picture_until_its_server_is_back(look, pool):
    page = look("#/?wall=1", host="localhost")
    expect(headline(page)).to_contain_text("cad is full.")
    pool.stop("alpha")
    expect(page.get_by_role("link", name="answers: sign in there")).to_be_visible()
    expect(headline(page)).to_contain_text("alpha is silent.")
    expect(row(page, "cad")).to_be_visible()
    expect(page.locator("form")).to_have_count(0)
    pool.start("alpha")
    expect(headline(page)).to_have_text(re.compile("^cad is full"), timeout=60_000)
    assert "localhost" in page.url


def test_a_change_that_was_typed_goes_to_another_server(look, pool):
    page = look("#/", at="gamma")
    press(page, "Install or add")
    page.get_by_label("A license file, or").fill(make_code(pool.vendor, feature="mesh", count=7))
    pool.kill("gamma")
    expect(page.locator(".warning")).to_contain_text("gamma did not answer, so ")
    wait_for(lambda: pool.state_of("gamma", "alpha") == "down", 30.0, "it is down")
    press(page, "Add 1 code")
    expect(row(page, "mesh")).to_be_visible()


def test_signing_out_while_the_own_server_is_down_leads_to_another_one(look, pool):
    page = look("#/holders", at="gamma")
    expect(page.locator(".live")).to_have_text("live")
    pool.kill("gamma")
    expect(page.locator(".warning")).to_contain_text("gamma did not answer, so ")
    press(page, "Sign out")
    expect(page).to_have_url(re.compile(f"({pool.urls['alpha']}|{pool.urls['beta']})/#/holders"))


def test_without_a_majority_no_seat_is_promised(look, pool):
    page = look("#/", at="alpha")
    free = row(page, "sim").locator(".free")
    expect(free).to_have_text(re.compile(r"28\s*free of 30"))
    pool.kill("gamma")
    expect(headline(page)).to_contain_text("gamma is down. No other server may fail.")
    pool.kill("beta")
    expect(headline(page)).to_contain_text("No seats are granted.")
    expect(page.locator(".say")).to_contain_text("1 of 3 servers heard")
    expect(free).to_have_text(re.compile(r"0\s*no majority"))
    expect(page.locator(".servers li", has_text="beta")).to_contain_text("not heard")
    expect(page.get_by_role("button", name="Drain alpha")).to_have_count(0)
    page.get_by_role("searchbox", name=FIELD).fill("ede")
    expect(page.locator(".person")).to_contain_text("may wait at beta")


@pytest.mark.parametrize(
    ("heard", "said"),
    [
        (["alpha", "beta"], "The servers are electing a leader, and still grant seats."),
        (["alpha"], "No server leads the pool. alpha hears no majority, and soon grants no seats."),
    ],
)
def test_without_a_leader_the_page_says_whether_one_can_be_chosen(look, pool, heard, said):
    # A real pool is in this state for a second at most.
    told = pool.get("alpha", "/v1/pool").body | {"leader": None}
    for server in told["servers"]:
        server["heard"] = server["name"] in heard
    page = look(before=lambda page: page.route("**/v1/pool", lambda to: to.fulfill(json=told)))
    expect(headline(page)).to_have_text(said)
    expect(page.locator(".say")).to_contain_text(f"{len(heard)} of 3 servers heard.")


def test_a_server_that_the_page_cannot_reach_is_called_neither_up_nor_down(look, pool):
    page = look("#/", at="gamma")
    expect(page.locator(".say")).to_contain_text("All 3 servers are up")
    page.route(f"{pool.urls['gamma']}/**", lambda route: route.abort())
    said = "gamma does not answer this page, and is not known to be down."
    expect(page.locator(".say")).to_contain_text(said)
    page.unroute_all()
    expect(page.locator(".say")).to_contain_text("All 3 servers are up")


def test_a_changed_token_is_named_and_the_typed_text_stays(look, pool):
    page, wall = look("#/", at="alpha"), look("#/?wall=1", at="alpha")
    expect(row(wall, "cad")).to_be_visible()
    press(page, "Install or add")
    code = make_code(pool.vendor, feature="paint", count=7)
    page.get_by_label("A license file, or").fill(code)

    pool.admin = pool.admin[::-1]
    (pool.directory / "admin.token").write_text(pool.admin)
    for server in pool.processes.values():
        server.process.send_signal(signal.SIGHUP)
    expect(headline(wall)).to_contain_text("The pool asks for a new token. This picture is of")
    expect(row(wall, "cad")).to_be_visible()
    expect(wall.locator("form")).to_have_count(0)

    expect(page.get_by_role("dialog")).to_contain_text("Your token is no longer valid")
    page.get_by_label("An administrator's token").fill(pool.client)
    page.get_by_role("dialog").get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("alert")).to_have_text("This token may look, and not change.")
    page.get_by_label("An administrator's token").fill(pool.admin)
    page.get_by_role("dialog").get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("button", name="Add 1 code")).to_be_visible()
    page.reload()
    press(page, "Install or add")
    expect(page.get_by_label("A license file, or")).to_have_value(code)
    press(page, "Add 1 code")
    expect(row(page, "paint")).to_be_visible()
