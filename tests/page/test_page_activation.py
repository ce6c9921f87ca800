"""The page on which a vendor's customer releases a machine."""

import httpx
import pytest
from support.real.activation import ActivationVendor

from licraft.client import Client
from page.helpers import accessibility_problems, click_buttons

expect = pytest.importorskip("playwright.sync_api").expect
pytestmark = pytest.mark.gate

HOST = "<img src=x>anns-laptop"


@pytest.mark.browser_errors("400 POST /")
def test_a_customer_releases_a_machine_on_a_phone(browser, tmp_path, monkeypatch):
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "offline"))
    vendor = ActivationVendor(tmp_path / "vendor")
    vendor.init()
    key = vendor.sell("1 --machines 2 --expires 1y")
    with vendor.serve(), browser.new_page(viewport={"width": 390, "height": 500}) as page:
        with Client(vendor_key=vendor.public, host=HOST) as client:
            client.activate("cad", key, vendor.url)
        other = {"key": key, "feature": "cad", "machine": ["disk-0123"], "host": HOST}
        httpx.post(f"{vendor.url}/v1/activations", json=other, trust_env=False).raise_for_status()
        page.goto(vendor.url)
        page.get_by_label("Activation key").fill(f"{key[:-1]}U")
        click_buttons(page, "Show the machines")
        expect(page.get_by_role("alert")).to_contain_text("group 6 is mistyped")
        page.get_by_label("Activation key").fill(key)
        page.keyboard.press("Enter")
        expect(page.get_by_role("listitem")).to_contain_text([HOST, HOST])
        assert accessibility_problems(page) == []
        first = page.get_by_role("listitem").first.locator("small").last.inner_text()
        for name, then in [("Release", "Release this machine?"), (f"Release {HOST}", "1 in use")]:
            page.get_by_role("button", name=name).first.press("Enter")
            expect(page.get_by_text(then)).to_be_visible()
        expect(page.get_by_role("status")).to_contain_text(f"Released {HOST}")
        expect(page.get_by_role("status")).to_contain_text(first)
        page.reload()  # Sends the same form again, as a quick second tap does.
        expect(page.get_by_role("status")).to_contain_text(first)
        click_buttons(page, page.get_by_role("button").get_attribute("aria-label"))  # A slow one.
        click_buttons(page, "Cancel")
        expect(page.get_by_text("1 in use")).to_be_visible()
        assert page.url == f"{vendor.url}/"
    assert vendor.list_hosts() == {"1": [HOST]}
