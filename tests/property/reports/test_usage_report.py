"""A usage report agrees with a reference model that examines every minute and every request."""

from datetime import UTC, datetime, timedelta
from math import ceil
from statistics import median_low

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from licraft.reports.log.log_events import UsageLogReader
from licraft.reports.log.summarizer import DENIAL_DELAY_S
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.model.usage_model import PERCENTILES
from licraft.reports.usage_report_builder import UsageReportBuilder
from licraft.schema.checkouts import ClientInfo
from licraft.schema.events import EventKind, PoolEvent
from licraft.server.usage.anonymize import EventAnonymizer

BEGIN = datetime(2026, 10, 31, 22, tzinfo=UTC)
MINUTES, OCTOBER = 300, 120
"""The length of the period, and of its part in October."""

minutes = st.integers(0, MINUTES - 1)
lengths = st.integers(1, 200)
seats = st.integers(1, 5)
holdings = st.lists(st.tuples(minutes, st.just(0) | lengths, lengths, seats), max_size=25)
"""When seats were asked for, how long that took, for how long they were held, how many."""
denials = st.lists(st.tuples(minutes, st.sampled_from("ab"), seats), max_size=8)
"""When seats were denied, to whom, how many."""


def events(held, denied, begin: datetime = BEGIN) -> bytes:
    """The log of these holdings and denials."""
    found = []

    def add(minute: int, kind: EventKind, count: int, **more) -> None:
        told_s = DENIAL_DELAY_S if kind is EventKind.DENIED else 0.0
        at = begin + timedelta(minutes=minute, seconds=told_s)
        time = at.strftime("%Y-%m-%dT%H:%M:%S.000000Z")
        found.append((minute, kind, time, count, more))

    for number, (asked, waited, length, count) in enumerate(held):
        start = asked + waited
        about = {"checkout": f"{number}", "client": ClientInfo(user="ann", host="ws1")}
        add(start, EventKind.GRANTED, count, seconds=waited * 60.0, **about)
        add(start + length, EventKind.RETURNED, count, seconds=length * 60.0, **about)
    for at, user, count in denied:
        add(at, EventKind.DENIED, count, reason="no_seats", client=ClientInfo(user=user))
    found.sort(key=lambda event: event[0])
    return b"".join(
        msgspec.json.encode(
            PoolEvent(f"alpha.1.{n}", time, kind, "alpha", feature="cad", count=count, **more)
        )
        + b"\n"
        for n, (_, kind, time, count, more) in enumerate(found)
    )


@given(holdings, denials)
def test_peak_seat_hours_and_what_would_be_enough_are_those_of_a_simple_model(held, denied):
    usage = UsageReportBuilder(ReportPeriod(BEGIN, BEGIN + timedelta(minutes=MINUTES), UTC))
    usage.process_events(UsageLogReader().decode(events(held, denied)))
    report = usage.build_report(seats={"cad": 20})
    (use,) = report.features

    inside = [h for h in held if h[0] + h[1] < MINUTES]
    levels = [
        sum(count for asked, waited, length, count in held if 0 <= at - asked - waited < length)
        for at in range(MINUTES)
    ]
    assert use.peak == max(levels)
    assert use.seat_hours == round(sum(levels) / 60, 2)
    assert use.idle == max(0, 20 - max(levels))
    assert use.requests == len(inside)

    # All that was wanted: from when, whether it was granted at once, how many seats, until when.
    wanted = [(a, w == 0, count, a + w + length) for a, w, length, count in inside]
    usual = median_low([length for _, _, length, _ in inside] or [60])
    most = {user: max(c for _, u, c in denied if u == user) for _, user, _ in denied}
    free = dict.fromkeys(most, 0)
    for at, user, _ in sorted(denied):
        if at >= free[user]:
            free[user] = at + usual
            wanted.append((at, False, most[user], at + usual))
    wanted.sort()
    enough = sorted(
        sum(count for _, _, count, end in wanted[: n + 1] if end > request[0])
        for n, request in enumerate(wanted)
    )
    for percent in PERCENTILES:
        expected = enough[ceil(len(enough) * percent / 100) - 1] if enough else 0
        assert use.enough[str(percent)] == expected
        served = play(wanted, expected)
        assert served * 100 >= percent * len(wanted)
    both = range(OCTOBER), range(OCTOBER, MINUTES)
    wishes = [sum(n for a, _, n, end in wanted if a <= at < end) for at in range(MINUTES)]
    assert use.wanted_days == [max(wishes[:OCTOBER]), max(wishes[OCTOBER:])]
    for month, name, time in zip(use.months, ("2026-10", "2026-11"), both, strict=True):
        assert (month.name, month.peak) == (name, max(levels[at] for at in time))
        assert month.requests == sum(a + w in time for a, w, _, _ in inside)
        assert month.denied == sum(at in time for at, _, _ in denied)
        assert month.wanted == max(wishes[at] for at in time)
        asked = [
            sum(count for _, _, count, end in wanted[: n + 1] if end > request[0])
            for n, request in enumerate(wanted)
            if request[0] in time
        ]
        # All that is wanted on the first of November counts as one request.
        asked += [sum(n for a, _, n, end in wanted if a < OCTOBER < end)] * (time.start > 0)
        asked = sorted(filter(None, asked))
        for percent in PERCENTILES:
            expected = asked[ceil(len(asked) * percent / 100) - 1] if asked else 0
            assert month.enough[str(percent)] == expected
    if enough:
        assert play(wanted, enough[-1] - 1) < len(wanted)


@given(holdings, denials)
def test_a_log_without_names_gives_the_same_figures(held, denied):
    day = BEGIN + timedelta(hours=2)
    nameless = EventAnonymizer()
    named = events(held, denied, day)
    lines = [msgspec.json.decode(line, type=PoolEvent) for line in named.splitlines()]
    unnamed = b"".join(msgspec.json.encode(nameless.anonymize(e)) + b"\n" for e in lines)
    assert b"ann" not in unnamed
    found = []
    for log in (named, unnamed):
        usage = UsageReportBuilder(ReportPeriod(day, day + timedelta(minutes=MINUTES), UTC))
        usage.process_events(UsageLogReader().decode(log))
        found.append(usage.build_report().features)
    assert found[0] == found[1]


def play(wanted, pool: int) -> int:
    """Return how many requests a pool of this size grants immediately, if denied clients leave."""
    held, served = [], 0
    for asked, _, count, end in wanted:
        held = [(until, taken) for until, taken in held if until > asked]
        if sum(taken for _, taken in held) + count <= pool:
            held.append((end, count))
            served += 1
    return served
