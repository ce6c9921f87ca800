"""The Servers view: the allocation table, transfers, failover records and the leader priority."""

import itertools
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime, timedelta

import pytest
from support.real.processes import READY_S, ServerPool, wait_for

from licraft.client import Client
from page.browser import missing
from page.errors import OUTAGE
from page.helpers import (
    XSS_NAME,
    accessibility_problems,
    allocation_row,
    click_buttons,
    feature_row,
    headline,
)

if reason := missing():
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

SEATS = {"cad": 30, "sim": 12}
HOLDERS = 14
"""More than the leader's 10 seats of cad, so that it has to borrow."""
PHONE = {"width": 360, "height": 740}
READY_MS = 1000 * READY_S


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    directory = tmp_path_factory.mktemp("servers") / "pool"
    with closing(ServerPool(directory, lease_s=2.0, ttl_s=20.0)) as pool:
        pool.start()
        pool.wait_ready()
        pool.install(SEATS)
        offline = {"feature": "sim", "count": 2, "id": "lap7", "machine": ["id.1"]}
        assert pool.ask("alpha", "POST", "/v1/offline", offline).status == 201
        yield pool


def server_card(page, name):
    return page.locator(".server-cards li").filter(has=page.get_by_role("link", name=name))


def read_row(page, feature):
    """Return the numbers of a feature's row by column: `[in use, allocated]`, or `[seats]`."""
    cells = allocation_row(page, feature).locator("td[data-label]")
    texts = cells.evaluate_all("all => all.map(td => [td.dataset.label, td.firstChild.innerText])")
    return {column: [int(number) for number in text.split("/")] for column, text in texts}


def adds_up(row):
    return (
        sum(numbers[-1] for column, numbers in row.items() if column != "Total") == row["Total"][1]
    )


def wait_for_use(page, pool, seats, gone=()):
    """Wait until the row of cad has the `seats` that clients hold at each server, and adds up."""
    expected = {name: sum(seat.server == name for seat in seats) for name in pool.names}
    for name in gone:
        expected[name] += 1
    last = {}

    def matches():
        last.update(read_row(page, "cad"))
        return last and {name: last[name][0] for name in pool.names} == expected

    try:
        wait_for(matches, READY_S, f"the table shows {expected}")
    finally:
        print("the table shows", last)
    assert adds_up(last)
    assert last["Total"] == [sum(expected.values()), SEATS["cad"]]


@contextmanager
def checking_out_and_in(pool, server):
    """Keep a server busy with short checkouts of sim."""
    done = threading.Event()

    def run():
        while not done.wait(0.05):
            pool.checkin(server, pool.grant(server, "sim", wait=30)["token"])

    with ThreadPoolExecutor() as threads:
        load = threads.submit(run)
        try:
            yield
        finally:
            done.set()
        load.result()


@pytest.mark.soak
@pytest.mark.browser_errors(OUTAGE)
def test_the_table_and_the_record_match_what_clients_experience_when_the_leader_dies(open_ui, pool):
    wait_for(lambda: pool.leader() == "alpha", READY_S, "alpha leads")
    page = open_ui("#/servers", at="gamma", timezone_id="Asia/Tokyo")
    overview = open_ui("#/", at="alpha", viewport=PHONE)
    with ExitStack() as stack:
        clients = [
            stack.enter_context(Client(list(pool.urls.values()), pool.client, user=f"user{number}"))
            for number in range(HOLDERS)
        ]
        seats = [stack.enter_context(client.checkout("cad", wait=30)) for client in clients]
        stack.enter_context(checking_out_and_in(pool, "gamma"))
        wait_for_use(page, pool, seats)
        expect(server_card(page, "alpha")).to_contain_text("leader")
        borrow = r"\d+ seats? of cad from (beta|gamma) to alpha\s*\w"
        expect(page.locator(".transfers")).to_contain_text(re.compile(borrow))
        expect(feature_row(overview, "cad")).to_be_visible()

        # This holder disappears together with the leader: it never sends a heartbeat.
        pool.grant("alpha", "cad", wait=30, client={"user": XSS_NAME, "host": "ws7"})
        wait_for_use(page, pool, seats, gone=["alpha"])
        on_leader = sum(seat.server == "alpha" for seat in seats)
        ids = [seat.id for seat in seats]
        pool.kill("alpha")

        expect(server_card(page, "alpha")).to_contain_text(re.compile(r"seats return in \d+\ss"))
        expect(allocation_row(page, "cad").locator(".meter.failed")).to_be_visible()
        expect(overview.locator(".bar .failed").first).to_be_visible()
        wait_for(lambda: all(seat.server != "alpha" for seat in seats), READY_S, "all have moved")
        record = page.locator(".failovers li").first
        expect(record).to_contain_text(
            f"{on_leader} of {on_leader + 1} checkouts moved and 1 expired ({XSS_NAME} on ws7).",
            timeout=READY_MS,
        )
        wait_for_use(page, pool, seats)
        assert [(seat.id, seat.valid, seat.last_gap) for seat in seats] == [
            (id, True, None) for id in ids
        ]

    leader, (stored, *_) = pool.leader(), pool.get("gamma", "/v1/failovers")["failovers"]
    in_tokyo = datetime.fromisoformat(stored["failed_at"]) + timedelta(hours=9)
    expect(record).to_contain_text(re.compile(f"alpha failed at .*{in_tokyo:%H:%M}"))
    expect(record).to_contain_text(f"{stored['leader']} became the leader at")
    expect(server_card(page, leader)).to_contain_text("leader")
    assert accessibility_problems(page) == []

    note = overview.locator(".failover-note")
    expect(note).to_contain_text(re.compile(f"^{leader} (took over as|is the) leader"))
    expect(note).to_contain_text(f"{on_leader} checkouts kept their seats, and 1 expired.")
    expect(note).to_be_in_viewport()
    expect(headline(overview)).to_have_text(
        "alpha is down. beta and gamma are still granting seats."
    )
    first_screen = overview.locator("header, .say").all_inner_texts()
    assert len(re.findall("alpha is (?:down|not responding)", " ".join(first_screen))) == 1
    pool.start("alpha")
    expect(record).to_contain_text("alpha returned at", timeout=READY_MS)


def test_the_note_claims_no_more_than_the_record_shows(open_ui, pool):
    def ago(**time):
        return (datetime.now(UTC) - timedelta(**time)).isoformat()

    base = {"server": "beta", "failed_at": ago(minutes=2), "returned_at": ago(minutes=1)}
    base |= {"leader": "", "checkouts": 3, "moved": 0, "ended": 0, "kept": 0, "expired": 0}
    base |= {"pending": 0, "final": False}  # The page polls until a record is final.
    unknown = dict.fromkeys(["checkouts", "ended", "kept", "expired", "pending"])
    record = {}
    page = open_ui(
        before=lambda page: page.route(
            "**/v1/failovers", lambda route: route.fulfill(json={"failovers": [base | record]})
        )
    )
    for fields, text in [
        ({"moved": 2, "ended": 1}, "All users kept their seats."),
        ({"moved": 2, "pending": 1}, "Users are keeping their seats while their checkouts move."),
        ({"expired": 3}, "leader. 3 checkouts expired."),
        (unknown | {"moved": 2}, "At least 2 checkouts kept their seats."),
        ({"moved": 3, "failed_at": ago(days=8), "returned_at": ago(days=7)}, None),
    ]:
        record = fields
        if text:
            expect(page.locator(".failover-note")).to_contain_text(text)
    expect(page.locator(".failover-note")).to_have_count(0)
    page.get_by_role("link", name="Servers", exact=True).click()
    expect(page.locator(".failovers")).to_contain_text("3 of 3 checkouts moved.")


def test_an_administrator_reorders_the_leader_priority_and_sees_the_last_backup(open_ui, pool):
    page = open_ui("#/servers", at="gamma", color_scheme="dark")
    version = pool.get("gamma", "/v1/pool")["version"]
    expect(page.locator("header")).to_contain_text(f"licraft {version}")
    expect(server_card(page, "beta")).to_contain_text(pool.urls["beta"].removeprefix("http://"))
    expect(server_card(page, "beta")).to_contain_text(f"version {version}")
    expect(page.locator("main")).to_contain_text("No backup is on record.")
    saved = pool.licraft("pool", "save", "acme.tgz", "--dir", ".")
    assert saved.returncode == 0, saved.stderr
    expect(page.locator("main")).to_contain_text(re.compile(r"Last backup: \d+ (s|min) ago"))

    click_buttons(page, "Edit leader priority", "Move gamma up")
    assert accessibility_problems(page) == []
    click_buttons(page, "Save")
    expect(page.locator(".priority")).to_contain_text("alpha, gamma, beta")
    assert pool.get("gamma", "/v1/pool")["leader_priority"] == ["alpha", "gamma", "beta"]
    click_buttons(page, "Undo")
    expect(page.locator(".priority")).to_contain_text("alpha, beta, gamma")
    page.get_by_role("link", name="Audit log").click()
    expect(page.locator("main")).to_contain_text("Set the leader priority to alpha, gamma, beta")


def test_guests_and_clients_see_the_table_but_no_controls(open_ui, pool):
    assert pool.ask("alpha", "PUT", "/v1/pool", {"public": True}).status == 200
    for token in ("", pool.client):
        page = open_ui("#/servers", token=token, viewport=PHONE)
        expect(allocation_row(page, "sim")).to_contain_text("offline")
        assert adds_up(read_row(page, "sim"))
        expect(page.locator("main")).not_to_contain_text(re.compile("Loading|Could not|backup"))
        expect(page.get_by_role("button", name="Edit")).to_have_count(0)
    assert accessibility_problems(page) == []


def test_nine_servers_and_500_features_are_paged_and_filtered(open_ui, pool):
    view, changes = (pool.get("alpha", f"/v1/{path}").body for path in ("pool", "feature-changes"))
    names = ["alpha", *(f"server-{number}" for number in range(2, 10))]
    view["servers"] = [view["servers"][0] | {"name": name} for name in names]
    cad = changes["features"][0]
    shares = dict(zip(names, itertools.cycle(cad["servers"].values())))
    changes["features"] = [
        cad | {"feature": f"com.example.solver-{number}", "servers": shares}
        for number in range(500)
    ]

    def enlarge(page):
        page.route("**/v1/pool", lambda route: route.fulfill(json=view))
        page.route("**/v1/feature-changes*", lambda route: route.fulfill(json=changes))

    page = open_ui("#/servers?sort=name", before=enlarge)
    features = page.get_by_role("rowheader")
    expect(features).to_have_count(10)
    click_buttons(page, "Next")
    expect(features.first).to_have_text("com.example.solver-10")
    page.get_by_label("Filter features by name").fill("SOLVER-49")
    expect(page.locator(".allocations .shown")).to_contain_text("1 to 10 of 11 features")
    table = page.get_by_role("region", name="Allocation table")
    for size in ({"width": 1280, "height": 720}, PHONE):
        page.set_viewport_size(size)
        assert table.evaluate("box => box.scrollWidth <= box.clientWidth")
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
