"""What all dialogs have in common: input, errors, cancellation and focus. And the event stream."""

import json
import re
from contextlib import closing

import pytest
from support.real.processes import ServerPool, wait_for

from page.errors import BROWSER_ERRORS, NO_TOKEN
from page.helpers import accessibility_problems, click_buttons

expect = pytest.importorskip("playwright.sync_api").expect
pytestmark = pytest.mark.gate

FOCUS_IS_VISIBLE = """() => {
  const { top, bottom } = document.activeElement.getBoundingClientRect();
  return document.activeElement !== document.body && bottom > 0 && top < innerHeight;
}"""


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    with closing(ServerPool(tmp_path_factory.mktemp("dialogs") / "pool", 1, ttl_s=600.0)) as pool:
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 400, "sim": 1})
        yield pool


def press(page, name, key="Enter"):
    page.get_by_role("button", name=name, exact=True).press(key)


def expect_visible_focus(page):
    wait_for(lambda: page.evaluate(FOCUS_IS_VISIBLE), 10, "the focus is visible")


def test_undeclared_errors_are_reported(open_ui):
    page = open_ui()
    page.evaluate("fetch('v1/nothing').then(() => console.error('wrong'))")
    page.evaluate("new Promise(done => setTimeout(() => { setTimeout(done); missing() }))")
    assert BROWSER_ERRORS.take_unexpected([]) == [
        "404 GET /v1/nothing",
        "console: wrong",
        "script: missing is not defined",
    ]


def test_a_canceled_change_reports_its_result_and_leaves_the_next_dialog_open(open_ui, pool):
    held = []

    def hold(route):
        held.append(route) if route.request.method == "POST" else route.continue_()

    page = open_ui("#/settings", before=lambda page: page.route("**/v1/administrators", hold))
    press(page, "Add an administrator")
    page.get_by_role("textbox", name="Name").fill("uwe")
    with page.expect_request(lambda request: request.method == "POST"):
        press(page, "Create token")
    press(page, "Cancel")
    press(page, "Edit contact")
    field = page.get_by_role("dialog").get_by_role("textbox")
    field.fill("Erika")
    held.pop().continue_()
    expect(page.locator(".done")).to_contain_text("Created a token for uwe")
    page.keyboard.press("Escape")
    page.keyboard.press("Escape")
    expect(page.get_by_role("alert")).to_contain_text("has not been saved")
    expect(field).to_have_value("Erika")
    expect(field).to_be_focused()
    press(page, "Cancel")
    expect(page.get_by_role("button", name="Edit contact")).to_be_focused()

    expect(page.get_by_label("Token for uwe")).to_be_visible()
    press(page, "Remove uwe")
    press(page, "Remove")
    expect(page.get_by_role("button", name="Remove uwe")).to_have_count(0)
    expect(page.get_by_label("Token for uwe")).to_have_count(0)
    expect_visible_focus(page)
    press(page, "Close")
    expect_visible_focus(page)


@pytest.mark.browser_errors(NO_TOKEN, "400 POST /v1/asks")
def test_an_error_is_in_words_and_lasts_until_the_input_changes(open_ui, pool):
    seat = pool.grant("alpha", "sim", client={"user": "ann", "host": "ws1"})
    assert pool.checkout("alpha", "sim", client={"user": "eve"}).status == 409
    page = open_ui("#/feature/sim", token="", viewport={"width": 390, "height": 700})
    page.get_by_label("Access token").fill(pool.client)
    page.keyboard.press("Enter")
    ask = page.get_by_role("button", name=re.compile("^Ask"))
    expect(ask).to_be_visible()
    expect_visible_focus(page)
    ask.press("Enter")
    name = page.get_by_label("Your name")
    name.fill(" ")
    press(page, "Send request")
    expect(page.get_by_role("alert")).to_have_text("your name must not be empty")
    expect(name).to_be_focused()
    assert accessibility_problems(page) == []
    name.fill("eve")
    expect(page.get_by_role("alert")).to_have_text("")
    pool.checkin("alpha", seat["token"])


@pytest.mark.browser_errors("422 POST /v1/license/preview")
def test_a_refused_license_has_no_button_and_a_private_key_is_not_stored(open_ui):
    page = open_ui("#/license", viewport={"width": 1280, "height": 700})
    click_buttons(page, "Install license")
    dialog = page.get_by_role("dialog")
    with page.expect_response("**/v1/license/preview"):
        dialog.get_by_role("textbox").fill("sequence: 9\ncodes: nonsense\n")
    expect(dialog).to_contain_text("expected a list of license codes")
    expect(dialog.locator(".buttons button")).to_have_text(["Cancel"])
    dialog.get_by_role("textbox").fill("-----BEGIN PRIVATE KEY-----")
    expect(dialog).to_contain_text("This is a private key")
    assert "PRIVATE" not in page.evaluate("JSON.stringify(sessionStorage)")


def test_a_burst_of_checkouts_does_not_end_live_events(open_ui, pool):
    time = "2027-01-01T00:00:00Z"
    event = {"time": time, "kind": "granted", "feature": "cad", "count": 1}
    burst = "".join(f"data: {json.dumps(event | {'id': str(n)})}\n\n" for n in range(160))

    def send_burst(page):  # A busy machine cannot make real checkouts fast enough.
        page.route("**/v1/events?last=50", lambda route: route.fulfill(body=burst), times=1)

    page = open_ui(before=send_burst)
    expect(page.get_by_text("Checkouts are hidden")).to_be_visible()
    assert pool.checkout("alpha", "cad", 401, client={"user": "zelda"}).status == 409
    expect(page.locator(".events")).to_contain_text("zelda was denied")
    expect(page.get_by_text("Checkouts are hidden")).to_be_visible()


def test_a_request_that_waits_again_has_one_line_of_recent_activity(open_ui, pool):
    seat = pool.grant("alpha", "sim")
    for user in ("pia", "pia", "quinn"):
        pool.checkout("alpha", "sim", wait=0.3, client={"id": user, "user": user})
    lines = open_ui().locator(".events li", has_text="is waiting")
    expect(lines).to_contain_text(["quinn", "pia"])
    expect(lines).to_have_count(2)
    pool.checkin("alpha", seat["token"])
