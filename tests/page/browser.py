"""Debian's Chromium for the tests of the page and its pictures, without connections of its own."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from playwright.sync_api import Browser

QUIET = (
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-sandbox",
    "--explicitly-allowed-ports=10080",  # The tests' servers may get this port.
)


def missing() -> str:
    """Why there is no browser here; empty if there is one."""
    try:
        import playwright  # noqa: F401
    except ImportError:
        return "Python's playwright is not installed: pip install playwright"
    return "" if shutil.which("chromium") else "no chromium: apt-get install chromium"


@contextmanager
def chromium(*more: str) -> Iterator[Browser]:
    """Start Chromium, with `more` arguments, and end it."""
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=shutil.which("chromium"), args=[*QUIET, *more]
        )
        yield browser
        browser.close()
