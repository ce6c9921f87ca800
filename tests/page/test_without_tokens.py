"""A pool without access tokens: other websites cannot use it, but its own web UI can."""

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from support.real.processes import ServerPool

from page.browser import missing
from page.helpers import click_buttons

if reason := missing():
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

CHECKOUT_SCRIPT = """async ([url, mode]) => {
  const body = JSON.stringify({feature: "cad", count: 3});
  const answer = await fetch(url, {method: "POST", mode, body}).catch(() => null);
  return answer && answer.status;
}"""


@pytest.fixture(scope="module")
def pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerPool]:
    """A single server without access tokens."""
    servers = ServerPool(tmp_path_factory.mktemp("open") / "pool", 1, tokens=False)
    try:
        servers.start()
        servers.wait_ready()
        servers.install({"cad": 12})
        yield servers
    finally:
        servers.close()


@pytest.fixture(scope="module")
def website() -> Iterator[str]:
    """The URL of an unrelated website."""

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


@pytest.mark.browser_errors("403 POST /v1/.*")
def test_another_origin_cannot_check_out_seats(browser, pool: ServerPool, website: str):
    url = pool.urls["alpha"]
    page = browser.new_page()
    page.goto(website)
    for path in ("/v1/authorizations", "/v1/offline", "/v1/bookings"):
        page.evaluate(CHECKOUT_SCRIPT, [url + path, "no-cors"])
    assert pool.feature("alpha")["in_use"] == 0
    page.goto(url)
    assert page.evaluate(CHECKOUT_SCRIPT, [f"{url}/v1/authorizations", "same-origin"]) == 201
    assert pool.feature("alpha")["in_use"] == 3
    page.close()


@pytest.mark.browser_errors("403 GET /(favicon.ico)?", "403 POST /v1/authorizations")
def test_dns_rebinding_is_rejected(browser, pool: ServerPool, website: str):
    url = pool.urls["alpha"].replace("127.0.0.1", "evil.example")
    page = browser.new_page()
    page.goto(url)
    expect(page.locator("body")).to_contain_text("may be the name of a website")
    assert page.evaluate(CHECKOUT_SCRIPT, [f"{url}/v1/authorizations", "same-origin"]) == 403
    page.close()


def test_the_pools_own_web_ui_can_make_changes(browser, pool: ServerPool):
    page = browser.new_page()
    page.goto(pool.urls["alpha"].replace("127.0.0.1", "localhost"))
    click_buttons(page, "Install license")
    page.get_by_role("dialog").locator("textarea").fill(pool.license_text({"cad": 13}, sequence=2))
    click_buttons(page, "Install file 2")
    expect(page.get_by_role("link", name="License file 2")).to_be_visible()
    expect(page.locator(".live")).to_have_text("live")
    page.close()


@pytest.mark.parametrize("token", ["", "left-over"], ids=["no token", "stale token"])
def test_settings_warn_that_anyone_has_full_access(browser, pool: ServerPool, token: str):
    page = browser.new_page()
    page.add_init_script(f"sessionStorage.setItem('licraft-token', '{token}')")
    page.goto(f"{pool.urls['alpha']}/#/settings")
    settings = page.locator("main")
    expect(settings).to_contain_text("anyone who can reach a server can see and change everything")
    expect(settings).not_to_contain_text("Visitors without a token see")
    expect(page.get_by_role("button", name="Edit guest access")).to_have_count(0)
    page.close()
