"""Launches Debian's Chromium for tests and screenshots, with background networking disabled."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from playwright.sync_api import Browser

CHROMIUM_FLAGS = (
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-sandbox",
    "--explicitly-allowed-ports=10080",  # A test server may be assigned this port.
)


def find_executable() -> str | None:
    """Find Chromium. Its headless shell renders the same pages with half the CPU time."""
    return shutil.which("chromium-headless-shell") or shutil.which("chromium")


def missing() -> str:
    """Return the reason why no browser is available, or an empty string if one is."""
    try:
        import playwright  # noqa: F401
    except ImportError:
        return "Python's playwright is not installed: pip install playwright"
    return "" if find_executable() else "no chromium: apt-get install chromium"


@contextmanager
def chromium(*more: str) -> Iterator[Browser]:
    """Launch Chromium with `more` arguments, and close it on exit."""
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=find_executable(), args=[*CHROMIUM_FLAGS, *more]
        )
        yield browser
        browser.close()
