"""A loop of checkouts and checkins takes few lines of the usage log, and changes no report."""

import random
from datetime import UTC, datetime, timedelta
from itertools import count, groupby

import msgspec
import pytest

from licraft.reports.log.log_events import UsageLogReader
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.usage_report_builder import UsageReportBuilder
from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.events import EventKind, PoolEvent
from licraft.server.events.stream import EventStream
from licraft.server.usage.log_files import read_time_range
from licraft.server.usage.repeated_checkouts import ALLOWANCE, RepeatedCheckoutSummarizer
from licraft.server.usage.usage_log import UsageLog
from licraft.testing.clock import ManualClock

MIDNIGHT = datetime(2026, 11, 30, tzinfo=UTC)
BEGIN_S = 86_400 - 20  # The loops run into another hour, day and month.


def loop(rng, user, seconds, *, held_s=0.01, seats=1, server="alpha"):
    """The checkouts of a program that takes seats again and again."""
    at_s = BEGIN_S
    while at_s < BEGIN_S + seconds:
        lasts_s = rng.uniform(0, 2 * held_s)
        yield at_s, at_s + lasts_s, user, seats, server
        at_s += lasts_s + rng.uniform(0.001, held_s)


def events_of(checkouts):
    """The grants and checkins of checkouts, each with its seconds since midnight, in order."""
    moves = []
    for number, (start_s, end_s, user, seats, server) in enumerate(checkouts):
        about = {"feature": "cad", "count": seats, "checkout": f"c{number}", "server": server}
        about["client"] = ClientInfo(user=user, host="ws", pid=number)
        moves.append((start_s, EventKind.GRANTED, about))
        moves.append((end_s, EventKind.RETURNED, {**about, "seconds": end_s - start_s}))
    numbers = count(1)
    for at_s, kind, about in sorted(moves, key=lambda move: move[0]):
        # Half a millisecond keeps the rounding of floats out of the comparison.
        time = MIDNIGHT + timedelta(milliseconds=int(at_s * 1000) + 0.5)
        id = f"{about['server']}.1.{next(numbers)}"
        yield at_s, PoolEvent(id, time.strftime("%Y-%m-%dT%H:%M:%S.%fZ"), kind, **about)


def logged(timed, *, shift_s=0.0):
    """The log of a server that writes every two seconds."""
    loops, log = RepeatedCheckoutSummarizer(), []
    for batch, news in groupby(timed, lambda each: (each[0] + shift_s) // 2):
        log += loops.process_events([event for _, event in news], 2.0 * batch, flush=False)
    return log + loops.process_events([], 0.0, flush=True)


def report(*logs):
    usage = UsageReportBuilder(
        ReportPeriod(MIDNIGHT, MIDNIGHT + timedelta(days=2), UTC), group_by=lambda who: who.user
    )
    usage.process_events(
        UsageLogReader().read([[msgspec.json.Encoder().encode_lines(log)] for log in logs])
    )
    return usage.build_report("user")


@pytest.mark.gate
def test_a_loop_takes_a_few_lines_every_ten_seconds():
    timed = list(events_of(loop(random.Random(1), "ann", 60, held_s=0.005)))
    log = logged(timed)
    assert len(timed) > 14_000
    assert len(log) < 2 * 2 * ALLOWANCE + 100  # It has the allowance of two hours.
    assert report(log) == report([event for _, event in timed])


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.gate
def test_reports_are_the_same_with_loops_that_overlap_and_with_other_users(seed):
    rng, checkouts = random.Random(seed), []
    for user in rng.choices(["ann", "bob"], k=3):
        server, seats = rng.choice(["alpha", "beta"]), rng.choice([1, 1, 3])
        checkouts += loop(rng, user, 45, held_s=0.02, seats=seats, server=server)
    for number in range(15):
        start_s = BEGIN_S + rng.uniform(-5, 45)
        checkouts.append((start_s, start_s + rng.expovariate(0.2), f"u{number}", 2, "beta"))
    timed = list(events_of(checkouts))
    log, other_log = logged(timed), logged(timed, shift_s=0.7)
    assert len(log) < len(timed) / 3
    assert report(log) == report([event for _, event in timed])
    assert report(log, other_log) == report(log)


@pytest.mark.parametrize("seed", range(2))
def test_loops_keep_their_products_even_if_they_cost_no_units(seed):
    rng, checkouts = random.Random(seed), []
    products = {0: "view", 1: "mesh", 2: "sim", 3: "sim"}
    for user, units in (("ann", 0), ("ann", 1), ("bob", 1), ("bob", 2), ("cid", 3)):
        checkouts += loop(rng, user, 15, held_s=0.02, seats=units)
    timed = [
        (at_s, msgspec.structs.replace(event, product=FeatureCount(products[event.count], 1)))
        for at_s, event in events_of(checkouts)
    ]
    log = logged(timed)
    assert len(log) < len(timed) / 2
    assert report(log) == report([event for _, event in timed])
    assert len(report(log).features[0].products) == 3


def test_ordinary_use_is_logged_as_it_is():
    brief = [(BEGIN_S + n / 100, BEGIN_S + n / 100 + 0.005, "ann", 1, "alpha") for n in range(90)]
    long = [(BEGIN_S + n / 100, BEGIN_S + n / 100 + 2, "bob", 1, "alpha") for n in range(300)]
    timed = list(events_of(brief + long))
    assert logged(timed) == [event for _, event in timed]


async def test_a_reader_gets_a_loop_at_once_and_a_restart_does_not_count_it_again(tmp_path):
    events = [event for _, event in events_of(loop(random.Random(1), "ann", 8))]
    for _ in ("start", "restart, after which another server repeats its events"):
        stream = EventStream("beta", ManualClock())
        log = UsageLog(tmp_path, stream)
        for event in events:
            stream.append(event, msgspec.json.encode(event))
        lines = b"".join([batch async for batch in log.read("", "")]).splitlines()
        await log.close()
        assert lines == b"".join(read_time_range(tmp_path, "", "")).splitlines()
        assert len(lines) < len(events) / 3
        assert report([msgspec.json.decode(line) for line in lines]) == report(events)
