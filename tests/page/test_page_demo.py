"""The demo's web UI: a visitor sees usage, causes a borrow, and kills and restarts servers."""

import re

import pytest
from support.real.demo import run_demo
from support.real.processes import wait_for

from licraft.client import Client, LicraftError
from page.browser import missing
from page.errors import OUTAGE
from page.helpers import accessibility_problems

if reason := missing():
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

TIMEOUT_S = 60.0


def open_controls(page, demo):
    page.set_viewport_size({"width": 1366, "height": 650})  # A laptop, less the browser's bars.
    page.goto(f"{demo.urls[0]}/#/")
    page.get_by_role("link", name="Kill a server").click()
    return page.get_by_role("region", name="Demo controls")


def test_a_rush_fills_the_free_pool_and_the_next_one_empties_it(browser, tmp_path):
    """Simulated users would compete for the free pool, so this demo has none."""
    with (
        run_demo(tmp_path, simulate=False) as demo,
        browser.new_context() as context,
        Client(demo.urls) as client,
    ):
        page = context.new_page()
        controls = open_controls(page, demo)

        def count_allocated(name):
            return sum(view.servers[name].allocated for view in client.features())

        controls.get_by_role("button", name="Send a rush to gamma").click()
        expect(controls).to_contain_text("from gamma, which has to borrow")
        next_rush = controls.get_by_role("button", name="Send a rush to beta")
        expect(next_rush).to_be_disabled()
        wait_for(lambda: count_allocated("gamma") > 170 / 3 + 10, TIMEOUT_S, "gamma has borrowed")
        note = page.get_by_role("status", name="Rush")
        expect(note).to_contain_text(re.compile(r"gamma borrowed \d+ seats of cad: \d+ from "))
        assert accessibility_problems(page) == []
        # Seats that return during the rush may be borrowed again before it ends.
        expect(next_rush).to_be_enabled(timeout=1000 * TIMEOUT_S)
        wait_for(lambda: client.feature("cad").free, TIMEOUT_S, "the free pool has seats")
        expect(note).to_contain_text("has since returned")
        free_pool = page.get_by_role("row", name="cad").locator("td[data-label='Free pool'] b")
        expect(free_pool).not_to_have_text("0")
        for element in (note, free_pool):
            expect(element).to_be_in_viewport(ratio=1)
        next_rush.click()
        expect(note).to_contain_text(re.compile(r"beta borrowed .* from the free pool"))
        expect(free_pool).to_have_text("0")
        assert "Traceback" not in demo.read_output()


@pytest.mark.browser_errors(OUTAGE)
def test_a_visitor_controls_the_demo_even_after_killing_the_pages_server(browser, tmp_path):
    with run_demo(tmp_path) as demo, browser.new_context() as context:
        page = context.new_page()
        page.goto(f"{demo.urls[0]}/#/use")
        expect(page.get_by_role("note")).to_contain_text("Simulated usage")
        expect(page.get_by_role("region", name="Chart")).to_contain_text("20 licensed")
        controls = open_controls(page, demo)

        def click(name):
            controls.get_by_role("button", name=name).click()

        click("Kill alpha")
        expect(controls).to_contain_text("If you kill another server, the pool loses its quorum")
        click("Kill beta")
        expect(controls).to_contain_text("The pool has lost its quorum")
        wait_for(lambda: "lost its quorum" in demo.read_output(), TIMEOUT_S, "the terminal says so")
        click("Restart alpha")
        click("Restart beta")
        expect(controls).to_contain_text("Kill the leader")
        with Client(demo.urls[:1]) as alpha:
            wait_for(lambda: is_led(alpha), TIMEOUT_S, "alpha is back")
        assert "server alpha exited: killed by SIGKILL" in demo.read_output()
        assert "Traceback" not in demo.read_output()


def is_led(client: Client) -> bool:
    try:
        return client.pool().leader is not None
    except LicraftError:
        return False
