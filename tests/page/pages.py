"""Pages in a browser, for the tests that share a pool, and ways to find their parts."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from support.processes import ServerPool

if TYPE_CHECKING:
    from playwright.sync_api import Browser, ConsoleMessage, Page

AXE = next((Path(__file__).parent / "vendor").glob("axe-*.js"))
ODD = '<img src=x onerror="window.hit=1">'
FIELD = "Who are you, or what do you look for?"
SEEN_MS = 20_000
LOADED_MS = 120_000


class Pages:
    """Pages in the browser; what they ask for and what is wrong with them is noted."""

    def __init__(self, browser: Browser, pool: ServerPool) -> None:
        self._browser = browser
        self._pool = pool
        self._usual: Page | None = None
        self._others: list[Page] = []
        self.asked: set[str] = set()
        self.wrong: list[str] = []

    def usual(self, view: str) -> Page:
        """The page of an administrator at alpha, which many tests share."""
        if self._usual is None:
            self._usual = self._open(view)
        elif not self._usual.url.endswith(view):
            self._usual.goto(f"{self._pool.urls['alpha']}/{view}")
        return self._usual

    def another(self, view: str, **options: Any) -> Page:
        """A page of its own, until the test is over."""
        self._others.append(self._open(view, **options))
        return self._others[-1]

    def close_others(self) -> None:
        """Close all pages but the usual one."""
        while self._others:
            self._others.pop().context.close()

    def _open(
        self,
        view: str = "",
        at: str = "alpha",
        token: str | None = None,
        host: str = "127.0.0.1",
        before: Callable[[Page], object] = id,
        **options: Any,
    ) -> Page:
        """Open the page at a server, signed in with a token; `before` prepares the browser."""
        context = self._browser.new_context(**options)
        used = self._pool.admin if token is None else token
        if used:
            context.add_init_script(
                "if (location.protocol === 'http:' && !sessionStorage.length)"
                f" sessionStorage.setItem('licraft-token', '{used}')"
            )
        context.set_default_navigation_timeout(LOADED_MS)
        page = context.new_page()
        page.on("request", lambda request: self.asked.add(request.url.replace(host, "127.0.0.1")))
        page.on("pageerror", lambda error: self.wrong.append(str(error)))
        page.on("console", self._listen)
        before(page)
        page.goto(f"{self._pool.urls[at].replace('127.0.0.1', host)}/{view}")
        return page

    def _listen(self, said: ConsoleMessage) -> None:
        if "Content Security" in said.text:
            self.wrong.append(said.text)


def row(page: Page, feature: str) -> Any:
    """The row of a feature."""
    return page.get_by_role("article").filter(
        has=page.get_by_role("button", name=feature, exact=True)
    )


def headline(page: Page) -> Any:
    """The first sentence."""
    return page.get_by_role("heading", level=1)


def press(page: Page, *buttons: str) -> None:
    """Click a button, and then those of the dialog that it opens."""
    page.get_by_role("button", name=buttons[0], exact=True).click()
    for name in buttons[1:]:
        page.get_by_role("dialog").get_by_role("button", name=name).click()


def serious_faults(page: Page) -> list[Any]:
    """The serious faults that axe finds, and whether one has to scroll sideways."""
    page.evaluate(AXE.read_text(encoding="utf-8") + ";null")
    found = page.evaluate("axe.run().then(result => result.violations)")
    wide = page.evaluate("document.documentElement.scrollWidth > innerWidth")
    return ["one has to scroll sideways"] * wide + [
        (fault["id"], fault["nodes"][0]["html"], fault["nodes"][0]["failureSummary"])
        for fault in found
        if fault["impact"] in ("serious", "critical")
    ]
