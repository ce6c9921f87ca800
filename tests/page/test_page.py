"""The web UI in a real browser: displaying the pool, making changes and live updates."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.real.processes import wait_for

from licraft.licensing.codes import make_code
from licraft.licensing.received_licenses import ADDITIVE_NOTE
from page.browser import missing
from page.errors import NO_TOKEN, OUTAGE
from page.helpers import (
    NO_TOLERANCE,
    SEARCH_LABEL,
    XSS_NAME,
    accessibility_problems,
    click_buttons,
    feature_row,
    headline,
)

if reason := missing():
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

# -- display ------------------------------------------------------------------------------


def test_the_overview_matches_the_api(open_ui, pool):
    page = open_ui(at="gamma")
    expect(page.get_by_role("heading", level=1)).to_contain_text("cad is full.")
    for seats in pool.get("gamma", "/v1/features")["features"]:
        shown = feature_row(page, seats["feature"])
        free = seats["deployed"] - seats["in_use"] - seats["commuters"] - seats["reserved"]
        expect(shown.locator(".free")).to_have_text(re.compile(rf"{free}\s*free of"))
        parts = [
            f"{name} {share['in_use']} of {share['allocated']} in use"
            for name, share in seats["servers"].items()
            if share["allocated"]
        ]
        for part in parts:
            expect(shown.get_by_role("img", name=part)).to_be_visible()
    first = page.locator(".feature h2").first
    expect(first).to_have_text("cad")


def test_no_seat_counts_are_shown_before_the_features_have_loaded(open_ui):
    held = []
    page = open_ui(
        before=lambda page: page.route("**/v1/feature-changes*", lambda r: held.append(r))
    )
    expect(headline(page)).to_have_text("Loading features…")
    expect(page.locator("main")).not_to_contain_text(re.compile("0 of 0|No feature"))
    page.unroute("**/v1/feature-changes*")
    expect(headline(page)).to_contain_text("cad is full.")


def test_a_full_feature_is_expanded_and_shows_its_holders_and_denials(open_ui, pool):
    page = open_ui("", at="beta")
    held = page.get_by_role("region", name="Holders of cad")
    lines = held.get_by_role("row")
    expect(lines).to_have_count(4)
    for item in pool.holders("alpha", "?feature=cad"):
        expect(lines.filter(has_text=item["client"]["user"])).to_contain_text(
            item["client"]["host"]
        )
    expect(page.locator(".denied")).to_contain_text("eve on lap7 requested 2 seats")
    expect(page.locator(".denied")).to_contain_text("Possible fix: ")


def test_a_checkout_on_another_server_appears_without_a_reload(open_ui, pool):
    page = open_ui("#/feature/sim")
    held = page.get_by_role("region", name="Holders of sim")
    expect(held).to_contain_text("eve")
    taken = pool.grant("beta", "sim", client={"user": "zoe", "host": "ws9"})
    expect(held).to_contain_text("zoe")
    expect(page.locator(".events")).to_contain_text("zoe on ws9 checked out 1 seat of sim")
    pool.checkin("beta", taken["token"])
    expect(held).not_to_contain_text("zoe")


def test_an_administrator_moves_a_waiting_request_to_the_front(open_ui, pool):
    page = open_ui("#/feature/cad")
    with ThreadPoolExecutor() as waiting:
        asked = []
        for user in ("nora", "otto"):
            client = {"id": user, "user": user, "host": "ws8"}
            asked.append(waiting.submit(pool.checkout, "gamma", "cad", wait=8, client=client))
            expect(page.locator(".waits")).to_contain_text(f"{user} on ws8 needs 1 seat")
        expect(page.locator(".events")).to_contain_text("nora on ws8 is waiting for 1 seat of cad")
        page.get_by_role("button", name="Move to front: otto").click()
        page.get_by_role("dialog").get_by_role("button", name="Move to front").click()
        expect(page.locator(".waits li").first).to_contain_text("1. otto")
        assert [item.result().status for item in asked] == [409, 409]


def test_reserved_booked_and_offline_seats_are_shown_separately(open_ui, pool):
    """An administrator can also end the booking and write off the offline seats."""
    policy = "number: 1\nrules:\n- reserve: sim\n  for: ann\n  seats: 4\n"
    assert pool.ask("alpha", "PUT", "/v1/policy", {"text": policy}).status == 200
    greta = {"user": "greta", "host": "login1"}
    job = {"id": "4711", "features": {"sim": 3}, "client": greta}
    taken = {"feature": "sim", "id": "lap7", "machine": ["id.1234"], "count": 2, "client": greta}
    wait_for(lambda: pool.ask("beta", "POST", "/v1/bookings", job).status < 300, 10.0, "booked")
    assert pool.ask("beta", "POST", "/v1/offline", taken).status == 201
    page = open_ui("#/feature/sim")
    shown = feature_row(page, "sim")
    expect(shown.locator(".free")).to_have_text(re.compile(r"19\s*free of 30"))
    bar = shown.get_by_role("img", name="4 reserved and idle, 2 offline, 3 booked and idle")
    expect(bar).to_be_visible()
    expect(shown).to_contain_text("reserve sim for ann: 4")
    expect(shown).to_contain_text("line 3, 0 in use, 4 idle")
    page.get_by_role("link", name="Show", exact=True).click()
    expect(page.locator(".marked")).to_have_count(3)
    page.go_back()

    expect(shown).to_contain_text("Job 4711 (greta): using 0 of 3 seats until")
    page.get_by_role("button", name="End the booking of job 4711").click()
    page.get_by_role("dialog").get_by_role("button", name="End booking").click()
    expect(shown).not_to_contain_text("Job 4711")
    page.get_by_role("button", name="Write off the offline seats of greta").click()
    page.get_by_role("dialog").get_by_role("button", name="Write off").click()
    expect(shown).to_contain_text("Written off")
    without = policy.replace("number: 1", "number: 2").replace("seats: 4", "seats: 0")
    assert pool.ask("alpha", "PUT", "/v1/policy", {"text": without}).status == 200
    expect(shown.locator(".free")).to_have_text(re.compile(r"28\s*free of 30"))


def test_the_view_state_is_kept_in_the_url(open_ui):
    page = open_ui("#/feature/cad?user=an")
    held = page.get_by_role("region", name="Holders of cad")
    expect(held.get_by_role("row")).to_have_count(2)
    page.get_by_role("searchbox", name="Filter the holders of cad").fill("ws1")
    expect(held).to_contain_text("bob")
    assert page.url.endswith("#/feature/cad?user=ws1")
    page.get_by_role("button", name="sim", exact=True).click()
    assert page.url.endswith("#/feature/sim")
    page.go_back()
    expect(held).to_contain_text("bob")


def test_search_finds_holders_of_any_feature(open_ui):
    page = open_ui()
    page.get_by_role("searchbox", name=SEARCH_LABEL).fill("LAP")
    found = page.get_by_role("region", name="Matching checkouts")
    expect(found.get_by_role("row")).to_have_count(2)
    expect(found).to_contain_text("eve")


def test_charts_render_without_fetching_more_files(open_ui, pool):
    steps = {"in_use": [1, 2, 4], "in_service": [30] * 3, "waiting": [0, 1, 0], "denied": [0, 0, 1]}
    times = {"begin": "2026-11-21T11:30:00Z", "end": "2026-11-21T12:00:00Z", "step_s": 600}
    page = open_ui("#/", at="beta")
    page.route(
        "**/v1/history*", lambda route: route.fulfill(json={**times, "features": {"sim": steps}})
    )
    page.reload()
    expect(feature_row(page, "sim").get_by_role("img", name=": 4 in use")).to_be_visible()
    page.route("**/web/**", lambda route: route.abort())  # As if the original server were down.
    page.get_by_role("button", name="sim", exact=True).click()
    expect(page.locator(".plot canvas")).to_be_visible()
    expect(page.locator(".plot")).to_contain_text("in service30")
    page.get_by_role("link", name="Usage", exact=True).click()
    expect(page.get_by_role("link", name="12 months")).to_have_css("border-radius", "7px")


def test_names_with_markup_or_url_characters_are_shown_as_text(open_ui):
    page = open_ui("#/feature/cad")
    expect(page.get_by_role("region", name="Holders of cad")).to_contain_text(XSS_NAME)
    page.get_by_role("button", name="x%2Fy ?&#").click()
    expect(feature_row(page, "x%2Fy ?&#").locator(".open")).to_contain_text("all seats are free")
    page.reload()
    expect(feature_row(page, "x%2Fy ?&#").locator(".open")).to_contain_text("all seats are free")
    assert page.evaluate("window.hit") is None


def test_control_and_bidi_characters_in_names_are_replaced(open_ui, pool):
    """The characters must be replaced everywhere: in tables, events, labels and dialogs."""
    page = open_ui("#/feature/sim")
    client = {"user": "\u202eann\u2066", "host": "ws\u202e9\x1b", "app": "\u202eexe.cad"}
    taken = pool.grant("beta", "sim", client=client)
    held = page.get_by_role("region", name="Holders of sim")
    expect(held).to_contain_text("ann")
    expect(page.locator(".events")).to_contain_text(
        "\ufffdann\ufffd on ws\ufffd9\u241b checked out 1 seat"
    )
    held.get_by_role("button", name="Revoke the checkout of \ufffdann\ufffd").click()
    expect(page.get_by_role("dialog")).to_contain_text("@ws\ufffd9")
    expect(page.get_by_role("dialog")).to_contain_text("exe.cad")
    assert re.search("[\u202a-\u202e\u2066-\u2069\x1b]", page.content()) is None
    page.get_by_role("button", name="Cancel").click()
    pool.checkin("beta", taken["token"])


# -- permissions --------------------------------------------------------------------------


@pytest.mark.browser_errors(NO_TOKEN)
def test_sign_in_stores_the_token_only_in_the_tab(open_ui, pool):
    page = open_ui(token="")
    field = page.get_by_label("Access token")
    field.fill("wrong")
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("alert")).to_have_text("This token is not valid for this pool.")
    field.fill(pool.client)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("cad")
    expect(page.get_by_role("button", name="Drain alpha")).to_have_count(0)
    assert pool.client not in page.url
    assert page.evaluate("localStorage.length + document.cookie.length") == 0
    click_buttons(page, "Switch token")
    field.fill(pool.admin)
    page.get_by_label("Your name").fill("Zoë")
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("button", name="Drain alpha")).to_be_visible()


def test_an_administrator_revokes_a_checkout(open_ui, pool):
    pool.grant("beta", "sim", client={"user": "max", "host": "ws5"})
    page = open_ui("#/feature/sim")
    held = page.get_by_role("region", name="Holders of sim")
    held.get_by_role("button", name="Revoke the checkout of max").click()
    page.get_by_role("dialog").get_by_role("button", name="Revoke").click()
    expect(page.locator(".done")).to_contain_text("Revoked 1 seat of sim from max.")
    expect(held).not_to_contain_text("max")
    expect(held).to_be_focused()
    expect(page.locator(".events")).to_contain_text("max on ws5 lost 1 seat of sim (revoked)")
    expect(page.locator(".events")).not_to_contain_text(
        re.compile("remove authorization|revoked 1")
    )
    users = [item["client"]["user"] for item in pool.holders("alpha", "?feature=sim")]
    assert users == ["eve"]


@pytest.mark.browser_errors("403 POST /v1/changes/revoke")
def test_a_change_without_the_admin_token_shows_the_servers_error(open_ui, pool):
    page = open_ui("#/feature/sim", at="beta")
    page.get_by_role("button", name="Revoke the checkout of eve").click()
    expect(page.get_by_role("dialog")).to_contain_text("eve@lap7")
    page.evaluate("token => sessionStorage.setItem('licraft-token', token)", pool.client)
    page.get_by_role("dialog").get_by_role("button", name="Revoke").click()
    expect(page.get_by_role("alert")).to_contain_text("needs the admin token")
    assert len(pool.holders("alpha", "?feature=sim")) == 1


def test_an_administrator_changes_a_distribution_and_undoes_it(open_ui, pool):
    page = open_ui("#/feature/sim")
    click_buttons(page, "Edit distribution")
    for server, share in {"alpha": 20, "beta": 5, "gamma": 5}.items():
        page.get_by_label(server, exact=True).fill(str(share))
    page.get_by_label("A server borrows when").fill("90")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("dialog")).to_have_count(0)
    sim = pool.feature("alpha", "sim")
    assert {name: part["target"] for name, part in sim["servers"].items()} == {
        "alpha": 20,
        "beta": 5,
        "gamma": 5,
    }
    assert sim["borrowing"]["threshold"] == 0.9
    expect(page.locator(".done")).to_contain_text("of sim saved: alpha 20, beta 5, gamma 5.")
    click_buttons(page, "Undo")
    expect(page.locator(".done")).to_contain_text("Change undone.")
    sim = pool.feature("alpha", "sim")
    assert (sim["servers"]["alpha"]["target"], sim["borrowing"]["threshold"]) == (None, None)


def test_the_distribution_dialog_shows_current_values_and_saves_only_changes(open_ui, pool):
    changes = []

    def record_changes(page):
        page.on(
            "request", lambda sent: sent.method == "PUT" and changes.append(sent.post_data_json)
        )

    page = open_ui("#/feature/sim", before=record_changes)
    threshold = page.get_by_label("A server borrows when")
    for shown, typed, message in [
        ("80", "80", "Nothing was changed."),
        ("80", "62.5", "Borrowing threshold of sim set to 62.5%."),
        ("62.5", "", "Borrowing threshold of sim reset to the default."),
    ]:
        with page.expect_response("**/v1/feature-changes*"):
            pass  # The dialog opens with the values that the page has.
        with page.expect_response("**/v1/feature-changes*"):
            pass
        click_buttons(page, "Edit distribution")
        expect(threshold).to_have_value(shown)
        threshold.fill(typed)
        threshold.press("Enter")
        expect(page.locator(".done")).to_contain_text(message)
    assert changes == [{"threshold": 0.625}, {"threshold": None}]


def test_an_administrator_drains_and_undrains_a_server(open_ui, pool):
    page = open_ui()
    for action, state in (("Drain", "draining"), ("Undrain", "up")):
        page.get_by_role("button", name=f"{action} gamma").click()
        page.get_by_role("dialog").locator("button.main").click()
        wait_for(lambda state=state: pool.state_of("gamma", "alpha") == state, 20.0, state)
    expect(page.get_by_role("button", name="Drain gamma")).to_be_visible()


@pytest.mark.browser_errors("422 POST /v1/license/preview")
def test_a_license_code_is_previewed_before_it_is_added(open_ui, pool):
    page = open_ui()
    page.get_by_role("button", name="Install license").click()
    code = make_code(pool.vendor, feature="mesh", count=7)
    text = page.get_by_label("Paste a license file")
    text.fill("INCREMENT cad acmed 1.0 permanent 5")
    expect(page.get_by_text("is a FlexNet license file")).to_be_visible()
    text.fill(code[:-5])
    expect(page.get_by_text("is missing or incomplete")).to_be_visible()
    text.fill(f"Your code:\n> {code[:60]}\n> {code[60:]}\n")
    expect(page.locator(".difference")).to_contain_text("7 seats of mesh, no expiration")
    assert pool.get("alpha", "/v1/features/mesh").status == 404
    page.get_by_role("button", name="Add 1 code").click()
    expect(feature_row(page, "mesh")).to_be_visible()
    assert pool.feature("alpha", "mesh")["deployed"] == 7


def test_a_file_of_added_codes_removes_nothing(open_ui, pool):
    before = pool.get("alpha", "/v1/license")
    page = open_ui()
    page.get_by_role("button", name="Install license").click()
    text = pool.license_text({"mill": 3}, sequence=before["sequence"] + 1)
    page.get_by_label("Paste a license file").fill(f"{ADDITIVE_NOTE}\n{text}")
    expect(page.locator(".difference")).to_contain_text("3 seats of mill")
    expect(page.locator(".difference .minus")).to_have_count(0)
    page.get_by_role("button", name="Add 1 code", exact=True).click()
    expect(feature_row(page, "mill")).to_be_visible()
    assert len(pool.get("alpha", "/v1/license")["codes"]) == len(before["codes"]) + 1


def test_a_license_file_is_compared_before_it_is_installed(open_ui, pool):
    before = pool.get("alpha", "/v1/license")
    page = open_ui("#/", at="beta")
    page.get_by_role("button", name="Install license").click()
    text = pool.license_text({"cad": 12, "new": 8}, sequence=before["sequence"] + 1)
    page.get_by_label("Paste a license file").fill(text)
    shown = page.locator(".difference")
    expect(shown.locator(".plus").last).to_contain_text("8 seats of new")
    expect(shown.locator(".minus")).to_have_count(len(before["codes"]))
    expect(shown).to_contain_text(re.compile(r"30 seats of sim[^(]*\(2 in use now\)"))
    assert pool.get("alpha", "/v1/license")["sequence"] == before["sequence"]
    page.locator("button.harm", has_text="anyway").click()
    expect(feature_row(page, "new")).to_be_visible()
    page.get_by_role("button", name="Roll back").click()
    expect(page.locator(".losses")).to_contain_text("new: 8 seats now, none with this file")
    page.get_by_role("button", name=f"Roll back to file {before['sequence']}").click()
    expect(page.get_by_text("are installed again")).to_be_visible()
    assert pool.get("beta", "/v1/license")["codes"] == before["codes"]
    foreign = make_code(pool.vendor, feature="cad", count=7, pool="other")
    # An alert about the removed feature may still offer a button of the same name.
    page.locator("button.end", has_text="Install license").click()
    page.get_by_label("Paste a license file").fill(
        f"sequence: {2**41}\ncodes:\n- code: {foreign}\n"
    )
    expect(page.get_by_label("Install it although no code")).to_have_attribute("required", "")


# -- accessibility ------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "click"),
    [
        ({}, ""),
        ({"color_scheme": "dark"}, "Install license"),
        ({"viewport": {"width": 360, "height": 740}}, "Edit distribution"),
    ],
    ids=["desk", "dark", "phone"],
)
def test_axe_finds_no_serious_violation(open_ui, options, click):
    page = open_ui("#/feature/cad", at="beta", **options)
    expect(page.get_by_role("region", name="Holders of cad")).to_be_visible()
    if click:
        page.get_by_role("button", name=click, exact=True).last.click()
    assert accessibility_problems(page) == []


def test_everything_can_be_reached_by_keyboard(open_ui):
    page = open_ui("#/")
    expect(feature_row(page, "sim")).to_be_visible()
    page.get_by_role("button", name="sim", exact=True).focus()
    page.keyboard.press("Enter")
    held = page.get_by_role("region", name="Holders of sim")
    expect(held).to_be_visible()
    page.get_by_role("button", name="Revoke the checkout of eve").press("Enter")
    expect(page.get_by_role("dialog")).to_be_visible()
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(0)
    expect(page.get_by_role("button", name="Revoke the checkout of eve")).to_be_focused()
    page.get_by_role("button", name="cad", exact=True).press("Enter")
    for key in ("Tab", "Enter"):
        page.keyboard.press(key)
    expect(page.locator(".feature h2 [role=button]").nth(1)).to_be_focused()
    page.keyboard.press("ArrowUp")
    expect(page.get_by_role("button", name="cad", exact=True)).to_be_focused()


# -- server failures (these run last) -----------------------------------------------------


@pytest.mark.browser_errors(OUTAGE)
def test_a_leader_failure_appears_without_a_reload(open_ui, pool):
    leader, other = pool.leader(), pool.followers()[0]
    page = open_ui("#/", at=other)
    expect(page.locator(".servers li").filter(has_text="leader")).to_contain_text(leader)
    pool.kill(leader)
    wait_for(lambda: pool.get(other, "/v1/pool")["leader"] not in (None, leader), 30.0, "a leader")
    expect(page.locator(".servers li").filter(has_text="leader")).not_to_contain_text(leader)
    wait_for(lambda: pool.state_of(leader, other) == "down", 30.0, "it is down")
    expect(headline(page)).to_contain_text(f"{leader} is down. cad is")
    assert f"{leader} is down" in page.title()


@pytest.mark.browser_errors(OUTAGE)
def test_the_web_ui_fails_over_to_another_server_and_back(open_ui, pool):
    page = open_ui("#/feature/sim?wall=1", at="alpha")
    expect(feature_row(page, "sim")).to_be_visible()
    pool.kill("alpha")
    expect(page.locator(".live")).to_contain_text("live from", timeout=60_000)
    expect(headline(page)).to_contain_text("alpha is down.")
    expect(page.locator(".say")).to_contain_text(NO_TOLERANCE)
    expect(page.locator(".warning")).to_have_count(0)
    expect(page.get_by_text("alpha is not responding. Its checkouts")).to_be_visible()
    expect(page.locator("form")).to_have_count(0)
    assert page.url == f"{pool.urls['alpha']}/#/feature/sim?wall=1"
    pool.start("alpha")
    expect(page.locator(".live")).to_have_text("live")
