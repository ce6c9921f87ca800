"""Fixtures that give the tests a browser, and each module a pool."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest
from support.real.processes import ServerPool

from page.browser import chromium, missing
from page.errors import BROWSER_ERRORS
from page.helpers import EXPECT_TIMEOUT_MS, XSS_NAME, BrowserPages

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page


@pytest.fixture(scope="package")
def _shared_browser() -> Iterator[Browser]:
    """It must not outlive these tests, because Playwright occupies the thread's event loop."""
    if reason := missing():
        pytest.skip(reason)
    from playwright.sync_api import expect

    expect.set_options(timeout=EXPECT_TIMEOUT_MS)
    # The test of DNS rebinding needs a foreign name for the loopback address.
    with chromium("--host-resolver-rules=MAP evil.example 127.0.0.1") as started:
        BROWSER_ERRORS.watch(started)
        yield started


@pytest.fixture(scope="module")
def browser(_shared_browser: Browser) -> Iterator[Browser]:
    """The browser, whose pages are closed at the end of the module."""
    yield _shared_browser
    for context in _shared_browser.contexts:
        context.close()
    BROWSER_ERRORS.take_unexpected(())  # The module's pools may have stopped before its pages.


@pytest.fixture(autouse=True)
def _fail_on_browser_errors(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail on any error that no `browser_errors` mark of the test declares."""
    yield
    marks = request.node.iter_markers("browser_errors")
    assert BROWSER_ERRORS.take_unexpected(each for mark in marks for each in mark.args) == []


@pytest.fixture(scope="module")
def pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerPool]:
    """A pool of three servers with some checkouts. The feature cad is full."""
    servers = ServerPool(tmp_path_factory.mktemp("page") / "pool", lease_s=2.0, ttl_s=600.0)
    try:
        servers.start()
        servers.wait_ready()
        servers.install({"cad": 12, "sim": 30, "x%2Fy ?&#": 5})
        for at, (user, count) in enumerate([("ann", 5), ("bob", 4), (XSS_NAME, 3)]):
            client = {"user": user, "host": f"ws{at}", "app": "cad.exe", "pid": at + 1}
            servers.grant("beta", "cad", count, client=client)
        client = {"user": "eve", "host": "lap7"}
        servers.grant("gamma", "sim", 2, client=client)
        assert servers.checkout("alpha", "cad", 2, client=client).status == 409
        # A page sorts the features when it opens, so every server must know that cad is full.
        servers.wait_everywhere(
            lambda name: servers.feature(name)["in_use"] == 12, 20, "the use of cad is reported"
        )
        yield servers
    finally:
        servers.close()


@pytest.fixture(scope="module")
def pages(browser: Browser, pool: ServerPool) -> Iterator[BrowserPages]:
    return BrowserPages(browser, pool)


@pytest.fixture
def open_ui(pages: BrowserPages, pool: ServerPool) -> Iterator[Any]:
    """Open a view, and afterward check for external requests."""

    def open_ui(view: str = "#/", **options: Any) -> Page:
        return pages.open_separate(view, **options) if options else pages.shared(view)

    yield open_ui
    pages.close_separate()
    assert [
        url for url in pages.requested_urls if not url.startswith(tuple(pool.urls.values()))
    ] == []
    for name in pool.names:
        if not pool.running(name):
            pool.start(name)
    pool.wait_ready(within_s=60.0)
