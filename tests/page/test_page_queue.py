"""The web UI shows each waiting request with its position and reason, to guests as well."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.real.processes import wait_for

from page.browser import missing
from page.errors import OUTAGE
from page.helpers import feature_row

if reason := missing():  # No browser is installed. The gate installs one, and fails on a skip.
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

POLICY = "number: 1\nrules:\n- limit: cad\n  for: bob\n  each: 4\n"


def test_checkouts_do_not_reload_an_empty_queue(open_ui, pool):
    page = open_ui("#/feature/cad")
    pool.grant("alpha", "sim", client={"user": "first"})
    expect(page.locator(".events")).to_contain_text("first")
    urls = []
    page.on("request", lambda request: urls.append(request.url))
    began_s = time.monotonic()
    for user in ("second", "third", "fourth"):
        pool.grant("alpha", "sim", client={"user": user})
        expect(page.locator(".events")).to_contain_text(user)
        page.wait_for_timeout(500)  # A reload would follow the event after 400 ms.
    assert sum("/v1/queue" in url for url in urls) <= 1 + (time.monotonic() - began_s) // 5


@pytest.mark.browser_errors(OUTAGE)
def test_a_request_blocked_by_a_limit_is_listed_and_does_not_delay_others(open_ui, pool):
    assert pool.ask("alpha", "PUT", "/v1/policy", {"text": POLICY}).status == 200
    assert pool.ask("alpha", "PUT", "/v1/pool", {"public": True}).status == 200

    def is_at_the_limit():
        return pool.checkout("gamma", "cad", client={"user": "bob"})["code"] == "limit_reached"

    wait_for(is_at_the_limit, 20.0, "the seats that bob holds count toward the new limit")
    with ThreadPoolExecutor() as waiting:

        def wait(server, user):
            client = {"id": user, "user": user, "host": "ws8"}
            waiting.submit(pool.checkout, server, "cad", wait=120, client=client)

        try:
            page = open_ui("#/feature/cad")
            wait("gamma", "bob")
            expect(page.locator(".waits li")).to_contain_text("(limit reached)")
            expect(page.locator("main")).to_contain_text("1 request is waiting, but not because")
            wait("beta", "nora")
            cards = [r"1\. .*\(limit reached\)", r"2\. .*\(not enough seats\)"]
            for viewer in (page, open_ui("#/feature/cad", token="")):
                expect(viewer.locator(".waits li")).to_contain_text([*map(re.compile, cards)])
                expect(feature_row(viewer, "cad")).to_contain_text("1 seat short")
                expect(feature_row(viewer, "cad")).to_contain_text("2 in the queue")
                events = viewer.locator(".events")
                expect(events).to_contain_text("cad: 1st in the queue (limit reached)")
            page.get_by_role("searchbox").first.fill("nora")
            place = "nora is 2nd in the queue for cad (not enough seats), next for a seat,"
            expect(page.locator(".person")).to_contain_text(place)
        finally:
            pool.kill("beta", "gamma")  # This ends both requests.
