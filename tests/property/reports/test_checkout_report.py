"""The report of past checkouts lists exactly the checkouts of the history from which the log was
generated.
"""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from licraft.reports.checkouts import CheckoutHistory
from licraft.reports.log.log_events import CurrentCheckouts, LoggedClient, UsageEvent
from licraft.reports.model.periods import ReportPeriod

ZERO = datetime(2026, 11, 2, tzinfo=UTC)
SERVERS = ("alpha", "beta", "gamma")
NOW = 60
"""Times are in steps of two hours, so that a story is longer than late events are waited for."""


def at(step):
    return None if step is None else ZERO + timedelta(hours=2 * step)


@dataclass
class Story:
    """What really happened to one checkout; `stays` has each server with the time of arrival."""

    id: str
    feature: str
    user: str
    seats: int
    stays: list[tuple[int, str]]
    offline: int | None
    end: float | None
    status: str

    def line(self, step, kind, server, **more):
        about = self.feature, self.seats, self.id, LoggedClient(self.user, "ws1")
        return UsageEvent("", at(step), kind, server, *about, **more)

    def lines(self):
        (start, first), (arrived, last) = self.stays[0], self.stays[-1]
        yield self.line(start, "granted", first)
        for (_, source), (step, target) in pairwise(self.stays):
            yield self.line(step, "adopted" if step % 2 else "moved", target, other=source)
        if self.offline is not None:
            yield self.line(self.offline, "offline", last)
            if self.end is not None:
                yield self.line(self.end, "offline", "beta", reason=self.status.replace("_", " "))
        elif self.status not in ("open", "lost"):
            yield self.line(self.end, self.status, last, seconds=(self.end - arrived) * 7200.0)


@st.composite
def stories(draw):
    """Some checkouts, and the time at which the seats of gamma were reclaimed."""
    reclaimed = draw(st.integers(0, NOW - 1)) + 0.5
    found, free_ids = [], {}
    for _ in range(draw(st.integers(0, 12))):
        id = draw(st.sampled_from(["a", "b", "c", "d", "e", "lingering.a", "job7@3.a"]))
        if free_ids.get(id, 0) >= NOW - 1:
            continue
        steps = st.sets(st.integers(free_ids.get(id, 0), NOW - 1), min_size=2, max_size=5)
        *steps, end = sorted(draw(steps))
        offline = steps.pop() if len(steps) > 1 and len(id) == 1 and draw(st.booleans()) else None
        stays = []
        for step in steps:
            others = [name for name in SERVERS if not stays or name != stays[-1][1]]
            stays.append((step, draw(st.sampled_from(others))))
        free_ids[id] = end + 1
        ends = ["open", "returned", "expired", "revoked" if offline is None else "written_off"]
        status = draw(st.sampled_from(ends))
        if status == "open":
            end, free_ids[id] = None, NOW
        before = [stay for stay in stays if stay[0] < reclaimed]
        if before and before[-1][1] == "gamma" and reclaimed < (offline or end or NOW):
            stays, offline, end, status = before, None, reclaimed, "lost"
        feature, user = draw(st.sampled_from(["cad", "sim"])), draw(st.sampled_from(["ann", "bob"]))
        found.append(Story(id, feature, user, draw(st.integers(1, 3)), stays, offline, end, status))
    return found, reclaimed


@given(
    stories(),
    st.sets(st.integers(0, NOW), min_size=2, max_size=2).map(sorted),
    st.sampled_from(["", "cad"]),
    st.sampled_from(["", "ANN"]),
    st.fixed_dictionaries({name: st.integers(0, 5) for name in SERVERS}),
    st.booleans(),
)
def test_the_rows_are_the_checkouts_that_were_held(story, period, feature, user, delays, is_live):
    (checkouts, reclaimed), (begin, end) = story, period
    lines = [line for each in checkouts for line in each.lines()]
    lines.append(UsageEvent("", at(reclaimed), "reclaimed", "alpha", other="gamma"))
    # Each server's events arrive in their order, but later than those of others.
    lines.sort(key=lambda line: line.time + timedelta(hours=2 * delays[line.server]))
    still_open = {
        each.id: each.line(each.stays[-1][0], "granted", "" if each.offline else each.stays[-1][1])
        for each in checkouts
        if each.status == "open"
    }
    held = CurrentCheckouts(dict.fromkeys(SERVERS, at(NOW)), still_open) if is_live else None
    history = CheckoutHistory(ReportPeriod(at(begin), at(end), UTC), feature, user, held)
    history.process_events(lines)
    report = history.build_report(at(NOW))

    expected = {
        (each.id, at(each.stays[0][0])): (
            (each.feature, each.user, each.seats, at(each.end), each.status, at(each.offline)),
            tuple(server for _, server in each.stays),
            ((each.end or NOW) - each.stays[0][0]) * 7200,
        )
        for each in checkouts
        if any(each.stays[0][0] <= step < (each.end or NOW) for step in range(begin, end))
        and feature in ("", each.feature)
        and user.lower() in ("", each.user)
    }
    rows = report.checkouts
    assert {
        (row.id, row.start): (
            (row.feature, row.user, row.seats, row.end, row.status, row.offline_since),
            row.servers,
            row.seconds,
        )
        for row in rows
    } == expected
    assert [row.start for row in rows] == sorted(start for _, start in expected)
    assert (report.missing, report.notes) == (0, [])
