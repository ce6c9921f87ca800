"""The web UI shows products with their prices and units, and counts nothing twice."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from support.tokens.token_pool import check_out, run_token_pool

from licraft.licensing.codes import make_code
from page.browser import missing
from page.helpers import SEARCH_LABEL, accessibility_problems, click_buttons, feature_row

if reason := missing():  # No browser is installed. The gate installs one, and fails on a skip.
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    with run_token_pool(tmp_path_factory.mktemp("tokens") / "pool") as running:
        yield running


def cells(table, text):
    """Locate the cells of the row that contains `text`."""
    return table.get_by_role("row").filter(has_text=text).get_by_role("cell")


def test_a_counted_feature_lists_its_products_and_their_holders(open_ui):
    page = open_ui("#/feature/units")
    units = feature_row(page, "units")
    expect(units.locator(".free")).to_have_text("23free of 100 units")
    expect(units.locator(".notes li")).to_have_text(["7 booked", "8 offline"])
    expect(units.locator(".bar")).to_contain_text("leveled 21")
    expect(page.locator(".say")).to_contain_text("1 of 1 seat and 70 of 100 units in use")
    products, holders = units.locator(".products"), units.locator(".held")
    steps = "5 units for 1 seat, 8 for up to 4, 12 for up to 9"
    expect(cells(products, "solve")).to_have_text(["solve", steps, "11", "20"])
    expect(cells(products, "Not used for a product").last).to_have_text("3")
    expect(cells(holders, "ivy")).to_contain_text(["ivy", "lite", "3", "6 units"])
    expect(cells(holders, "mesh")).to_contain_text(["bob", "mesh", "1", "0 units"])
    expect(units).to_contain_text("has 2 seats of solve (8 units) until")
    expect(units).to_contain_text("using 1 of 9 seats of solve (12 units) until")
    expect(units).to_contain_text("sim at 25 units per seat")
    assert accessibility_problems(page) == []
    products.get_by_role("link", name="sim").click()
    expect(holders.locator("tbody tr")).to_contain_text(["ann"])
    expect(units.locator(".holders .shown")).to_have_text("1 checkout with 1 seat (25 units)")


def test_searching_finds_a_product_and_quotes_its_price(open_ui):
    page = open_ui()
    page.get_by_label(SEARCH_LABEL).fill("mes")
    expect(page.locator(".price")).to_contain_text("21 units per seat")
    expect(page.locator(".price")).to_contain_text("At most 2 seats at once; leveled per user and")
    expect(page.locator("article h2")).to_have_text(["units"])
    page.get_by_label(SEARCH_LABEL).fill("zoe")
    page.get_by_label("can get a seat of").select_option("solve")
    expect(page.locator(".person")).to_contain_text("A seat is free now, for 5 units.")


def test_denials_and_the_queue_name_product_and_units(open_ui, pool):
    page = open_ui("#/feature/units")
    assert check_out(pool, "zed", "sim").status == 409
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(check_out, pool, "joe", "sim", wait=120)
        expect(page.locator(".waits")).to_contain_text("needs 1 seat of sim (25 units)")
        expect(page.locator(".denied")).to_contain_text("requested 1 seat of sim (25 units)")
        expect(page.locator(".denied")).to_contain_text("Reason: sim needs 25 units")
        expect(page.locator(".say")).to_contain_text("units is short of units.")
        page.get_by_label(SEARCH_LABEL).fill("zed")
        expect(page.locator(".person")).to_contain_text("zed was denied sim at")
        page.get_by_label(SEARCH_LABEL).fill("ann")
        expect(page.locator(".person")).to_contain_text("ann has 1 seat: 1 of sim (25 units).")
        click_buttons(page, "Revoke the checkout of ann", "Revoke")
        assert waiting.result().status == 201


def test_a_leveled_checkout_takes_over_the_charge(open_ui, pool):
    page = open_ui("#/feature/gui")
    click_buttons(page, "Revoke the checkout of bob", "Revoke")
    expect(page.locator(".events")).to_contain_text("now holds 1 seat of mesh (21 units)")
    page.get_by_role("link", name="Show all products").click()
    expect(cells(page.locator(".held"), "bob")).to_contain_text(["mesh", "1", "21 units"])


def test_a_price_code_can_be_pasted_before_the_feature_that_pays(open_ui, pool):
    price = make_code(pool.vendor, feature="post", paid_with="pro", price=2, count=3)
    page = open_ui()
    click_buttons(page, "Install license")
    dialog = page.get_by_role("dialog")
    dialog.locator("textarea").fill(f"{price}\n{make_code(pool.vendor, feature='pro', count=4)}")
    expect(dialog).to_contain_text("post at 2 pro per seat, at most 3 seats at once")
    dialog.get_by_role("button", name="Add 2 codes").click()
    expect(feature_row(page, "pro")).to_contain_text("pays for post")
