"""A released parent and its site are upgraded in either order, and work together in between."""

from concurrent.futures import ThreadPoolExecutor
from datetime import date, timedelta

import pytest
from support.real.processes import wait_for
from support.real.site_processes import add_site, join

from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.vendor import make_code, read_code, write_license_file
from released import holdings
from released.upgrade_fixtures import PATIENCE_S, renew_all, run_released_pool, state_version
from released.upgrade_fixtures import python as python
from released.upgrade_fixtures import site as site

pytestmark = pytest.mark.gate

UNUSED = {"cad": 3, "units": 4}
"""What `hold_seats` leaves over."""


@pytest.fixture
def parent(python, tmp_path):
    yield from run_released_pool(python, tmp_path / "parent", 1)


class Vendor:
    """Sells cad with its renewal, a product, and two versions of mesh whose terms change."""

    def __init__(self, parent):
        self._parent, self._sequence = parent, 0
        self._key = wait_for(lambda: parent.get("alpha", "/v1/pool")["pool_key"], 60, "a pool key")
        self._lasting = [
            self._sign("cad", count=7, expires=in_days(1)),
            self._sign("cad", count=7, starts=in_days(2)),
            self._sign("units", count=10),
            self._sign("solve", paid_with="units", price=3),
        ]

    def _sign(self, feature, **terms):
        vendor = self._parent.vendor
        text = make_code(vendor, feature=feature, pool_key=self._key, **terms)
        return read_code(text, [vendor.public])

    def install(self, *mesh_counts):
        self._sequence += 1
        mesh = [
            self._sign("mesh", count=n, version=str(version), expires=in_days(99 * self._sequence))
            for version, n in enumerate(mesh_counts, 1)
        ]
        text = write_license_file(None, self._sequence, self._lasting + mesh)
        answer = self._parent.ask("alpha", "PUT", "/v1/license", content=text.encode())
        assert answer.status == 200, answer


def in_days(days):
    return date.today() + timedelta(days=days)


def hold_seats(parent, site):
    """Return the checkouts of each pool. The site also gets an offline seat and a booking."""
    held = {pool: holdings.Holdings(pool, parent) for pool in (parent, site)}
    for each in held.values():
        each.check_out("ann", "cad", proved=True)
        each.check_out("bob", "solve", proved=True)
        each.check_out("cy", "mesh", version="2")
    laptop = holdings.build_request("dee", feature="cad", machine=["laptop"], seconds=3600)
    job = holdings.build_request("eve", features={"cad": 1}, seconds=3600, wait=10)
    insist(site, "/v1/offline", laptop)
    insist(site, "/v1/bookings", job)
    return {pool: each.seats for pool, each in held.items()}


def insist(pool, path, body):
    def granted():
        answer = pool.ask("alpha", "POST", path, body)
        return answer.status in (200, 201) and answer

    return wait_for(granted, PATIENCE_S, f"{pool.directory.name} grants {body}")


def check_seats_move(parent, site, feature, count, **terms):
    """Pass all unused seats to the site and back, each time to a request that has to wait."""
    body = {"feature": feature, "count": count, "wait": 20, **terms}
    seats = insist(parent, "/v1/authorizations", body)
    for old, new in ((parent, site), (site, parent)):
        for pool in (old, new):
            assert pool.checkout("alpha", feature, wait=0.3, **terms).status == 409
        with ThreadPoolExecutor() as threads:
            waiting = threads.submit(insist, new, "/v1/authorizations", body)
            wait_for(lambda new=new: is_waiting(new, feature), PATIENCE_S, "the request waits")
            old.checkin("alpha", seats["token"])
            seats = waiting.result()
    parent.checkin("alpha", seats["token"])


def is_waiting(pool, feature):
    return pool.get("alpha", f"/v1/queue?feature={feature}")["waiting"]


def upgrade(pool):
    pool.stop("alpha")
    pool.start()
    pool.wait_ready()
    wait_for(lambda: state_version(pool) == LATEST_STATE_VERSION, PATIENCE_S, "the new version")


@pytest.mark.parametrize("first", ["parent", "site"])
@pytest.mark.parametrize(
    ("python", "old_version"), [("5a956fb1", 4), ("db725024", 8)], indirect=["python"]
)
def test_seats_are_held_and_counted_through_both_upgrades(parent, site, first, old_version):
    parent.wait_ready()
    site.wait_ready()
    vendor = Vendor(parent)
    vendor.install(5, 2)
    join(site, add_site(parent, "lyon"))
    held = hold_seats(parent, site)
    order = (parent, site) if first == "parent" else (site, parent)
    for upgraded, mesh_counts in zip(order, [(2, 5), (4, 3)], strict=True):
        assert state_version(upgraded) == old_version
        upgrade(upgraded)
        renew_all(site, "alpha", held[site])
        vendor.install(*mesh_counts)
        with ThreadPoolExecutor() as threads:
            moves = [threads.submit(check_seats_move, parent, site, *row) for row in UNUSED.items()]
            check_seats_move(parent, site, "mesh", mesh_counts[1] - 2, version="2")
            for move in moves:
                move.result()
        for pool, seats in held.items():
            renew_all(pool, "alpha", seats)
            assert pool.unbalanced() == []
        assert site.get("alpha", "/v1/parent")["state"] == "connected"
    for pool in held:
        assert "Traceback" not in (pool.directory / "alpha.log").read_text()
