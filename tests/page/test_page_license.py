"""The License view of a pool of one server, whose vendor publishes updates."""

from contextlib import closing
from dataclasses import replace
from datetime import timedelta

import pytest
from support.external.static_site import run_static_site
from support.real.processes import ServerPool
from support.runner.dates import today

from licraft.licensing.cancellations import make_cancellation
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import public_text
from licraft.licensing.update_files import name_update_file, write_update_file
from page.helpers import accessibility_problems, click_buttons

expect = pytest.importorskip("playwright.sync_api").expect
pytestmark = pytest.mark.gate


@pytest.fixture(scope="module")
def web(tmp_path_factory):
    with run_static_site(tmp_path_factory.mktemp("web")) as site:
        yield site


@pytest.fixture(scope="module")
def pool(tmp_path_factory, web):
    with closing(ServerPool(tmp_path_factory.mktemp("license") / "pool", 1)) as pool:
        key = public_text(replace(pool.vendor.public, updates_url=web.url))
        (pool.directory / "vendor.pub").write_text(key)
        with (pool.directory / "alpha.yaml").open("a") as config:
            config.write(f"license_updates: true\noutbound: {{proxy: '', ca_file: {web.ca}}}\n")
        pool.start()
        pool.wait_ready()
        yield pool


def publish(pool, web, *orders):
    key = pool.get("alpha", "/v1/pool")["pool_key"]
    codes = [make_code(pool.vendor, pool_key=key, **order) for order in orders]
    file = web.root / name_update_file(pool.vendor.public, key)
    file.write_text(write_update_file(pool.vendor.public, key, codes))
    return file


@pytest.mark.browser_errors("412 POST .*/accept", "422 POST .*/refresh")
def test_a_license_is_fetched_listed_and_reduced_after_acceptance(open_ui, pool, web):
    page = open_ui("#/license")
    expect(page.get_by_text("No license is installed.")).to_be_visible()
    cad = {"feature": "cad", "version": "2027", "expires": today() + timedelta(200)}
    first = cad | {"id": "first", "count": 5}
    publish(pool, web, first, {"id": "solver", "feature": "sim", "count": 2})
    click_buttons(page, "Check now")
    row = page.locator(".codes tbody tr", has_text="cad")
    for text in ("5 seats", "up to 2027", str(cad["expires"].year), pool.vendor.public.fingerprint):
        expect(row).to_contain_text(text)
    expect(page.locator(".renewal")).to_contain_text("Next renewal: cad, by")

    file = publish(pool, web, first, cad | {"id": "fewer", "count": 3, "replaces": ["first"]})
    click_buttons(page, "Check now")
    expect(page.get_by_text("Held for cad")).to_contain_text("5 seats now, 3 with")
    for width in (390, 1280):
        page.set_viewport_size({"width": width, "height": 800})
        assert accessibility_problems(page) == []
        assert page.evaluate("document.documentElement.scrollWidth") <= width
    file.unlink()
    click_buttons(page, "Accept the held update")
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("3 seats of cad")
    code = make_code(pool.vendor, feature="mesh", count=1)
    assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code}).status == 200
    dialog.get_by_role("button", name="Install").click()
    expect(dialog.get_by_role("alert")).to_contain_text("changed the license")
    dialog.get_by_role("button", name="Install").click()
    expect(row.filter(has_text="Valid")).to_contain_text("3 seats")
    expect(page.locator(".license-history li")).to_have_count(3)
    click_buttons(page, "Check now")
    expect(page.locator(".done")).to_contain_text("has disappeared")
    click_buttons(page, "Roll back", "Roll back to file 2")
    expect(page.locator(".license-history")).to_contain_text("Rolled back to license file 2, as")

    for view in ("#/feature/cad", "#/servers"):
        page = open_ui(view)
        expect(page.get_by_text("alpha").first).to_be_visible()
        text = page.locator("main").inner_text().lower().partition("server log")[0]
        assert [w for w in ("leader", "drain", "free pool", "threshold") if w in text] == []


def test_a_cancellation_is_previewed_and_listed(open_ui, pool, web):
    key = pool.get("alpha", "/v1/pool")["pool_key"]
    code = make_code(pool.vendor, feature="cam", count=4, id="sold", pool_key=key)
    assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code}).status == 200
    cancellation = make_cancellation(pool.vendor, read_code(code, ()), today())
    publish(pool, web).write_text(write_update_file(pool.vendor.public, key, [cancellation.code]))
    page = open_ui("#/license")
    click_buttons(page, "Check now")
    click_buttons(page, "Accept the held update")
    dialog = page.get_by_role("dialog")
    for text in ("Cancellation of code sold for cam", "Removed: 4 seats of cam", "nor an old file"):
        expect(dialog).to_contain_text(text)
    expect(dialog).not_to_contain_text("You can roll")
    dialog.get_by_role("button", name="Install").click()
    row = page.locator(".codes tbody tr", has_text="cam")
    expect(row).to_contain_text("Cancellation of code sold")
    expect(row).not_to_contain_text("no expiration")
