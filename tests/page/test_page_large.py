"""The web UI with a large pool: 2,000 features over a slow connection, and 10,000 holders.

`benchmarks/web_ui.py` measures the load time and the frame rate.
"""

import time

import pytest
from support.real.processes import ServerPool, wait_for

from page.browser import missing
from page.helpers import SEARCH_LABEL, accessibility_problems, click_buttons, headline

if reason := missing():
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = [pytest.mark.gate, pytest.mark.soak]

FEATURES = [f"com.example.suite.simulation.nonlinear.solver-{at}" for at in range(2000)]
FULL = 120
HOLDERS = 10_000
BYTES_PER_S = 2_000_000 // 8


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
            servers.grant("alpha", feature, wait=10, client=client)
        wait_for(lambda: servers.get("alpha", "/v1/history")["features"], 90, "a minute has passed")
        yield servers
    finally:
        servers.close()


def test_a_slow_connection_shows_no_wrong_headline_and_transfers_little(open_ui):
    transferred = []

    def slow_down(page):
        line = page.context.new_cdp_session(page)
        line.send("Network.enable")
        speeds = {"downloadThroughput": BYTES_PER_S, "uploadThroughput": BYTES_PER_S}
        line.send("Network.emulateNetworkConditions", {"offline": False, "latency": 20} | speeds)
        line.on(
            "Network.loadingFinished",
            lambda response: transferred.append(response["encodedDataLength"]),
        )

    page = open_ui(before=slow_down)
    message = set()
    while "are full" not in (now := headline(page).inner_text()):
        message.add(now)
        assert message <= {"Loading features…"}
    first = sum(transferred)
    assert f"{FULL - 2} others are full" in now
    assert first < 1.5 * BYTES_PER_S

    expect(page.locator("svg.curve").first).to_be_visible()
    transferred.clear()
    begun_s = time.monotonic()
    page.wait_for_timeout(10_000)
    assert sum(transferred) / (time.monotonic() - begun_s) < 5000, "bytes per second while idle"
    expect(page.locator(".live")).to_have_text("live")


def test_long_names_are_not_truncated_and_all_features_can_be_shown(open_ui):
    page = open_ui("#/?show=full")
    expect(page.locator(".shown")).to_contain_text("60 of 2,001 features")
    assert page.locator(".name h2").first.evaluate(
        "name => name.scrollHeight <= name.clientHeight + 2"
    )
    click_buttons(page, f"Show all {FULL}")
    expect(page.get_by_role("article")).to_have_count(FULL)


def test_ten_thousand_holders_are_counted_and_only_visible_rows_are_rendered(open_ui):
    page = open_ui()
    page.get_by_role("searchbox", name=SEARCH_LABEL).fill("node")
    found = page.get_by_role("region", name="Search results")
    expect(found).to_contain_text("the first 200 of 10,000")
    click_buttons(page, "Show all")
    expect(found).to_contain_text("10,000 checkouts with 10,000 seats")
    click_buttons(page, "User")
    table = page.get_by_role("region", name="Matching checkouts")
    table.scroll_into_view_if_needed()
    table.evaluate("list => list.scrollTop = 40 * 720")
    expect(table).to_contain_text(f"user{FULL + 722:05}")
    assert table.get_by_role("row").count() < 36
    assert table.evaluate("list => list.scrollHeight") == pytest.approx(40 * HOLDERS, abs=50)
    table.evaluate("list => list.scrollTop = list.scrollHeight")
    expect(table.get_by_role("row").last).to_contain_text(f"user{FULL + HOLDERS - 1}")
    expect(table.get_by_role("row").last).to_be_in_viewport()
    heads, cells = table.get_by_role("columnheader"), table.get_by_role("row").last.locator("td")
    expect(heads.first).to_be_in_viewport()
    lefts = "all => all.map(one => one.getBoundingClientRect().left)"
    assert cells.evaluate_all(lefts) == pytest.approx(heads.evaluate_all(lefts), abs=1)
    assert accessibility_problems(page) == []


def test_on_a_phone_a_long_table_aligns_full_names_with_its_headers(open_ui):
    page = open_ui("#/holders", viewport={"width": 390, "height": 800})
    expect(page.locator("main")).to_contain_text("the first 200 of 10,120")
    click_buttons(page, "Show all")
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
    expect(page.get_by_role("button", name="Revoke the checkout of user00000")).to_be_in_viewport(
        ratio=1
    )
    page.get_by_role("region", name="Who has seats").evaluate("list => list.scrollTop = 90000")
    click_buttons(page, "User")
    click_buttons(page, "User")
    expect(page.get_by_role("button", name="Revoke the checkout of user10119")).to_be_in_viewport()
