"""Regenerates the screenshots in `docs/administer/web-ui.rst`. Run it with `python -m tests.page`.

The screenshots show a real pool of three servers. The users are fictional, and the usage history
is faked because a new pool has none. The failover is real: the leader is killed while clients hold
its seats.
"""

import math
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

from support.real.processes import ServerPool

from licraft.client import Client
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from page.browser import chromium

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page, Route

ROOT = Path(__file__).resolve().parents[2]
OUTPUT_DIR = ROOT / "docs/_static"
MAX_BYTES = 150_000
SETTLED_MS = 4000
POLLED_MS = 1500
"""Long enough for the table to catch up, and too short for its change markers to fade."""
HOURS = 8
STEP_S = 600

SIZES: dict[str, dict[str, Any]] = {
    "page-desk": {"viewport": {"width": 1180, "height": 740}},
    "page-dark": {"viewport": {"width": 1180, "height": 620}, "color_scheme": "dark"},
    "page-phone": {"viewport": {"width": 360, "height": 740}},
}
COLLAPSED = {"page-dark"}
"""The screenshots in which no feature is expanded."""

FAILOVER_VIEWPORT = {"width": 1180, "height": 962}
FAILOVER_HOLDERS = {"cad": 18, "solver": 15, "viewer": 9}
FAILOVER_USE_AT_GAMMA = {"cad": 9, "solver": 27, "viewer": 20}
FAILOVER_SEATS = {"cad": 60, "solver": 120, "viewer": 90}

USERS = ("ann", "bob", "carla", "dmitri", "esra", "frank", "greta", "henk", "ivan", "jun", "kim")
APPLICATIONS = {"cad": "cad 26.1", "solver": "batch", "mesh": "mesher", "viewer": "viewer"}
IN_USE = {"cad": 40, "solver": 69, "mesh": 16, "viewer": 27}
SEATS = {"cad": 40, "solver": 120, "mesh": 25, "viewer": 100}
POLICY = "number: 1\nrules:\n- reserve: solver\n  for: ann, bob\n  seats: 40\n"
MESH_EXPIRES_IN = timedelta(days=13)


def license_text(pool: ServerPool) -> str:
    """Build a license file in which one code expires soon."""
    ends = (datetime.now(UTC) + MESH_EXPIRES_IN).date()
    texts = [
        make_code(
            pool.vendor, feature=feature, count=count, expires=ends if feature == "mesh" else None
        )
        for feature, count in SEATS.items()
    ]
    codes = [read_code(text, [pool.vendor.public]) for text in texts]
    return write_license_file("acme", 1, codes)


def check_out_seats(pool: ServerPool) -> None:
    """Check out seats for the fictional users."""
    number = 0
    for feature, wanted in IN_USE.items():
        while wanted:
            number += 1
            count = min(wanted, 1 + (number * 7 % 5 == 0) * 2)
            wanted -= count
            pool.checkout(
                pool.names[number * 5 % 3], feature, count, client=client(number, feature)
            )


def client(number: int, feature: str) -> dict[str, Any]:
    """Build the client identity for the nth checkout."""
    user = USERS[number * 7 % len(USERS)]
    return {
        "user": user,
        "host": f"ws{number * 11 % 40 + 1}",
        "app": APPLICATIONS[feature],
        "pid": number,
    }


def backdate_holders(route: Route) -> None:
    """Rewrite the holders' grant times so that they are spread over the morning."""
    answer = route.fetch()
    body = answer.json()
    now = datetime.now(UTC)
    for at, item in enumerate(body["authorizations"]):
        since = now - timedelta(minutes=5 + 9 * (len(body["authorizations"]) - at))
        item["granted_at"] = since.strftime("%Y-%m-%dT%H:%M:%SZ")
    route.fulfill(response=answer, json=body)


def fake_history(route: Route) -> None:
    """Respond with a fake usage history that rises to the current usage."""
    steps = HOURS * 3600 // STEP_S
    now = datetime.now(UTC)

    def use(feature: str, at: int) -> int:
        rise = 1 / (1 + math.exp(6 - 12 * at / steps))
        wave = 0.06 * math.sin(at * 1.7 + len(feature)) * rise
        return min(SEATS[feature], round(IN_USE[feature] * (0.12 + 0.9 * rise + wave)))

    features = {
        feature: {
            "in_use": [use(feature, at) for at in range(steps)],
            "in_service": [SEATS[feature]] * steps,
            "waiting": [2 * (feature == "cad" and at > steps - 4) for at in range(steps)],
            "denied": [
                int(feature == "cad" and at in (steps - 9, steps - 3)) for at in range(steps)
            ],
        }
        for feature in SEATS
    }
    begin = now - timedelta(hours=HOURS)
    times = {"begin": f"{begin:%Y-%m-%dT%H:%M:%SZ}", "end": f"{now:%Y-%m-%dT%H:%M:%SZ}"}
    route.fulfill(json={**times, "step_s": STEP_S, "features": features})


def take_screenshot(browser: Browser, url: str, name: str) -> None:
    """Take one screenshot of the overview."""
    context = browser.new_context(**SIZES[name])
    page = context.new_page()
    page.route("**/v1/history*", fake_history)
    page.route("**/v1/authorizations*", backdate_holders)
    page.goto(f"{url}/#/" if name in COLLAPSED else url)
    page.wait_for_selector(".plot canvas" if name == "page-desk" else ".notes", timeout=60_000)
    page.wait_for_timeout(SETTLED_MS)
    save_screenshot(page, name)


def save_screenshot(page: Page, name: str) -> None:
    """Save a page as a picture, close the page, and check the file size."""
    picture = OUTPUT_DIR / f"{name}.png"
    page.screenshot(path=picture)
    page.unroute_all(behavior="ignoreErrors")
    page.context.close()
    size = picture.stat().st_size
    print(f"{picture.relative_to(ROOT)}: {size // 1000} kB")
    if size > MAX_BYTES:
        raise SystemExit(f"{name} is larger than {MAX_BYTES // 1000} kB: show less")


def take_failover_screenshot(browser: Browser) -> None:
    """Kill a pool's leader, and show the Servers view once its checkouts have moved."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        pool = ServerPool(directory / "pool", ttl_s=60.0, lease_s=3.0, tokens=False)
        stack.enter_context(closing(pool))
        pool.start()
        pool.wait_ready()
        pool.install(FAILOVER_SEATS)
        assert pool.licraft("pool", "save", "acme.tgz", "--dir", ".").returncode == 0
        for feature, holders in FAILOVER_HOLDERS.items():
            for _ in range(holders):
                holder = stack.enter_context(Client(list(pool.urls.values())))
                stack.enter_context(holder.checkout(feature, wait=30))
            pool.grant("gamma", feature, FAILOVER_USE_AT_GAMMA[feature], wait=30)
        page = browser.new_context(viewport=FAILOVER_VIEWPORT).new_page()
        page.goto(f"{pool.urls['beta']}/#/servers")
        page.wait_for_timeout(SETTLED_MS)
        pool.kill("alpha")
        page.get_by_text("All users kept their seats").wait_for(timeout=60_000)
        page.wait_for_timeout(POLLED_MS)
        save_screenshot(page, "page-failover")


def take_overview_screenshots(browser: Browser) -> None:
    """Start a pool, check out seats and take the screenshots of the overview."""
    with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor() as waiting:
        pool = ServerPool(Path(directory) / "pool", ttl_s=600.0, lease_s=3.0, tokens=False)
        try:
            pool.start()
            pool.wait_ready()
            text = license_text(pool).encode()
            assert pool.ask("alpha", "PUT", "/v1/license", content=text).status == 200
            check_out_seats(pool)
            assert pool.ask("alpha", "PUT", "/v1/policy", {"text": POLICY}).status == 200
            pool.checkout("beta", "cad", 3, client=client(31, "cad"))
            pool.checkout("alpha", "viewer", version="2027", client=client(7, "viewer"))
            for number in (12, 33):
                waiting.submit(
                    pool.checkout, "gamma", "cad", wait=600, client=client(number, "cad")
                )
            for name in SIZES:
                take_screenshot(browser, pool.urls["alpha"], name)
        finally:
            pool.close()


def main() -> None:
    """Take all screenshots."""
    OUTPUT_DIR.mkdir(exist_ok=True)
    with chromium() as browser:
        take_overview_screenshots(browser)
        take_failover_screenshot(browser)
