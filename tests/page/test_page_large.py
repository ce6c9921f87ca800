"""The page of a large pool: 2,000 features over a slow line, and 10,000 holders."""

import time

import pytest
from support.processes import ServerPool, wait_for

from page.browser import missing
from page.pages import FIELD, headline, press, serious_faults

if reason := missing():
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

FEATURES = [f"com.example.suite.simulation.nonlinear.solver-{at}" for at in range(2000)]
FULL = 120
HOLDERS = 10_000
BYTES_PER_S = 2_000_000 // 8

FRAMES = 240
SCROLL = """async (list, frames) => {
  const begun = await new Promise(requestAnimationFrame);
  for (let frame = 0; frame < frames; frame++) {
    list.scrollTop += 120;
    await new Promise(requestAnimationFrame);
  }
  return (1000 * frames) / (document.timeline.currentTime - begun);
}"""
"""Scrolls by three rows in each frame, and returns the frames a second."""

EMPTY = "<div style='height: 400px; overflow: auto'><div style='height: 400000px'></div></div>"


def stopwatch(page):
    """Tells the processor seconds of a page's own thread, whatever else the machine does."""
    tools = page.context.new_cdp_session(page)
    tools.send("Performance.enable", {"timeDomain": "threadTicks"})

    def read():
        told = tools.send("Performance.getMetrics")["metrics"]
        return next(one["value"] for one in told if one["name"] == "TaskDuration")

    return read


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    servers = ServerPool(tmp_path_factory.mktemp("large") / "pool", 1, lease_s=10.0, ttl_s=3000.0)
    try:
        servers.start()
        servers.wait_ready(within_s=60.0)
        text = servers.license_text(dict.fromkeys(FEATURES, 1) | {"cad": 2 * HOLDERS}).encode()
        assert servers.ask("alpha", "PUT", "/v1/license", content=text, timeout_s=60).status == 200
        for at, feature in enumerate(FEATURES[:FULL] + ["cad"] * HOLDERS):
            host = "node" if feature == "cad" else "ws"
            client = {"user": f"user{at:05}", "host": f"{host}{at}"}
            assert servers.checkout("alpha", feature, wait=10, client=client).status == 201
        wait_for(lambda: servers.get("alpha", "/v1/history")["features"], 90, "a minute has passed")
        yield servers
    finally:
        servers.close()


def test_over_a_slow_line_it_is_right_soon_and_then_draws_little(look):
    drawn = []

    def slow_down(page):
        line = page.context.new_cdp_session(page)
        line.send("Network.enable")
        speeds = {"downloadThroughput": BYTES_PER_S, "uploadThroughput": BYTES_PER_S}
        line.send("Network.emulateNetworkConditions", {"offline": False, "latency": 20} | speeds)
        line.on("Network.loadingFinished", lambda told: drawn.append(told["encodedDataLength"]))

    page = look(before=slow_down)
    begun = time.monotonic()
    said = set()
    while "are full" not in (now := headline(page).inner_text()):
        said.add(now)
        assert time.monotonic() - begun < 60, said
    right_s, first = page.evaluate("performance.now() / 1000"), sum(drawn)
    assert said <= {"Reading the features…"}
    assert f"{FULL - 2} others are full" in now
    assert first < 1.5 * BYTES_PER_S

    expect(page.locator("svg.curve").first).to_be_visible()
    drawn.clear()
    page.wait_for_timeout(10_000)  # The time that is measured.
    print(f"right after {right_s:.1f} s and {first} bytes; at rest {sum(drawn) / 10:.0f} bytes/s")
    assert sum(drawn) < 10 * 5000
    expect(page.locator(".live")).to_have_text("live")


def test_long_names_are_whole_and_all_features_can_be_shown(look):
    page = look("#/?show=full")
    expect(page.locator(".shown")).to_contain_text("60 of 2,001 features")
    assert page.locator(".name h2").first.evaluate(
        "name => name.scrollHeight <= name.clientHeight + 2"
    )
    press(page, f"Show all {FULL}")
    expect(page.get_by_role("article")).to_have_count(FULL)


def test_ten_thousand_holders_are_counted_and_only_those_in_view_are_drawn(look, browser):
    with browser.new_page() as empty:
        empty.set_content(EMPTY)
        most = empty.locator("div").first.evaluate(SCROLL, FRAMES)
    page = look()
    page.get_by_role("searchbox", name=FIELD).fill("node")
    found = page.get_by_role("region", name="What was found")
    expect(found).to_contain_text("The first 200 of 10,000")
    press(page, "Show all")
    expect(found).to_contain_text("10,000 checkouts with 10,000 seats")
    press(page, "User")
    table = page.get_by_role("region", name="Who was found")
    table.scroll_into_view_if_needed()
    worked_s = stopwatch(page)
    frames = table.evaluate(SCROLL, FRAMES)
    frame_ms = 1000 * worked_s() / FRAMES
    print(f"{frame_ms:.1f} ms of work for a frame; {frames:.1f} frames a second; empty: {most:.1f}")
    assert frame_ms < 1000 / 60
    assert table.get_by_role("row").count() < 36
    assert table.evaluate("list => list.scrollHeight") == pytest.approx(40 * HOLDERS, abs=50)
    table.evaluate("list => list.scrollTop = list.scrollHeight")
    expect(table.get_by_role("row").last).to_contain_text(f"user{FULL + HOLDERS - 1}")
    expect(table.get_by_role("row").last).to_be_in_viewport()
    heads, cells = table.get_by_role("columnheader"), table.get_by_role("row").last.locator("td")
    expect(heads.first).to_be_in_viewport()
    lefts = "all => all.map(one => one.getBoundingClientRect().left)"
    assert cells.evaluate_all(lefts) == pytest.approx(heads.evaluate_all(lefts), abs=1)
    assert serious_faults(page) == []


def test_on_a_phone_a_long_table_has_whole_names_below_their_headings(look):
    page = look("#/holders", viewport={"width": 390, "height": 800})
    expect(page.locator("main")).to_contain_text("The first 200 of 10,120")
    press(page, "Show all")
    expect(page.locator("main")).to_contain_text("10,120 checkouts with 10,120 seats")
    heads, cells = (
        page.get_by_role("columnheader"),
        page.get_by_role("row").last.get_by_role("cell"),
    )
    lefts = "all => all.map(one => one.getBoundingClientRect().left)"
    assert cells.evaluate_all(lefts) == pytest.approx(heads.evaluate_all(lefts), abs=1)
    fits = "box => box.scrollWidth <= box.clientWidth"
    assert cells.first.evaluate(fits)
    assert page.get_by_role("region", name="Who has seats").evaluate(fits)
    expect(page.get_by_role("button", name="Take back from user00000")).to_be_in_viewport(ratio=1)
    page.get_by_role("region", name="Who has seats").evaluate("list => list.scrollTop = 90000")
    press(page, "User")
    press(page, "User")
    expect(page.get_by_role("button", name="Take back from user10119")).to_be_in_viewport()
