"""The simulated company: a parent, its sites, the links between them, and everybody's clients."""

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

from consistency import wire

from licraft.core.seat_distribution import MAX_SEATS
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.schema.sites import SiteLimitsBody, SiteSettings
from licraft.server.license_server import LicenseServer
from licraft.testing.clock import ManualClock
from simulation.actors.client_behavior import ClientBehavior
from simulation.actors.seat_user import SeatUser
from simulation.holders import SafetyBroken
from simulation.plan import clock_rate
from simulation.sites.checker import ClientHolders, CompanyChecker
from simulation.sites.licenses import FEATURES, PRICES, QUEUED, PolicyAuthor, Vendor, list_needs
from simulation.sites.offices import Office
from simulation.sites.plan import Plan
from simulation.sites.users import BookingJob, Laptop, Program, Script, UnrulyClient, Waiter
from simulation.sites.wan import Wan
from simulation.trace import Trace

_NAMES = ("parent", "lyon", "oslo", "rome")


class Company:
    """Starts the pools and their clients."""

    def __init__(self, plan: Plan, trace: Trace):
        self.plan, self.trace, self.tally = plan, trace, Counter[str]()
        self.random = rng = random.Random(f"company {plan.seed}")
        self.offices = [
            Office(_NAMES[n], size, plan, rng, self.tally) for n, size in enumerate(plan.servers)
        ]
        self.parent, *self.sites = self.offices
        self.wans = {site: Wan(site.name, self.parent, rng, self.tally) for site in self.sites}
        self.duplicates: list[Office] = []
        """The pools that have run under the name of a live site."""
        self.vendor, self.policies = Vendor(rng, plan.traits, plan.scale), PolicyAuthor(rng)
        self.checker = CompanyChecker(
            plan, self.parent, self.vendor, self.policies, trace, self.tally
        )
        self.clients: dict[Office, dict[SeatUser, asyncio.Task[None]]] = {}
        self._client_count = 0

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task whose exception ends the run."""
        task = asyncio.ensure_future(work)
        task.add_done_callback(lambda _: task.cancelled() or task.result())
        return task

    async def start(self):
        """Install the first license, connect the sites, and start the clients."""
        keys = wire.trusted_keys()
        self.parent.on_server_start = lambda server: server.license_manager.reload(keys)
        await self.start_pool(self.parent)
        await self.insist(self.parent, self.install_license)
        if {"policy", "queue"} & set(self.plan.traits):
            await self.insist(self.parent, partial(self.install_policy, has_limits=False))
        unlimited = {QUEUED: SiteLimitsBody(0, MAX_SEATS)} if "queue" in self.plan.traits else {}
        for site in self.sites:
            site.on_server_start = self.wans[site].attach
            settings = SiteSettings(self.choose_limits(), unlimited)
            site.site_file = await self.parent.find_leader().admin.sites.add(site.name, settings)
            await self.start_pool(site)
            await self.join(site)
        for office in self.offices:
            self.start_clients(office)

    async def install_license(self, server: LicenseServer) -> object:
        """Install the vendor's next license."""
        text = self.vendor.issue(server.state.pool_key)
        return await server.admin.change_handlers.install_license(text, alone=True, force=True)

    async def install_policy(self, server: LicenseServer, *, has_limits: bool = True) -> object:
        """Install a new policy."""
        request = PolicyRequest(self.policies.write(has_limits=has_limits), anyway=True)
        return await server.admin.change_handlers.install_policy(request)

    async def start_pool(self, office: Office, secret: str = ""):
        """Give an office a new pool."""
        await office.start_pool(secret)
        self.checker.watch(office)

    def add_duplicate(self, site: Office) -> Office:
        """Return a new office that has a site's name, file and backups, but its own link."""
        twin = Office(site.name, len(site.servers), self.plan, self.random, self.tally)
        twin.site_file, twin.backups = site.site_file, site.backups
        twin.on_server_start = Wan(site.name, self.parent, self.random, self.tally).attach
        self.duplicates.append(twin)
        return twin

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
        rng, scale = self.random, self.plan.scale
        floor, cap = rng.choice(self.plan.floors), rng.choice((None, None, 2, 3, 5))
        return SiteLimitsBody(
            floor * scale,
            cap and max(floor, cap) * scale,
            rng.choice(self.plan.timing.site_leases_s),
        )

    def start_clients(self, office: Office):
        """Start an office's clients."""
        plan = self.plan
        kinds = [UnrulyClient] * plan.clients + [Laptop, BookingJob] * plan.keepers
        kinds += [Program] * plan.programs + [Script] * plan.scripts
        kinds += [Waiter] * 3 * ("queue" in plan.traits)
        clients = [self._make_client(kind, office) for kind in kinds]
        self.clients[office] = {
            each: self.spawn(each.live(self._list_features(office, each))) for each in clients
        }

    def stop_clients(self, office: Office):
        """Destroy an office's clients, so that nobody uses their seats."""
        for task in self.clients.pop(office).values():
            task.cancel()
        self.checker.forget(office)

    def _list_features(self, office: Office, client: SeatUser) -> list[str]:
        need = office.network.needs[client.name]
        features = [need.feature] if need and need.prover else list(FEATURES)
        products = [code.feature for code in client.habits.prices if code.paid_with in features]
        return features if isinstance(client, BookingJob) else 2 * features + products

    def _make_client(self, kind: type[SeatUser], office: Office) -> SeatUser:
        rng, timing = self.random, self.plan.timing
        self._client_count += 1
        name, ttl_s = f"c{self._client_count}", timing.ttl_s
        needs = list_needs(self.plan.traits)
        has_need = needs and kind not in (BookingJob, Waiter) and rng.random() < 0.7
        need = office.network.needs[name] = rng.choice(needs) if has_need else None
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
            seats=1 if issubclass(kind, Program) else rng.choice((1, 1, 2)),
            prices=PRICES if "products" in self.plan.traits else (),
            tell=lambda who, what: self.trace.tell(f"{office.name} {who}", what),
        )
        holders = ClientHolders(self.checker, office, need)
        client = kind(name, habits, office.network, holders, rng, lambda: None)
        if isinstance(client, Laptop):
            client.times_s = (ttl_s / 2, ttl_s, timing.site_leases_s[1] * 0.8)
            habits.stay_s, habits.pause_s = 2 * ttl_s, ttl_s / 2
        if isinstance(client, BookingJob):
            client.lasts_s = rng.choice((0.6, 1.5)) * ttl_s
            habits.pause_s = ttl_s / 2
        if kind is Program:
            habits.stay_s, habits.pause_s = 3 * ttl_s, ttl_s / 6
        if kind is Script:
            habits.stay_s, habits.pause_s = timing.lease_s / 7, timing.lease_s / 7
        if kind is Waiter:
            habits.stay_s = habits.pause_s = 1.5 * self.checker.fairness.delay_s
        return client
