"""Injects faults at the parent, at the sites and between them, several at a time.

Each fault repairs itself. All stay within the assumptions of docs/start/limits.rst.
"""

import asyncio
import math
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from licraft.schema.sites import SiteSettings, SiteWriteOff
from licraft.server.license_server import LicenseServer
from licraft.server.tick_scheduler import IDLE_TICK_S
from licraft.testing.shared_log import COMMITTED, LOST, UNHEARD, Fate, late, twice
from simulation.holders import SafetyBroken
from simulation.injection.machines import JUMPS_S
from simulation.injection.network import FaultRates
from simulation.randomness import waiting_s
from simulation.sites.company import Company
from simulation.sites.licenses import FEATURES
from simulation.sites.offices import Office
from simulation.sites.plan import DISASTERS

_BACKUPS = 12
_DISASTER_SHARE = 0.4
"""Disasters are rarer than other faults, because the pools need long to recover from them."""


class _Busy(Exception):
    """A fault cannot start, because another one has its servers or a precondition is not met."""


class FaultInjector:
    """Starts the faults of a plan at random times."""

    def __init__(self, company: Company):
        self._company, self._random = company, company.random
        self._plan, self._timing = company.plan, company.plan.timing
        self._parent = company.parent
        self._loop = asyncio.get_running_loop()
        self._backup_blockers = 0
        self._duplicated_s: dict[Office, float] = {}
        self._faults: dict[str, Callable[[], Coroutine[Any, Any, None]]] = {
            "cut link": lambda: self._cut(("out", "back"), self._choose_time_s()),
            "one-way link": lambda: self._cut(
                (self._random.choice(("out", "back")),), self._choose_time_s()
            ),
            "outage past the lease": lambda: self._cut(
                ("out", "back"), 1.2 * max(self._timing.site_leases_s)
            ),
            "flapping link": self._flap,
            "lossy link": self._disturb_wan,
            "lossy LAN": self._disturb_lan,
            "leader change": self._change_leader,
            "pause": self._pause,
            "pause before an answer": self._pause_before_answer,
            "crash": partial(self._restart, "crash", reboot=False),
            "reboot": partial(self._restart, "reboot", reboot=True),
            "reboot of all servers": partial(
                self._restart, "reboot of all servers", reboot=True, is_total=True
            ),
            "partition": self._partition,
            "late commits": self._delay_commits,
            "wall clock jump": self._move_wall_clock,
            "restore of the parent": self._restore_parent,
            "restore of a site": self._restore_site,
            "lost site": self._lose_site,
            "license change": self._change_license,
            "limit change": self._change_limits,
            "policy change": self._change_policy,
            "duplicate site": self._duplicate_site,
        }

    async def run(self):
        """Inject faults for the plan's duration, and return when all have been repaired."""
        rng, end_s = self._random, self._loop.time() + self._timing.duration_s
        backups, running = self._company.spawn(self._back_up_regularly()), []
        for site in self._company.sites:
            self._company.spawn(self._rejoin_when_displaced(site))
        while self._loop.time() < end_s:
            await asyncio.sleep(waiting_s(rng, self._plan.calm_s))
            name = rng.choice(self._plan.faults)
            if name not in DISASTERS or rng.random() < _DISASTER_SHARE:
                running.append(self._company.spawn(self._inject(name)))
        await asyncio.gather(*running)
        backups.cancel()

    async def _inject(self, name: str):
        with suppress(_Busy):
            await self._faults[name]()
            self._company.tally[f"fault: {name}"] += 1

    async def _back_up_regularly(self):
        while True:
            await asyncio.sleep(self._timing.duration_s / _BACKUPS)
            for office in self._company.offices:
                if office is not self._parent or not self._backup_blockers:
                    await office.back_up()
                if not self._plan.raft:
                    office.pool.log.compact()

    def _note(self, office: Office, what: str):
        self._company.trace.tell("fault", f"{office.name}: {what}")

    def _choose_time_s(self) -> float:
        timing = self._timing
        most_s = (timing.lease_s, timing.ttl_s, 1.3 * self._random.choice(timing.site_leases_s))
        return self._random.uniform(0.0, self._random.choice(most_s))

    def _choose_office(self) -> Office:
        return self._random.choice(self._company.offices)

    def _choose_site(self) -> Office:
        return self._random.choice(self._company.sites)

    @contextmanager
    def _occupy(self, office: Office, servers: Sequence[str]) -> Iterator[None]:
        """Keep other faults from stopping, starting or replacing these servers."""
        if office.busy.intersection(servers):
            raise _Busy
        office.busy.update(servers)
        try:
            with office.faults.during():
                yield
        finally:
            office.busy.difference_update(servers)

    def _choose_server(self, office: Office) -> str:
        """Return any server, but most often the leader."""
        leader = office.find_leader()
        is_leader = leader is not None and self._random.random() < 0.5
        return leader.name if is_leader else self._random.choice(office.servers)

    # Links.

    async def _cut(self, directions: Sequence[str], time_s: float, site: Office | None = None):
        site = site or self._choose_site()
        self._note(site, f"link is cut {' and '.join(directions)} for {time_s:.1f} s")
        cuts = self._company.wans[site].cuts
        cuts.update(directions)
        with site.link_faults.during():
            await asyncio.sleep(time_s)
        cuts.subtract(directions)

    async def _flap(self):
        rng, site = self._random, self._choose_site()
        period_s = rng.choice((1.0, 10.0, self._timing.ttl_s / 3))
        for _ in range(rng.randint(3, 12)):
            await self._cut(("out", "back"), rng.uniform(0.0, period_s), site)
            await asyncio.sleep(rng.uniform(0.0, period_s))

    def _choose_rates(self, late_s: float) -> FaultRates:
        return FaultRates(*(self._random.choice((0.0, 0.1, 0.4)) for _ in range(4)), late_s)

    async def _disturb_wan(self):
        site = self._choose_site()
        wan = self._company.wans[site]
        wan.trouble = self._choose_rates(self._random.choice(self._timing.site_leases_s))
        self._note(site, f"link has {wan.trouble}")
        with site.link_faults.during():
            await asyncio.sleep(self._timing.ttl_s + self._choose_time_s())
        wan.trouble = FaultRates()

    async def _disturb_lan(self):
        office = self._choose_office()
        office.network.trouble = self._choose_rates(self._timing.ttl_s / 4)
        self._note(office, f"clients have {office.network.trouble}")
        with office.faults.during():
            await asyncio.sleep(self._choose_time_s())
        office.network.trouble = FaultRates()

    # Servers.

    async def _change_leader(self):
        office = self._choose_office()
        leader = office.find_leader()
        if leader is None or len(office.servers) == 1 or office.busy:
            raise _Busy
        self._note(office, f"{leader.name} steps down")
        with office.faults.during():
            leader.engine.step_down(self._timing.lease_s)

    async def _pause(self):
        office = self._choose_office()
        name = self._choose_server(office)
        with self._occupy(office, [name]):
            self._note(office, f"{name} is paused")
            office.pool.pause(name)
            await asyncio.sleep(self._choose_time_s())
            office.pool.resume(name)
            self._note(office, f"{name} resumes")

    async def _pause_before_answer(self):
        """A site's leader reads an answer only after another server has taken its place."""
        site = self._choose_site()
        leader, wan = site.find_leader(), self._company.wans[site]
        if leader is None or len(site.servers) < 3:
            raise _Busy
        with self._occupy(site, [leader.name]):
            paused = asyncio.Event()
            wan.on_lease[leader.name] = lambda: (site.pool.pause(leader.name), paused.set())
            with suppress(TimeoutError):
                await asyncio.wait_for(paused.wait(), self._timing.ttl_s)
            if wan.on_lease.pop(leader.name, None) is not None:
                raise _Busy
            self._note(site, f"{leader.name} is paused before it reads an answer")
            await asyncio.sleep(self._choose_time_s())
            site.pool.resume(leader.name)
            self._note(site, f"{leader.name} resumes")

    async def _restart(self, what: str, *, reboot: bool, is_total: bool = False):
        office = self._choose_office()
        names = list(office.servers) if is_total else [self._choose_server(office)]
        with self._occupy(office, names):
            self._note(office, f"{what}: {', '.join(names)}")
            for name in names:
                office.pool.crash(name)
            await asyncio.sleep(self._choose_time_s())
            for name in self._random.sample(names, len(names)):
                self._note(office, f"{name} starts")
                office.pool.start(name, reboot=reboot)
                await asyncio.sleep(self._random.uniform(0.0, self._timing.lease_s))

    async def _partition(self):
        office = self._choose_office()
        if len(office.servers) == 1:
            raise _Busy
        name, log = self._choose_server(office), office.pool.log
        with self._occupy(office, [name]):
            self._note(office, f"{name} is isolated")
            log.isolate(name)
            await asyncio.sleep(self._choose_time_s())
            log.heal()
            self._note(office, "the partition ends")

    async def _delay_commits(self):
        """Proposals are lost, or are committed late or twice."""
        rng, office = self._random, self._choose_office()
        if self._plan.raft or office.busy == set(office.servers):
            raise _Busy

        def choose_fate(server: str, command: bytes) -> Fate:
            if rng.random() > 0.15:
                return COMMITTED
            after_s = rng.uniform(0.0, rng.choice((1.0, self._timing.lease_s, self._timing.ttl_s)))
            return rng.choice((late(after_s), twice(after_s), UNHEARD, LOST))

        log = office.pool.log
        self._note(office, "commits are unreliable")
        log.fate = choose_fate
        with office.faults.during():
            await asyncio.sleep(self._timing.ttl_s + self._choose_time_s())
        log.fate = lambda server, command: COMMITTED

    async def _move_wall_clock(self):
        """Set a wall clock forward or back, and usually correct it later."""
        if "expiry" in self._plan.traits:
            raise _Busy
        rng, office = self._random, self._choose_office()
        name = rng.choice(office.servers)
        jump_s = rng.choice((-1, 1)) * rng.choice((*JUMPS_S, self._choose_time_s()))
        await self._set_wall_clock(office, name, jump_s)
        await asyncio.sleep(self._choose_time_s())
        if rng.random() < 0.7:
            with suppress(_Busy):
                await self._set_wall_clock(office, name, -jump_s)

    async def _set_wall_clock(self, office: Office, name: str, jump_s: float):
        # A site's server must be running when its clock is set back, and get to notice that.
        must_notice = jump_s < 0 and office is not self._parent
        with self._occupy(office, [name] if must_notice else []):
            self._note(office, f"the wall clock of {name} is set by {jump_s:g} s")
            clock = office.pool.clocks[name]
            clock.set_wall(clock.wall() + jump_s)
            await asyncio.sleep(2 * max(IDLE_TICK_S, self._timing.tick_s))

    # Disasters.

    @contextmanager
    def _outdate_backups(self) -> Iterator[None]:
        """Wrap a change that a backup of the parent must not predate."""
        self._parent.backups.clear()
        self._backup_blockers += 1
        try:
            yield
        finally:
            self._backup_blockers -= 1

    async def _restore_parent(self):
        company, parent = self._company, self._parent
        if not parent.backups:
            raise _Busy
        with self._occupy(parent, parent.servers):
            number = self._random.randrange(len(parent.backups))
            backup = parent.backups[number]
            del parent.backups[number + 1 :]  # This restore may raise the caps that they have.
            self._note(parent, f"is lost, and restored from {backup.taken_s:.0f} s")
            parent.destroy_pool()
            await asyncio.sleep(self._choose_time_s() / 2)
            await company.start_pool(parent, backup.secret)
            await company.insist(parent, lambda server: server.admin.backups.restore(backup.saved))
            await asyncio.sleep(self._timing.ttl_s * (1 + self._plan.drift))
            company.checker.forget(parent, backup.taken_s - self._timing.lease_s)
            text = backup.license_text
            await company.insist(
                parent, lambda server: server.admin.change_handlers.install_license(text)
            )

    async def _restore_site(self):
        site = self._choose_site()
        if not site.backups:
            raise _Busy
        with self._occupy(site, site.servers), self._outdate_backups():
            self._note(site, "its servers are lost")
            site.destroy_pool()
            await asyncio.sleep(self._choose_time_s() / 2)
            await self._rebuild(site, from_backup=True)

    async def _lose_site(self):
        """A site is destroyed with all its clients, perhaps written off, and later rebuilt."""
        company, site = self._company, self._choose_site()
        with self._occupy(site, site.servers), self._outdate_backups():
            self._note(site, "is destroyed")
            site.destroy_pool()
            company.stop_clients(site)
            await asyncio.sleep(self._choose_time_s() / 2)
            if self._random.random() < 0.6:
                with suppress(_Busy):
                    await self._administer(
                        lambda server: server.admin.sites.write_off(site.name, SiteWriteOff())
                    )
                    company.tally["write-offs"] += 1
            await self._rebuild(
                site, from_backup=bool(site.backups) and self._random.random() < 0.5
            )
            company.start_clients(site)

    async def _rebuild(self, site: Office, *, from_backup: bool):
        company = self._company
        self._note(site, "is restored from a backup" if from_backup else "joins as a new pool")
        backup = self._random.choice(site.backups) if from_backup else None
        await company.start_pool(site, backup.secret if backup else "")
        if backup is None:
            await company.join(site)
        else:
            await company.insist(site, lambda server: server.admin.backups.restore(backup.saved))
        if site in company.sites:
            company.spawn(self._block_backups_until_contact(site))

    async def _block_backups_until_contact(self, site: Office):
        """A rebuild is complete when the parent has answered the new pool."""
        pool = site.pool
        with self._outdate_backups():
            await pool.until(
                lambda: site.pool is not pool or site.state.license.sequence > 0, within_s=math.inf
            )

    async def _duplicate_site(self):
        """A second pool runs with a live site's file or backup, and has clients of its own."""
        company, site, timing = self._company, self._choose_site(), self._timing
        if any(each.pools[-1].running for each in company.duplicates) or site.busy:
            raise _Busy
        twin = company.add_duplicate(site)
        self._duplicated_s[site] = self._loop.time()
        with twin.faults.during(), self._outdate_backups():
            self._note(site, "is duplicated")
            await self._rebuild(
                twin, from_backup=bool(site.backups) and self._random.random() < 0.5
            )
            company.start_clients(twin)
            await asyncio.sleep(timing.lease_s + self._choose_time_s())
            company.stop_clients(twin)
            twin.destroy_pool()

    async def _rejoin_when_displaced(self, site: Office):
        """A duplicate may take the place of a site that is out of contact, but of no other."""
        company, timing = self._company, self._timing
        while True:
            await asyncio.sleep(timing.lease_s)
            uplink, server = site.state.uplink, site.find_leader()
            if not (server and uplink and uplink.error and uplink.error_code == "superseded"):
                continue
            since_s = self._duplicated_s.get(site, 0.0) - 2 * timing.ttl_s
            if site.is_connected_since(since_s) and self._parent.is_connected_since(since_s):
                raise SafetyBroken(f"a duplicate has displaced the connected site {site.name}")
            self._note(site, "joins again, to replace its duplicate")
            company.tally["displaced sites that joined again"] += 1
            with site.link_faults.during(), self._outdate_backups():
                company.spawn(server.admin.sites.join(replace(site.site_file, replace=True)))
                await asyncio.sleep(timing.ttl_s)

    # Changes by the parent's administrator.

    async def _administer(self, request: Callable[[LicenseServer], Coroutine[Any, Any, Any]]):
        """Send a request to the parent's leader, and wait until it can no longer take effect."""
        server = self._parent.find_leader()
        if server is None or not server.state.license.sequence:
            raise _Busy
        sending = self._company.spawn(request(server))
        await asyncio.sleep(self._timing.ttl_s + 2 * self._timing.lease_s)
        sending.cancel()

    async def _change_license(self):
        company = self._company

        async def install(server: LicenseServer):
            kind = company.vendor.change_terms()
            company.tally[kind] += 1
            self._note(self._parent, f"gets a {kind}")
            await company.install_license(server)

        await self._administer(install)

    async def _change_policy(self):
        if "policy" not in self._plan.traits:
            raise _Busy
        await self._administer(self._company.install_policy)

    async def _change_limits(self):
        site, limits = self._choose_site(), self._company.choose_limits()
        feature = self._random.choice(("", *FEATURES))
        settings = SiteSettings(None, {feature: limits}) if feature else SiteSettings(limits)

        async def set_limits(server: LicenseServer):
            self._note(site, f"gets {limits} for {feature or 'all features'}")
            await server.admin.sites.set_limits(site.name, settings)

        with self._outdate_backups():
            await self._administer(set_limits)
