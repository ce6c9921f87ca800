"""A real browser shows a website, on the machine of a pool without access tokens."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING

import pytest
from support.processes import ServerPool

from page.browser import chromium, missing

if TYPE_CHECKING:
    from playwright.sync_api import Browser

if reason := missing():
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

ASK = """async ([url, mode]) => {
  const body = JSON.stringify({feature: "cad", count: 3});
  const answer = await fetch(url, {method: "POST", mode, body}).catch(() => null);
  return answer && answer.status;
}"""


@pytest.fixture(scope="module")
def pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerPool]:
    """One server that asks for no tokens."""
    servers = ServerPool(tmp_path_factory.mktemp("open") / "pool", 1, tokens=False)
    try:
        servers.start()
        servers.wait_ready()
        servers.install({"cad": 12})
        yield servers
    finally:
        servers.close()


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """A browser for which `evil.example` leads to this machine."""
    with chromium("--host-resolver-rules=MAP evil.example 127.0.0.1") as started:
        yield started


@pytest.fixture(scope="module")
def website() -> Iterator[str]:
    """A page from elsewhere."""

    class Site(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("content-type", "text/html")
            self.end_headers()
            self.wfile.write(b"<title>Free games</title>")

        def log_message(self, *_: object) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Site)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://localhost:{server.server_port}"
    server.shutdown()
    server.server_close()


def test_a_page_from_elsewhere_takes_no_seats(browser: Browser, pool: ServerPool, website: str):
    url = pool.urls["alpha"]
    page = browser.new_page()
    page.goto(website)
    for path in ("/v1/authorizations", "/v1/offline", "/v1/bookings"):
        page.evaluate(ASK, [url + path, "no-cors"])
    assert pool.feature("alpha")["in_use"] == 0
    page.goto(url)
    assert page.evaluate(ASK, [f"{url}/v1/authorizations", "same-origin"]) == 201
    assert pool.feature("alpha")["in_use"] == 3
    page.close()


def test_a_website_that_leads_here_by_its_own_name_learns_nothing(
    browser: Browser, pool: ServerPool, website: str
):
    url = pool.urls["alpha"].replace("127.0.0.1", "evil.example")
    page = browser.new_page()
    page.goto(url)
    expect(page.locator("body")).to_contain_text("may be the name of a website")
    assert page.evaluate(ASK, [f"{url}/v1/authorizations", "same-origin"]) == 403
    page.close()


def test_the_pools_own_page_changes_it(browser: Browser, pool: ServerPool):
    page = browser.new_page()
    page.goto(pool.urls["alpha"].replace("127.0.0.1", "localhost"))
    page.get_by_role("button", name="Drain alpha").click()
    page.get_by_role("dialog").get_by_role("button", name="Drain").click()
    expect(page.get_by_role("button", name="Undrain alpha")).to_be_visible()
    expect(page.locator(".live")).to_have_text("live")
    page.close()
