"""Records the browser's errors, so that a test fails on each one that it has not declared."""

import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

if TYPE_CHECKING:
    from playwright.sync_api import Browser, BrowserContext, ConsoleMessage, Page, Response

OUTAGE = r"net::ERR_\w+ .*|50[234] .*"
"""What a page sees while a server is unreachable, or the pool has no leader."""
NO_TOKEN = "401 GET .*"
"""What a page sees until it has found out that it needs another token."""


class BrowserErrors:
    """The errors of all pages of a browser.

    A response is recorded as `404 GET /v1/path`, a request without one as
    `net::ERR_CONNECTION_REFUSED /v1/path`, and the rest as `console: ...` or `script: ...`.
    """

    def __init__(self) -> None:
        self._errors: list[str] = []
        self._browser: Browser | None = None
        self.idle: set[Page] = set()
        """Open pages that the current test does not use. Only their script errors count."""

    def watch(self, browser: Browser) -> None:
        """Record the errors of every page that `browser` opens from now on."""
        new_context, new_page = browser.new_context, browser.new_page

        def open_page(**options: Any) -> Page:
            page = new_page(**options)
            self._watch_context(page.context)
            return page

        self._browser = browser
        browser.on("disconnected", lambda _: setattr(self, "_browser", None))
        vars(browser).update(
            new_context=lambda **options: self._watch_context(new_context(**options)),
            new_page=open_page,
        )

    def flush(self) -> None:
        """Receive the pending events, which Playwright only delivers during a call."""
        for context in self._browser.contexts if self._browser else ():
            context.cookies()

    def take_unexpected(self, patterns: Iterable[str]) -> list[str]:
        """Return and forget the errors so far, without those that a pattern matches in full."""
        self.flush()
        errors, self._errors = set(self._errors), []
        expected = re.compile("|".join(patterns), re.DOTALL)
        return sorted(error for error in errors if not expected.fullmatch(error))

    def _watch_context(self, context: BrowserContext) -> BrowserContext:
        context.on("weberror", lambda error: self._errors.append(f"script: {error.error}"))
        context.on("console", self._record_message)
        context.on("response", self._record_response)
        return context

    def _record_response(self, response: Response) -> None:
        if response.status >= 400 and response.frame.page not in self.idle:
            path = urlsplit(response.url).path
            self._errors.append(f"{response.status} {response.request.method} {path}")

    def _record_message(self, message: ConsoleMessage) -> None:
        if message.type != "error":
            return
        reason = message.text.removeprefix("Failed to load resource: ")
        if reason == message.text:
            self._errors.append(f"console: {reason}")
        elif reason.startswith("net::") and message.page not in self.idle:
            self._errors.append(f"{reason} {urlsplit(message.location['url']).path}")


BROWSER_ERRORS = BrowserErrors()
