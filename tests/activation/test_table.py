"""A customer who has paid runs, and one who has not stops in time and is told why.

Each cell crosses a key, a later event, an application and the state of the service. The key is
entered on day 0, and last used on day 7. The event is on day 10, and a service that is `down` stays
so from then until day 45. `Purchase` is the oracle, and knows only what was paid for.
"""

import asyncio
import json
import math
import re
import shutil
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import permutations, product

import pytest

from activation.world import DAY_S, HOUR_S, VM, World, describe
from licraft.activation.directory import ServiceDirectory
from licraft.activation.service import ActivationService
from licraft.activation.store import Store
from licraft.activation.web import respond
from licraft.client import ClientError
from licraft.testing.loop import run_virtual

pytestmark = pytest.mark.gate

KEYS = ("lifetime", "subscription", "lapsed", "canceled", "two keys")
APPLICATIONS = ("running", "asleep", "short", "not started")
EVENT_DAY = 10
PERIOD_DAYS = 30
UNAVAILABLE = "activation service is not available"


@dataclass(frozen=True)
class Purchase:
    edition: str = "basic"
    version: str = "1"
    last_day: float = math.inf
    end: str = ""
    """Why it has ended before its last day, as a pattern for the customer's message."""

    def find_denial(self, day):
        """Return a pattern for why this purchase gives nothing at noon on a day, or ""."""
        return self.end or ("key expired on" if day > self.last_day else "")


class Customer:
    """The events. Each changes the world, and `bought` accordingly."""

    def __init__(self, world):
        self.world = world
        self.bought = Purchase()
        self.has_older_key = False
        self.version = "1"
        self.local_fault = ""
        """A pattern for why the machine cannot use any key."""
        self.may_run_anyway = False
        self.entered = None
        """The purchase for which the event has given the machine a ticket, if any."""
        self.token = self.time_s = None

    async def buy(self, kind):
        world = self.world
        if kind == "two keys":
            self.has_older_key = True
            assert await world.activate(world.command("sell 0 --product basic")) == ""
        last_day = {"lifetime": math.inf, "subscription": 11, "lapsed": 5}.get(kind, 100)
        self.bought = Purchase("pro" if self.has_older_key else "basic", last_day=last_day)
        expires = "" if kind == "lifetime" else f"--expires {world.day(last_day)}"
        self.key = world.command(f"sell 1 --product {self.bought.edition} {expires}")
        world.command(f"backup {world.home.with_name('backup')}")
        assert await world.activate(self.key) == ""
        world.sleep(5 * DAY_S)
        if kind == "canceled":
            self.cancel()
        world.sleep(2 * DAY_S)
        await world.run(hold_s=10)
        world.sleep(3 * DAY_S)

    def cancel(self):
        self.world.command("cancel 1")
        self.bought = replace(self.bought, end="key was canceled")

    async def nothing(self):
        pass

    async def renewal(self):
        is_lifetime = self.bought.last_day == math.inf
        expires = "" if is_lifetime else f"--expires {self.world.day(200)}"
        self.world.command(f"sell 2 --renews 1 {expires}")
        self.bought = replace(self.bought, last_day=math.inf if is_lifetime else 200, end="")

    async def upgrade(self):
        self.world.command("sell 2 --renews 1 --product gold")
        self.bought = replace(self.bought, edition="gold", version="2", end="")
        self.version = "2"

    async def cancellation(self):
        self.cancel()

    async def refund(self):
        self.world.command("refund 1")
        self.bought = replace(self.bought, end="key was (canceled|refunded)")

    async def refunded_renewal(self):
        before = self.bought
        await self.renewal()
        await self.world.run(hold_s=10)
        self.world.command("refund 2")
        self.bought = before
        self.may_run_anyway = True  # Offline, the renewed ticket lasts.

    async def revival(self):
        self.cancel()
        await self.renewal()

    def send(self, route, ahead_s, **fields):
        """Send a shop's request, whose time is that many seconds after the vendor's commands."""
        world = self.world
        self.token = self.token or world.command("token")
        self.time_s = self.time_s or world.start.timestamp() + world.elapsed_s
        timed = {} if ahead_s is None else {"time": self.time_s + ahead_s}
        body = json.dumps({"order": "1", **timed, **fields}).encode()
        with closing(Store(world.vendor.directory)) as store:
            directory = ServiceDirectory(world.vendor.directory)
            service = ActivationService(directory, store, lambda: self.time_s)
            response = respond(service, "POST", f"/v1/{route}", body, f"Bearer {self.token}")
        assert response.status == 200, response.body
        return json.loads(response.body)

    async def longer_fact(self):
        self.send("terms", 2, expires=str(self.world.day(200)))
        self.send("terms", 1, expires=str(self.world.day(3)))
        self.bought = replace(self.bought, last_day=200)  # The vendor's cancellation stands.

    async def shorter_fact(self):
        self.send("terms", 2, expires=str(self.world.day(9)))
        self.send("terms", 1, expires=str(self.world.day(200)))
        self.bought = replace(self.bought, last_day=9)

    async def upgrading_fact(self):
        self.send("terms", 1, product="gold")
        self.bought = replace(self.bought, edition="gold", version="2")
        self.version = "2"

    async def reversed_refund(self):
        self.send("refunds", 1)
        self.send("refund-reversals", 2)
        self.send("refunds", 1)

    async def leaked_key(self):
        """This machine is a stranger's. The payer renews the key that has replaced its key."""
        self.world.command("replace 1")
        await self.renewal()
        self.bought = replace(self.bought, end="key was replaced")

    async def replaced_key(self):
        """This machine is the payer's, who renews and enters the new key."""
        await self.renewal()
        self.key = self.send("replacements", None, replacement="a")["key"]
        assert await self.world.activate(self.key) == ""
        self.entered = self.bought

    async def restored_replacement(self):
        await self.replaced_key()
        await self.restored_backup()
        await self.renewal()
        assert self.world.command("replace 1") == self.key

    async def renewed_code(self):
        key = self.world.vendor.directory.with_name("vendor.key")
        self.world.command(f"renew-codes --key {key}")

    async def restored_backup(self):
        """The backup is older than the activation. The vendor repeats the later commands."""
        directory = self.world.vendor.directory
        shutil.rmtree(directory)
        self.world.home.with_name("backup").rename(directory)
        if self.bought.end:
            self.cancel()

    async def renamed_machine(self):
        self.world.change_hardware(name="build")

    async def reinstalled_machine(self):
        self.world.change_hardware(name="studio", system="c3" * 16)
        self.world.wipe_home()
        self.has_older_key = False
        error = await self.world.activate(self.key)
        is_up = self.world.service == "up"
        assert re.search(
            self.bought.find_denial(EVENT_DAY) or "^$" if is_up else UNAVAILABLE, error
        )
        self.local_fault = error and "no license for cad"

    async def deactivation(self):
        error = await self.world.call("deactivate")
        assert re.search("^$" if self.world.service == "up" else UNAVAILABLE, error)
        self.local_fault = "" if error else "deactivated|no license for cad"

    async def clock_behind(self):
        self.world.clock_error_s = -400 * DAY_S

    async def clock_ahead(self):
        """A ticket is worthless after its end, so a clock that is beyond it must be corrected."""
        self.world.clock_error_s = 400 * DAY_S
        self.local_fault = "clock shows"


EVENTS = (
    *("nothing", "renewal", "upgrade", "cancellation", "refund", "refunded_renewal", "revival"),
    *("renewed_code", "restored_backup", "renamed_machine", "reinstalled_machine", "deactivation"),
    *("clock_behind", "clock_ahead", "longer_fact", "shorter_fact", "upgrading_fact"),
    *("reversed_refund", "leaked_key", "replaced_key", "restored_replacement"),
)
_SETS_SERVICE_FIRST = ("reinstalled_machine", "deactivation")


class Application:
    def __init__(self, world, kind):
        self.world, self.kind = world, kind
        self.client = self.seat = None

    async def open(self, version):
        """Start an application that stays open, if it is of that kind and is licensed."""
        await self.close()
        if self.kind in ("running", "asleep"):
            self.client = self.world.open_client()
            try:
                self.seat = await self.client.checkout("cad", version=version)
            except ClientError:
                return
            await asyncio.sleep(10)

    async def close(self):
        if self.client:
            await self.client.aclose()
        self.client = self.seat = None

    async def wait_until(self, day, version):
        seconds = day * DAY_S + HOUR_S - self.world.elapsed_s
        if self.kind == "running" and self.seat:
            await self.world.work(seconds, self.seat)
        elif self.kind == "short":
            self.world.sleep(seconds - 60)
            await self.world.run(version=version)
            self.world.sleep(60)
        else:
            self.world.sleep(seconds)

    async def observe(self, version):
        """Return the edition that runs, or why nothing does."""
        if self.seat is None:
            return await self.world.run(0 if self.kind == "short" else 10, version=version)
        await asyncio.sleep(70)  # A woken client waits a minute for the network.
        return describe(self.seat)


def expect_online(customer, day):
    """Return a pattern for what the application shows while the service is up."""
    denial = customer.local_fault or customer.bought.find_denial(day)
    if not denial:
        return f"^{customer.bought.edition}$"
    if customer.has_older_key and customer.version == "1" and not customer.local_fault:
        return "^basic$"
    return f"^stopped: .*({denial})"


def expect_offline(customer, before, day, code_days):
    """Return the same while it is down. `before` is the purchase that the machine last saw."""
    runs = "^(basic|pro)$"
    stops = f"^stopped: .*({customer.local_fault or UNAVAILABLE}|{before.find_denial(day) or '$.'})"
    if day > EVENT_DAY + PERIOD_DAYS or customer.local_fault or customer.version != before.version:
        return stops
    if day <= code_days and (not before.find_denial(day) or customer.has_older_key):
        return runs
    return f"{runs}|{stops}" if customer.may_run_anyway else stops


async def play(world, key, event, kind, service):
    code_days = 11 if event == "renewed_code" else 700
    for edition, version in (("basic", 1), ("pro", 1), ("gold", 2)):
        world.vendor.init(
            f"--feature cad --product {edition} --option edition={edition} --version {version} "
            f"--expires {world.day(code_days)}"
        )
    if event == "renamed_machine":
        world.hardware = dict(VM)
    customer, application = Customer(world), Application(world, kind)
    await customer.buy(key)
    await application.open("1")
    before = customer.bought
    if event in _SETS_SERVICE_FIRST:
        world.service = service
    if event in ("reinstalled_machine", "replaced_key", "restored_replacement"):
        await application.close()
    await getattr(customer, event)()
    world.service = service
    before = customer.entered or before
    is_open = bool(application.seat) and event not in ("upgrade", "upgrading_fact")
    if not is_open:
        await application.open(customer.version)

    async def check(day):
        if world.service == "up":
            expected = expect_online(customer, day)
        else:
            expected = expect_offline(customer, before, day, code_days)
        found = await application.observe(customer.version)
        if event == "clock_ahead" and world.clock_error_s:
            # An open seat needs no wall clock, and the service's refusal is a true cause too.
            denial = customer.bought.find_denial(day) or "$."
            expected += f"|{denial}" + "|^(basic|pro)$" * (is_open and day <= 12)
        assert re.search(expected, found), f"day {day}: expected {expected}, found {found}"
        if found.startswith("stopped"):
            await application.close()

    if not (customer.bought.find_denial(EVENT_DAY) or customer.local_fault):
        await check(EVENT_DAY)  # A payment takes effect at once.
    for day in (11, 12, 45):  # A refund takes a day.
        await application.wait_until(day, customer.version)
        await check(day)

    world.service, world.clock_error_s = "up", 0
    if customer.local_fault == "clock shows":
        customer.local_fault = ""
    world.sleep(120)
    await check(45)
    await application.close()

    is_free = bool(customer.local_fault) and event == "deactivation"
    status = 403 if customer.bought.find_denial(45) else 201 if is_free else 409
    assert world.activate_elsewhere(customer.key) == status
    assert all(len(hosts) <= 1 for hosts in world.vendor.list_hosts().values())


@pytest.mark.sweep(168)  # About every fifth cell, so each event meets each application and service.
@pytest.mark.parametrize(
    ("key", "event", "kind", "service"), list(product(KEYS, EVENTS, APPLICATIONS, ("up", "down")))
)
def test_cell(tmp_path, key, event, kind, service):
    async def main():
        with World(tmp_path).installed() as world:
            await play(world, key, event, kind, service)

    run_virtual(main())


@pytest.mark.parametrize(
    "steps", list(permutations(("replace", "fact", "refund", "reverse"))), ids="-".join
)
def test_a_replacement_a_fact_and_a_reversal_arrive_in_any_order(tmp_path, steps):
    """The payment is until day 40, and the fact says day 50. Only the payer runs, until then."""

    async def main():
        with World(tmp_path).installed() as world:
            world.vendor.init("--feature cad --option edition=basic")
            shop = Customer(world)
            old = shop.send("orders", 0, expires=str(world.day(40)))["key"]
            assert await world.activate(old) == ""
            requests = {
                "replace": ("replacements", None, {"replacement": "a"}),
                "refund": ("refunds", 1, {}),
                "fact": ("terms", 2, {"expires": str(world.day(50))}),
                "reverse": ("refund-reversals", 3, {}),
            }
            for route, ahead_s, fields in map(requests.get, steps + steps[:2]):
                new = shop.send(route, ahead_s, **fields)["key"]
            world.sleep(DAY_S + HOUR_S)
            await world.run(hold_s=10)
            assert "key was replaced" in await world.run()
            assert "key was replaced" in await world.activate(old)
            assert await world.activate(new) == ""
            world.sleep(49 * DAY_S)
            assert await world.run() == "basic"
            world.sleep(DAY_S)
            assert f"key expired on {world.day(50)}" in await world.run()

    run_virtual(main())
