"""The web UI shows a site at both ends, with and without its link."""

import msgspec
import pytest
from support.network.relays import Network
from support.real.processes import ServerPool
from support.real.site_processes import add_site, join, relay_to, wait_until_usable

from licraft.cli.site.site_file import read_site_file
from page.browser import missing
from page.errors import OUTAGE
from page.helpers import (
    SEARCH_LABEL,
    XSS_NAME,
    BrowserPages,
    accessibility_problems,
    allocation_row,
    click_buttons,
    feature_row,
    headline,
)

if reason := missing():  # No browser is installed. The gate installs one, and fails on a skip.
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate


def run_pool(directory, features=None):
    pool = ServerPool(directory / "pool", 1, lease_s=2.0, ttl_s=600.0)
    try:
        pool.start()
        pool.wait_ready()
        if features:
            pool.install(features)
        yield pool
    finally:
        pool.close()


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    yield from run_pool(tmp_path_factory.mktemp("parent"), {"cad": 10})


@pytest.fixture
def site(tmp_path):
    yield from run_pool(tmp_path)


@pytest.mark.browser_errors(OUTAGE)
def test_both_ends_show_the_site_and_the_parent_writes_it_off(open_ui, browser, pool, site):
    with Network("site", "parent") as network:
        join(site, add_site(pool, "lyon", floor=4, cap=7), urls=relay_to(network, pool))
        wait_until_usable(site, 4)
        at_site = BrowserPages(browser, site)
        here, there = open_ui("#/"), at_site.open_separate("#/")
        expect(here.get_by_role("list", name="Sites")).to_contain_text("connected; leases 4 cad")
        expect(feature_row(here, "cad").locator(".notes")).to_have_text("4 at sites")
        expect(feature_row(there, "cad").locator(".free")).to_have_text("7free of 7")
        expect(there.get_by_role("list", name="Parent pool")).to_contain_text("connected")
        expect(there.get_by_role("button", name="Install license")).to_have_count(0)
        for page, text in [(here, "0 / 4at sites"), (there, "0 / 43 more at the parent")]:
            page.get_by_role("link", name="Servers", exact=True).click()
            expect(allocation_row(page, "cad")).to_contain_text(text)
            page.get_by_role("link", name="Overview").click()

    expect(headline(there)).to_contain_text("No contact with the parent pool")
    there.get_by_role("link", name="Show the connection").click()
    expect(there.get_by_label("Connection")).to_contain_text("runs on its own with 4 cad until")
    assert accessibility_problems(there) == []
    at_site.close_separate()

    here.get_by_role("list", name="Sites").get_by_role("link", name="lyon").click()
    click_buttons(here, "Write off")
    expect(here.get_by_role("dialog")).to_contain_text("usage may exceed your license")
    here.get_by_role("dialog").get_by_role("button", name="Write off").click()
    expect(here.get_by_label("Site lyon")).to_contain_text("4 written off, which it could use")
    assert accessibility_problems(here) == []
    expect(open_ui("#/log").locator("main")).to_contain_text("Wrote off the site lyon")


@pytest.mark.browser_errors(OUTAGE)
def test_the_parent_adds_a_site_limits_it_and_manages_its_holders(open_ui, pool, site):
    page = open_ui("#/settings", viewport={"width": 390, "height": 800})
    dialog = page.get_by_role("dialog")
    click_buttons(page, "Add site")
    dialog.get_by_label("Name").fill("oslo")
    dialog.get_by_label("Lease time").fill("9000")
    dialog.get_by_role("button", name="Create and download").click()
    expect(dialog.get_by_role("alert")).to_contain_text("between 10 seconds and 30 days")
    dialog.get_by_label("Lease time").fill("36")
    assert accessibility_problems(page) == []
    with page.expect_download() as download:
        dialog.get_by_role("button", name="Create and download").click()
    assert download.value.suggested_filename == "oslo.site"
    join(site, msgspec.to_builtins(read_site_file(str(download.value.path()))))

    click_buttons(page, "Edit limits")
    expect(dialog.get_by_label("Lease time")).to_have_value("36")
    dialog.get_by_label("Feature").select_option("cad")
    expect(dialog.get_by_label("Lease time")).to_have_value("")
    dialog.get_by_label("Cap").fill("2")
    dialog.get_by_label("Feature").select_option("")
    expect(dialog.get_by_label("Lease time")).to_have_value("36")
    dialog.get_by_role("button", name="Save").click()
    expect(dialog).to_have_count(0)
    (cad,) = pool.get("alpha", "/v1/sites/oslo")["features"]
    assert (cad["cap"], cad["lease"]) == (2, 36 * 3600)

    site.grant("alpha", wait=30, client={"user": "ann", "host": XSS_NAME})
    page.get_by_label(SEARCH_LABEL).fill("ann")
    expect(page.get_by_label("Matching checkouts")).to_contain_text("ann at oslo")
    click_buttons(page, "Revoke the checkout of ann", "Revoke")
    expect(page.get_by_text("from ann at oslo.")).to_be_visible()
    assert site.get("alpha", "/v1/authorizations")["authorizations"] == []
    site.kill("alpha")
    expect(open_ui("#/holders").locator("main")).to_contain_text("oslo are not included")


def test_the_dialogs_announce_the_same_exceptions_as_the_commands(open_ui, pool):
    def run(*arguments):
        text = pool.licraft("site", *arguments).stderr.replace("site bonn:", "site rome:")
        return [line.removeprefix("licraft: ") for line in text.splitlines() if "rome" in line]

    added, changed = run("add", "bonn"), run("set", "bonn", "--floor", "1")
    assert added
    assert len(changed) == 1
    page = open_ui("#/settings")
    dialog, notes = page.get_by_role("dialog"), page.get_by_role("status").get_by_role("listitem")
    click_buttons(page, "Add site")
    dialog.get_by_label("Name").fill("rome")
    dialog.get_by_role("button", name="Create and download").click()
    expect(notes).to_have_text(added)
    assert accessibility_problems(page) == []

    page.get_by_role("button", name="Close").click()
    page.get_by_label("Site rome").get_by_role("button", name="Edit limits").click()
    dialog.get_by_label("Floor").fill("1")
    dialog.get_by_role("button", name="Save").click()
    expect(notes).to_have_text(changed)


def test_a_booking_is_one_line_of_recent_activity(open_ui, pool):
    activity = open_ui("#/").locator(".events")
    booking = {"id": "j42", "features": {"cad": 3}, "seconds": 600}
    assert pool.ask("alpha", "POST", "/v1/bookings", booking).status == 201
    expect(activity).to_contain_text("Job j42 booked 3 seats of cad")
    expect(activity).not_to_contain_text("Someone checked")
