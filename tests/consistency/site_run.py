"""Plays a configuration on a parent pool with two sites, and on the model."""

import asyncio
import random
from collections import Counter
from contextlib import AsyncExitStack
from copy import copy
from functools import partial
from itertools import product
from math import inf
from unittest import mock

from consistency import sites
from consistency import vocabulary as v
from consistency.driver import HEARTBEAT_S, make_pool
from consistency.model import Model, reconnect
from consistency.responses import keep_possible, may_refer, require
from consistency.run import MAX_STATES, Run, Step
from consistency.site_driver import SiteDriver
from consistency.state import Site, State
from consistency.views import exchange_reports
from consistency.vocabulary import PARENT, SITES
from licraft.server.sites.operations import ListHolders

ACROSS_POOLS_S = 2.0
"""How long the other pools may take to learn of a change (sites.rst)."""
LOCAL_S = 0.6
REFERRAL_S = 4.5
"""How long a site may look for seats before it refers a request that is willing to wait."""
LINK_TICK_S = 0.1
STEPS_PER_OVERVIEW = 5
"""Reading the parent's overview makes the sites renew their leases, which could hide a fault."""
REFILL_S = 60
"""How long a site may take to get its floor once the seats are free."""


class SiteRun(Run):
    """`model` is that of the connected pools. Each site without a link has one in `islands`."""

    def __init__(self, configuration, all_views=False):
        super().__init__(configuration, all_views)
        state = State(sites=tuple(map(Site, SITES)), allows_any_order=configuration.is_lenient)
        self.model = Model([state])
        self.islands = {}

    @property
    def is_ambiguous(self):
        return any(len(each.states) > MAX_STATES for each in (self.model, *self.islands.values()))

    async def _play(self):
        configuration = self.configuration
        async with AsyncExitStack() as stack:
            # A site's random ID decides which of the parent's servers it talks to.
            source = random.Random(configuration.seed)
            stack.enter_context(
                mock.patch("secrets.token_hex", lambda n: source.randbytes(n).hex())
            )
            start = stack.enter_async_context
            self.pool = await start(self._make_pool())
            self.driver = SiteDriver(self.pool)
            for name, servers in zip(SITES, configuration.site_servers, strict=True):
                pool = await start(make_pool(servers, configuration.seed, name))
                await self.driver.add_site(name, pool)
            self.driver.pause_reports()
            loop = asyncio.get_running_loop()
            ticking = loop.repeat(LINK_TICK_S, self.driver.tick_links, until=lambda: False)
            stack.callback(lambda: ticking.cancel() or ticking.result())
            for operation in configuration.operations:
                await self._perform(operation)
                if self.is_ambiguous:
                    return
            if configuration.ends_empty:
                await self._check_out_everything()

    async def _perform(self, operation):
        driver = self.driver
        if not (operation := driver.resolve(operation)):
            return
        if isinstance(operation, v.Outage):
            await self._perform(v.StartLastServer(0))
        if isinstance(operation, v.PoolEvent):
            await self._withdraw_requests(operation.site)
        if isinstance(operation, v.CutLink | v.RestoreLink):
            await self._end_sessions(v.GiveBack, "planned")
        self.steps.append(step := Step(operation, driver.events, self._is_cleaning_up))
        if isinstance(operation, v.Request) and not self._is_cleaning_up:
            model = self.islands.get(operation.client.site, self.model)
            self.requests += 1
            self.open_requests += len(model.list_outcomes(operation)) > 1
        self._start_s = self.pool.now()
        self._follow_link(operation)
        self._note_editions()
        result = await driver.perform(operation)
        try:
            await self._settle(self._choose_pause_s(operation))
            self.islands = await self._explain(operation, result)
            self.model = self.islands.pop(PARENT)
        finally:
            events, driver.events = driver.events, []
            step.observed = [result] * bool(result) + events
        for denial in (each for each in events if isinstance(each, v.Denied) and each.is_referral):
            await self._perform(driver.continue_at_parent(denial))

    def _choose_pause_s(self, operation):
        """Return how long the pools get to finish an operation before the next one begins."""
        waiting = [each.request for each in self.driver.list_sessions("waiting")]
        if operation in waiting and may_refer(self.model.states[0], operation):
            return REFERRAL_S
        return LOCAL_S if self._is_immediate(operation) and not waiting else ACROSS_POOLS_S

    async def _withdraw_requests(self, site):
        """The order of the queue is not defined while a server or a link fails."""
        for session in self.driver.list_sessions("waiting")[::-1]:
            if site in (PARENT, session.request.client.site):
                await self._perform(v.Withdraw(0, session.request.id))

    def _follow_link(self, operation):
        if isinstance(operation, v.CutLink):
            parts = zip(*(sites.split(s, operation.site) for s in self.model.states), strict=True)
            self.model, self.islands[operation.site] = map(Model, parts)
        elif isinstance(operation, v.RestoreLink):
            pairs = product(self.model.states, self.islands.pop(operation.site).states)
            self.model = Model(reconnect(*each) for each in pairs)

    def _note_editions(self):
        for name in (each for each in SITES if each not in self.islands):
            lease = self.driver.read_lease(name)
            editions = frozenset((code.feature, code.edition) for code, seats in lease if seats)
            states = self.model.states
            self.model.states = [sites.update_site(s, name, editions=editions) for s in states]

    def _list_timers(self, states=None):
        models = self.model, *self.islands.values()
        return super()._list_timers(states or [state for each in models for state in each.states])

    async def _compare(self, operation, result, is_complete=True):
        """Return the models after a step, by the name of their first pool."""
        driver = self.driver
        checks = await self._read_views()
        models = {name: copy(each) for name, each in {PARENT: self.model, **self.islands}.items()}

        def owner(site):
            return site if site in models else PARENT

        for name, model in models.items():
            model.states = [self._note_leases(each, operation) for each in model.states]
            pools = [site for site in driver.pools if owner(site) == name]
            events = [
                e for e in driver.events if driver.sessions[e.id].request.client.site in pools
            ]
            applies = driver.site_of(operation) in pools or isinstance(operation, v.SetClockForward)
            own = (operation, result) if applies else (v.Sleep(0, 0), None)
            model.step(*own, events, self._start_s, self.pool.now())
            for check in (check for site in pools for check in checks[site]):
                model.states = keep_possible(model.states, check)
        return models

    async def _read_views(self):
        """Return for each pool the functions that compare its views with a state."""
        driver, checks = self.driver, {site: [] for site in self.driver.pools}
        for pool in driver.pools.values():
            if len(pool.names) > 1:
                await exchange_reports(pool)
        if (len(self.steps) + self.configuration.seed) % STEPS_PER_OVERVIEW == 0:
            parent = driver.leader(PARENT)
            holders = await parent.admin.company.list_checkouts(ListHolders())
            await parent.admin.company.refresh_use()
            checks[PARENT].append(partial(_compare_holders, holders))
            checks[PARENT].append(partial(_compare_use_at_sites, driver.list_sites()))
        for site, own in checks.items():
            own.append(
                partial(
                    _compare_counts, site, driver.leader(site).admin.views.list_features().features
                )
            )
        return checks

    def _note_leases(self, state, operation):
        """The pools choose a lease's size. Without the link, only a new day can change it."""
        for site in (each for each in state.sites if each.is_cut_off):
            lease, kept = self.driver.read_lease(site.name), self.driver.read_kept(site.name)
            may_change = isinstance(operation, v.CutLink | v.SetClockForward)
            require(may_change or lease == site.lease, "a lease changed without a link", lease)
            leased = Counter()
            for code, seats in lease:
                leased[code.feature] += seats if seats < inf else 0
            require(leased <= Counter(kept), "the parent has freed leased seats", (lease, kept))
            state = sites.update_site(state, site.name, lease=lease, kept=tuple(kept.items()))
        return state

    async def _check_out_everything(self):
        self._is_cleaning_up = True
        for name in SITES:
            await self._perform(v.RestoreLink(0, name))
        await self._end_all_sessions()
        await self._check_floors()
        for site in self.model.states[0].sites:
            if site.floor or site.cap < inf:
                await self._perform(v.SetLimits(0, site.name))
        await super()._check_out_everything()

    async def _check_floors(self):
        """No site stays below its floor while the parent has a seat available."""
        deadline_s = self.pool.now() + REFILL_S
        while short := list(self._list_unfilled_floors()):
            require(self.pool.now() < deadline_s, "a floor is not filled", short)
            await self._perform(v.Sleep(0, HEARTBEAT_S))

    def _list_unfilled_floors(self):
        state, features = (
            self.model.states[0],
            self.driver.leader(PARENT).admin.views.list_features().features,
        )
        for site, each in product(state.sites, features):
            lease = self.driver.read_lease(site.name)
            leased = sum(seats for code, seats in lease if code.feature == each.feature)
            if leased < site.floor and each.counts.available != 0 and not each.named_users:
                yield site.name, each.feature


def _compare_counts(site, features, state):
    for each in features:
        shown = each.counts.taken - each.counts.at_sites
        taken = sites.count_taken_at(state, site, each.feature)
        detail = f"{shown} {each.feature} at {site or 'the parent'}, not {taken}"
        require(shown == taken, "wrong taken", detail)
    return [state]


def _compare_holders(holders, state):
    """The parent lists the checkouts of all connected pools, and names the other sites."""
    cut_off = {each.name for each in state.sites if each.is_cut_off}
    require({each.site for each in holders.unreached} == cut_off, "wrong unreached sites", holders)
    shown = Counter((each.site or PARENT, each.feature) for each in holders.authorizations)
    held = Counter((each.site, each.claim.counted) for each in state.holdings if each.is_checkout)
    require(shown == held, "wrong holders at the parent", f"{shown}, not {held}")
    return [state]


def _compare_use_at_sites(views, state):
    """The parent knows the use of counted seats. An uncounted feature needs no lease."""
    for view in (each for each in views if not state.find_site(each.name).is_cut_off):
        shown = Counter({each.feature: each.in_use for each in view.features})
        for feature in {code.feature for code in state.codes if not code.paid_with}:
            taken = sites.count_taken_at(state, view.name, feature)
            held = [each for each in state.holdings_of(feature) if each.site == view.name]
            excess = sum(each.claim.units for each in held if sites.may_be_excess(state, each))
            is_right = taken - excess <= shown[feature] <= taken or state.capacity(feature) == inf
            require(
                is_right, "wrong use at a site", f"{shown} at {view.name}, not {taken} {feature}"
            )
    return [state]
