"""The simulated company: a parent, its sites, the links between them, and everybody's clients."""

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from licraft.schema.problems import Problem
from licraft.schema.sites import SiteLimitsBody, SiteSettings
from licraft.server.license_server import LicenseServer
from licraft.testing.clock import ManualClock
from simulation.client_behavior import ClientBehavior
from simulation.clients import Client
from simulation.holders import SafetyBroken
from simulation.jobs import Job
from simulation.offline_clients import OfflineClient
from simulation.plan import clock_rate
from simulation.seat_user import SeatUser
from simulation.sites.checker import ClientHolders, CompanyChecker
from simulation.sites.licenses import FEATURES, SPECIAL_NEEDS, Vendor
from simulation.sites.offices import Office
from simulation.sites.plan import Plan
from simulation.sites.wan import Wan
from simulation.trace import Trace

T = TypeVar("T")

_NAMES = ("parent", "lyon", "oslo", "rome")


class _TimedSessions(SeatUser):
    """Tells the checker when each session begins."""

    async def _run(self, features: list[str]):
        self._holders.asked_s = asyncio.get_running_loop().time()
        await super()._run(features)


class _Client(_TimedSessions, Client):
    pass


class _Laptop(_TimedSessions, OfflineClient):
    pass


class _Job(_TimedSessions, Job):
    def _choose_some(self, features: list[str]) -> list[str]:
        return self._random.sample(features, self._random.choice((1, 1, 2)))

    async def _step(self, job: str, number: int, feature: str):
        await super()._step(job, number, feature)
        await asyncio.sleep(self._random.uniform(0.0, self.lasts_s / 2))

    async def _request_any_server(self, call: str, *arguments: Any) -> tuple[float, Any]:
        """Count a booking's time from the first attempt, which may be the one that made it."""
        sent_s = self.habits.clock.now()
        return sent_s, (await super()._request_any_server(call, *arguments))[1]


class Company:
    """Starts the pools and their clients."""

    def __init__(self, plan: Plan, trace: Trace):
        self.plan, self.trace, self.tally = plan, trace, Counter[str]()
        self.random = rng = random.Random(f"company {plan.seed}")
        self.offices = [Office(_NAMES[n], size, plan, rng) for n, size in enumerate(plan.servers)]
        self.parent, *self.sites = self.offices
        self.wans = {site: Wan(site.name, self.parent, rng, self.tally) for site in self.sites}
        self.vendor = Vendor(rng, has_classes=plan.has_classes)
        self.checker = CompanyChecker(plan, self.offices, trace, self.tally)
        self.clients: dict[Office, dict[SeatUser, asyncio.Task[None]]] = {}
        self._client_count = 0

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task whose exception ends the run."""
        task = asyncio.ensure_future(work)
        task.add_done_callback(lambda _: task.cancelled() or task.result())
        return task

    async def start(self):
        """Install the first license, connect the sites, and start the clients."""
        await self.start_pool(self.parent)
        text = self.vendor.issue()
        await self.insist(self.parent, lambda server: server.admin.changes.install_license(text))
        for site in self.sites:
            site.on_server_start = self.wans[site].attach
            settings = SiteSettings(self.choose_limits())
            site.site_file = await self.parent.find_leader().admin.sites.add(site.name, settings)
            await self.start_pool(site)
            await self.join(site)
        for office in self.offices:
            self.start_clients(office)

    async def start_pool(self, office: Office, secret: str = ""):
        """Give an office a new pool."""
        await office.start_pool(secret)
        self.checker.watch(office)

    async def join(self, site: Office):
        """Make a site's new pool that site."""
        await self.insist(site, lambda server: server.admin.sites.join(site.site_file))

    async def insist(self, office: Office, request: Callable[[LicenseServer], Awaitable[Any]]):
        """Repeat an administrator's request to a new pool, which no fault affects yet."""
        answer: object = "it has no leader"
        for _ in range(10):
            if (server := office.find_leader()) is not None:
                answer = await request(server)
                if not isinstance(answer, Problem):
                    return
            await asyncio.sleep(self.plan.timing.lease_s)
        raise SafetyBroken(f"{office.name} refuses its administrator: {answer}")

    def choose_limits(self) -> SiteLimitsBody:
        """Return a random floor, cap and lease time."""
        rng = self.random
        floor, cap = rng.choice(self.plan.floors), rng.choice((None, None, 2, 3, 5))
        return SiteLimitsBody(floor, cap, rng.choice(self.plan.timing.site_leases_s))

    def start_clients(self, office: Office):
        """Start an office's clients."""
        kinds = [_Client] * self.plan.clients + [_Laptop, _Job] * self.plan.keepers
        clients = [self._make_client(kind, office) for kind in kinds]
        self.clients[office] = {each: self.spawn(each.live(list(FEATURES))) for each in clients}

    def _make_client(self, kind: type[SeatUser], office: Office) -> SeatUser:
        rng, timing = self.random, self.plan.timing
        self._client_count += 1
        name, ttl_s = f"c{self._client_count}", timing.ttl_s
        has_need = self.plan.has_classes and kind is not _Job and rng.random() < 0.5
        need = office.network.needs[name] = rng.choice(SPECIAL_NEEDS) if has_need else None
        habits = ClientBehavior(
            ManualClock(rate=clock_rate(rng, self.plan.drift), source=office.pool.now),
            heartbeat_part=rng.choice((1 / 3, 1 / 3, 0.9)),
            stay_s=rng.choice((0.3, 1.0, 4.0)) * ttl_s,
            pause_s=rng.choice((0.3, 1.0, 2.0)) * ttl_s,
            greed=rng.choice((1, 1, 3)),
            revives=False,
            loyal=False,
            wanders=0.05,
            timeout_s=max(2.0, timing.lease_s / 3),
            seats=rng.choice((1, 1, 2)),
            tell=lambda who, what: self.trace.tell(f"{office.name} {who}", what),
        )
        holders = ClientHolders(self.checker, office, need)
        client = kind(name, habits, office.network, holders, rng, lambda: None)
        if isinstance(client, OfflineClient):
            client.times_s = (ttl_s / 2, ttl_s, timing.site_leases_s[1] * 0.8)
            habits.stay_s, habits.pause_s = 2 * ttl_s, ttl_s / 2
        if isinstance(client, Job):
            client.lasts_s = rng.choice((0.6, 1.5)) * ttl_s
            habits.pause_s = ttl_s / 2
        return client
