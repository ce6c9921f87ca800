"""Reports from stored summaries equal reports from the events, for any log, period and zone.

The reference passes the events to a report one at a time, so that none can be summarized together.
The logs are disorderly on purpose: IDs are reused, clocks are wrong, and events are missing.
"""

import tempfile
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from unittest.mock import patch
from zoneinfo import ZoneInfo

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from licraft.reports import usage_report_builder
from licraft.reports.checkouts import CheckoutHistory
from licraft.reports.denials import build_denial_report
from licraft.reports.log.log_events import (
    CurrentCheckouts,
    LoggedClient,
    LoggedProduct,
    UsageEvent,
    UsageLogReader,
)
from licraft.reports.log.log_replay import replay_log
from licraft.reports.model.periods import ReportPeriod
from licraft.schema.events import SeatChange
from licraft.server.usage.log_files import read_time_range
from licraft.server.usage.log_parts import read_log_parts
from licraft.util.clock import format_timestamp
from licraft.util.user_host_matching import canonical_host_names, canonical_user_names

BEGIN = datetime(2026, 10, 23, tzinfo=UTC)
DAYS = 12
"""The logs cover the end of daylight saving time in Europe and America, and a change of month."""
ZONES = ("UTC", "Europe/Berlin", "Asia/Kathmandu", "America/St_Johns", "Pacific/Chatham")
SERVERS = ("alpha", "beta")
CLIENTS = (
    *(LoggedClient("ann", "ws1"), LoggedClient("ANN", "ws1.acme.com"), LoggedClient("bob", "ws2")),
    *(LoggedClient('J\u00f6\n"', ""), None),
)
GROUPINGS = {
    "user": (lambda who: who.user, canonical_user_names),
    "host": (lambda who: who.host, canonical_host_names),
    "group": (lambda who: "design" if who.user in ("ann", "bob") else "", None),
}
RARE_KINDS = ("moved", "adopted", "offline", "expired", "granted", "returned")
POOL_KINDS = ("server", "reclaimed", "missed", "license", "leader")


def make_events(chance: Random) -> list[UsageEvent]:
    """Return a log in which most checkouts are plain, and anything else can happen."""
    events = []
    clients = chance.choice([CLIENTS, CLIENTS, CLIENTS[:1], [None]])
    disorder = chance.choice([0, 0.03, 0.15])

    def add(at_s, kind, **fields):
        late_s = chance.choice([5, 40_000, 400_000]) * (chance.random() < disorder)
        fields = {"server": chance.choice(SERVERS)} | fields
        event = UsageEvent("", BEGIN + timedelta(seconds=at_s), kind, **fields)
        events.append((at_s + late_s, event))

    for number in range(chance.randint(20, 90)):
        at_s = chance.randrange(DAYS * 96) * 900 + chance.choice([0, 0, 0.25, 77.5])
        about = {
            "feature": chance.choice(["cad", "cad", "sim"]),
            "count": chance.choice([1, 1, 1, 3, 1000]),
            "client": chance.choice(clients),
        }
        if about["feature"] == "sim" and chance.random() < 0.7:
            about["product"] = LoggedProduct(chance.choice(["mesh", "solve"]), 1)
            about["at_cap"] = chance.random() < 0.2
        if about["client"] is None:
            about["asker"] = chance.choice(["", "f00d"])
        held_s = chance.choice([0, 0.5, 900, 3600, 9000, 9000, 50_000, 400_000])
        roll = chance.random()
        if roll < 0.6:
            id = f"reused{number % 3}" if chance.random() < 2 * disorder else f"id{number}"
            about["checkout"] = "lingering." * (roll < 0.05) + id
            server = chance.choice(SERVERS)
            if chance.random() > disorder:
                add(at_s, "granted", server=server, seconds=chance.choice([0, 0, 4000]), **about)
            if chance.random() > disorder:
                kind = chance.choice(["returned", "returned", "returned", "revoked", "expired"])
                add(at_s + held_s, kind, server=server, seconds=held_s, **about)
            while "product" in about and chance.random() < 0.3:
                units = {"previous": about["count"], "count": chance.choice([0, 6])}
                late_s = held_s * chance.random() * (1 + 5 * disorder)
                add(at_s + late_s, "repriced", server=server, **about | units)
            while chance.random() < 2 * disorder:
                kind = chance.choice(RARE_KINDS)
                reason = chance.choice(["", "returned"]) if kind == "offline" else ""
                add(at_s + held_s * chance.random() * 2, kind, other=server, reason=reason, **about)
        elif roll < 0.8:
            reason = chance.choice(["no_seats", "no_seats", "excluded"])
            for retry in range(chance.choice([1, 1, 6])):
                more = {"times": chance.choice([1, 4]), "text": f"denial {number}.{retry}"}
                add(at_s + 3 + retry * held_s / 4, "denied", reason=reason, **about, **more)
        elif roll < 0.87:
            add(at_s, "summed", times=7, seconds=2.5, place=chance.randrange(3), **about)
        else:
            licensed = {"cad": SeatChange(number, number + 1)}
            more = {"other": chance.choice(SERVERS), "count": number % 3, "licensed": licensed}
            add(at_s, chance.choice(POOL_KINDS), **more)
    events.sort(key=lambda logged: logged[0])
    for number, (_, event) in enumerate(events):
        event.id = f"{event.server}.1.{number}"
    return [event for _, event in events]


def write_log(folder: Path, events: list[UsageEvent], chance: Random) -> None:
    """Write the events to a few files, with a damaged line among them."""
    lines = [msgspec.json.encode(event) + b"\n" for event in events]
    lines[chance.randrange(len(lines))] += b'{"time":"2026-10-30T00:00:00Z"}\n'
    cuts = [0, *sorted(chance.sample(range(1, len(lines)), min(5, len(lines) - 1)))]
    for number, (first, after) in enumerate(zip(cuts, [*cuts[1:], None], strict=True)):
        name = f"usage-{number:06}-{events[first].time:%Y-%m-%d}.jsonl"
        (folder / name).write_bytes(b"".join(lines[first:after]))


def choose_question(chance: Random, events: list[UsageEvent]):
    """Return a period, where the log is read from, a feature, a breakdown and what is held."""
    zone = ZoneInfo(chance.choice(ZONES))
    begin = BEGIN + timedelta(minutes=15 * chance.randrange(-96, DAYS * 96))
    end = begin + timedelta(seconds=chance.choice([1, 5000, 86_400, 300_000, DAYS * 86_400]))
    period = ReportPeriod(begin.astimezone(zone), end.astimezone(zone), zone)
    grants = [event for event in events if event.kind == "granted"]
    held = CurrentCheckouts(
        {"alpha": BEGIN + timedelta(days=DAYS), "beta": None},
        {grant.checkout: grant for grant in grants if chance.random() < 0.04},
    )
    return (
        period,
        chance.choice(["", format_timestamp(begin.timestamp())]),
        chance.choice(["", "", "cad", "mesh"]),
        chance.choice(["hour", "month", *GROUPINGS]),
        chance.choice([None, held]),
    )


def compute_reports(replay, period, feature, by, held):
    """Return the usage report, the denials and the list of checkouts."""
    group_by, unify = GROUPINGS.get(by, (None, None))
    counted, product = ("", feature) if feature == "mesh" else (feature, "")
    usage = usage_report_builder.UsageReportBuilder(period, counted, group_by, held, unify, product)
    history = CheckoutHistory(period, feature, current_checkouts=held)
    return (
        usage.build_report(by, {"cad": 5}, replay(usage), {"cad": 5}),
        build_denial_report(usage.usage_tables, period),
        history.build_report(BEGIN + timedelta(days=2 * DAYS), replay(history)),
        (history.has_checkouts, history.needs_earlier_events),
    )


@given(st.integers(0, 2**32))
def test_summaries_give_the_same_reports_as_events(seed):
    chance = Random(seed)
    events = make_events(chance)
    period, since, *options = choose_question(chance, events)

    def replay_summaries(builder):
        reader = UsageLogReader()
        list(replay_log(read_log_parts(Path(folder), since), reader, builder))
        return reader.damaged

    def replay_each_event(builder):
        reader = UsageLogReader()
        for event in reader.read([read_time_range(Path(folder), since, "")]):
            builder.process_events([event])
        return reader.damaged

    with (
        tempfile.TemporaryDirectory() as folder,
        patch.object(usage_report_builder, "MAX_OPEN_CHECKOUTS", chance.choice([2, 999, 999])),
    ):
        write_log(Path(folder), events, chance)
        assert sum(part.summary is not None for part in read_log_parts(Path(folder))) == 5
        expected = compute_reports(replay_each_event, period, *options)
        assert compute_reports(replay_summaries, period, *options) == expected
