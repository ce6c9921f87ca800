"""The Usage view in a real browser: purchasing advice, downloads and printing."""

import csv
import json
import re
import time
from datetime import timedelta
from pathlib import Path
from unittest.mock import ANY

import pytest
from support.real.synthetic_usage import (
    FORMULA,
    SEATS,
    product_days,
    start_server_with_usage,
    year,
)
from support.runner.dates import today

from licraft.licensing.codes import make_code
from licraft.server.usage.log_files import UsageFiles
from page.browser import missing
from page.errors import OUTAGE

if reason := missing():
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

AXE = next((Path(__file__).parent / "vendor").glob("axe-*.js"))
ADVICE = "Buy 5 more seats of cad. 13 seats of mesh are idle."
REPORT_TIMEOUT_MS = 90_000
PHONE = {"viewport": {"width": 390, "height": 800}, "color_scheme": "dark"}


@pytest.fixture
def pool(share_for_a_day, tmp_path):
    changed = "support.patches.gated_counting"
    return share_for_a_day(
        lambda: start_server_with_usage(tmp_path / "use", year(), changed=changed)
    )


@pytest.fixture
def open_ui(browser, pool):
    """Open a view in a new page."""
    contexts = []

    def open_ui(view="#/use", at=pool, token=None, **options):
        contexts.append(browser.new_context(timezone_id="UTC", **options))
        contexts[-1].add_init_script(
            "if (location.protocol === 'http:' && !sessionStorage.length)"
            f" sessionStorage.setItem('licraft-token', '{token or at.admin}')"
        )
        page = contexts[-1].new_page()
        page.set_default_timeout(REPORT_TIMEOUT_MS)
        page.goto(f"{at.urls['alpha']}/{view}")
        return page

    yield open_ui
    for context in contexts:
        context.close()


def expect_headline(page, headline):
    expect(page.locator(".use h1")).to_have_text(headline, timeout=REPORT_TIMEOUT_MS)


def rows(page, name, count):
    """Wait until a table has `count` rows and return the text of its cells."""
    found = page.get_by_role("region", name=name).locator("tbody tr")
    expect(found).to_have_count(count, timeout=REPORT_TIMEOUT_MS)
    return found.evaluate_all("rows => rows.map(row => [...row.cells].map(c => c.textContent))")


def printed_pages(page):
    """Return the number of printed pages on Letter, the shorter of the two paper sizes."""
    margin = dict.fromkeys(("top", "right", "bottom", "left"), "0.5in")
    return len(re.findall(rb"/Type\s*/Page\b", page.pdf(format="Letter", margin=margin)))


def violations(page):
    assert page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0
    page.evaluate(AXE.read_text(encoding="utf-8") + ";null")
    found = page.evaluate("axe.run('.use').then(result => result.violations)")
    return [(violation["id"], violation["nodes"][0]["html"]) for violation in found]


@pytest.mark.soak
def test_purchasing_advice_can_be_downloaded_shared_and_printed(open_ui):
    page = open_ui("#/")
    page.get_by_role("link", name="Usage", exact=True).click()
    expect_headline(page, ADVICE)
    page.get_by_role("link", name="12 months").press("Enter")
    chart = page.get_by_role("img", name="cad, by month")
    expect_headline(
        page,
        re.compile(r"^For next year, buy 1\d more seats of cad. 5 of them are needed now. 13 "),
    )
    page.get_by_text(
        re.compile(r"need 3\d seats of cad, 27 seats of mesh and 6 seats of sim\.")
    ).wait_for()
    assert re.search(r"Jan\s*20\d\d", chart.text_content())
    assert chart.locator(".scale").all_text_contents() == ["0", "5", "10", "15", "20", "25"]
    assert [row[:4] + row[5:] for row in rows(page, "Features", 3)] == [
        ["cad", "20", "25", "25", ANY, "buy 5 now"],
        ["mesh", "40", "27", "27", "27", "13 idle"],
        ["sim", "6", "6", "6", "6", "enough"],
    ]
    assert 32 <= int(rows(page, "Features", 3)[0][-2]) <= 36  # One more each 42 days.
    with page.expect_download() as download:
        page.get_by_role("button", name="Download CSV: Features").click()
    cad = next(csv.DictReader(Path(download.value.path()).read_text("utf-8-sig").splitlines()))
    names = "feature", "licensed", "wanted", "enough_in_busiest_month", "denied", "next_year"
    assert [cad[name] for name in names] == rows(page, "Features", 3)[0][:-1]
    page.get_by_role("button", name="Licensed").press("Enter")
    page.get_by_role("link", name="mesh").press("Enter")
    expect(page.get_by_role("heading", name="mesh", exact=True)).to_be_focused(
        timeout=REPORT_TIMEOUT_MS
    )
    page.get_by_role("button", name="Copy link").click()
    page.get_by_text("recipients must sign in").wait_for()
    assert violations(page) == []

    colleague = open_ui("#" + page.url.partition("#")[2], **PHONE)
    colleague.get_by_role("img", name="mesh, by month").wait_for()
    assert [row[0] for row in rows(colleague, "Features", 3)] == ["mesh", "cad", "sim"]
    expect(colleague.get_by_role("columnheader", name="Next year")).to_be_visible()
    assert violations(colleague) == []
    colleague.emulate_media(media="print")
    printed = colleague.locator("body").inner_text()
    assert printed.startswith("acme: license usage")
    assert f"{today():%b}" in printed.partition("Generated by alpha on")[2]
    assert not any(word in printed for word in ("Copy link", "Download CSV", "Sign out"))
    assert colleague.locator(".use h1").evaluate("h => getComputedStyle(h).color") == "rgb(0, 0, 0)"
    colleague.emulate_media(media="null")
    assert printed_pages(colleague) == 1


def test_yesterdays_denials_are_listed_with_reasons_and_download_as_csv(open_ui):
    page = open_ui("#/use?span=yesterday")
    expect_headline(page, "8 requests were denied.")
    carl, *_, odd = rows(page, "Denied yesterday", 6)
    why = "The policy excludes this user" + "sim: line 4 of the policy denies it to carl"
    assert carl == ["carl lap7", "sim", why, "3", "10:00 to 14:00"]
    assert (odd[0], page.evaluate("window.hit")) == (f"{FORMULA} ws24", None)
    with page.expect_download() as download:
        page.get_by_role("button", name="Download CSV: Denied").click()
    assert download.value.suggested_filename == f"license-denials-{today() - timedelta(1)}.csv"
    with Path(download.value.path()).open(encoding="utf-8-sig", newline="") as file:
        saved = list(csv.DictReader(file))
    assert (saved[0]["feature"], saved[-1]["user"]) == ("sim", f"'{FORMULA}")


@pytest.mark.browser_errors("400 GET /v1/usage/report")
def test_pending_partial_empty_and_failed_reports_are_explained(open_ui, pool):
    gate = pool.directory / "data" / "alpha" / "gate"
    gate.touch()
    try:
        page = open_ui(f"#/use?first={today() - timedelta(400)}&last={today() - timedelta(363)}")
        expect_headline(page, "Generating the report…")
        expect(page.get_by_role("progressbar")).to_have_attribute(
            "value", "0.4", timeout=REPORT_TIMEOUT_MS
        )
    finally:
        gate.unlink()
    page.get_by_text("there is no earlier data").wait_for()
    expect_headline(
        page, "Less than a week of data is not enough to estimate how many seats you need."
    )
    page.get_by_label("to", exact=True).fill(str(today() - timedelta(390)))
    page.get_by_role("button", name="Show", exact=True).click()
    expect_headline(page, "No data for this period.")
    page.get_by_label("From").fill(str(today()))
    page.get_by_role("button", name="Show", exact=True).click()
    expect_headline(page, "Could not load the report.")
    page.get_by_text("the start must be").wait_for()


@pytest.mark.browser_errors("403 GET /v1/usage/report", "net::ERR_FAILED /v1/usage/report")
def test_the_report_prompts_for_a_token_and_retries_after_a_network_error(open_ui, pool):
    page = open_ui(token=pool.client)
    expect_headline(page, "Usage reports are for administrators.")
    page.route("**/v1/usage/report*", lambda route: route.abort())
    page.locator(".use").get_by_role("button", name="Sign in").click()
    page.get_by_label("Access token").fill(pool.admin)
    page.keyboard.press("Enter")
    expect_headline(page, "The report is not available yet.")
    page.unroute("**/v1/usage/report*")
    expect_headline(page, ADVICE)


def test_a_week_and_18_months_are_sorted_and_saved_as_json(open_ui):
    page = open_ui("#/use?span=7d")
    week = page.get_by_role("img", name="cad, by day")
    assert len(re.findall("Mon|Tue|Wed|Thu|Fri|Sat|Sun", week.text_content())) == 8
    expect(page.get_by_role("region", name=re.compile("^Denied, "))).to_contain_text("user20")
    page.get_by_role("link", name="18 months").click()
    page.get_by_role("img", name="cad, by month").wait_for()
    for _ in range(2):
        page.get_by_role("button", name="Licensed").click()
    expect(page.get_by_role("region", name="Features").locator("td.what")).to_have_text(
        ["sim", "cad", "mesh"]
    )
    with page.expect_download() as download:
        page.get_by_role("button", name="Download JSON: Features").click()
    saved = json.loads(Path(download.value.path()).read_text())
    year, month, day = map(int, saved["first"].split("-"))
    assert (12 * (today().year - year) + today().month - month, day) == (17, 1)
    assert {use["feature"]: use["licensed"] for use in saved["features"]} == SEATS


# These tests start their own servers and may wait past midnight, so they come last.


@pytest.mark.soak
@pytest.mark.browser_errors(OUTAGE)
def test_2000_features_with_long_names_and_gaps_in_the_log_print_on_one_page(open_ui, tmp_path):
    many = {f"com.example.suite.simulation.nonlinear.solver-{n}": 1500 for n in range(1997)}
    time = f"{today() - timedelta(1)}T20:00:00Z"
    text = "usage-000007-2026-03-01.jsonl.gz cannot be read: it is corrupt"
    gap = {"id": "", "time": time, "server": "alpha", "kind": "missed", "text": text}
    denied = {**gap, "kind": "denied", "feature": "cad", "count": 1, "reason": "excluded"}
    more = [*[gap] * 5, *({**denied, "client": {"user": f"somebody{n}"}} for n in range(1200))]
    lines = [*year(200), *(json.dumps(event, separators=",:").encode() for event in more)]
    pool = start_server_with_usage(tmp_path / "pool", lines, SEATS | many)
    try:
        for feature in list(many)[:4]:
            pool.grant("alpha", feature, wait=30)
        page = open_ui("#/use?span=12m", at=pool)
        expect_headline(
            page,
            re.compile(r"seats of cad. .*1,500 seats of com.* and seats of 1,997 other features"),
        )
        page.get_by_text("too few requests for a forecast").wait_for()
        page.get_by_text("The log has 4 more gaps.").wait_for()
        page.get_by_text("206 of them are not listed").wait_for()
        page.get_by_role("button", name="Show all 2,000 features").click()
        assert rows(page, "Features", 2000)[-1][0] == "sim"
        assert printed_pages(page) == 1
        page.get_by_label("Search features", exact=True).fill("Solver-199")
        rows(page, "Features", 8)
        page.get_by_label("Search features", exact=True).fill("")
        page.get_by_role("link", name="Yesterday").click()
        expect_headline(page, "1,208 requests were denied.")
        assert printed_pages(page) == 1
    finally:
        pool.close()


@pytest.mark.browser_errors(OUTAGE)
def test_the_forecast_lists_licenses_that_expire_within_a_year(open_ui, tmp_path):
    pool = start_server_with_usage(tmp_path / "pool", year(200))
    try:
        ends = {"paint": today() + timedelta(100), "draw": today() + timedelta(400)}
        for feature, last in ends.items():
            code = make_code(pool.vendor, feature=feature, count=2, expires=last)
            assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code}).status == 200
        pool.grant("alpha", "paint", wait=30)
        message = f"Due for renewal: paint ({ends['paint']:%-d %b}"
        outlook = open_ui("#/use?span=12m", at=pool).locator(".use-say")
        expect(outlook).to_contain_text(message, timeout=REPORT_TIMEOUT_MS)
        expect(outlook).to_contain_text("too few requests for a forecast): 1 seat of paint.")
        expect(outlook).not_to_contain_text("draw (")
    finally:
        pool.close()


@pytest.mark.browser_errors(OUTAGE)
def test_products_show_what_the_units_are_needed_for(open_ui, tmp_path):
    lines = product_days(today() - timedelta(25), 25)
    pool = start_server_with_usage(tmp_path / "pool", lines, {"units": 100})
    try:
        page = open_ui("#/use?of=sim", at=pool)
        expect_headline(page, "Buy 23 more units for sim. mesh reached its cap.")
        expect(page.get_by_text("is not licensed")).to_have_count(0)
        assert rows(page, "Products", 3) == [
            ["sim", "units", "50", "5,000", "50", "0", "25", "625", "needs more units"],
            ["mesh", "units", "42", "2,100", "50", "0", "25", "0", "needs a higher cap"],
            [FORMULA, "units", "6", "300", "25", "0", "0", "0", ""],
        ]
        assert [row[1:3] for row in rows(page, "Denied", 2)] == [
            ["sim units", "Too few units were free"],
            ["mesh units", "The product's cap was reached"],
        ]
        with page.expect_download() as download:
            page.get_by_role("button", name="Download CSV: Products").click()
        text = Path(download.value.path()).read_text("utf-8-sig")
        assert [row["at_peak"] for row in csv.DictReader(text.splitlines())] == ["50", "42", "6"]
        assert violations(page) == []
        assert printed_pages(page) == 1
    finally:
        pool.close()


@pytest.mark.browser_errors(OUTAGE)
def test_usage_is_broken_down_by_group_project_and_version(open_ui, tmp_path):
    def attribute(line):
        event = json.loads(line)
        if event["client"]["user"] in ("cid", "dan"):
            event |= {"groups": ["<b>Büro</b>", "staff"], "version": "2026"}
        return json.dumps(event, separators=(",", ":")).encode()

    lines = map(attribute, product_days(today() - timedelta(days=3), 2))
    pool = start_server_with_usage(tmp_path / "pool", lines, {"units": 100})
    try:
        page = open_ui("#/use", at=pool, **PHONE)
        page.get_by_label("Break down by").select_option("group")
        assert rows(page, "Groups", 4)[0] == ["<b>Büro</b>", "sim units", "50", "400", "4", "0"]
        assert violations(page) == []
        with page.expect_download() as download:
            page.get_by_role("button", name="Download CSV: Groups").click()
        text = download.value.path().read_text(encoding="utf-8")
        assert text.startswith(
            '\ufefffeature,group,peak,seat_hours,requests,denied,product\nunits,"<b>Büro'
        )
        page.get_by_label("Break down by").select_option("version")
        assert [row[0] for row in rows(page, "Versions", 4)[:2]] == ["2026", "(none)"]
        page.get_by_label("Break down by").select_option("project")
        expect(page.get_by_text("no breakdown by project")).to_be_visible(timeout=REPORT_TIMEOUT_MS)
    finally:
        pool.close()


@pytest.mark.browser_errors(OUTAGE)
def test_a_parent_shows_its_sites_and_can_select_one(open_ui, tmp_path):
    pool = start_server_with_usage(tmp_path / "pool", year(10))
    try:
        usage = pool.directory / "data" / "alpha" / "usage"
        (usage / "sites").mkdir()
        # On the parent's hosts, the site's denials would count as referred to the parent.
        at_site = [line.replace(b'"host":"', b'"host":"lyon-') for line in year(10)]
        UsageFiles(usage / "sites" / "lyon").append(at_site)
        status = {"progress": {"until_s": int(time.time()) - 1}}
        (usage / "sites" / "lyon" / "status.json").write_text(json.dumps(status))
        page = open_ui("#/use", at=pool)
        expect(page.get_by_text("missing or late from site lyon")).to_be_visible(
            timeout=REPORT_TIMEOUT_MS
        )
        own, lyon = rows(page, "Sites", 6)[:2]
        assert (own[0], lyon) == ("(this pool)", ["lyon", *own[1:]])
        assert violations(page) == []
        page.get_by_role("link", name="lyon").first.click()
        expect(page.locator(".use h1")).to_contain_text("were denied", timeout=REPORT_TIMEOUT_MS)
        expect(page.get_by_role("button", name="Licensed")).to_have_count(0)
        expect(page.get_by_role("link", name="Show all sites")).to_be_visible()
    finally:
        pool.close()
