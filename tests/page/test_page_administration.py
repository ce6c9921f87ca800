"""Administration in the web UI: alerts, servers, notifications, export and search filters."""

import json
import re
from typing import get_args

import msgspec
import pytest
from support.real.processes import ServerPool, wait_for

from licraft.alerts.alerts import make_alert
from licraft.schema.pool import Topic
from page.browser import missing
from page.errors import OUTAGE
from page.helpers import (
    SEARCH_LABEL,
    XSS_NAME,
    BrowserPages,
    accessibility_problems,
    click_buttons,
    headline,
)

if reason := missing():  # These tests need a browser; the reason says how to get one.
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

ALERT_ACTIONS = [
    ("server_down", "gamma", {}, "#/servers?of=gamma"),
    ("audit_unwritable", "beta", {}, "#/servers?of=beta"),
    ("certificate_expiry", "beta", {}, "#/servers?of=beta"),
    ("client_ca_expiry", "", {}, None),
    ("pool_clock_ahead", "alpha", {}, "Set the clock"),
    ("pool_clock_behind", "alpha", {}, "#/servers?of=alpha"),
    ("pool_clock_ahead", "beta", {}, "#/servers?of=beta"),
    ("channel_failing", "webhook", {}, "#/settings"),
    ("several_vendor_keys", "sim", {}, "Install license"),
    ("restore_pending", "", {}, None),
    ("seats_over", "cad", {}, "#/feature/cad"),
    ("pool_restored", "", {}, "#/log"),
    ("policy_problem", "", {"line": 7}, "#/policy?lines=7"),
    ("often_full", "", {}, "#/use"),
    ("denials_rising", "", {}, "#/?show=denied&sort=denied"),
    ("overdraft_used", "", {}, "#/use"),
    ("offline_shortage", "", {}, "#/?show=offline"),
]
"""Each alert's code, subject and parameters, and the URL or button that it should offer."""


def stub_response(page, path, body):
    """Stub the response of an API endpoint."""
    page.route(f"**/v1/{path}", lambda route: route.fulfill(json=body))


def test_each_alert_topic_links_to_its_fix_regardless_of_the_text(open_ui, pool):
    found = [
        make_alert(code, f"message {number}", about, **params)
        for number, (code, about, params, _) in enumerate(ALERT_ACTIONS)
    ]
    assert {concern.topic for concern in found} == set(get_args(Topic))
    response = {"concerns": msgspec.to_builtins(found), "trouble": [c.text for c in found]}
    expected = [
        way
        for severity in ("critical", "warning", "info")
        for concern, (*_, way) in zip(found, ALERT_ACTIONS, strict=True)
        if way and concern.severity == severity
    ]
    page = open_ui()
    stub_response(page, "pool", pool.get("alpha", "/v1/pool").body | response)
    ways = page.locator(".trouble li :is(a, button)")
    expect(ways).to_have_count(len(expected))
    assert ways.evaluate_all("ways => ways.map(way => way.hash ?? way.textContent)") == expected
    page.get_by_role("link", name="Open beta").first.click()
    expect(headline(page)).to_have_text("Server beta")
    expect(page.locator(".trouble li")).to_have_count(3)
    page.unroute("**/v1/pool")


def test_the_search_box_accepts_filters(open_ui):
    page = open_ui()
    field, features = page.get_by_role("searchbox", name=SEARCH_LABEL), page.locator(".feature h2")
    field.fill("is:full")
    expect(features).to_have_text(["cad"])
    assert page.url.endswith("#/?find=is%3Afull")
    field.fill("is:unused x")
    expect(features).to_have_text(["x%2Fy ?&#"])
    field.fill("host:WS1")
    expect(page.locator(".person")).to_have_text(re.compile("^WS1 has 4 seats: 4 of cad."))
    field.fill("user:an")
    expect(page.locator(".found")).to_contain_text("recent denials for user “an”")
    expect(page.locator(".found td")).to_have_count(0)
    field.fill("is:silent is:odd")
    expect(page.locator("main")).to_contain_text(
        re.compile("No unresponsive.*Unknown filter “is:odd”")
    )
    open_ui("#/holders?user=user:eve")
    expect(page.locator("td.seats")).to_have_text(["2"])


def test_notification_changes_are_previewed_saved_and_undone(open_ui, pool):
    page = open_ui("#/settings")
    click_buttons(page, "Edit notifications")
    message, addresses = page.locator(".difference"), page.get_by_label("Additional email")
    page.get_by_label("Certificate expiring").uncheck()
    addresses.fill("night")
    expect(message).to_contain_text("“night” is not a valid email address.")
    addresses.fill("night@example.com")
    expect(message).to_contain_text("“Certificate expiring” will be muted.")
    expect(message).to_contain_text("No email is sent until")
    click_buttons(page, "Save")
    expect(page.locator("main")).to_contain_text("Muted: “Certificate expiring”.")
    assert pool.get("alpha", "/v1/notices")["mail_to"] == ["night@example.com"]
    click_buttons(page, "Undo")
    expect(page.locator("main")).to_contain_text("No topics are muted.")
    for odd in ({"mail_to": ["a@b\nBcc: c@d"]}, {"muted": ["all"]}, {"command": "/bin/true"}):
        assert pool.ask("alpha", "PUT", "/v1/pool", odd).status == 400


def test_reloading_a_server_is_reported_and_logged(open_ui, pool):
    page = open_ui("#/log")
    denials = page.get_by_role("link", name="Yesterday's denials")
    expect(denials).to_have_attribute("href", "#/use?span=yesterday")
    page.get_by_role("link", name="Server log: beta").click()
    click_buttons(page, "Reload files", "Reload")
    report = page.get_by_role("status").filter(has_text="beta reloaded its files")
    expect(report).to_contain_text("tokens.admin: ok")
    page.get_by_label("Search the log").fill("sighup")
    lines = page.get_by_role("region", name="Log of beta").locator("tbody tr")
    expect(lines).to_contain_text(["reloading license_file, vendor_keys, tokens"])
    made = pool.ask("alpha", "POST", "/v1/administrators", {"name": "boss", "role": "reads"})
    for token in (made["token"], pool.client):
        for method, part in (("GET", "log"), ("POST", "reload"), ("POST", "stop")):
            assert pool.ask("alpha", method, f"/v1/servers/beta/{part}", token=token).status == 403


@pytest.mark.browser_errors(OUTAGE, "409 GET /v1/servers/gamma/log")
def test_clients_keep_their_seats_across_a_restart_and_a_shutdown(open_ui, pool):
    seat = pool.grant("gamma", "sim", client={"user": "kept"})
    start = pool.incarnation("gamma", "alpha")
    page = open_ui("#/servers?of=gamma")
    click_buttons(page, "Restart", "Restart")
    wait_for(lambda: pool.incarnation("gamma", "alpha") > start, 90.0, "gamma is back")
    pool.wait_ready(within_s=60.0)
    assert pool.status_of("gamma", seat["token"]) == "renewed"

    click_buttons(page, "Shut down", "Shut down")
    assert pool.processes["gamma"].process.wait(60) == 0
    expect(page.locator(".server")).to_contain_text("Start licraft on 127.0.0.1")
    page.get_by_role("link", name="beta", exact=True).click()
    click_buttons(page, "Shut down", "Shut down anyway")
    expect(page.get_by_role("dialog")).to_contain_text("Without beta the pool loses quorum.")
    click_buttons(page, "Cancel")
    assert pool.ask("alpha", "POST", "/v1/servers/beta/stop")["field"] == "anyway"
    done = [record["what"] for record in pool.get("alpha", "/v1/audit")["records"][-2:]]
    assert done == [f"signal server server=gamma to={order}" for order in ("restart", "stop")]
    pool.start("gamma")
    pool.wait_ready(within_s=60.0)
    assert pool.status_of("gamma", seat["token"]) == "renewed"
    pool.checkin("gamma", seat["token"])


def test_the_notifications_dialog_keeps_a_setting_that_someone_else_changed(open_ui, pool):
    page = open_ui("#/settings", at="alpha")
    click_buttons(page, "Edit notifications")
    assert pool.ask("alpha", "PUT", "/v1/pool", {"mail_to": ["bob@example.com"]}).status == 200
    page.get_by_label("Incorrect clock").uncheck()
    click_buttons(page, "Save")
    expect(page.locator(".done")).to_contain_text("Notification settings saved.")
    saved = pool.get("alpha", "/v1/notices")
    assert pool.ask("alpha", "PUT", "/v1/pool", {"mail_to": [], "muted": []}).status == 200
    assert ("clocks" in saved["muted"], saved["mail_to"]) == (True, ["bob@example.com"])


def export(page, path):
    with page.expect_download() as download:
        click_buttons(page, "Export")
    download.value.save_as(path)


def choose_import_file(page, path):
    """Select a file to import and return the preview of its changes."""
    page.get_by_label("File exported").set_input_files(path)
    return page.locator(".difference")


def install_policy(pool, number, user):
    text = f"number: {number}\nrules:\n- deny: sim\n  for: {user}\n"
    assert pool.ask("alpha", "PUT", "/v1/policy", {"text": text, "anyway": True}).status == 200


def test_an_import_is_previewed_before_it_is_applied(open_ui, pool, tmp_path):
    install_policy(pool, 1, "eve")
    page, file = open_ui("#/settings"), tmp_path / "export.json"
    export(page, file)
    assert pool.admin not in file.read_text()
    install_policy(pool, 2, "carl")
    assert pool.ask("alpha", "PUT", "/v1/pool", {"contact": XSS_NAME}).status == 200
    click_buttons(page, "Import")
    (tmp_path / "other.json").write_text("{}")
    expect(choose_import_file(page, tmp_path / "other.json")).to_contain_text(
        "This is not an export"
    )
    message = choose_import_file(page, file)
    expect(message).to_contain_text(re.compile("as policy 3.*would deny eve."))
    expect(message).to_contain_text(f"Contact: none (was: {XSS_NAME})")
    assert accessibility_problems(page) == []
    assert pool.get("alpha", "/v1/pool")["contact"] == XSS_NAME
    page.get_by_role("dialog").get_by_role("button", name="Import").click()
    expect(page.locator(".done")).to_contain_text("Imported policy 3 and 1 setting.")
    assert pool.get("alpha", "/v1/pool")["contact"] == ""
    assert "for: eve" in pool.get("alpha", "/v1/policy")["text"]
    click_buttons(page, "Import")
    expect(choose_import_file(page, file)).to_contain_text("this file would change nothing.")
    click_buttons(page, "Cancel")


@pytest.mark.browser_errors(OUTAGE, "422 POST /v1/license/preview")
def test_a_new_pool_is_restored_from_an_export_with_its_offline_seats(
    open_ui, browser, pool, tmp_path
):
    taken = {"feature": "sim", "id": "lap9", "machine": ["id.1"], "client": {"user": "greta"}}
    assert pool.ask("alpha", "POST", "/v1/offline", taken).status == 201
    file = tmp_path / "export.json"
    export(open_ui("#/settings"), file)
    assert json.loads(file.read_text())["license"] == pool.get("alpha", "/v1/license")["text"]
    new = ServerPool(tmp_path / "new", 1, lease_s=2.0, ttl_s=600.0)
    pages = BrowserPages(browser, new)
    try:
        new.start()
        new.wait_ready(within_s=60.0)
        page = pages.open_separate("#/settings")
        click_buttons(page, "Import")
        choose_import_file(page, file)
        expect(page.locator(".refusal")).to_contain_text("vendor_keys")
        expect(page.locator("dialog .buttons button")).to_have_text(["Cancel"])
        pages.close_separate()
        new.stop("alpha")
        (new.directory / "vendor.pub").write_bytes((pool.directory / "vendor.pub").read_bytes())
        new.start()
        new.wait_ready(within_s=60.0)
        page = pages.open_separate("#/settings")
        click_buttons(page, "Import")
        expect(choose_import_file(page, file)).to_contain_text("including offline and booked seats")
        page.get_by_label("have been stopped").check()
        page.get_by_role("dialog").get_by_role("button", name="Import").click()
        expect(page.locator(".done")).to_contain_text("Imported the saved state")
        sim = new.feature("alpha", "sim")
        assert (sim["deployed"], sim["commuters"]) == (30, 1)
    finally:
        pages.close_separate()
        new.close()


@pytest.mark.parametrize(
    "options",
    [{"color_scheme": "dark"}, {"viewport": {"width": 360, "height": 740}}],
    ids=["dark", "phone"],
)
def test_axe_finds_no_serious_violation_in_servers_and_notifications(open_ui, options):
    page = open_ui("#/servers?of=alpha", **options)
    expect(page.locator("main td").first).to_be_visible()
    assert accessibility_problems(page) == []
    page.get_by_role("link", name="Settings").click()
    click_buttons(page, "Edit notifications")
    assert accessibility_problems(page) == []
