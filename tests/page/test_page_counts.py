"""The web UI's numbers and verdict for a pool with every kind of seat and a down server."""

import json
import re
from contextlib import closing
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner
from support.real.processes import READY_S, ServerPool, wait_for
from support.real.site_processes import add_site, join, wait_until_usable

from licraft.cli.main import cli
from licraft.licensing.codes import make_code
from licraft.licensing.statements import format_statement_file, read_statements
from licraft.schema.usage_statement import add_months
from licraft.testing import PriceCode
from page.browser import missing
from page.helpers import (
    LOAD_TIMEOUT_MS,
    accessibility_problems,
    click_buttons,
    feature_row,
    headline,
)

if reason := missing():  # No browser is installed. The gate installs one, and fails on a skip.
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

POLICY = """number: 1
rules:
- {reserve: cad, for: rita, seats: 4}
- {linger: cad, for: lin, time: 1h}
"""
PHONE = {"width": 390, "height": 700}


def change(pool, method, path, body):
    answer = pool.ask("alpha", method, f"/v1/{path}", body)
    assert answer.status < 300, answer


def check_out(pool, user, feature, count=1, at="alpha", status=201):
    client = {"id": f"{user}.{feature}", "user": user, "host": f"ws-{user}"}
    answer = pool.checkout(at, feature, count, client=client)
    assert answer.status == status, answer
    return answer


def take_seats(pool, site):
    pool.install({"cad": 100, "units": 90}, prices=[PriceCode("gui", "units", 21, level="user")])
    for terms in ({"feature": "mesh", "named_users": 2}, {"feature": "view", "uncounted": True}):
        code = make_code(pool.vendor, vendor="Acme", **terms)
        change(pool, "POST", "license/codes", {"code": code})
    join(site, add_site(pool, "lyon", floor=8, cap=8))
    wait_until_usable(site, 8)
    check_out(site, "luc", "cad", 3)
    change(pool, "PUT", "policy", {"text": POLICY, "anyway": True})
    offline = {"feature": "cad", "count": 5, "seconds": 86_400, "id": "lap7", "machine": ["id.1"]}
    change(pool, "POST", "offline", offline | {"client": {"id": "gus", "user": "gus"}})
    change(pool, "POST", "bookings", {"id": "4711", "features": {"cad": 7}})
    for user, feature, count in [
        *(("ann", "cad", 11), ("ann", "gui", 1), ("ann", "view", 6)),
        *(("ann", "mesh", 2), ("bob", "mesh", 1)),
    ]:
        check_out(pool, user, feature, count)
    check_out(pool, "cy", "mesh", status=403)
    pool.checkin("alpha", check_out(pool, "lin", "cad", 2)["token"])
    check_out(pool, "gil", "cad", 1, at="gamma")


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    """Gamma went down with 20 seats of cad, one of them in use, and 10 units."""
    directory = tmp_path_factory.mktemp("counts")
    with (
        closing(ServerPool(directory / "pool", lease_s=2.0, ttl_s=600.0)) as pool,
        closing(ServerPool(directory / "site", 1, lease_s=2.0, ttl_s=600.0)) as site,
    ):
        pool.start()
        site.start()
        pool.wait_ready()
        site.wait_ready()
        take_seats(pool, site)
        targets = {"cad": "alpha:40^beta:20^gamma:20", "units": "alpha:31^beta:20^gamma:10"}
        for feature, target in targets.items():
            change(pool, "PUT", f"features/{feature}/distribution", {"distribution": target})

        def is_settled():
            cad, units = (pool.get("alpha", f"/v1/features/{name}") for name in targets)
            at_gamma = [each["servers"]["gamma"]["allocated"] for each in (cad, units)]
            return (at_gamma, cad["in_use"], cad["in_use_at_sites"]) == ([20, 10], 14, 3)

        wait_for(is_settled, 90.0, "all use is reported, and gamma has its seats")
        pool.kill("gamma")
        wait_for(lambda: pool.state_of("gamma", "alpha") == "down", READY_S, "gamma is down")
        yield pool


@pytest.fixture
def open_ui(pages):
    """Unlike the common fixture, this one leaves gamma down."""
    yield (
        lambda view="#/", **more: pages.open_separate(view, **more) if more else pages.shared(view)
    )
    pages.close_separate()


def run(pool, *arguments):
    where = "--server", pool.urls["alpha"], "--token-file", str(pool.directory / "admin.token")
    return CliRunner().invoke(cli, [*arguments, *where], catch_exceptions=False).stdout


def download(page):
    with page.expect_download(timeout=LOAD_TIMEOUT_MS) as started:
        click_buttons(page, "Download")
    return started.value.path()


def test_every_seat_is_accounted_for(open_ui, pool):
    page = open_ui()
    # Of cad, 14 are online, 5 offline, 7 booked, 8 at the site, and 19 idle at gamma.
    for feature, text in {
        "cad": "47free of 100",
        "units": "51free of 90 units",
        "mesh": "0free of 2 places",
        "view": "No limit6 in use",
    }.items():
        expect(feature_row(page, feature).locator(".free")).to_have_text(text)
    assert [run(pool, "free", name) for name in ("cad", "units")] == ["47\n", "51\n"]
    expect(feature_row(page, "cad").locator(".notes li")).to_have_text(
        [
            re.compile("^15 held for failover"),
            "2 lingering",
            "4 reserved",
            "7 booked",
            "5 offline",
            "8 at sites",
        ]
    )
    expect(feature_row(page, "units").locator(".bar")).to_contain_text("leveled 21")
    in_use = "22 of 100 seats, 21 of 90 units and 9 uncounted seats in use"
    expect(page.locator(".say")).to_contain_text(in_use)
    assert in_use in run(pool, "status")
    expect(page.locator(".trouble")).to_contain_text("turned away 1 person from mesh")
    expect(open_ui("#/?show=full").locator("article:has(.none) h2")).to_have_text(["mesh"])
    expect(page.get_by_role("article")).to_have_count(1)


def test_all_views_give_one_verdict(open_ui, pool, tmp_path):
    for view in ("#/?wall=1", "#/"):
        page = open_ui(view)
        expect(headline(page)).to_have_text("gamma is down. mesh is full.")
        expect(page).to_have_title(re.compile(": gamma is down"))
    assert run(pool, "status").startswith("gamma is down")
    verdict = {"severity": "critical", "summary": "gamma is down", "code": "server_down"}
    for command in (["status"], ["check", "--seen", str(tmp_path / "seen")]):
        assert json.loads(run(pool, *command, "--json"))["health"] == verdict
    verdict |= {"code": "site_lease_expiry", "summary": "The lease of site lyon has ended"}
    view = pool.get("alpha", "/v1/pool").body | {"health": verdict}
    page.route("**/v1/pool", lambda route: route.fulfill(json=view))
    expect(headline(page)).to_contain_text(verdict["summary"])
    expect(page).to_have_title(re.compile(verdict["summary"]))
    page.unroute_all()


def test_links_tables_and_the_editor_work_on_a_phone(open_ui):
    page = open_ui("#/feature/view", viewport=PHONE)
    expect(feature_row(page, "view").locator(".row")).to_be_in_viewport()
    for _ in range(2):  # The second time, the URL does not change.
        page.evaluate("scrollTo(0, 0)")
        page.get_by_role("link", name="Open mesh").click()
        expect(feature_row(page, "mesh").locator(".named")).to_be_in_viewport(ratio=1)
    page.get_by_role("link", name="Audit log").click()
    table = page.get_by_role("region", name="Audit log")
    assert table.evaluate("table => table.scrollWidth <= table.clientWidth")
    page.get_by_role("link", name="Policy").click()
    click_buttons(page, "Edit")
    expect(page.locator(".numbered pre")).to_have_text("1 2 3 4 5")
    assert accessibility_problems(page) == []


def test_the_license_request_equals_that_of_the_command(open_ui, pool):
    page = open_ui()
    click_buttons(page, "License request")
    assert download(page).read_text() == run(pool, "license", "request")


@pytest.mark.browser_errors("409 POST /v1/usage/statement/verify")
def test_a_statement_verifies_and_is_chained_only_to_the_month_before(open_ui):
    page, month = open_ui(), f"{datetime.now(UTC):%Y-%m}"
    click_buttons(page, "Usage statement")
    page.get_by_label("Month").fill(add_months(month, -1))
    first = download(page)
    click_buttons(page, "Usage statement")
    previous = page.get_by_label("Previous statement")
    edited = first.read_bytes().replace(b'"instance": "', b'"instance": "0')
    for file, error in [
        ({"name": "a.json", "mimeType": "text/plain", "buffer": edited}, "edited or damaged"),
        (first, f"Choose the final statement for {add_months(month, -2)}"),
    ]:
        previous.set_input_files(file)
        click_buttons(page, "Download")
        expect(page.get_by_role("alert")).to_contain_text(error)
    page.get_by_label("Month").fill(month)
    page.get_by_label("Vendor").select_option("Acme")
    with page.expect_request("**/v1/usage/statement?*vendor=Acme*"):
        text = download(page).read_text()
    earlier, later = read_statements(first.read_text() + text)
    assert (later.statement.month, later.statement.previous) == (month, earlier.hash)
    assert text == format_statement_file(text)


def test_the_usage_view_advises_buying_a_place(open_ui):
    expect(feature_row(open_ui(), "mesh")).to_contain_text("1 denied")
    page = open_ui("#/use")
    mesh = page.get_by_role("region", name="Features").get_by_role("row").filter(has_text="mesh")
    mesh.wait_for(timeout=LOAD_TIMEOUT_MS)
    expect(mesh.get_by_role("cell")).to_contain_text(["mesh", "2 places", "buy 1 place"])
    expect(headline(page)).to_contain_text("turned away 1 person from mesh")


def test_why_holds_as_many_seats_for_the_down_server_as_the_other_views(pool):
    held = "15 more are held for the clients of gamma, now down, besides 4 reserved ones"
    assert held in run(pool, "why", "cad", "-n", "60")
