"""Open the web UI in the same Chromium, with the same options, as the tests do."""

import sys
from contextlib import AbstractContextManager
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import cast

from playwright.sync_api import Browser, CDPSession, Page

TIMEOUT_MS = 120_000


def import_test_helper(name: str) -> ModuleType:
    """Import a module from `tests/`, which is not a package."""
    sys.path.append(str(Path(__file__).parents[2] / "tests"))
    return import_module(name)


def launch_chromium() -> AbstractContextManager[Browser]:
    """Launch Chromium for the duration of a block. Raises SystemExit if it is not installed."""
    launcher = import_test_helper("page.browser")
    if reason := launcher.missing():
        sys.exit(reason)
    return cast("AbstractContextManager[Browser]", launcher.chromium())


def open_signed_in_page(browser: Browser, token: str) -> Page:
    """Return a blank page that will use `token`, and accept a pool's own certificate."""
    page = browser.new_page(ignore_https_errors=True)
    page.set_default_timeout(TIMEOUT_MS)
    page.add_init_script(f"sessionStorage.setItem('licraft-token', '{token}')")
    return page


def read_page_cpu_s(tools: CDPSession) -> float:
    """Return the CPU seconds used by the page's main thread."""
    metrics = tools.send("Performance.getMetrics")["metrics"]
    return float(next(one["value"] for one in metrics if one["name"] == "TaskDuration"))
