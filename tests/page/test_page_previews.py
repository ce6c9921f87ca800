"""Crosses each action with each kind of seat, and compares the dialog with what then happens."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from itertools import count
from urllib.parse import quote

import pytest
from support.real.bound_licenses import install
from support.real.processes import READY_S, ServerPool, wait_for
from support.real.site_processes import add_site, join

from licraft.licensing.codes import make_code
from page.browser import missing
from page.helpers import accessibility_problems

if reason := missing():  # No browser is installed. The gate installs one, and fails on a skip.
    pytest.skip(reason, allow_module_level=True)

from playwright.sync_api import expect

pytestmark = pytest.mark.gate

POLICY = """number: 1
rules:
- {linger: kept, for: everyone, time: 1h}
- {limit: tight, for: capped, each: 1}
- {self_release: [cad, plain, editions, kept, shared, mesh], for: everyone}
"""
MACHINE = ["8f14e4", "c9f0f8", "45c48c"]
NUMBERS = count(100)


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    """Three servers and a site. The page is at alpha, and the seats are checked out at beta."""
    directory = tmp_path_factory.mktemp("previews")
    with (
        closing(ServerPool(directory / "pool", ttl_s=600.0, steady=True)) as pool,
        closing(ServerPool(directory / "site", 1, ttl_s=600.0)) as site,
    ):
        for each in pool, site:
            each.start()
        for each in pool, site:
            each.wait_ready()

        def sell(feature, count=90, named_users=90, **terms):
            return make_code(
                pool.vendor, feature=feature, count=count, named_users=named_users, **terms
            )

        key = pool.get("alpha", "/v1/pool")["pool_key"]
        codes = [sell(name) for name in ("plain", "kept", "units")]
        codes += [sell("editions", options={"edition": name}) for name in ("basic", "pro")]
        codes += [
            sell("shared", options={"share": "host"}),
            sell("locked", no_write_off=True, pool_key=key),
        ]
        codes += [
            sell("cad", named_users=None),
            sell("tight", 3, None, options={"edition": "basic"}),
        ]
        codes += [sell("tight", 1, None, options={"edition": "pro"})]
        codes += [make_code(pool.vendor, feature="mesh", paid_with="units", price=2)]
        install(pool, *codes, sequence=8, at="alpha")
        response = pool.ask("alpha", "PUT", "/v1/policy", {"text": POLICY, "anyway": True})
        assert response.status == 200, response
        join(site, add_site(pool, "lyon"))
        pool.site = site
        yield pool


@dataclass
class Holding:
    """The seats of one user, the feature that counts them, and each client's token by name."""

    pool: ServerPool
    counted: str = "plain"
    at: str = "beta"
    user: str = field(default_factory=lambda: f"user{next(NUMBERS)}")
    tokens: dict[str, str] = field(default_factory=dict)

    def client(self, user=""):
        return {"user": user or self.user, "host": f"ws-{self.user}"}

    def take(self, feature="", user="", **more):
        client = self.client(user) | {"app": "cad.exe"}
        seat = self.pool.grant(self.at, feature or self.counted, wait=30, client=client, **more)
        self.tokens[f"{client['user']}@{client['host']}"] = seat["token"]
        return self

    def post(self, path, **body):
        body |= {"id": f"job-{self.user}", "seconds": 3600.0, "client": self.client()}
        assert (response := self.pool.ask(self.at, "POST", path, body)).status == 201, response
        return self

    def list_losers(self):
        """Send each client's heartbeat, and return those that have lost their seats."""
        lost = {n for n, t in self.tokens.items() if self.pool.status_of(self.at, t) == "lost"}
        self.pool.checkin(self.at, *(self.tokens[name] for name in lost))
        return lost

    def count_taken(self):
        return self.pool.feature(self.at, self.counted)["counts"]["taken"]


def linger(pool):
    holding = Holding(pool, "kept").take()
    pool.checkin("beta", holding.tokens.popitem()[1])
    return holding


def run_step(pool):
    holding = Holding(pool).post("/v1/bookings", features={"plain": 3})
    return holding.take(booking=f"job-{holding.user}")


def share(pool):
    holding = Holding(pool, "shared")
    return holding.take(user=f"first-{next(NUMBERS)}").take().take(user=f"third-{next(NUMBERS)}")


def plan_booking(pool):
    begins = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 7200))
    return Holding(pool).post("/v1/bookings", features={"plain": 3}, **{"from": begins})


def go_offline(pool, feature="plain", counted="plain"):
    return Holding(pool, counted).post("/v1/offline", feature=feature, machine=MACHINE)


KINDS = {
    "plain": lambda pool: Holding(pool).take(),
    "edition": lambda pool: Holding(pool, "editions").take(options=["edition=pro"]),
    "shared": share,
    "lingering": linger,
    "job step": run_step,
    "product": lambda pool: Holding(pool, "units").take("mesh"),
    "at a site": lambda pool: Holding(pool.site, "cad", "alpha").take(),
    "booked": lambda pool: Holding(pool).post("/v1/bookings", features={"plain": 3}),
    "booked product": lambda pool: Holding(pool, "units").post(
        "/v1/bookings", features={"mesh": 2}
    ),
    "planned": plan_booking,
    "offline": go_offline,
    "offline product": lambda pool: go_offline(pool, "mesh", "units"),
}
ONLINE = ("plain", "edition", "shared", "lingering", "job step", "product", "at a site")
ACTIONS = {
    "revoke": ("Revoke the checkout of {}", ONLINE),
    "revoke all": ("Revoke all seats of {}", ONLINE),
    "release": ("Release ", ("plain", "edition", "lingering", "product")),
    "end": ("End the booking of job job-{}", ("booked", "booked product", "planned", "job step")),
    "write off": ("Write off the offline seats of {}", ("offline", "offline product")),
    "remove": ("Remove {}", (*ONLINE[:-1], "booked", "offline")),
}
QUICK = {
    ("revoke", "shared"),
    ("revoke all", "at a site"),
    ("end", "job step"),
    ("release", "plain"),
}
CELLS = [
    pytest.param(action, kind, marks=() if (action, kind) in QUICK else pytest.mark.soak)
    for action, (_, kinds) in ACTIONS.items()
    for kind in kinds
]


def search(open_ui, text, **options):
    return open_ui(f"#/?find={quote(text)}", **options)


def open_dialog(page, button):
    """Open a dialog by keyboard, and return its sentences."""
    page.get_by_role("button", name=re.compile(f"^{re.escape(button)}")).press("Enter")
    expect(page.locator("dialog .effects p").first).to_be_visible()
    expect(page.locator("dialog :is(button, input):focus")).to_be_visible()
    return page.locator("dialog .effects p").all_inner_texts()


def confirm(page):
    """Confirm the open dialog by keyboard, and return the result."""
    for box in page.get_by_role("dialog").get_by_role("checkbox").all():
        box.press("Space")
    page.locator("dialog button.main").press("Enter")
    expect(page.get_by_role("dialog")).to_have_count(0)
    return page.locator(".done p").inner_text()


@pytest.mark.parametrize(("action", "kind"), CELLS)
def test_what_the_dialog_says_is_what_happens(open_ui, pool, action, kind):
    bystander = Holding(pool).take()
    holding = KINDS[kind](pool)
    if action == "remove":
        page = open_ui(f"#/feature/{holding.counted}")
    else:
        options = {"token": pool.client} if action == "release" else {}
        page = search(open_ui, f"user:{holding.user}", **options)
    taken = holding.count_taken()
    said = open_dialog(page, ACTIONS[action][0].format(holding.user))
    if action == "release":
        page.get_by_label("Your user name").fill(holding.user)
    result = confirm(page)

    losses = " ".join(line for line in said if "may exit without saving" in line)
    assert set(re.findall(r"[\w-]+@[\w-]+", losses)) == holding.list_losers(), said
    assert bystander.list_losers() == set()
    if action in ("revoke", "end", "write off") and kind != "at a site":
        freed = re.search(r"(?:This|It) frees (?:\d+ seats? of mesh \()?(\d+)", " ".join(said))
        left = taken - int(freed[1] if freed else 0)
        wait_for(lambda: holding.count_taken() == left, 10, f"{left} seats are taken after {said}")
    if action == "release":
        wait_for(lambda: holding.count_taken() < taken, 10, "the seat is free")
    if action == "remove":
        assert ("stays taken until" in said[-1], "becomes free at" in result) == (True, True)
    pool.checkin("beta", *bystander.tokens.values())


@pytest.mark.soak
def test_a_refusal_is_shown_instead_of_the_button(open_ui, pool):
    holding = go_offline(pool, "locked", "locked")
    page = search(open_ui, f"user:{holding.user}")
    page.get_by_role("button", name="Write off the offline seats").press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text("its license forbids writing off")
    expect(page.locator("dialog button")).to_have_text(["Cancel"])
    page.keyboard.press("Escape")


@pytest.mark.browser_errors("412 POST /v1/changes/revoke")
def test_a_user_who_joins_a_seat_after_the_preview_does_not_lose_it(open_ui, pool):
    holding = Holding(pool, "shared").take()
    page = search(
        open_ui, f"host:WS-{holding.user}.example.com", viewport={"width": 390, "height": 800}
    )
    open_dialog(page, "Revoke all seats of")
    holding.take(user="latecomer")
    page.locator("dialog button.main").press("Enter")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("was not made")
    expect(page.locator("dialog .effects")).to_contain_text("latecomer@")
    assert (holding.list_losers(), accessibility_problems(page)) == (set(), [])
    page.keyboard.press("Escape")
    expect(page.locator(".held .sharers").last).to_have_text("latecomer")


def test_requests_for_an_edition_see_only_the_holders_who_would_help(open_ui, pool):
    basic = Holding(pool, "tight", user="capped").take(options=["edition=basic"])
    pro = Holding(pool, "tight", user="pia").take(options=["edition=pro"])
    needs_pro = {"feature": "tight", "options": ["edition=pro"]}
    assert pool.checkout("beta", client={"user": "eve"}, **needs_pro).status == 409
    with ThreadPoolExecutor() as threads:

        def wait(user, **request):
            client = {"id": user, "user": user}
            waiting = threads.submit(pool.checkout, "gamma", wait=100, client=client, **request)
            wait_for(lambda: pool.get("alpha", f"/v1/queue?user={user}")["total"], READY_S, user)
            return waiting

        try:
            requests = {user: wait(user, **needs_pro) for user in ("w1", "w2", "w3")}
            wait("capped", feature="tight")
            for user in "eve", "w1":
                summary = search(open_ui, f"user:{user}").locator(".person")
                expect(summary).to_contain_text(user)
                expect(summary.get_by_role("button")).to_have_text(["pia"])
            page = open_ui("#/feature/tight")
            expect(page.locator(".say")).to_contain_text("tight is short of seats")
            assert (
                "no waiting request can use"
                in open_dialog(page, "Revoke the checkout of capped")[-1]
            )
            page.keyboard.press("Escape")
            assert "wait for a limit" in open_dialog(page, "Move to front: capped")[-1]
            page.keyboard.press("Escape")
            for user in "w2", "w3":
                open_dialog(page, f"Move to front: {user}")
                assert confirm(page) == f"{user} is now number 1 in the queue for tight."
            assert "queue for them: w3," in open_dialog(page, "Revoke the checkout of pia")[-1]
            confirm(page)
            assert requests["w3"].result(READY_S).status == 201
            assert (len(pro.list_losers()), basic.list_losers()) == (1, set())
        finally:
            pool.kill("gamma")  # This ends the other requests.
    pool.start("gamma")


@pytest.mark.soak
def test_draining_and_stopping_servers(open_ui, pool):
    holdings = [KINDS[kind](pool) for kind in ONLINE]
    page = open_ui()
    for name in "gamma", "alpha":
        assert "no client loses a seat" in open_dialog(page, f"Drain {name}")[0]
        assert confirm(page) == f"{name} is draining."
    assert "new checkouts are denied" in open_dialog(open_ui("#/servers?of=beta"), "Shut down")[0]
    page.keyboard.press("Escape")
    assert "new checkouts are denied" in open_dialog(page, "Drain beta")[0]
    assert confirm(page) == "beta is draining. No server grants seats now."
    assert {pool.checkout(name, "cad").code for name in pool.names} == {"draining"}
    page.get_by_role("button", name="Undo").press("Enter")
    wait_for(lambda: pool.checkout("beta", "cad").status == 201, READY_S, "beta grants seats")
    assert "beta still grants seats" in open_dialog(open_ui("#/servers?of=gamma"), "Shut down")[0]
    confirm(page)
    wait_for(lambda: not pool.running("gamma"), READY_S, "gamma stops")
    assert [each.list_losers() for each in holdings] == [set()] * len(holdings)
    pool.start("gamma")
    for name in "gamma", "alpha":
        assert pool.ask("beta", "POST", f"/v1/servers/{name}/undrain").status == 200
