"""Time the requests and the views of the web UI that administrators wait for, in a busy pool."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from itertools import count, cycle
from statistics import median
from threading import Thread
from typing import Any, NamedTuple

import httpx
from joserfc.jwk import ECKey
from playwright.sync_api import Browser

from benchmarks.support.browser import (
    import_test_helper,
    launch_chromium,
    open_signed_in_page,
    read_page_cpu_s,
)
from benchmarks.support.busy_pool import write_policy
from benchmarks.support.server_load import read_cpu_s
from benchmarks.support.systems import POOL, Cluster, poll_until
from licraft.licensing.cancellations import make_cancellation
from licraft.licensing.codes import read_codes_in
from licraft.licensing.license_file import write_license_file

_TIMEOUT_S = 120
_ZONES = cycle(f"Etc/GMT{hours:+}" for hours in range(-12, 12))
_VIEWS = {
    "the policy and its history": ("#/policy", ".license-history"),
    "the license": ("#/license", "text=feature1"),
    "a user's summary": ("#/?find=user1", ".person"),
    "usage by group": ("#/use?by=group", "text=feature1"),
    "the audit log": ("#/log", "text=named user"),
}
"""The URL fragment of each view, and a selector that matches once it has loaded."""


class Cost(NamedTuple):
    """The milliseconds that someone waits, and the CPU time of the server or the page."""

    wait_ms: float
    cpu_ms: float


class _QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, format: str, *args: Any) -> None:
        """Keep the requests out of the benchmark's output."""


def measure_requests(pool: Cluster, scale: int, runs: int) -> dict[str, Cost]:
    """Return the median cost of each request. This changes the pool's policy and license."""
    with _run_identity_provider(pool) as id_token, pool.open_http_client(pool.admin_token) as api:
        api.base_url, api.timeout = next(iter(pool.urls.values())), _TIMEOUT_S
        signed_in = {"Authorization": f"Bearer {id_token}"}
        poll_until("the provider's key", lambda: api.get("/v1/me", headers=signed_in).is_success)
        holders = api.get("/v1/authorizations?limit=200").json()["authorizations"]
        policies = count(2)

        def get(path: str, **options: Any) -> Callable[[], httpx.Response]:
            return partial(api.get, path, **options)

        def send_policy(method: str, path: str) -> Callable[[], httpx.Response]:
            body = {"text": write_policy(next(policies), scale)}
            return partial(api.request, method, path, json=body)

        preparations: dict[str, Callable[[], Callable[[], httpx.Response]]] = {
            "status, with the admin token": lambda: get("/v1/pool"),
            "status, with a sign-in token": lambda: get("/v1/pool", headers=signed_in),
            "preview a revocation": lambda: get(f"/v1/changes/revoke?id={holders[0]['id']}"),
            "preview a bulk revocation": lambda: get("/v1/changes/revoke?user=user1"),
            "revoke": lambda: partial(api.post, f"/v1/changes/revoke?id={holders.pop()['id']}"),
            "preview a user's removal": lambda: get(
                "/v1/changes/remove-user?feature=named&id=user1"
            ),
            "preview a drain": lambda: get(f"/v1/changes/drain?id={next(iter(pool.urls))}"),
            "preview a policy": lambda: send_policy("POST", "/v1/policy/preview"),
            "install a policy": lambda: send_policy("PUT", "/v1/policy"),
            "policy history": lambda: get("/v1/policy/history"),
            "an earlier policy": lambda: get("/v1/policy/history/1"),
            "usage by group": lambda: partial(_wait_for_report, api),
            "a user's personal data": lambda: get("/v1/usage/personal-data?user=user1"),
            "preview a cancellation": lambda: _cancel_code(
                pool, api, "POST", "/v1/license/preview"
            ),
            "install a cancellation": lambda: _cancel_code(pool, api, "PUT", "/v1/license"),
        }
        return {
            name: _take_medians([_time_request(pool, prepare()) for _ in range(runs)])
            for name, prepare in preparations.items()
        }


def _time_request(pool: Cluster, send: Callable[[], httpx.Response]) -> Cost:
    before_s, began_s = read_cpu_s(pool), time.perf_counter()
    if not (response := send()).is_success:
        raise RuntimeError(f"{response.url}: {response.text}")
    return Cost(1e3 * (time.perf_counter() - began_s), 1e3 * (read_cpu_s(pool) - before_s))


def _take_medians(costs: list[Cost]) -> Cost:
    return Cost(*(median(figures) for figures in zip(*costs, strict=True)))


def _wait_for_report(api: httpx.Client) -> httpx.Response:
    query = {"span": "7d", "by": "group", "zone": next(_ZONES)}  # No cached report has this zone.
    while (response := api.get("/v1/usage/report", params=query)).status_code == 202:
        time.sleep(0.05)  # A child process builds the report.
    return response


def _cancel_code(
    pool: Cluster, api: httpx.Client, method: str, path: str
) -> Callable[[], httpx.Response]:
    """Prepare a request with the installed license, in which one more code is canceled."""
    assert pool.vendor is not None
    installed = api.get("/v1/license").json()
    first, *others = read_codes_in(installed["text"])
    codes = [*others, make_cancellation(pool.vendor, first, datetime.now(UTC).date())]
    text = write_license_file(POOL, installed["sequence"] + 1, codes)
    return partial(api.request, method, path, json={"text": text})


@contextmanager
def _run_identity_provider(pool: Cluster) -> Iterator[str]:
    """Restart the pool with company sign-in, and yield an administrator's ID token."""
    oidc = import_test_helper("support.external.oidc")
    root = pool.folder.with_name("provider")
    (root / ".well-known").mkdir(parents=True)
    handler = partial(_QuietHandler, directory=str(root))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as provider:
        issuer = f"http://127.0.0.1:{provider.server_port}"
        key = ECKey.generate_key("P-256", {"kid": "first"})
        for name, body in oidc.list_documents(issuer, key).items():
            (root / name).write_bytes(body)
        Thread(target=provider.serve_forever, daemon=True).start()
        for name, node in pool.nodes.items():
            with (pool.folder / f"{name}.yaml").open("a") as config:
                config.write(
                    f"oidc: {{issuer: '{issuer}', client_id: licraft, roles: {oidc.ROLES}}}\n"
                )
            node.terminate()
            node.start()
        try:
            yield oidc.sign_token(key, issuer)
        finally:
            provider.shutdown()


def measure_views(pool: Cluster, runs: int) -> dict[str, Cost]:
    """Return the median cost of opening each view from the list of servers."""
    with launch_chromium() as browser:
        return {
            name: _take_medians([_time_view(browser, pool, *view) for _ in range(runs)])
            for name, view in _VIEWS.items()
        }


def _time_view(browser: Browser, pool: Cluster, fragment: str, selector: str) -> Cost:
    with open_signed_in_page(browser, pool.admin_token) as page:
        page.goto(f"{next(iter(pool.urls.values()))}/#/servers")
        page.wait_for_selector("main h1")
        tools = page.context.new_cdp_session(page)
        tools.send("Performance.enable", {"timeDomain": "threadTicks"})
        before_s, began_s = read_page_cpu_s(tools), time.perf_counter()
        page.evaluate("fragment => (location.hash = fragment)", fragment)
        page.wait_for_selector(f"main >> {selector}")
        return Cost(
            1e3 * (time.perf_counter() - began_s), 1e3 * (read_page_cpu_s(tools) - before_s)
        )
