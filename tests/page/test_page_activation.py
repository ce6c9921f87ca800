"""The page on which a vendor's customer releases a machine."""

import pytest
from support.real.activation import ActivationVendor

from licraft.client import Client
from page.helpers import accessibility_problems, click_buttons

expect = pytest.importorskip("playwright.sync_api").expect
pytestmark = pytest.mark.gate

HOST = "<img src=x>anns-laptop"


def test_a_customer_releases_a_machine_on_a_phone(browser, tmp_path, monkeypatch):
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "offline"))
    vendor = ActivationVendor(tmp_path / "vendor")
    vendor.init()
    key = vendor.sell("1 --machines 2 --expires 1y")
    with vendor.serve(), browser.new_page(viewport={"width": 390, "height": 500}) as page:
        with Client(vendor_key=vendor.public, host=HOST) as client:
            client.activate("cad", key, vendor.url)
        page.goto(vendor.url)
        page.get_by_label("Activation key").fill(f"{key[:-1]}U")
        click_buttons(page, "Show the machines")
        expect(page.get_by_role("alert")).to_contain_text("group 6 is mistyped")
        page.get_by_label("Activation key").fill(key)
        page.keyboard.press("Enter")
        expect(page.get_by_role("listitem")).to_contain_text(HOST)
        assert accessibility_problems(page) == []
        click_buttons(page, f"Release {HOST}")
        expect(page.get_by_text("0 in use")).to_be_visible()
        assert page.url == f"{vendor.url}/"
    assert vendor.list_hosts() == {"1": []}
