"""Reports on products and units agree with a reference model that examines every minute."""

import tempfile
from collections import Counter
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from random import Random
from statistics import median_low
from typing import NamedTuple

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from licraft.reports.checkouts import CheckoutHistory
from licraft.reports.log.log_events import UsageLogReader
from licraft.reports.log.log_replay import replay_log
from licraft.reports.log.summarizer import DENIAL_DELAY_S
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.usage_report_builder import UsageReportBuilder
from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.events import EventKind, PoolEvent
from licraft.server.usage.anonymize import EventAnonymizer
from licraft.server.usage.log_parts import read_log_parts
from licraft.util.clock import format_timestamp

BEGIN = datetime(2026, 11, 2, 6, tzinfo=UTC)
MINUTES = 600
PRODUCTS, USERS = ("", "mesh", "sim", "view"), ("ann", "bob")


class Checkout(NamedTuple):
    """A checkout, with times in minutes. `steps` maps a time to the units from then on."""

    product: str
    user: str
    asked: int
    start: int
    end: int
    steps: dict[int, int]
    at_cap: bool

    def units_at(self, minute):
        return self.steps[max(t for t in self.steps if t <= minute)] if self.is_held(minute) else 0

    def is_held(self, minute):
        return self.start <= minute < self.end


class Denial(NamedTuple):
    product: str
    user: str
    at: int
    units: int
    at_cap: bool


def make_usage(chance):
    """Return checkouts and denials in and around the period. No two events are simultaneous."""
    minutes = chance.sample([*range(-200, 0), *range(1, MINUTES + 100)], 200)
    checkouts, denials = [], []
    for _ in range(chance.randint(1, 20)):
        product = chance.choice(PRODUCTS)
        changes = chance.choice([0, 0, 1, 3]) if product else 0
        asked, *times, end = sorted(minutes.pop() for _ in range(3 + changes))
        steps = {time: chance.choice([0, 6, 21, 25] if product else [1, 4]) for time in times}
        asked = chance.choice([asked, times[0]])
        at_cap = bool(product) and asked < times[0] and chance.random() < 0.4
        checkouts.append(
            Checkout(product, chance.choice(USERS), asked, times[0], end, steps, at_cap)
        )
    for at in sorted(minutes[: chance.randrange(12)]):
        product = chance.choice(PRODUCTS)
        at_cap = bool(product) and chance.random() < 0.3
        denials.append(Denial(product, chance.choice(USERS), at, 5 + 7 * len(product), at_cap))
    return checkouts, denials


def write_log(folder, checkouts, denials, chance, *, anonymize):
    """Write the events to a few files, so that reports read summaries as well as events."""
    timed = [(-300, EventKind.LEADER, {}), (900, EventKind.LEADER, {})]

    def add(about, minute, kind, count, **more):
        product = FeatureCount(about.product, 1) if about.product else None
        more |= {"feature": "units", "product": product, "client": ClientInfo(user=about.user)}
        timed.append((minute, kind, {"count": count, **more}))

    for number, one in enumerate(checkouts):
        id, units = f"c{number}", one.steps
        waited = {"seconds": 60.0 * (one.start - one.asked), "at_cap": one.at_cap}
        add(one, one.start, EventKind.GRANTED, units[one.start], checkout=id, **waited)
        for before, time in pairwise(units):
            add(one, time, EventKind.REPRICED, units[time], checkout=id, previous=units[before])
        held_s = 60.0 * (one.end - one.start)
        add(one, one.end, EventKind.RETURNED, units[max(units)], checkout=id, seconds=held_s)
    for one in denials:
        at = one.at + DENIAL_DELAY_S / 60
        add(one, at, EventKind.DENIED, one.units, reason="no_seats", at_cap=one.at_cap)
    timed.sort(key=lambda event: event[0])
    events = [
        PoolEvent(f"alpha.1.{number}", timestamp(minute), kind, "alpha", **fields)
        for number, (minute, kind, fields) in enumerate(timed)
    ]
    if anonymize:
        events = list(map(EventAnonymizer().anonymize, events))
    cuts = sorted(chance.sample(range(1, len(events)), 3))
    for number, (first, after) in enumerate(pairwise([0, *cuts, None])):
        lines = msgspec.json.Encoder().encode_lines(events[first:after])
        (folder / f"usage-{number:06}-2026-11-02.jsonl").write_bytes(lines)


def timestamp(minute):
    return format_timestamp(round(BEGIN.timestamp() + 60 * minute))


def estimate_denied_demand(checkouts, denials):
    """Return each denial that is not a retry, with the minute at which its demand ends."""
    inside = [c for c in checkouts if c.start < MINUTES and c.end > 0]
    found, retried_until = [], {}
    for one in denials:
        if one.at_cap or not 0 <= one.at < MINUTES:
            continue
        own = [c for c in inside if c.product == one.product] or inside
        usual = median_low([c.end - c.start for c in own] or [60])
        grants = [c.start for c in checkouts if c[:2] == one[:2] and c.start > one.at]
        if one.at >= retried_until.get(one[:2], 0):
            retried_until[one[:2]] = min([one.at + usual, *grants])
            found.append((one, retried_until[one[:2]]))
    return found


@given(st.integers(0, 2**32))
def test_products_add_up_to_their_feature_and_match_a_simple_model(seed):
    chance = Random(seed)
    everything, denials = make_usage(chance)
    anonymize = chance.random() < 0.25
    # A report from a pool reads the log only from the start of its period.
    since = chance.choice(["", timestamp(0)])
    period = ReportPeriod(BEGIN, BEGIN + timedelta(minutes=MINUTES), UTC)
    usage = UsageReportBuilder(period, group_by=lambda who: who.user)
    moment = chance.randrange(MINUTES)
    at = BEGIN + timedelta(minutes=moment, seconds=30)
    history = CheckoutHistory(ReportPeriod(at, at + timedelta(seconds=1), UTC))
    with tempfile.TemporaryDirectory() as folder:
        write_log(Path(folder), everything, denials, chance, anonymize=anonymize)
        for builder in (usage, history):
            list(replay_log(read_log_parts(Path(folder), since), UsageLogReader(), builder))
    report = usage.build_report("user", {"units": 50})
    (use,) = report.features

    checkouts = [c for c in everything if c.start < MINUTES and c.end > 0]
    denied = [one for one in denials if 0 <= one.at < MINUTES]
    denied_demand = estimate_denied_demand(everything, denials)

    by_minute = {c.start: list(map(c.units_at, range(MINUTES))) for c in checkouts}

    def levels(some):
        return list(map(sum, zip([0] * MINUTES, *(by_minute[c.start] for c in some), strict=True)))

    def hours(some):
        return round(sum(levels(some)) / 60, 2)

    def first_units(one):
        return one.units_at(max(one.start, 0))

    total = levels(checkouts)
    waited = [c for c in checkouts if c.asked < c.start and c.start > 0]
    waited_for_units = [c for c in waited if not c.at_cap]
    assert (use.peak, use.seat_hours, use.lingering_hours) == (max(total), hours(checkouts), 0)
    assert (use.requests, use.months[0].requests) == (len(checkouts), len(checkouts))
    assert use.waited == len(waited)
    assert use.denied == Counter("cap_reached" if one.at_cap else "no_seats" for one in denied)

    expected = {}
    for product in {one.product for one in (*checkouts, *denied)}:
        own = [c for c in checkouts if c.product == product]
        expected[product] = {
            "peak": max(levels(own)),
            "at_peak": levels(own)[total.index(max(total))],
            "unit_hours": hours(own),
            "requests": len(own),
            "waited": sum(c.product == product for c in waited),
            "denied": sum(one.product == product for one in denied),
            "capped": sum(one.product == product and one.at_cap for one in (*waited, *denied)),
            "unmet": sum(first_units(c) for c in waited_for_units if c.product == product)
            + sum(one.units for one, _ in denied_demand if one.product == product),
        }
    rows = {row.pop("product"): row for row in msgspec.to_builtins(use.products or [])}
    assert all(bool(row.pop("advice")) == bool(row["capped"]) for row in rows.values())
    assert rows == (expected if any(expected) else {})

    demand = [
        total[minute]
        + sum(first_units(c) for c in waited_for_units if c.asked <= minute < c.start)
        + sum(one.units for one, end in denied_demand if one.at <= minute < end)
        for minute in range(MINUTES)
    ]
    asked = [c.asked if c in waited_for_units else c.start for c in checkouts if first_units(c)]
    asked += [one.at for one, _ in denied_demand]
    assert use.wanted_days == [max(demand)]
    assert use.enough["100"] == max((demand[max(0, minute)] for minute in asked), default=0)

    for share in report.shares:
        own = [c for c in checkouts if c.product == (share.product or "")]
        own = [c for c in own if anonymize or c.user == share.name]
        assert (share.peak, share.seat_hours, share.requests) == (
            (max(levels(own)), hours(own), len(own))
        )
    assert sum(share.requests for share in report.shares) == len(checkouts)

    listed = history.build_report(BEGIN + timedelta(days=1)).checkouts
    assert sorted((row.product, row.seats) for row in listed) == sorted(
        (c.product, c.units_at(moment)) for c in checkouts if c.is_held(moment)
    )
