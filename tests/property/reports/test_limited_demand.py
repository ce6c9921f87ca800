"""The demand that is left within several limits, compared with a search of all possibilities."""

from datetime import UTC, datetime, timedelta
from itertools import product

import msgspec
import numpy as np
from hypothesis import example, given
from hypothesis import strategies as st

from licraft.core.seats.quota import QuotaClaim
from licraft.reports.analysis.denied_demand import DeniedDemand
from licraft.reports.analysis.limited_demand import cut_demand_to_limits
from licraft.reports.analysis.usage_tables import Checkouts, LimitIndex
from licraft.reports.log.log_events import UsageLogReader
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.usage_report_builder import UsageReportBuilder
from licraft.schema.checkouts import ClientInfo
from licraft.schema.demand import SharedLimit
from licraft.schema.events import EventKind, PoolEvent
from licraft.server.usage.anonymize import EventAnonymizer
from licraft.server.usage.limit_holders import MAX_LISTED, LimitHolderTracker
from licraft.util.clock import format_timestamp

END = 8
NESTED = [(1, 5, 7), (2, 5, 7), (3, 6, 7), (4, 0, 0)]
"""Each client's limits: its own, its group's and everyone's."""
CROSSED = [(1, 3, 7), (1, 4, 7), (2, 3, 7), (2, 4, 0)]
"""Two users on two hosts."""

spans = st.lists(
    st.tuples(st.integers(0, 3), st.integers(0, 4), st.integers(1, 4), st.integers(1, 3)),
    max_size=8,
)


def to_columns(rows):
    client, start, length, seats = np.array(rows, np.int64).reshape(-1, 4).T
    return client, start, start + length, seats


def cut(limits, sizes, product_seats, held, wanted):
    client, start, end, seats = to_columns(held)
    yes = np.ones(len(held), np.bool_)
    checkouts = Checkouts(client, start, start, end, seats, end - start, yes, ~yes, ~yes, 0 * end)
    client, start, end, seats = to_columns(wanted)
    index = LimitIndex(np.array(sizes), np.array(limits), product_seats, np.empty((0, 3), np.int64))
    return cut_demand_to_limits(index, [checkouts], DeniedDemand(start, end, seats, client))


def count_at(time, rows):
    return [sum(n for c, at, s, n in rows if c == own and at <= time < at + s) for own in range(4)]


def list_full_allocations(limits, sizes, held, wanted):
    """Return the total of each way to serve requests to which no further seat can be added."""

    def fits(served):
        for limit in {each for own in limits for each in own} - {0}:
            clients = [client for client, own in enumerate(limits) if limit in own]
            room = max(0, sizes[limit] - sum(held[client] for client in clients))
            if sum(served[client] for client in clients) > room:
                return False
        return True

    ways = set(filter(fits, product(*(range(min(seats, 6) + 1) for seats in wanted))))
    return {
        sum(way)
        for way in ways
        if not any((*way[:n], way[n] + 1, *way[n + 1 :]) in ways for n in range(4))
    }


@given(st.sampled_from([NESTED, CROSSED]), st.tuples(*[st.integers(0, 6)] * 8), spans, spans)
def test_demand_is_what_the_limits_allow_and_no_less(limits, sizes, held, wanted):
    changes = cut(limits, sizes, np.zeros((4, 3), np.int64), held, wanted)
    for time in range(END + 1):
        asked = count_at(time, wanted)
        left = sum(asked) + changes.seats[changes.time <= time].sum()
        totals = list_full_allocations(limits, sizes, count_at(time, held), asked)
        assert left in totals
        assert limits is CROSSED or len(totals) == 1


PRODUCT_LIMITS = [(1, 3, 4), (1, 3, 4), (2, 3, 4), (2, 0, 0)]
"""Two users' limits on a product, a group's limit on it, and a limit on its units."""
leveled = st.lists(
    st.tuples(st.integers(0, 3), st.integers(0, 4), st.integers(1, 4), st.sampled_from([0, 2, 5])),
    max_size=6,
)


@given(
    st.tuples(*[st.integers(0, 5)] * 4, st.integers(0, 20)),
    st.tuples(*[st.integers(1, 3)] * 4),
    leveled,
    leveled,
)
@example((0, 2, 9, 9, 99), (1, 1, 1, 1), [(0, 0, 4, 0)], [(1, 0, 4, 5)] * 3)
def test_a_limit_on_a_product_counts_its_seats_whatever_they_cost(sizes, seats, held, wanted):
    def costs(requests, limit):
        own = [each for each in requests if limit in PRODUCT_LIMITS[each[0]]]
        return sum(units if limit == 4 else seats[client] for client, _, _, units in own)

    product_seats = np.array([(n, n, 0) for n in seats]) * np.array(PRODUCT_LIMITS, np.bool_)
    changes = cut(PRODUCT_LIMITS, sizes, product_seats, held, wanted)
    for time in range(END + 1):
        running, asked = ([r for r in rs if r[1] <= time < r[1] + r[2]] for rs in (held, wanted))
        room = {limit: max(0, sizes[limit] - costs(running, limit)) for limit in range(1, 5)}
        ways = {
            way: served
            for way in product((0, 1), repeat=len(asked))
            for served in [[each for each, is_served in zip(asked, way, strict=True) if is_served]]
            if all(costs(served, limit) <= room[limit] for limit in room)
        }
        totals = {
            sum(each[3] for each in served)
            for way, served in ways.items()
            if not any(not way[n] and (*way[:n], 1, *way[n + 1 :]) in ways for n in range(len(way)))
        }
        left = sum(each[3] for each in asked) + changes.seats[changes.time <= time].sum()
        assert left in totals


MIDNIGHT = datetime(2026, 11, 21, tzinfo=UTC)
SIZES = {"ann": 2, "bob": 3}
jobs = st.lists(
    st.tuples(
        st.sampled_from(list(SIZES)),
        st.integers(-3, 6),
        st.integers(0, 3),
        st.integers(1, 8),
        st.integers(1, 2),
    ),
    max_size=10,
)
"""The user, the minute of the grant, the minutes of waiting and of use, and the seats."""


def make_event(kind, id, minute, user, seats, seconds=0):
    time = format_timestamp((MIDNIGHT + timedelta(minutes=minute)).timestamp())
    limit = SharedLimit(f"cad/{user}", SIZES[user]) if kind is EventKind.GRANTED else None
    about = {"checkout": id, "client": ClientInfo(user=user), "seconds": seconds, "limit": limit}
    return PoolEvent(f"alpha.1.{id}{kind}", time, kind, "alpha", "", "cad", seats, **about)


def filter_events(events, restart=-1):
    """Return the log with names and without, of a server that restarts before an event."""
    claims = {}
    named, nameless = [], []
    for number, event in enumerate(events):
        if number in (0, restart):
            tracker, anonymizer = LimitHolderTracker("alpha", lambda: claims), EventAnonymizer()
        named.append(tracker.process_event(event))
        nameless.append(anonymizer.anonymize(named[-1]))
        claims[event.checkout] = QuotaClaim(("alpha",), "cad", 1, (f"cad/{event.client.user}",))
        if event.kind is EventKind.RETURNED:
            del claims[event.checkout]
    return named, nameless


def report_demand(events):
    builder = UsageReportBuilder(ReportPeriod(MIDNIGHT, MIDNIGHT + timedelta(hours=1), UTC))
    builder.process_events(UsageLogReader().read([[msgspec.json.Encoder().encode_lines(events)]]))
    return [use.enough for use in builder.build_report().features if use.requests]


@given(jobs, st.booleans())
@example([("ann", -3, 0, 5, 1), *[("ann", 3, 2, 1, 1)] * 3], False)
@example([("ann", 0, 0, 2, 1), *[("ann", 3, 2, 1, 1)] * 3], False)
@example([("ann", 0, 0, 8, 1), *[("ann", 3, 2, 1, 1)] * 3], True)
@example([("ann", 0, 0, 2, 2), *[("ann", 2, 1, 1, 1)] * 2, ("bob", 2, 0, 1, 1)], False)
def test_a_log_without_names_has_the_same_demand(jobs, restarts):
    """Also for seats from the day before, or from before the server's restart."""
    events = []
    for number, (user, at, waited, used, seats) in enumerate(jobs):
        seconds = 60 * min(waited, max(0, at))
        events.append(make_event(EventKind.GRANTED, f"c{number}", at, user, seats, seconds))
        events.append(make_event(EventKind.RETURNED, f"c{number}", at + used, user, seats))
    events.sort(key=lambda event: event.time)
    restart = sum(event.time < "2026-11-21T00:00:30" for event in events) if restarts else -1
    named, nameless = filter_events(events, restart)
    assert report_demand(nameless) == report_demand(named) == report_demand(events)
    short = {event.client.user for event in events if event.seconds}
    for before, after in zip(events, nameless, strict=True):
        assert before.client.user in short or after.limit is None

    def count_seats(user, time, waits):
        own = (job[1:] for job in jobs if job[0] == user)
        return sum(n for at, waited, used, n in own if at - waited * waits <= time < at + used)

    if all(count_seats(user, time, False) <= SIZES[user] for user in SIZES for time in range(15)):
        peak = max(
            sum(min(count_seats(user, time, True), SIZES[user]) for user in SIZES)
            for time in range(15)
        )
        assert [enough["100"] for enough in report_demand(nameless)] == [peak] * bool(peak)


def test_later_events_list_the_holders_that_do_not_fit_into_one():
    events = [make_event(EventKind.GRANTED, f"c{n}", 0, "ann", 1) for n in range(MAX_LISTED + 7)]
    events += (make_event(EventKind.GRANTED, f"w{n}", 2, "ann", 1, 60) for n in range(3))
    _, nameless = filter_events(events)
    assert [len(each.limit.holders) for each in nameless[-3:]] == [MAX_LISTED, 7, 0]
    assert max(len(msgspec.json.encode(each)) for each in nameless) < 8192
