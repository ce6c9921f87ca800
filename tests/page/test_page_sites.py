"""The web UI shows a site at both ends, with and without its link."""

import pytest
from support.processes import ServerPool
from support.relays import Network
from support.site_processes import add_site, join, relay_to, wait_until_usable

from page.browser import missing
from page.helpers import BrowserPages, accessibility_problems, click_buttons, feature_row, headline

if reason := missing():  # No browser is installed. The gate installs one, and fails on a skip.
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate


def run_pool(directory):
    pool = ServerPool(directory / "pool", 1, lease_s=2.0, ttl_s=600.0)
    try:
        pool.start()
        pool.wait_ready()
        yield pool
    finally:
        pool.close()


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    yield from run_pool(tmp_path_factory.mktemp("parent"))


@pytest.fixture
def site(tmp_path):
    yield from run_pool(tmp_path)


def test_both_ends_show_the_site_and_the_parent_writes_it_off(open_ui, browser, pool, site):
    pool.install({"cad": 10})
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

    expect(headline(there)).to_contain_text("No contact with the parent pool")
    there.get_by_role("link", name="Show the connection").click()
    expect(there.get_by_label("Connection")).to_contain_text("runs on its own with 4 cad until")
    assert (accessibility_problems(there), at_site.errors) == ([], [])
    at_site.close_separate()

    here.get_by_role("list", name="Sites").get_by_role("link", name="lyon").click()
    click_buttons(here, "Write off")
    expect(here.get_by_role("dialog")).to_contain_text("usage may exceed your license")
    here.get_by_role("dialog").get_by_role("button", name="Write off").click()
    expect(here.get_by_label("Site lyon")).to_contain_text("4 written off, which it could use")
    assert accessibility_problems(here) == []
    expect(open_ui("#/log").locator("main")).to_contain_text("Wrote off the site lyon")
