"""The web UI reports failures accurately: a lost server, network or token, or a wrong clock."""

import re
import signal
from datetime import UTC, datetime, timedelta

import pytest
from support.real.processes import wait_for

from licraft.licensing.codes import make_code
from page.browser import missing
from page.errors import NO_TOKEN, OUTAGE
from page.helpers import (
    NO_TOLERANCE,
    SEARCH_LABEL,
    accessibility_problems,
    click_buttons,
    feature_row,
    headline,
)

if reason := missing():
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate
pytest_plugins = ["support.real.pool_fixtures"]


def test_denials_are_shown_despite_a_wrong_browser_clock(open_ui):
    ahead = datetime.now(UTC) + timedelta(hours=25)
    page = open_ui("#/feature/cad", before=lambda page: page.clock.install(time=ahead))
    expect(feature_row(page, "cad").locator(".notes")).to_contain_text("1 denied")
    expect(page.locator(".denied")).to_contain_text(re.compile(r"requested 2 seats at \d\d:\d\d"))


def test_the_wall_display_opens_scrolled_to_the_headline(open_ui):
    page = open_ui("#/feature/cad", viewport={"width": 1280, "height": 600})
    expect(page.get_by_role("region", name="Holders of cad")).to_be_visible()
    page.get_by_role("link", name="Wall display").click()
    expect(page.get_by_role("link", name="Exit wall display")).to_be_in_viewport()
    expect(headline(page)).to_be_in_viewport()


def test_held_and_failed_license_updates_are_shown_as_text(open_ui, pool):
    view = pool.get("alpha", "/v1/pool").body
    held = {"feature": "cad", "codes": ["two"], "reason": "<b>10</b> seats now", "rejected": False}
    status = {"vendor": "0b3b", "url": "https://cad.example/up/a.update", "note": "", "error": ""}
    view["license_updates"] = [
        status | {"checked_at": "2026-01-01T09:00:00Z", "held": [held]},
        status | {"vendor": "77", "checked_at": None, "held": [], "error": "HTTP status 500"},
    ]
    page = open_ui(before=lambda page: page.route("**/v1/pool", lambda to: to.fulfill(json=view)))
    for text in (
        "cad.example/up: checked",
        "Held for cad: <b>10</b> seats now.",
        "Accept the held update",
        "cad.example/up: never fetched",
        "The last attempt failed: HTTP status 500.",
    ):
        expect(page.locator("main")).to_contain_text(text)


def test_witness_is_labeled_and_is_not_counted_as_granting_seats(open_ui, pool):
    view = pool.get("alpha", "/v1/pool").body
    alpha, beta, gamma = view["servers"]
    view["health"] = {"severity": "critical", "summary": "beta is down", "code": "server_down"}
    witness = gamma | {"witness": True, "allocated": 0, "in_use": 0}
    servers = [alpha, beta, witness]
    page = open_ui(
        "",
        before=lambda p: p.route(
            "**/v1/pool", lambda r: r.fulfill(json=view | {"servers": servers})
        ),
    )
    expect(page.locator(".servers li").last).to_contain_text("witness, holds no seats")
    servers[1:] = beta | {"state": "down"}, *(witness | {"name": name} for name in "xyz")
    expect(headline(page)).to_contain_text("beta is down.")
    expect(page.locator(".say")).to_contain_text(NO_TOLERANCE)


def test_only_healthy_servers_count_toward_failure_tolerance(open_ui, pool):
    view = pool.get("alpha", "/v1/pool").body
    unhealthy = set()

    def respond(route):
        servers = [s | {"healthy": s["name"] not in unhealthy} for s in view["servers"]]
        route.fulfill(json=view | {"servers": servers})

    page = open_ui(before=lambda page: page.route("**/v1/pool", respond))
    expect(page.get_by_text("are up, and the pool can tolerate 1 failure.")).to_be_visible()
    unhealthy.add("gamma")
    page.reload()
    expect(page.get_by_text("are up, and the pool cannot tolerate a failure.")).to_be_visible()


def test_a_drained_pool_of_two_is_not_healthy_and_needs_a_witness(open_ui, make_pool):
    pair = make_pool({"cad": 4}, servers=2)
    for name in pair.names:
        assert pair.licraft("server", "drain", name, "--no-wait", "--yes").returncode == 0

    def respond(route):
        route.fulfill(json=pair.get("alpha", "/v1/pool").body)

    page = open_ui(before=lambda page: page.route("**/v1/pool", respond))
    expect(headline(page)).to_contain_text("No server can grant seats.")
    expect(page.get_by_text("It needs a third server or a witness.")).to_be_visible()


@pytest.mark.browser_errors("429 GET /v1/events")
def test_the_web_ui_polls_when_the_event_stream_limit_is_reached(open_ui):
    def reject_event_stream(page):
        page.route("**/v1/events*", lambda route: route.fulfill(status=429, json={}))

    page = open_ui(before=reject_event_stream)
    expect(page.locator(".live")).to_have_text("polling")
    expect(page.locator(".events")).to_contain_text("too many viewers")


@pytest.mark.soak
@pytest.mark.browser_errors(OUTAGE)
def test_the_view_recovers_after_the_browser_was_offline(open_ui, pool):
    page = open_ui("#/feature/cad", at="beta")
    expect(page.get_by_role("region", name="Holders of cad")).to_be_visible()
    for _ in range(3):
        page.context.set_offline(True)
        expect(headline(page)).to_contain_text("This device is offline. Showing data from")
        expect(page.locator(".warning")).not_to_contain_text("has not responded")
        page.wait_for_timeout(6000)  # The duration of the outage.
        page.context.set_offline(False)
        expect(headline(page)).to_contain_text("cad is full.")
        expect(page.locator(".warning")).to_have_count(0)
        expect(page.locator(".live")).to_have_text("live")
        assert page.url == f"{pool.urls['beta']}/#/feature/cad"
    page.context.set_offline(True)
    expect(page.locator("main.old")).to_be_visible()
    assert accessibility_problems(page) == []


@pytest.mark.browser_errors(OUTAGE, "console: .* blocked by CORS policy: .*")
def test_a_wall_display_that_cannot_fail_over_keeps_its_last_data(open_ui, pool):
    page = open_ui("#/?wall=1", host="localhost")
    expect(headline(page)).to_contain_text("cad is full.")
    pool.stop("alpha")
    expect(page.get_by_role("link", name="is reachable: sign in there")).to_be_visible()
    expect(headline(page)).to_contain_text("alpha is not responding.")
    expect(feature_row(page, "cad")).to_be_visible()
    expect(page.locator("form")).to_have_count(0)
    pool.start("alpha")
    expect(headline(page)).to_have_text(re.compile("^cad is full"), timeout=60_000)
    assert "localhost" in page.url


@pytest.mark.browser_errors(OUTAGE)
def test_an_open_dialog_submits_to_the_failover_server(open_ui, pool):
    page = open_ui("#/", at="gamma")
    click_buttons(page, "Install license")
    page.get_by_label("Paste a license file").fill(make_code(pool.vendor, feature="mesh", count=7))
    pool.kill("gamma")
    expect(page.locator(".live")).to_contain_text("live from")
    wait_for(lambda: pool.state_of("gamma", "alpha") == "down", 30.0, "it is down")
    click_buttons(page, "Add 1 code")
    expect(feature_row(page, "mesh")).to_be_visible()


@pytest.mark.browser_errors(OUTAGE, "404 .*/v1/changes/drain.*")
def test_a_page_prefers_a_server_of_its_own_release_and_explains_an_older_one(open_ui, pool):
    def make_alpha_older(route):
        view = pool.get("beta", "/v1/pool").body | {"server": "gamma"}
        view["servers"][0]["version"] = "1.2.0"
        route.fulfill(json=view)

    page = open_ui("#/servers", at="gamma")
    page.route(f"{pool.urls['gamma']}/v1/pool*", make_alpha_older)
    expect(page.get_by_text("version 1.2.0")).to_be_visible()
    page.route(f"{pool.urls['gamma']}/**", lambda route: route.abort())
    expect(page.locator(".live")).to_contain_text("live from beta")
    unknown = {"detail": "there is no /v1/changes/drain; /v1/openapi.json lists the endpoints"}
    page.route("**/v1/changes/*", lambda route: route.fulfill(status=404, json=unknown))
    page.get_by_role("link", name="Overview").click()
    click_buttons(page, "Drain alpha")
    expect(page.get_by_role("dialog")).to_contain_text("runs an older release")


@pytest.mark.browser_errors(OUTAGE, NO_TOKEN)
def test_signing_out_after_a_failover_redirects_to_a_running_server(open_ui, pool):
    page = open_ui("#/holders", at="gamma")
    expect(page.locator(".live")).to_have_text("live")
    pool.kill("gamma")
    expect(page.locator(".live")).to_contain_text("live from")
    click_buttons(page, "Sign out")
    expect(page).to_have_url(re.compile(f"({pool.urls['alpha']}|{pool.urls['beta']})/#/holders"))


@pytest.mark.browser_errors(OUTAGE)
def test_no_seats_are_shown_as_free_without_a_quorum(open_ui, pool):
    page = open_ui("#/", at="alpha")
    free = feature_row(page, "sim").locator(".free")
    expect(free).to_have_text(re.compile(r"28\s*free of 30"))
    pool.kill("gamma")
    expect(headline(page)).to_contain_text("gamma is down.")
    expect(page.locator(".say")).to_contain_text(NO_TOLERANCE)
    pool.kill("beta")
    expect(headline(page)).to_contain_text("No quorum: checkouts are failing.")
    expect(page.locator(".say")).to_contain_text("1 of 3 servers reachable")
    expect(free).to_have_text(re.compile(r"0\s*no quorum"))
    expect(page.locator(".servers li", has_text="beta")).to_contain_text("unreachable")
    expect(page.get_by_role("button", name="Drain alpha")).to_have_count(0)
    page.get_by_role("searchbox", name=SEARCH_LABEL).fill("ede")
    expect(page.locator(".person")).to_contain_text("may be waiting on beta")


@pytest.mark.parametrize(
    ("reachable", "message"),
    [
        (["alpha", "beta"], "The servers are electing a leader. Checkouts still work."),
        (
            ["alpha"],
            "The pool has no leader. alpha cannot reach a majority"
            " and will soon stop granting seats.",
        ),
    ],
)
def test_without_a_leader_the_headline_says_if_an_election_is_possible(
    open_ui, pool, reachable, message
):
    # A real pool is in this state for a second at most.
    response = pool.get("alpha", "/v1/pool").body | {"leader": None}
    for server in response["servers"]:
        server["heard"] = server["name"] in reachable
    page = open_ui(
        before=lambda page: page.route("**/v1/pool", lambda to: to.fulfill(json=response))
    )
    expect(headline(page)).to_have_text(message)
    expect(page.locator(".say")).to_contain_text(f"{len(reachable)} of 3 servers reachable.")


@pytest.mark.browser_errors(OUTAGE)
def test_a_server_that_only_the_browser_cannot_reach_is_not_reported_as_down(open_ui, pool):
    page = open_ui("#/", at="gamma")
    expect(page.locator(".say")).to_contain_text("All 3 servers are up")
    page.route(f"{pool.urls['gamma']}/**", lambda route: route.abort())
    message = "This browser cannot reach gamma, but the pool has not marked it as down."
    expect(page.locator(".say")).to_contain_text(message)
    expect(page.locator(".warning")).to_contain_text("gamma is not responding. Showing data from")
    page.unroute_all()
    expect(page.locator(".say")).to_contain_text("All 3 servers are up")


@pytest.mark.browser_errors(NO_TOKEN, "401 POST /v1/license/preview")
def test_a_rotated_token_prompts_for_sign_in_and_keeps_typed_input(open_ui, pool):
    page, wall = open_ui("#/", at="alpha"), open_ui("#/?wall=1", at="alpha")
    expect(feature_row(wall, "cad")).to_be_visible()
    click_buttons(page, "Install license")
    code = make_code(pool.vendor, feature="paint", count=7)
    page.get_by_label("Paste a license file").fill(code)

    pool.admin = pool.admin[::-1]
    (pool.directory / "admin.token").write_text(pool.admin)
    for server in pool.processes.values():
        server.process.send_signal(signal.SIGHUP)
    expect(headline(wall)).to_contain_text("A valid token is required. Showing data from")
    expect(feature_row(wall, "cad")).to_be_visible()
    expect(wall.locator("form")).to_have_count(0)

    expect(page.get_by_role("dialog")).to_contain_text("Your token is no longer valid")
    page.get_by_label("Admin token").fill(pool.client)
    page.get_by_role("dialog").get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("alert")).to_have_text("This token does not allow changes.")
    page.get_by_label("Admin token").fill(pool.admin)
    page.get_by_role("dialog").get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("button", name="Add 1 code")).to_be_visible()
    page.reload()
    click_buttons(page, "Install license")
    expect(page.get_by_label("Paste a license file")).to_have_value(code)
    click_buttons(page, "Add 1 code")
    expect(feature_row(page, "paint")).to_be_visible()
