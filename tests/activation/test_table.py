"""A customer who has paid runs, and one who has not stops in time and is told why.

Each cell crosses a key, a later event, an application and the state of the service. The key is
entered on day 0, and last used on day 7. The event is on day 10, and a service that is `down` stays
so from then until day 45. `Purchase` is the oracle, and knows only what was paid for.
"""

import asyncio
import math
import re
import shutil
from dataclasses import dataclass, replace
from itertools import product

import pytest

from activation.world import DAY_S, HOUR_S, VM, World, describe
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
    *("clock_behind", "clock_ahead"),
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
    if event == "reinstalled_machine":
        await application.close()
    await getattr(customer, event)()
    world.service = service
    is_open = bool(application.seat) and event != "upgrade"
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


@pytest.mark.sweep(112)  # About every fifth cell, so each event meets each application and service.
@pytest.mark.parametrize(
    ("key", "event", "kind", "service"), list(product(KEYS, EVENTS, APPLICATIONS, ("up", "down")))
)
def test_cell(tmp_path, key, event, kind, service):
    async def main():
        with World(tmp_path).installed() as world:
            await play(world, key, event, kind, service)

    run_virtual(main())
