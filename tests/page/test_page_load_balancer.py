"""The web UI below the path prefix of a round-robin nginx, which is the pool's only address."""

import pytest
from support.external.proxies import PREFIX, LoadBalancer
from support.real.processes import READY_S, ServerPool

from page.browser import missing
from page.errors import OUTAGE
from page.helpers import feature_row

if reason := missing():
    # The gate installs the browser, and treats a skip as a failure.
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate


@pytest.mark.browser_errors(OUTAGE, "409 GET /licenses/server-.*")
def test_the_web_ui_stays_with_one_server_until_that_server_fails(browser, tmp_path):
    pool = ServerPool(tmp_path / "pool", lease_s=2.0, ttl_s=600.0)
    balancer = LoadBalancer("nginx", pool, tmp_path / "nginx", prefix=PREFIX)
    balancer.configure_servers()
    urls = []
    try:
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 12})
        with balancer, browser.new_context(ignore_https_errors=True) as context:
            context.set_default_timeout(1000 * READY_S)
            context.add_init_script(
                f"if (location.host) sessionStorage.setItem('licraft-token', '{pool.admin}')"
            )
            page = context.new_page()
            page.on("request", lambda request: urls.append(request.url))
            page.goto(balancer.url)
            # Only the server that issued a cursor can answer with just the changes.
            delta = page.wait_for_event(
                "response",
                lambda response: (
                    "/server-" in response.url
                    and "since=" in response.url
                    and response.json().get("whole") is False
                ),
            )
            pinned = delta.json()["cursor"].partition(".")[0]
            pool.kill(pinned)
            expect(page.get_by_text(f"{pinned} is down").first).to_be_visible(
                timeout=1000 * READY_S
            )
            pool.install({"cad": 12, "sim": 3}, at=pool.leader())
            expect(feature_row(page, "sim")).to_be_visible()
    finally:
        pool.close()
    assert [url for url in urls if not url.startswith(balancer.url)] == []
