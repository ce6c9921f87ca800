"""Two vendors publish through nginx, and a pool with a site fetches through a forward proxy."""

import json
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from chaos import clocks
from support.external.static_site import run_static_site
from support.external.tinyproxy import run_tinyproxy
from support.real.processes import READY_S, ServerPool, wait_for
from support.real.site_processes import add_site, join

from licraft.client import Client, NoSeatsAvailable

pytestmark = pytest.mark.gate

TESTS = Path(__file__).resolve().parents[2]


class Vendor:
    """A vendor's directory, with its keys and its sales register."""

    def __init__(self, pool, name, web):
        self.pool, self.site = pool, web.root / name
        self.directory = pool.directory / name
        self.pub = self.directory / "vendor.pub"
        self.run("keygen", str(self.directory))
        self.pub.write_text(f"Updates: {web.url}/{name}\n{self.pub.read_text()}")

    def run(self, *words):
        register = str(self.directory / "sales.csv")
        done = self.pool.licraft("vendor", *words, LICRAFT_VENDOR_REGISTER=register)
        assert done.returncode == 0, done.stderr

    def sign(self, *words):
        """Run a command that signs codes, and publish the result."""
        self.run(*words, "--key", str(self.directory / "vendor.key"))
        self.run("publish", str(self.site), "--pub", str(self.pub))

    def sell(self, id, feature, count, *terms):
        key = self.pool.get(self.pool.leader(), "/v1/pool")["pool_key"]
        order = "--id", id, "--feature", feature, "--count", str(count), "--pool-key", key
        self.sign("code", *order, "--customer", "Acme", *terms)


class Customer:
    """A pool of three and its site. All of their processes share a clock that can be set."""

    def __init__(self, stack, directory):
        self.stack = stack
        self.web = stack.enter_context(run_static_site(directory / "web"))
        self.proxy = stack.enter_context(run_tinyproxy(directory))
        self.clock = clocks.WallClocks(clocks.library(), directory)
        self.pool = stack.enter_context(closing(ServerPool(directory / "pool")))
        self.site = stack.enter_context(closing(ServerPool(directory / "site", 1)))
        self.vendors = [Vendor(self.pool, name, self.web) for name in ("cadco", "simco")]
        keys = "".join(vendor.pub.read_text() for vendor in self.vendors)
        (self.pool.directory / "vendor.pub").write_text(keys)
        for pool in (self.pool, self.site):
            pool.environ |= {"PYTHONPATH": str(TESTS), "LICRAFT_OFFLINE": str(directory / "pc")}
            pool.environ |= {"LICRAFT_LICENSE_UPDATES": "true", "no_proxy": "", "NO_PROXY": ""}
            pool.environ |= {"https_proxy": self.proxy.url, "SSL_CERT_FILE": str(self.web.ca)}
            self.start(pool)
        self.held = []

    def licraft(self, *words):
        return [*self.clock.enter("all"), sys.executable, "-m", *words]

    def start(self, pool, *names):
        words = "support.patches.quick_updates", "run", "--config"
        pool.start(*names, run=lambda config: self.licraft(*words, str(config)))
        pool.wait_ready(*names)

    def run_as_user(self, *words):
        environ = {
            "LICRAFT_SERVERS": ",".join(self.pool.urls.values()),
            "LICRAFT_TOKEN": self.pool.client,
        }
        command = self.licraft("licraft", *words)
        done = subprocess.run(
            command, env=self.pool.environ | environ, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def connect(self, pool):
        return self.stack.enter_context(Client(list(pool.urls.values()), pool.client))

    def list_codes(self):
        return self.pool.get(self.pool.leader(), "/v1/license")["codes"]

    def wait_for_codes(self, count):
        self.pool.wait_everywhere(
            lambda name: len(self.pool.get(name, "/v1/license")["codes"]) == count,
            READY_S,
            f"{count} codes are installed",
        )

    def count_seats(self, feature="cad", **options):
        """Return how many more seats the pool grants now."""
        with Client(list(self.pool.urls.values()), self.pool.client) as client:
            seats = []
            with suppress(NoSeatsAvailable):
                while len(seats) < 50:
                    seats.append(client.checkout(feature, wait=1.0, **options))
            for seat in seats:
                seat.checkin()
        return len(seats)

    def describe_seats(self):
        paths = "features/cad", "sites", "bookings", "offline", "authorizations"
        return json.dumps([self.pool.get(self.pool.leader(), f"/v1/{path}").body for path in paths])

    def check_seats(self, sold):
        """Assert that nobody has lost a seat, and that exactly the sold seats can be used."""
        taken = 2 + 1 + 2 + 2  # Held, offline, booked, and held at the site.

        def is_complete():
            granted = self.count_seats()
            assert granted + taken <= sold, self.describe_seats()
            return granted + taken == sold

        wait_for(is_complete, READY_S, f"{sold} seats can be used")
        assert [seat.valid for seat in self.held] == [True] * 4
        (job,) = self.pool.get(self.pool.leader(), "/v1/bookings")["bookings"]
        assert job["state"] == "booked"
        assert "good" in self.run_as_user("offline", "list")


@pytest.fixture(name="acme")
def acme_fixture(tmp_path):
    with ExitStack() as stack:
        yield Customer(stack, tmp_path)


@pytest.mark.soak
def test_a_pool_receives_what_two_vendors_sell_and_nobody_loses_a_seat(acme):
    pool, site, (cadco, simco) = acme.pool, acme.site, acme.vendors
    last_day = datetime.now(UTC).date() + timedelta(1)
    cadco.sell("first", "cad", 10, "--expires", str(last_day), "--version", "1")
    simco.sell("solver", "sim", 3)
    acme.wait_for_codes(2)
    assert f"CONNECT {acme.web.url.removeprefix('https://')}" in acme.proxy.log.read_text()

    join(site, add_site(pool, "branch", cap=2))
    client = acme.connect(pool)
    acme.held = [client.checkout(feature, wait=20) for feature in ("cad", "cad", "sim")]
    acme.held.append(acme.connect(site).checkout("cad", 2, wait=20))
    cadco.sign("renew", "first", "--expires", "1y")
    acme.wait_for_codes(3)
    acme.run_as_user("offline", "take", "cad", "--days", "7")
    client.book("4711", {"cad": 2}, 3 * 86400.0)
    acme.check_seats(10)

    midnight = datetime.fromisoformat(f"{last_day + timedelta(1)}T00:00Z").timestamp()
    acme.clock.move("all", int(midnight - 3 - time.time()))
    wait_for(
        lambda: {code["id"]: code["status"] for code in acme.list_codes()}["first"] != "valid",
        READY_S,
        "the renewal has begun",
    )
    acme.check_seats(10)

    leader = pool.leader()
    pool.kill(leader)
    wait_for(lambda: pool.leader() != leader, READY_S, "another server leads")
    cadco.sell("more", "cad", 5, "--version", "1")
    acme.wait_for_codes(4)
    acme.check_seats(15)
    acme.start(pool, leader)

    cadco.sign("upgrade", "more", "--version", "2", "--count", "3")
    acme.wait_for_codes(6)
    acme.check_seats(15)
    assert acme.count_seats(version="2") == 3

    simco.sell("smaller", "sim", 2, "--replaces", "solver")
    wait_for(lambda: "sim: 3 seats now, 2 with" in pool.licraft("status").stdout, READY_S, "held")
    refreshed = pool.licraft("license", "refresh", "--json")
    assert refreshed.returncode == 1, refreshed.stderr
    assert [len(row["held"]) for row in json.loads(refreshed.stdout)["vendors"]] == [0, 1]
    assert "use --yes" in pool.licraft("license", "refresh", "--accept").stderr
    assert acme.count_seats("sim") == 2
    accepted = pool.licraft("license", "refresh", "--accept", "--yes")
    assert "installed smaller in license file" in accepted.stdout, accepted.stderr
    acme.wait_for_codes(7)
    wait_for(lambda: acme.count_seats("sim") == 1, READY_S, "the reduction has taken effect")
    acme.check_seats(15)
    assert site.get("alpha", "/v1/license/updates")["vendors"] == []
