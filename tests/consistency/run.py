"""Plays a configuration on a pool and on the model, and shrinks one on which they disagree."""

import logging
from contextlib import suppress
from copy import copy
from dataclasses import MISSING, dataclass, fields, replace
from itertools import count, cycle
from math import ceil, inf

from support.virtual.live_claims import find_released_checkout

from consistency import counts, denials, views
from consistency import vocabulary as v
from consistency.driver import Driver, make_pool
from consistency.model import Model
from consistency.responses import WAITING_FOR_NO_REASON, keep_possible, require
from consistency.sold import charge
from consistency.state import State
from consistency.usage import UsageHistory
from consistency.vocabulary import Disagreement
from licraft.testing import run_virtual

MOMENT_S = 0.3
SETTLE_S = 1.5
"""Servers learn of each other's seats and queues "within about a second"."""
PATIENCE_S = 4.0
"""How much longer the pool gets for something that the model expects it to do by itself."""
LATE_S = 90.0
"""A request that still waits for no reason after this time is not late, but denied."""
MAX_STATES = 50
"""A run ends early if the pool has made so many unobservable choices."""


@dataclass
class Step:
    operation: v.Operation
    observed: list
    is_cleanup: bool


def _may_cost_nothing(state, holding):
    """Return whether another seat of a holding's product may need no free unit."""
    if any(not code.price for code in state.prices(holding.claim.feature)):
        return True
    claims = [each.claim for each in state.holdings if each.claim.counted == holding.claim.counted]
    return holding.claim.level_group and charge([*claims, holding.claim]) == charge(claims)


class Run(logging.Handler):
    """One configuration. As a log handler, it collects the exceptions that the servers survive."""

    def __init__(self, configuration, all_views=False):
        super().__init__(logging.ERROR)
        self.configuration = configuration
        is_lenient = configuration.is_lenient
        state = State(has_one_server=configuration.servers == 1, allows_any_order=is_lenient)
        self.model = Model([state])
        self.all_views, self.usage = all_views, UsageHistory()
        self.steps, self._exceptions, self._is_cleaning_up = [], [], False
        self.requests = self.open_requests = 0

    @property
    def is_ambiguous(self):
        return len(self.model.states) > MAX_STATES

    def emit(self, record):
        if record.exc_info:
            self._exceptions.append(record.exc_info[1])

    def play(self):
        logging.root.addHandler(self)
        try:
            run_virtual(self._play())
        except Exception as failure:
            failure.add_note(self.describe())
            raise
        finally:
            logging.root.removeHandler(self)
        return self

    def _make_pool(self):
        given = self.configuration
        return make_pool(given.servers, given.seed, v.PARENT, given.has_unstarted_server)

    def count_served_waiters(self):
        """Return how many requests were granted in a later step than their own."""
        return sum(
            isinstance(event, v.Granted)
            and self.driver.sessions[event.id].request is not step.operation
            for step in self.steps
            if not isinstance(step.operation, v.Renew | v.Reduce)
            for event in step.observed
        )

    async def _play(self):
        async with self._make_pool() as self.pool:
            self.driver = Driver(self.pool)
            self.views = views.ViewReader(self.pool, self.configuration.seed, self.all_views)
            if self.configuration.seed % 2 == 0:  # In other runs, clients move without delay.
                self.driver.while_down = self._compare_views_in_outage
            for operation in self.configuration.operations:
                await self._perform(operation)
                if self.is_ambiguous:
                    return
            if self.configuration.ends_empty:
                await self._check_out_everything()
            if self.configuration.ends_quiet:
                await self._perform(v.Sleep(0, v.QUIET_S))
            await self.usage.check(self.pool, self.driver)

    async def _perform(self, operation):
        driver, pool = self.driver, self.pool
        if not (operation := driver.resolve(operation)):
            return
        if isinstance(operation, v.Outage):
            await self._perform(v.StartLastServer(0))
            await self._end_sessions(v.Withdraw, "waiting")
            if driver.while_down and isinstance(operation, v.Failover):
                await pool.advance(SETTLE_S)  # Nobody can show what a server has not yet reported.
                await views.exchange_reports(self.pool)
        if isinstance(operation, v.Request) and self._may_miss_reusable_seat(operation):
            await pool.advance(MOMENT_S)
        self.steps.append(step := Step(operation, driver.events, self._is_cleaning_up))
        start_s, start_index = pool.now(), pool.log.index
        self._start_s, before = start_s, self.model.states
        is_informed = driver.server_name(operation) in self.views.list_informed()
        outcomes = isinstance(operation, v.Request) and self.model.list_outcomes(operation)
        if outcomes and not self._is_cleaning_up:
            self.requests += 1
            self.open_requests += len(outcomes) > 1
        why = await self._ask_why(operation, outcomes)
        result = await driver.perform(operation)
        try:
            await self._settle(MOMENT_S if self._is_immediate(operation) else SETTLE_S)
            while self._may_tie_with_next_request(operation, start_index):
                await self._settle(SETTLE_S)
            states = await self._explain(operation, result)
            gone = set(self._list_timers(before)) - set(self._list_timers(states))
            if states[0].policy and any(each.earliest_s <= pool.now() for each in gone):
                await self._settle(SETTLE_S)  # A quota is freed a moment after its seat's timeout.
                states = await self._explain(operation, result)
            self.model.states = states
        finally:
            step.observed, driver.events = [result] * bool(result) + driver.events, []
        for each in driver.pools.values():
            for name in each.running:
                fault = find_released_checkout(each, name)
                require(not fault, "a running checkout counts as released", fault)
        self.usage.record(step, self.model.states)
        if why and len(step.observed) == 1:
            is_granted = isinstance(step.observed[0], v.Granted)
            require(why.granted == is_granted, f"why says {why.granted}", why.detail)
        if isinstance(operation, v.Request) and len(step.observed) == 1:
            self._check_response_numbers(operation, why, before, is_informed)
        if isinstance(operation, v.Sleep) and operation.seconds >= v.QUIET_S and not step.observed:
            self._check_idle_seats(before)
        if not step.observed and isinstance(operation, v.Request | v.Sleep):
            # Each server renews its lease about once a second, and a new request may move seats
            # for each way to serve it.
            entries = pool.log.index - start_index
            ways = _count_ways(before[0], operation) if isinstance(operation, v.Request) else 1
            allowed = len(pool.names) * (pool.now() - start_s) + 20 * ways
            require(entries <= allowed, "waiting fills the log", f"{entries} entries")

    async def _explain(self, operation, result):
        """Return the states that explain both the responses and the views."""
        with suppress(Disagreement):
            return await self._compare(operation, result, is_complete=False)
        await self._settle(PATIENCE_S)
        late_until_s = self.pool.now() + LATE_S
        while self.configuration.is_lenient and self.pool.now() < late_until_s:
            try:
                return await self._compare(operation, result)
            except Disagreement as failure:
                if failure.kind != WAITING_FOR_NO_REASON:
                    break
            await self._settle(PATIENCE_S)
        if self._list_timers():  # One may fire between the readings of two views.
            with suppress(Disagreement):
                return await self._compare(operation, result)
            await self._settle(SETTLE_S)
        return await self._compare(operation, result)

    async def _compare(self, operation, result, is_complete=True):
        reading, model = await self.views.read(is_complete), copy(self.model)
        model.step(operation, result, self.driver.events, self._start_s, self.pool.now())
        return keep_possible(model.states, reading.compare)

    async def _compare_views_in_outage(self):
        await views.exchange_reports(self.pool)
        try:
            await self._compare(self.steps[-1].operation, None)
        except Disagreement:
            await self.pool.advance(SETTLE_S)
            try:
                await self._compare(self.steps[-1].operation, None)
            except Disagreement as failure:
                raise Disagreement(f"{failure.kind} while a server is down", failure) from failure

    def _check_response_numbers(self, request, why, before, is_informed):
        """Compare the numbers of a denial and of `why` with the states before the request."""
        session, units = self.driver.sessions[request.id], counts.list_units(before[0])
        figures = denials.read_why(request.client, why, units) if why else []
        if session.status == "denied":
            figures += denials.read_denial(session.response, units)
        timers = self._list_timers(before)
        if not is_informed or any(each.earliest_s <= self.pool.now() for each in timers):
            return

        def compare(state):
            counts.check_figures(state, figures, {})
            if session.status == "denied":
                denials.check_quota_use(state, request, session.response.detail)
            if why and why.granted and self.all_views:
                counts.check_free(state, request, why.unused, "why")
            return [state]

        # A denied request may have freed its user's lingering units first.
        keep_possible(before + self.model.states * (session.status == "denied"), compare)

    def _check_idle_seats(self, before):
        """A pool is quiet if nobody waits, and no seat may have timed out since `before`."""
        if len(self.pool.running) < 3 or before[0].pending or self._list_timers(before):
            return
        for each in self.pool.server(self.pool.leader).admin.views.list_features().features:
            unused = {name: part.allocated - part.in_use for name, part in each.servers.items()}
            counts.check_idle_seats(before, each.feature, unused)

    def _may_miss_reusable_seat(self, request):
        """Until a lingering seat or room on a shared one is announced, peers grant free seats."""
        return isinstance(self.steps[-1].operation, v.Checkin | v.Checkout) and any(
            state.count_taken(each.claim.counted) < state.capacity(each.claim.counted)
            or _may_cost_nothing(state, each)
            for state in self.model.states
            for each in state.holdings
            if (each.lingers and each.claim.client.user == request.client.user)
            or (each.claim.is_shared and any(code.share_limit < inf for code in state.codes))
        )

    def _may_tie_with_next_request(self, operation, start_index):
        """Requests at different servers are simultaneous until the next lease renewal or commit."""
        waiting = (each.request.id for each in self.driver.list_sessions("waiting"))
        applied = (self.driver.server(name).state.index for name in self.pool.running)
        is_waiting = isinstance(operation, v.Request) and operation.id in waiting
        return is_waiting and len(self.pool.names) > 1 and min(applied) <= start_index

    def _is_immediate(self, operation):
        """Return whether all servers must know of an operation right after its response."""
        if isinstance(operation, v.Followup):
            return not self.driver.has_outlived_booking(operation.target)
        return isinstance(operation, v.Request)

    async def _ask_why(self, operation, outcomes):
        """`why` must predict a checkout, unless a timer may fire between the two."""
        if not isinstance(operation, v.Checkout) or operation.waits:
            return None
        if any(each.earliest_s < self.pool.now() + 2 * SETTLE_S for each in self._list_timers()):
            return None
        why = await self.driver.ask_why(operation)
        if why and len(self.pool.names) > 1 and outcomes != {why.granted}:
            await self.pool.advance(SETTLE_S)  # It can miss the last second on other servers.
            why = await self.driver.ask_why(operation)
        return why

    def _list_timers(self, states=None):
        holdings = [each for state in states or self.model.states for each in state.holdings]
        return [each.timeout for h in holdings for each in (h, *h.holders) if each.timeout]

    async def _settle(self, seconds):
        """Let time pass and send heartbeats, until nothing more happens."""
        while True:
            is_waiting = self.driver.list_sessions("waiting")
            seen = len(self.driver.events)
            await self.pool.advance(max(seconds, SETTLE_S) if is_waiting else seconds)
            await self.driver.send_heartbeats()
            if self._exceptions:
                raise self._exceptions[0]
            if len(self.driver.events) == seen:
                return
            seconds = SETTLE_S

    async def _end_sessions(self, kind, *statuses):
        while sessions := self.driver.list_sessions(*statuses):
            await self._perform(kind(sessions[-1].request.at, sessions[-1].request.id))

    async def _serve_everyone(self):
        """Let the holders leave, oldest first, for as long as anyone waits."""
        list_sessions = self.driver.list_sessions
        while list_sessions("waiting") and (held := list_sessions("running", "offline", "booked")):
            kind = v.Checkin if held[0].status == "running" else v.GiveBack
            await self._perform(kind(held[0].request.at, held[0].request.id))

    async def _end_all_sessions(self):
        if self.configuration.serves_everyone:
            await self._serve_everyone()
        await self._end_sessions(v.Withdraw, "waiting")
        await self._end_sessions(v.Checkin, "running")
        await self._end_sessions(v.GiveBack, "offline", "booked", "planned")
        if timers := self._list_timers():
            end_s = max(timer.latest_s for timer in timers)
            await self._perform(v.Sleep(0, ceil(end_s - self.pool.now())))

    async def _check_out_everything(self):
        """When everyone has left, no seat may be missing."""
        self._is_cleaning_up = True
        await self._end_all_sessions()
        pools = cycle(reversed(self.driver.pools))
        state, numbers = self.model.states[0], count(1)
        wishes = [(code.feature, code.count, code.version, code.edition) for code in state.codes]
        wishes += [(feature, state.capacity(feature), 0, "") for feature in ("cad", "sim")]
        for feature, seats, version, edition in dict.fromkeys(wishes):
            if 0 < seats < inf and not self.is_ambiguous:
                number, users = next(numbers), state.users_of(feature)
                client = v.Client(users[0].user if users else "ann", "ws1", site=next(pools))
                terms = {"version": version if version < inf else 0, "edition": edition}
                await self._perform(
                    v.Checkout(number % 3, f"z{number}", client, {feature: seats}, **terms)
                )
                await self._end_sessions(v.Checkin, "running")

    def describe(self):
        at_sites = self.configuration.site_servers
        lines = [
            f"servers: {self.configuration.servers}" + f", at sites {at_sites}" * bool(at_sites)
        ]
        lines[0] += ", of which one starts later" * self.configuration.has_unstarted_server
        for step in self.steps:
            operation = step.operation
            if isinstance(operation, v.InstallLicense):
                lines += ["InstallLicense", *(f"    {code}" for code in operation.codes)]
            else:
                lines.append(str(operation))
            lines += [f"    -> {each}" for each in step.observed]
        lines += [f"model: {state}" for state in self.model.states[:2]]
        options = f"--seeds {self.configuration.seed}" + " --all-views" * self.all_views
        options += " --sites" * bool(at_sites)
        return "\n".join([*lines, f"replay: python -m tests.consistency {options}"])


def _count_ways(state, request):
    return sum(len(state.prices(each)) or 1 for each in (*request.parts, *request.alternatives))


@dataclass
class Failure:
    run: Run
    error: Exception

    @property
    def kind(self):
        return getattr(self.error, "kind", None) or repr(self.error)[:60]


def find_failure(run):
    try:
        run.play()
    except Exception as error:  # noqa: BLE001 - any exception is a failure to report
        return Failure(run, error)
    return None


def is_minor(failure):
    """Return whether the whole run agrees with a model that allows lateness and any order."""
    run = failure.run
    lenient = type(run)(replace(run.configuration, is_lenient=True), run.all_views)
    return find_failure(lenient) is None


def shrink(failure):
    """Return a failure of the same kind with fewer servers, operations, codes, rules and terms."""

    def performed():
        done = tuple(step.operation for step in failure.run.steps)
        is_unstarted = failure.run.configuration.has_unstarted_server and not any(
            isinstance(each, v.StartLastServer) for each in done
        )
        return done + (v.StartLastServer(0),) * is_unstarted

    def attempt(operations, **changes):
        nonlocal failure
        smaller = replace(
            failure.run.configuration,
            operations=operations,
            ends_empty=False,
            ends_quiet=False,
            **changes,
        )
        found = find_failure(type(failure.run)(smaller, failure.run.all_views))
        if is_same := found and found.kind == failure.kind:
            failure = found
        return is_same

    attempt(performed(), servers=1, site_servers=(1,) * len(failure.run.configuration.site_servers))
    for size in (8, 3, 1, 1):
        for end in range(len(performed()) - 1, 1, -size):
            attempt(performed()[: max(1, end - size)] + performed()[end:])
    position = 0
    while position < len(candidates := list(_simplify(performed()))):
        position += not attempt(candidates[position])
    return failure


def _simplify(operations):
    """Yield the operations without one code or rule, or with one field at its default."""

    def exchange(old, *new):
        def within(items):
            return tuple(each for item in items for each in (new if item is old else [item]))

        return tuple(
            replace(each, **{name: within(getattr(each, name))})
            if (name := _LISTS.get(type(each)))
            else each
            for each in within(operations)
        )

    lists = [getattr(each, _LISTS[type(each)]) for each in operations if type(each) in _LISTS]
    items = list(dict.fromkeys(item for each in lists for item in each))
    yield from map(exchange, items)
    for item in (*items, *operations):
        for field in fields(item) if isinstance(item, v.Code | v.Request | v.SetLimits) else ():
            is_optional = field.default is not MISSING and field.name not in (
                "hours",
                "price",
                "paid_with",
            )
            if is_optional and getattr(item, field.name) != field.default:
                yield exchange(item, replace(item, **{field.name: field.default}))


_LISTS = {v.InstallLicense: "codes", v.InstallPolicy: "rules"}
