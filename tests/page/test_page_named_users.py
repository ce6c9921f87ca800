"""The web UI lists, adds and removes the named users of a feature."""

import pytest
from support.real.processes import ServerPool

from licraft.licensing.codes import make_code
from page.browser import missing
from page.helpers import XSS_NAME, accessibility_problems, click_buttons, feature_row

if reason := missing():  # No browser is installed. The gate installs one, and fails on a skip.
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

ODD_NAME = f"../{XSS_NAME}"


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    pool = ServerPool(tmp_path_factory.mktemp("named") / "pool", 1, lease_s=2.0, ttl_s=600.0)
    try:
        pool.start()
        pool.wait_ready()
        code = make_code(pool.vendor, feature="cad", named_users=2)
        assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code}).status == 200
        pool.grant("alpha", "cad", 3, client={"user": ODD_NAME})
        yield pool
    finally:
        pool.close()


def test_cancel_stops_the_users_that_have_not_been_added(open_ui, pool):
    held = []

    def hold(route):
        held.append(route) if route.request.method == "POST" else route.continue_()

    page = open_ui("#/feature/cad", before=lambda page: page.route("**/cad/named-users", hold))
    click_buttons(page, "Add a named user of cad")
    page.get_by_label("User name").fill("yan\nzed")
    with page.expect_request(lambda sent: sent.method == "POST" and sent.url.endswith("-users")):
        page.get_by_role("dialog").get_by_role("button", name="Add").click()
    click_buttons(page, "Cancel")
    held.pop().continue_()
    expect(page.locator(".done")).to_contain_text("first 1 of 2 users. The rest was canceled.")
    assert held == []
    removal = pool.ask("alpha", "POST", "/v1/features/cad/named-users/remove", {"user": "yan"})
    assert removal.status == 200


@pytest.mark.browser_errors("403 POST /v1/features/cad/named-users")
def test_an_administrator_adds_and_removes_users(open_ui):
    page = open_ui("#/feature/cad")
    cad, dialog = feature_row(page, "cad"), page.get_by_role("dialog")
    rows = cad.locator(".named tbody tr")

    def add(user):
        click_buttons(page, "Add a named user of cad")
        dialog.get_by_label("User name").fill(user)
        dialog.get_by_role("button", name="Add").click()

    expect(rows.get_by_role("cell")).to_contain_text([ODD_NAME, "Using 3 seats", "at first use"])
    add("Team\tLogin\nDesign\tACME\\Bob\n")
    expect(rows.last.get_by_role("cell")).to_contain_text(["bob", "Never used", "administrator"])
    expect(cad.locator(".notes")).to_have_text("2 of 2 named users")
    assert accessibility_problems(page) == []
    click_buttons(page, f"Remove {ODD_NAME}", "Remove")
    expect(rows.filter(has_text=ODD_NAME)).to_contain_text("Removed, free at")
    click_buttons(page, "Add a named user of cad")
    polish = {"name": "a.csv", "mimeType": "text/csv", "buffer": "ann\nŁukasz".encode("cp1250")}
    dialog.get_by_label("Or choose").set_input_files(polish)
    expect(dialog.get_by_label("User name")).not_to_be_empty()
    dialog.get_by_role("button", name="Add").click()
    expect(dialog.get_by_role("alert")).to_contain_text("Line 2 is not UTF-8 text")
    dialog.get_by_role("button", name="Cancel").click()
    add("cy")
    expect(dialog.get_by_role("alert")).to_contain_text("no free place for cy")
    dialog.get_by_role("button", name="Cancel").click()
    click_buttons(page, f"Restore {ODD_NAME}", "Add")
    expect(rows.filter(has_text="Removed")).to_have_count(0)
    expect(page.locator(".events")).to_contain_text("added bob to the named users of cad")
