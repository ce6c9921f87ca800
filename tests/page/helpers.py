"""Browser pages for tests that share a pool, and helpers that locate parts of the web UI."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from support.real.processes import ServerPool

from page.errors import BROWSER_ERRORS

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

AXE = next((Path(__file__).parent / "vendor").glob("axe-*.js"))
XSS_NAME = '<img src=x onerror="window.hit=1">'
SEARCH_LABEL = "Search users, hosts and features"
NO_TOLERANCE = "the pool cannot tolerate another failure."
EXPECT_TIMEOUT_MS = 20_000
LOAD_TIMEOUT_MS = 600_000


class BrowserPages:
    """Opens pages in the browser, and records the URLs that they request."""

    def __init__(self, browser: Browser, pool: ServerPool) -> None:
        self._browser = browser
        self._pool = pool
        self._shared: Page | None = None
        self._separate: list[Page] = []
        self.requested_urls: set[str] = set()

    def shared(self, view: str) -> Page:
        """Return the page that many tests share: an administrator's session on alpha."""
        if self._shared is None:
            self._shared = self._open(view)
            return self._shared
        BROWSER_ERRORS.flush()
        BROWSER_ERRORS.idle.discard(self._shared)
        if not self._shared.url.endswith(view):
            self._shared.goto(f"{self._pool.urls['alpha']}/{view}")
        return self._shared

    def open_separate(self, view: str, **options: Any) -> Page:
        """Open a separate page that is closed at the end of the test."""
        self._separate.append(self._open(view, **options))
        return self._separate[-1]

    def close_separate(self) -> None:
        """Close all pages except the shared one, which is idle until a test asks for it again."""
        BROWSER_ERRORS.flush()
        if self._shared:
            BROWSER_ERRORS.idle.add(self._shared)
        while self._separate:
            self._separate.pop().context.close()

    def _open(
        self,
        view: str = "",
        at: str = "alpha",
        token: str | None = None,
        host: str = "127.0.0.1",
        before: Callable[[Page], object] = id,
        **options: Any,
    ) -> Page:
        """Open the web UI of server `at`, signed in with `token`; `before` prepares the page."""
        context = self._browser.new_context(**options)
        used = self._pool.admin if token is None else token
        if used:
            context.add_init_script(
                "if (location.protocol === 'http:' && !sessionStorage.length)"
                f" sessionStorage.setItem('licraft-token', '{used}')"
            )
        context.set_default_navigation_timeout(LOAD_TIMEOUT_MS)
        page = context.new_page()
        page.on(
            "request",
            lambda request: self.requested_urls.add(request.url.replace(host, "127.0.0.1")),
        )
        before(page)
        page.goto(f"{self._pool.urls[at].replace('127.0.0.1', host)}/{view}")
        return page


def feature_row(page: Page, feature: str) -> Any:
    """Locate a feature's row."""
    return page.get_by_role("article").filter(
        has=page.get_by_role("button", name=feature, exact=True)
    )


def allocation_row(page: Page, feature: str) -> Any:
    """Locate a feature's row in the allocation table."""
    return page.locator(".matrix tr").filter(has=page.get_by_role("link", name=feature, exact=True))


def headline(page: Page) -> Any:
    """Locate the headline."""
    return page.get_by_role("heading", level=1)


def click_buttons(page: Page, *buttons: str) -> None:
    """Click a button, and then the named buttons in the dialog that it opens."""
    page.get_by_role("button", name=buttons[0], exact=True).click()
    for name in buttons[1:]:
        page.get_by_role("dialog").get_by_role("button", name=name).click()


def accessibility_problems(page: Page) -> list[Any]:
    """Return axe's serious violations and skipped heading levels, and any horizontal overflow."""
    if not page.evaluate("'axe' in window"):
        page.evaluate(AXE.read_text(encoding="utf-8") + ";null")
    found = page.evaluate("axe.run().then(result => result.violations)")
    wide = page.evaluate("document.documentElement.scrollWidth > innerWidth")
    return ["the page scrolls horizontally"] * wide + [
        (violation["id"], violation["nodes"][0]["html"], violation["nodes"][0]["failureSummary"])
        for violation in found
        if violation["impact"] in ("serious", "critical") or violation["id"] == "heading-order"
    ]
