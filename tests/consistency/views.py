"""Reads every view of a pool, and turns the numbers in it into figures for the model."""

import random
import re
from dataclasses import dataclass, field
from functools import cached_property
from math import inf

from consistency import counts, wire
from consistency import vocabulary as v
from consistency.counts import Figure
from consistency.denials import read_why
from consistency.health import check_health
from consistency.responses import require
from consistency.terminal import (
    Connection,
    check_units,
    check_wording,
    read_number,
    read_parts,
    read_table,
)
from licraft.api.metrics import server_metrics as metrics
from licraft.cli import features, free, lmstat, status
from licraft.cli.top.pool_state import ObservedPool
from licraft.cli.top.render import render_screen
from licraft.cli.top.ui_state import UiState
from licraft.schema.policies import PolicyRequest
from licraft.schema.queue import QueueList
from licraft.server.seats.queue_statistics import wait_counts_by_feature

VIEWS_PER_STEP = 2
"""How many views besides the API are read after a change, unless a run reads them all."""
STRANGER = v.Client("zed", "ws9")
"""A user who holds nothing, and whom no rule names."""

COLUMNS = {
    "IN USE": "in use",
    "KEPT": "set aside",
    "RESERVED": "set aside",
    "IN SERVICE": "in service",
    **dict.fromkeys(("SEATS", "UNITS", "SEATS/UNITS"), "in service"),
    "TOTAL": "in service",
    "LICENSED": "licensed",
    "NAMED USERS": "assigned",
    "FREE": "available",
    "AVAILABLE": "available",
    "WAITING": "waiting",
    "QUEUE": "waiting",
}
PLACES = {"in service": "places", "available": "free places"}
"""What columns show instead if a license limits only the named users."""
METRICS = {
    "seats_in_use": "in use",
    "seats_in_service": "in service",
    "seats_available": "available",
    **{f"seats_{name}": name for name in ("offline", "booked", "reserved", "overdrawn")},
    **{f"seats_{name}": name for name in ("licensed", "leveled")},
    "named_users_licensed": "places",
    "named_users_assigned": "assigned",
    "product_seats": "{product} seats",
    "product_units": "{product} units",
}


def run_at_once(coroutine):
    """Return the result of a coroutine that pauses only to let other tasks run."""
    try:
        while True:
            assert coroutine.send(None) is None
    except StopIteration as stop:
        return stop.value


@dataclass
class Reading:
    """What the views showed at one moment."""

    server: object
    features: list
    figures: list = field(default_factory=list)
    listed: dict = field(default_factory=dict)
    """The features that each view has listed."""
    units: dict = field(default_factory=dict)
    """Whether each feature is counted in units."""
    free: dict = field(default_factory=dict)
    over_limit: dict = field(default_factory=dict)
    stranded: dict = field(default_factory=dict)
    """The unused seats of a down server. The model cannot know where seats are allocated."""

    @cached_property
    def status(self):
        return self.server.admin.views.pool_status()

    def connect(self, **more):
        server = self.server
        return Connection(
            pool=lambda: self.status,
            features=lambda *_: self.features,
            feature={each.feature: each for each in self.features}.get,
            license=lambda *_: server.admin.views.get_license(),
            offline=lambda: server.clients.offline.list_seats().seats,
            bookings=lambda: server.clients.bookings.list_bookings().bookings,
            rules=server.admin.views.list_rules,
            reservations=lambda: run_at_once(server.admin.views.list_reservations()).features,
            **more,
        )

    def add(self, view, feature, numbers):
        self.figures += [Figure(view, feature, *each) for each in numbers.items()]
        self.listed.setdefault(view, set()).add(feature)

    def compare(self, state):
        """Return the state in a list, unless the views rule it out."""
        counts.check_figures(state, self.figures, self.stranded)
        expected, units = counts.list_features(state), counts.list_units(state)
        for view, listed in self.listed.items():
            require(expected <= listed, f"a feature is missing in {view}", expected - listed)
        for feature in expected:
            require(self.units[feature] == (feature in units), "wrong unit", feature)
        for feature, seats in self.free.items():
            request = v.Checkout(0, "free", STRANGER, {feature: 1})
            paying = {feature, *(price.paid_with for price in state.prices(feature))}
            stranded = max(self.stranded.get(each, 0) for each in paying)
            counts.check_free(state, request, seats, "free", stranded)
        for rule, users in self.over_limit.items():
            counts.check_over_limit(state, rule, users)
        return [state]


class ViewReader:
    """Reads the views of a pool. It asks a server that knows of the latest changes."""

    def __init__(self, pool, seed, all_views):
        self.pool, self._random, self._all_views = pool, random.Random(seed), all_views
        self._seen = self._alerts = None
        self._cursors, self._followed = {}, {}
        self._spare_code = wire.sign_code(v.Code("spare", "spare", 1, is_bound=False), None)

    def list_informed(self):
        """Return the servers that have a current report from each running peer."""
        servers = {name: self.pool.server(name) for name in self.pool.running}
        return [
            name
            for name, each in servers.items()
            if all(peer is each or _knows_use_of(each, peer) for peer in servers.values())
        ]

    async def read(self, is_complete=False):
        """Read the API, and the other views if it shows a change or if `is_complete`."""
        if not (informed := self.list_informed()):
            await exchange_reports(self.pool)
        server = self.pool.server(self._random.choice(informed or self.pool.running))
        reading = Reading(server, server.admin.views.list_features().features)
        started = {name for name, each in server.state.servers.items() if each.state_name != "new"}
        stopped = started - set(self.pool.running)
        for each in reading.features:
            _read_api(reading, "the API", each)
            down = [part for name, part in each.servers.items() if name in stopped]
            if not each.uncounted:
                reading.stranded[each.feature] = sum(p.allocated - p.in_use for p in down)
        state = server.state
        seen = list(reading.figures), state.license.sequence, state.policy.number, state.pool_day
        if is_complete or seen != self._seen:
            self._seen = seen
            await self._render(reading, is_complete or self._all_views)
        return reading

    async def _render(self, reading, is_complete):
        readers = [_read_status, _read_features, _read_metrics, _read_history, self._read_web_ui]
        readers += [self._read_license_preview, _read_lmstat, _read_free, _read_policy_preview]
        readers += [self._check_health]
        for read in readers if is_complete else self._random.sample(readers, VIEWS_PER_STEP):
            if pending := read(reading):
                await pending

    async def _read_web_ui(self, reading):
        """Follow the changes of features as the web UI does, but without a server's short cache."""
        server, feed = reading.server, reading.server.admin.feature_changes
        feed._refreshed_s = -inf
        changes = await feed.changes_since(self._cursors.get(server, ""))
        known = {} if changes.whole else self._followed[server]
        known = {name: each for name, each in known.items() if name not in changes.gone}
        known |= {each.feature: each for each in changes.features}
        self._cursors[server], self._followed[server] = changes.cursor, known
        for each in known.values():
            _read_api(reading, "the web UI", each)

    async def _read_license_preview(self, reading):
        """Preview a license without any of the features, which says what they would lose."""
        text = wire.write_license(self.pool.sequence + 1, [self._spare_code])
        view, preview = (
            "the license preview",
            await reading.server.admin.change_handlers.preview_license(text, alone=True),
        )
        reading.listed[view] = set()
        for line in preview.lines:
            check_wording(view, line)
            if found := re.match(r"(\w+): (\w+) \w+ now, none with this file(?:; (\d+))?", line):
                numbers = {"licensed": read_number(found[2]), "taken": int(found[3] or 0)}
                reading.add(view, found[1], numbers)
                if reading.units[found[1]]:
                    check_units(view, line)

    async def _check_health(self, reading):
        alerts = [(each.code, each.severity) for each in reading.status.concerns]
        if (current := (alerts, self.pool.running)) != self._alerts:
            await check_health(self.pool, reading.server)
            self._alerts = current


async def exchange_reports(pool):
    """Renew all leases now. Waiting for that would run down the timers of the test."""
    leader = pool.server(pool.leader)
    await leader._lease_renewer._renew_leases(leader.engine.status())
    await pool.advance(0.05)


def _knows_use_of(server, peer):
    reported, ledger = server.state.servers[peer.config.server], peer.grants.ledger
    current = (
        {feature: count for feature, count in ledger.in_use.items() if count},
        wait_counts_by_feature(peer.state, peer.grants.wait_queue),
        ledger.list_product_use(peer.state.pool_held),
        dict(+peer.clients.seat_modes.lingering.counts),
    )
    return current == (reported.in_use, reported.waiting, reported.products, reported.lingering)


def _read_api(reading, view, feature):
    name, seats = feature.feature, feature.counts
    available = inf if seats.available is None else seats.available
    reading.units[name] = seats.unit == "unit"
    fields = {
        "licensed": inf if feature.uncounted else feature.entitled,
        "checked out": feature.in_use,
        "offline": feature.offline,
        "booked": feature.booked,
        "in service": inf if feature.uncounted else feature.deployed,
        "leveled": feature.leveled or 0,
        "reserved": feature.reserved,
        "overdrawn": feature.overdrawn,
        "waiting": feature.pool_waiting,
        "places": feature.named_users.limit if feature.named_users else 0,
        "assigned": feature.named_users.assigned if feature.named_users else 0,
    }
    products = {each.name: each for each in feature.products or ()}
    for product in counts.PRODUCTS:
        fields[f"{product} seats"] = products[product].in_use if product in products else 0
        fields[f"{product} units"] = products[product].units if product in products else 0
    parts = "leveled", "lingering", "offline", "booked", "reserved", "taken"
    breakdown = {part: getattr(seats, part) for part in parts} | {
        "in service": inf if seats.total is None else seats.total,
        "checked out": seats.online + seats.leveled,
        "in use": seats.in_use,
        "held for a down server": seats.held_for_down,
        "available or held for the queue": available + seats.held_for_queue,
        "available": available,
        "places": seats.places or 0,
        "assigned": seats.places_assigned,
        "full": seats.is_full,
    }
    reading.add(view, name, fields)
    reading.add(view, name, breakdown)


def _read_tables(reading, view, text):
    check_wording(view, text)
    reading.listed[view] = set()
    for row in read_table(text, "FEATURE"):
        require("IN USE" in row, f"a column is missing in {view}", text)
        cells = {COLUMNS[name]: cell for name, cell in row.items() if name in COLUMNS}
        numbers = {
            PLACES[quantity] if "place" in cell else quantity: read_number(cell)
            for quantity, cell in cells.items()
        }
        reading.add(view, row["FEATURE"], numbers)
    for row in read_table(text, "PRODUCT"):
        name = row["PRODUCT"]
        numbers = {f"{name} seats": int(row["IN USE"]), f"{name} units": int(row["UNITS"])}
        reading.add(view, row["PAID WITH"], numbers)


def _read_status(reading):
    """Read `status` and `top`, whose common headline adds up the rows."""
    view, listed, text = reading.status, reading.features, reading.connect().run(status.status)
    _read_tables(reading, "status", text)
    screen = [line.plain for line in render_screen(ObservedPool(view, listed), UiState(), 200, 13)]
    _read_tables(reading, "top", "\n".join(screen[:-1]))
    headline = text.partition("\n")[0]
    require(headline == screen[0], "status and top have different verdicts", (headline, screen[0]))
    for used, total, unit in re.findall(
        r"(\d+) of (\d+) (seat|unit)", headline.rpartition("server")[2]
    ):
        rows = [each.counts for each in listed if each.counts.unit == unit and not each.uncounted]
        sums = sum(each.in_use for each in rows), sum(each.total for each in rows)
        require((int(used), int(total)) == sums, "wrong sum in the headline", text)
    if listed and all(reading.units.values()):
        check_units("status", headline)


def _read_features(reading):
    connection = reading.connect()
    _read_tables(reading, "features", connection.run(features.features))
    for name in reading.units:
        view, text = "features NAME", connection.run(features.features, feature=name)
        check_wording(view, text)
        line = re.search(r"^(seats|units) .*", text, re.MULTILINE)
        require((line[1] == "units") == reading.units[name], f"wrong unit in {view}", line[0])
        numbers = dict.fromkeys(("in use", "offline", "booked", "reserved", "leveled"), 0)
        reading.add(
            view,
            name,
            numbers
            | read_parts(
                line[0], "|".join([*numbers, "in service", "licensed", "lingering", "available"])
            ),
        )
        if reading.units[name]:
            check_units(view, text)


def _read_metrics(reading):
    """Collect the pool-wide metrics as a leader does. The real one may still await a report."""
    collector = metrics._FeatureMetrics(reading.server, leads=True)
    reading.listed["metrics"] = set()
    for metric in collector.collect_batch(list(reading.units)):
        quantity = METRICS.get(metric.name.removeprefix("licraft_pool_"))
        for sample in metric.samples if quantity else ():
            numbers = {quantity.format_map(sample.labels): sample.value}
            reading.add("metrics", sample.labels["feature"], numbers)


def _read_history(reading):
    """Take the next sample now, instead of within a minute."""
    server = reading.server
    server.admin.history._due_s = server.clock.now()
    server.admin.history.tick()
    history = server.admin.history.recent_history(1.5 / 60)
    check_wording("history", history.begin)
    reading.listed["history"] = set()
    for name, series in history.features.items():
        numbers = {"in use": series.in_use[-1], "counted in service": series.in_service[-1]}
        reading.add("history", name, numbers)


async def _read_lmstat(reading):
    server, view = reading.server, reading.status
    checkouts = await server.admin.views.list_checkouts(None, None, None)
    is_waiting = any(each.pool_waiting for each in reading.features)
    queue = await server.admin.queue.list_waiting() if is_waiting else QueueList([], 0, {}, [])
    connection = reading.connect(
        authorizations=lambda *_, **__: checkouts, queue=lambda *_, **__: queue
    )
    selection = lmstat.LmstatSelection(everything=True)
    text = "\n".join(lmstat._build_pool_report(connection.client, view, selection))
    check_wording("lmstat", text)
    reading.listed["lmstat"] = set()
    for name, totals in re.findall(r"Users of (\w+): +\((.*)\)", text):
        numbers = [int(each) for each in re.findall(r"\d+", totals)] or [inf]
        reading.add("lmstat", name, dict(zip(("issued", "unavailable"), numbers, strict=False)))


async def _read_free(reading):
    units = [feature for feature, is_units in reading.units.items() if is_units]
    for feature in reading.units:
        response = await reading.server.check(feature, 1, "", STRANGER.user, STRANGER.host)
        connection = Connection(check=lambda *_, response=response, **__: response)
        who = {"user": STRANGER.user, "host": STRANGER.host, "display": STRANGER.display}
        reading.free[feature] = int(connection.run(free.free, feature=feature, **who))
        reading.figures += read_why(STRANGER, response, units)


async def _read_policy_preview(reading):
    """Preview a limit of one seat for each user, which lists those who hold more."""
    rules = [v.Rule("limit", each.feature, each=1) for each in reading.features]
    preview = await reading.server.admin.policy_preview.preview(
        PolicyRequest(wire.write_policy(99, rules))
    )
    check_wording("the policy preview", "\n".join(each.detail for each in preview.doubts))
    is_down = any(each.state in ("down", "new") for each in reading.status.servers)
    require(is_down or not preview.missing, "holders are missing in the policy preview", preview)
    if not is_down:
        reading.over_limit = {r: each.refused for r, each in zip(rules, preview.rules, strict=True)}
