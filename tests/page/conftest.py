"""A browser and a pool for each file of tests."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest
from support.processes import ServerPool

from page.browser import chromium, missing
from page.pages import ODD, SEEN_MS, Pages

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    if reason := missing():
        pytest.skip(reason)
    from playwright.sync_api import expect

    expect.set_options(timeout=SEEN_MS)
    with chromium() as started:
        yield started


@pytest.fixture(scope="module")
def pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerPool]:
    """A pool of three in which people work; cad is full."""
    servers = ServerPool(tmp_path_factory.mktemp("page") / "pool", lease_s=2.0, ttl_s=600.0)
    try:
        servers.start()
        servers.wait_ready()
        servers.install({"cad": 12, "sim": 30, "x%2Fy ?&#": 5})
        for at, (user, count) in enumerate([("ann", 5), ("bob", 4), (ODD, 3)]):
            client = {"user": user, "host": f"ws{at}", "app": "cad.exe", "pid": at + 1}
            assert servers.checkout("beta", "cad", count, client=client).status == 201
        client = {"user": "eve", "host": "lap7"}
        assert servers.checkout("gamma", "sim", 2, client=client).status == 201
        assert servers.checkout("alpha", "cad", 2, client=client).status == 409
        yield servers
    finally:
        servers.close()


@pytest.fixture(scope="module")
def pages(browser: Browser, pool: ServerPool) -> Iterator[Pages]:
    return Pages(browser, pool)


@pytest.fixture
def look(pages: Pages, pool: ServerPool) -> Iterator[Any]:
    """Look at the page; it asks nobody but the pool, and breaks no rule of its content policy."""

    def look(view: str = "#/", **options: Any) -> Page:
        return pages.another(view, **options) if options else pages.usual(view)

    yield look
    pages.close_others()
    assert [url for url in pages.asked if not url.startswith(tuple(pool.urls.values()))] == []
    assert pages.wrong == []
    for name in pool.names:
        if not pool.running(name):
            pool.start(name)
    pool.wait_ready(within_s=60.0)
