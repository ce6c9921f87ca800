"""Benchmark how fast the web UI loads and scrolls for a large pool.

One real server has 2,000 features and 10,000 holders. Chromium loads the overview at 2 Mbit/s, then
scrolls through the table of all holders. The exit status is 1 if the median CPU time per frame is
too high for 60 frames per second.

Usage: python -m benchmarks.web_ui [--runs 3] [--json FILE]
"""

import sys
from dataclasses import asdict, dataclass
from statistics import median

import httpx
from playwright.sync_api import Browser, Page

from benchmarks.support.browser import (
    TIMEOUT_MS,
    launch_chromium,
    open_signed_in_page,
    read_page_cpu_s,
)
from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import Cluster, run_licraft_pool

_FEATURES = [f"com.example.suite.simulation.nonlinear.solver-{n}" for n in range(2000)]
_FULL = 120
_HOLDERS = 10_000
_BYTES_PER_S = 2_000_000 // 8
_FRAMES = 240
_FRAME_LIMIT_MS = 1000 / 60

_SCROLL = """async (list, frames) => {
  const begun = await new Promise(requestAnimationFrame);
  for (let frame = 0; frame < frames; frame++) {
    list.scrollTop += 120;
    await new Promise(requestAnimationFrame);
  }
  return (1000 * frames) / (document.timeline.currentTime - begun);
}"""
"""Scrolls by three rows in each frame, and returns the frames per second."""
_EMPTY = "<div style='height: 400px; overflow: auto'><div style='height: 400000px'></div></div>"


@dataclass(frozen=True, slots=True)
class PageResult:
    """The results of one visit. `empty_frames_per_s` is this machine's frame rate on an empty
    page.
    """

    load_s: float
    frame_ms: float
    frames_per_s: float
    empty_frames_per_s: float


def _check_out_seats(pool: Cluster, url: str) -> None:
    headers = {"Authorization": f"Bearer {pool.client_token}"}
    with httpx.Client(base_url=url, headers=headers, trust_env=False, timeout=60.0) as client:
        for n, feature in enumerate(_FEATURES[:_FULL] + ["cad"] * _HOLDERS):
            holder = {"user": f"user{n:05}", "host": f"node{n}"}
            request = {"feature": feature, "wait": 10, "client": holder}
            client.post("/v1/authorizations", json=request).raise_for_status()


def _measure_load_s(page: Page, url: str) -> float:
    tools = page.context.new_cdp_session(page)
    tools.send("Network.enable")
    speeds = {"downloadThroughput": _BYTES_PER_S, "uploadThroughput": _BYTES_PER_S}
    tools.send("Network.emulateNetworkConditions", {"offline": False, "latency": 20, **speeds})
    page.goto(url, wait_until="commit")
    headline = page.get_by_role("heading", level=1)
    # Locators wait in steps of up to half a second, which is too coarse for this figure.
    while "are full" not in (text := headline.inner_text()):
        if page.evaluate("performance.now()") > TIMEOUT_MS:
            sys.exit(f"the overview did not load; its headline is {text!r}")
    return float(page.evaluate("performance.now()")) / 1000


def _measure(browser: Browser, url: str, token: str) -> PageResult:
    with browser.new_page() as page:
        page.set_content(_EMPTY)
        empty_frames_per_s = page.locator("div").first.evaluate(_SCROLL, _FRAMES)
    with open_signed_in_page(browser, token) as page:
        load_s = _measure_load_s(page, url)
    with open_signed_in_page(browser, token) as page:
        page.goto(f"{url}/#/holders")
        page.get_by_role("button", name="Show all", exact=True).click()
        page.get_by_text(f"{_FULL + _HOLDERS:,} checkouts").wait_for()
        table = page.get_by_role("region", name="Who has seats")
        table.scroll_into_view_if_needed()
        tools = page.context.new_cdp_session(page)
        tools.send("Performance.enable", {"timeDomain": "threadTicks"})
        before_s = read_page_cpu_s(tools)
        frames_per_s = table.evaluate(_SCROLL, _FRAMES)
        frame_ms = 1000 * (read_page_cpu_s(tools) - before_s) / _FRAMES
        if not table.evaluate("list => list.scrollTop"):
            sys.exit("the table of holders did not scroll")
    return PageResult(load_s, frame_ms, frames_per_s, empty_frames_per_s)


def main() -> None:
    """Run the benchmark, report the results, and check the limit."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    seats = dict.fromkeys(_FEATURES, 1) | {"cad": 2 * _HOLDERS}
    with run_licraft_pool(1, seats, {"LICRAFT_TTL": "3000s"}) as pool:
        (url,) = pool.urls.values()
        _check_out_seats(pool, url)
        with launch_chromium() as browser:
            runs = [_measure(browser, url, pool.admin_token) for _ in range(options.runs)]
    results = [asdict(run) for run in runs]
    rows = [[f"{value:.1f}" for value in result.values()] for result in results]
    what = f"The web UI with {len(seats):,} features and {_FULL + _HOLDERS:,} holders:"
    heads = ["load s", "work per frame ms", "frames/s", "frames/s of an empty page"]
    report_results(options, what, heads, rows, results)
    if median(run.frame_ms for run in runs) > _FRAME_LIMIT_MS:
        sys.exit(f"a frame takes more than {_FRAME_LIMIT_MS:.1f} ms of work")


if __name__ == "__main__":
    main()
