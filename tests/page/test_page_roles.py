"""The web UI offers each role only what works for it."""

import pytest

from page.errors import NO_TOKEN
from page.helpers import click_buttons

expect = pytest.importorskip("playwright.sync_api").expect

pytestmark = [pytest.mark.gate, pytest.mark.browser_errors(NO_TOKEN)]


def test_the_helpdesk_revokes_a_seat_and_is_offered_no_other_change(open_ui, pool):
    page = open_ui("#/settings")
    click_buttons(page, "Add an administrator")
    page.get_by_label("Name", exact=True).fill("hank")
    page.get_by_label("Role").select_option("helpdesk")
    page.get_by_label("Days until it expires").fill("2")
    click_buttons(page, "Create token")
    token = page.get_by_label("Token for hank, expires").input_value()

    own = open_ui("#/feature/sim", token=token)
    expect(own.get_by_role("banner")).to_contain_text("hank (helpdesk)")
    views = own.get_by_role("navigation", name="Views").get_by_role("link")
    expect(views).to_have_text(["Overview", "Holders", "License", "Policy"])
    click_buttons(own, "Revoke the checkout of eve", "Revoke")
    expect(own.locator(".done")).to_contain_text("Revoked")
    for name in ("Edit", "Drain", "Install", "Renew"):
        expect(own.get_by_role("button", name=name)).to_have_count(0)


def test_names_can_be_hidden_from_desktops(open_ui, pool):
    page = open_ui("#/settings")
    click_buttons(page, "Hide names")
    page.get_by_role("dialog").get_by_role("button", name="Hide names").click()
    expect(page.locator(".done")).to_contain_text("Desktops see no user or host names.")
    desktop = open_ui("#/feature/cad", token=pool.client)
    expect(desktop.get_by_label("Search features and servers")).to_be_visible()
    expect(desktop.get_by_role("row")).not_to_have_count(0)
    expect(desktop.locator("body")).not_to_contain_text("bob")
