"""How a usage report interprets each kind of event history."""

from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from licraft.reports.log.log_events import (
    CurrentCheckouts,
    LoggedClient,
    UsageEvent,
    UsageLogReader,
)
from licraft.reports.log.summarizer import DENIAL_DELAY_S
from licraft.reports.metering import UsageMeter
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.usage_report_builder import UsageReportBuilder
from licraft.server.events.denials import SETTLE_S
from licraft.util.user_host_matching import canonical_host_names, canonical_user_names

BEGIN = datetime(2026, 11, 2, tzinfo=UTC)  # a Monday
DAY = ReportPeriod(BEGIN, BEGIN + timedelta(days=1), UTC)


def at(hour: float) -> datetime:
    """An hour of the day of the reports, or of one around it."""
    return BEGIN + timedelta(hours=hour)


class Log:
    """A compact builder for one server's usage log."""

    def __init__(self):
        self.lines = []

    def add(self, kind: str, hour: float, checkout: str = "", server: str = "alpha", **more):
        """Add an event; it concerns one seat of cad unless `more` says otherwise."""
        id = f"{server}.1.{len(self.lines) + 1}"
        fields = {"feature": "cad", "count": 1, "client": LoggedClient("ann", "ws1")} | more
        self.lines.append(UsageEvent(id, at(hour), kind, server, checkout=checkout, **fields))
        return self

    def encoded(self) -> bytes:
        """The lines as they are in a file."""
        return b"".join(msgspec.json.encode(line) + b"\n" for line in self.lines)

    def use(self, **more):
        """What the report of the day says of cad."""
        usage = UsageReportBuilder(DAY, "cad", **more)
        usage.process_events(UsageLogReader().read([[self.encoded()]]))
        (use,) = usage.build_report().features
        return use


def test_a_checkout_that_is_open_counts_until_the_end():
    use = Log().add("granted", 20, "a").use()
    assert (use.seat_hours, use.peak, use.mean) == (4.0, 1, 0.17)
    assert use.week[20:24] == [1.0] * 4
    assert sum(use.week) == 4.0


def test_checkout_from_before_the_period_counts_within_the_period():
    use = Log().add("returned", 6, "a", seconds=50 * 3600.0).use()
    assert (use.seat_hours, use.requests, use.enough["99"]) == (6.0, 1, 1)


def test_a_checkout_goes_on_when_another_server_takes_it_over():
    log = Log().add("granted", 1, "a", "gamma").add("granted", 1, "b", "gamma")
    log.add("adopted", 2, "a", "alpha", other="gamma")
    log.add("reclaimed", 3, server="alpha", feature="", other="gamma")
    log.add("returned", 9, "a", "alpha", seconds=7 * 3600.0)
    use = log.use()
    assert (use.seat_hours, use.requests, use.peak) == (8.0 + 2.0, 2, 2)


def test_a_checkout_that_is_lost_with_its_server_counts_while_the_pool_was_active():
    log = Log().add("granted", 1, "long", "beta")
    log.add("granted", 5, "short").add("returned", 5.5, "short")
    log.add("server", 9, server="beta", other="beta", feature="")
    log.add("granted", 10, "later").add("returned", 10.5, "later")
    use = log.use(current_checkouts=CurrentCheckouts({"alpha": at(24), "beta": at(24)}, {}))
    assert (use.seat_hours, use.peak) == (4.5 + 0.5 + 0.5, 2)


def test_a_checkout_that_moved_here_before_its_grant_is_known_began_before_the_log():
    log = Log().add("moved", 2, "a", "beta", other="alpha")
    assert log.add("returned", 3, "a", "beta", seconds=3600.0).use().seat_hours == 3.0


def test_move_may_be_logged_before_the_grant():
    log = Log().add("moved", 4, "a", "beta", other="alpha").add("granted", 3, "a")
    log.add("reclaimed", 5, server="beta", feature="", other="alpha")
    assert log.add("returned", 6, "a", "beta", seconds=7200.0).use().seat_hours == 3.0


def test_a_storm_of_missed_events_leaves_no_checkouts_in_memory(monkeypatch):
    monkeypatch.setattr("licraft.reports.usage_report_builder.MAX_OPEN_CHECKOUTS", 10)
    log = Log().add("granted", 0, "a").add("returned", 1, "a", seconds=3600.0)
    for number in range(100):
        log.add("granted", 2, f"lost{number}").add("missed", 3, feature="", count=9)
    usage = UsageReportBuilder(DAY)
    usage.process_events(log.lines)
    assert len(usage._grants) <= 11
    assert usage.build_report().features[0].seat_hours == 101.0


def test_the_logs_of_several_servers_are_one_in_which_each_event_counts_once():
    log = Log().add("granted", 1, "a").add("granted", 2, "b").add("returned", 3, "a", seconds=7200)
    log.add("returned", 4, "b", seconds=7200.0).add("denied", 5, reason="no_seats")
    whole = log.encoded()
    some = b"".join(whole.splitlines(keepends=True)[2:])  # That server was away at first.
    usage = UsageReportBuilder(DAY)
    usage.process_events(UsageLogReader().read([[some], [whole], [whole]]))
    (use,) = usage.build_report().features
    assert (use.seat_hours, use.requests, use.denied) == (4.0, 2, {"no_seats": 1})


def test_repeated_denials_of_one_user_are_one_demand():
    log = Log().add("granted", 0, "a").add("returned", 8, "a", seconds=8 * 3600.0)
    for minute in range(60):
        log.add(
            "denied", 1 + minute / 60, count=2, reason="no_seats", client=LoggedClient("bob", "ws2")
        )
    use = log.use()
    assert use.denied == {"no_seats": 60}
    assert use.enough["100"] == 3


def test_a_denied_request_wants_seats_no_longer_than_until_its_user_gets_some():
    log = Log().add("denied", 1, reason="no_seats").add("granted", 2, "a")
    log.add("returned", 9, "a", seconds=7 * 3600.0)
    assert log.use().enough["100"] == 1


def test_denials_count_at_their_event_time_and_not_their_log_time():
    assert DENIAL_DELAY_S == SETTLE_S
    log = Log().add("granted", 1, "a").add("returned", 2, "a", seconds=3600.0)
    log.add("denied", 2 + 2 / 3600, reason="no_seats", client=LoggedClient("bob", "ws2"))
    assert log.use().enough["100"] == 2


def test_only_denials_for_lack_of_seats_add_to_demand():
    use = Log().add("denied", 1, reason="not_licensed").use()
    assert (use.denied, use.enough["100"]) == ({"not_licensed": 1}, 0)


def test_a_request_that_waited_wanted_seats_while_it_waited():
    log = Log().add("granted", 1, "a").add("returned", 3, "a", seconds=7200.0)
    log.add("granted", 3, "b", seconds=3600.0).add("returned", 4, "b", seconds=3600.0)
    use = log.use()
    assert (use.peak, use.waited, use.enough["100"]) == (1, 1, 2)


@pytest.mark.parametrize("known", [True, False])
def test_checkouts_whose_end_was_missed_count_for_the_usual_time(known):
    log = Log().add("granted", 1, "a").add("returned", 2, "a", seconds=3600.0)
    log.add("granted", 3, "lost").add("granted", 3, "held")
    log.add("missed", 5, feature="", count=7)
    log.add("granted", 23, "new")
    held = {id: UsageEvent("", at(3), "granted", "alpha", "cad", 1, id) for id in ("held", "old")}
    if known:
        use = log.use(
            current_checkouts=CurrentCheckouts({"alpha": DAY.end - timedelta(hours=2)}, held)
        )
        assert use.seat_hours == 1 + 1 + 21 + 1 + 21
        silent = log.use(current_checkouts=CurrentCheckouts({"alpha": None}, held))
        assert silent.seat_hours == 1 + 1 + 21 + 1 + 21  # The gap may hide the end of "lost".
    else:
        assert log.use().seat_hours == 1 + 1 + 1 + 1


def test_a_report_says_what_is_missing_and_what_is_damaged():
    log = Log().add("missed", 1, feature="", count=7).add("granted", 2, "a")
    lines = UsageLogReader()
    usage = UsageReportBuilder(DAY)
    usage.process_events(
        lines.decode(b'{"id":\n\xff\n' + log.encoded() + b'{"id":"a","count":-1}\n')
    )
    report = usage.build_report(damaged=lines.damaged)
    assert report.missing == 10
    assert "10 events" in report.notes[0]
    assert report.features[0].requests == 1


def test_a_peak_above_today_s_seats_is_explained():
    """Else an auditor would read that 20 of 8 seats had been in use."""
    usage = UsageReportBuilder(DAY)
    log = Log().add("granted", 1, "a", count=20).add("returned", 2, "a", count=20, seconds=3600.0)
    usage.process_events(UsageLogReader().read([[log.encoded()]]))
    report = usage.build_report(seats={"cad": 8, "sim": 8})
    assert [(use.seats, use.peak) for use in report.features] == [(8, 20), (8, 0)]
    assert report.notes[0].startswith("cad: SEATS shows today's count; its peak is from a time")


def test_shares_are_those_of_users_or_of_hours():
    log = Log().add("granted", 1, "a").add("returned", 3, "a", seconds=7200.0)
    log.add("granted", 2, "b", client=LoggedClient("bob", "ws2"), count=3)
    log.add("returned", 3, "b", client=LoggedClient("bob", "ws2"), count=3, seconds=3600.0)
    log.add("denied", 2.5, reason="no_seats")
    usage = UsageReportBuilder(DAY, group_by=lambda who: who.user)
    usage.process_events(log.lines)
    found = [
        (s.name, s.peak, s.seat_hours, s.requests, s.denied) for s in usage.build_report().shares
    ]
    assert found == [("bob", 3, 3.0, 1, 0), ("ann", 1, 2.0, 1, 1)]

    usage = UsageReportBuilder(DAY)
    usage.process_events(log.lines)
    shares = usage.build_report("hour").shares
    assert len(shares) == 24
    assert shares[2].name == "02:00"
    assert (shares[2].peak, shares[2].seat_hours, shares[2].denied) == (4, 4.0, 1)


def test_one_person_and_one_machine_have_one_share():
    log = Log()
    for hour, (user, host) in enumerate(
        [("ann", "ws1"), ("ANN", "ws1.acme.com"), ("ACME\\ann", "")]
    ):
        log.add("granted", hour, user, client=LoggedClient(user, host))
        log.add("returned", hour + 2, user, client=LoggedClient(user, host), seconds=7200.0)
    for name_of, one_name, name in (
        (lambda who: who.user, canonical_user_names, "ann"),
        (lambda who: who.host, canonical_host_names, "ws1.acme.com"),
    ):
        usage = UsageReportBuilder(DAY, group_by=name_of, unify_names=one_name)
        usage.process_events(log.lines)
        share = next(share for share in usage.build_report().shares if share.name == name)
        seats = 3 if name == "ann" else 2
        assert (share.requests, share.seat_hours, share.peak) == (seats, 2.0 * seats, 2)


def test_hours_and_days_are_those_of_the_readers_clock():
    from zoneinfo import ZoneInfo

    zone = ZoneInfo("Europe/Berlin")
    begin = datetime(2026, 10, 25, tzinfo=zone)  # This day has 25 hours.
    log = [
        UsageEvent("a.1.1", datetime(2026, 10, 25, 9, tzinfo=zone), "granted", "a", "cad", 1, "x")
    ]
    usage = UsageReportBuilder(ReportPeriod(begin, datetime(2026, 10, 27, tzinfo=zone), zone))
    usage.process_events(log)
    (use,) = usage.build_report().features
    assert use.days == [1, 1]
    assert use.week[:24] == [1.0] * 24
    assert use.week[6 * 24 :] == [0.0] * 9 + [1.0] * 15
    assert use.seat_hours == 39.0


# Without a network, and between two programs


def test_offline_seats_are_in_use_until_checkin_and_reported_separately():
    log = Log().add("granted", 1, "a", count=2).add("offline", 2, "a", count=2)
    log.add("reclaimed", 3, server="beta", feature="", other="alpha")
    log.add("offline", 12, "a", count=2, reason="returned")
    use = log.use()
    assert (use.seat_hours, use.offline_hours, use.requests, use.peak) == (22.0, 20.0, 1, 2)


def test_seats_that_are_still_offline_count_until_now():
    log = Log().add("offline", 2, "a").add("granted", 1, "a")  # A server may report late.
    held = CurrentCheckouts(
        {"alpha": at(24)}, {"a": UsageEvent("", at(2), "offline", "", "cad", 1, "a")}
    )
    for known in (None, held):
        use = log.use(current_checkouts=known)
        assert (use.seat_hours, use.offline_hours) == (23.0, 22.0)


def test_seats_that_went_offline_before_the_log_begins_count():
    away = UsageEvent("", at(-50), "offline", "", "cad", 3, "a")
    use = (
        Log()
        .add("denied", 5)
        .use(current_checkouts=CurrentCheckouts({"alpha": at(24)}, {"a": away}))
    )
    assert (use.seat_hours, use.offline_hours, use.peak) == (72.0, 72.0, 3)
    use = (
        Log()
        .add("offline", 6, "a", reason="expired")
        .use(current_checkouts=CurrentCheckouts({}, {"a": away}))
    )
    assert (use.seat_hours, use.offline_hours) == (6.0, 6.0)


def test_lingering_seats_are_in_use_but_are_not_requests():
    log = Log().add("granted", 1, "a").add("returned", 2, "a", seconds=3600.0)
    log.add("granted", 2, "lingering.a").add("returned", 5, "lingering.a")
    log.add("granted", 5, "b").add("returned", 6, "b", seconds=3600.0)
    use = log.use()
    assert (use.seat_hours, use.lingering_hours, use.requests, use.peak) == (5.0, 3.0, 2, 1)
    assert use.enough == {"95": 1, "99": 1, "100": 1}


@pytest.mark.parametrize("seats", [1, 2])
def test_lingering_seats_count_as_taken_for_a_new_request(seats):
    log = Log()
    for name in "ab":
        log.add("granted", 1, name, count=seats)
        log.add("returned", 2, name, count=seats, seconds=3600.0)
        log.add("granted", 2, f"lingering.{name}", count=seats)
        log.add("returned", 5, f"lingering.{name}", count=seats)
    use = log.add("granted", 2, "c").add("returned", 3, "c", seconds=3600.0).use()
    assert (use.requests, use.enough["100"], use.peak) == (3, 2 * seats + 1, 2 * seats + 1)


# Peaks


def test_checkouts_that_follow_each_other_within_a_millisecond_do_not_add_up():
    log = Log().add("granted", 0, "long", count=10)
    for id, count in (("a", 2), ("b", 3), ("c", 1)):
        log.add("granted", 1, id, count=count).add("returned", 1, id, count=count)
    usage = UsageReportBuilder(DAY, group_by=lambda who: who.user)
    meter = UsageMeter(DAY, None, {})
    for builder in (usage, meter):
        builder.process_events(log.lines + Log().add("granted", 1, "lingering.c").lines)
    report, statement = usage.build_report(), meter.measure(DAY.end, {}, {})
    assert [rows[0].peak for rows in (report.features, report.shares, statement.features)] == [
        13
    ] * 3


@pytest.mark.parametrize("held_s", [3, 600])
def test_a_checkin_that_has_not_reached_the_log_does_not_count_beside_the_next_grant(held_s):
    successor = UsageEvent("", at(24 - 1 / 3600), "granted", "alpha", "cad", 1, "b")
    held = CurrentCheckouts({"alpha": at(24)}, {"b": successor})
    assert Log().add("granted", 24 - held_s / 3600, "a").use(current_checkouts=held).peak == 1


@pytest.mark.parametrize("restarted", ["alpha", "beta"])
def test_the_estimate_for_a_lost_checkout_ends_before_its_seat_is_granted_again(restarted):
    log = Log().add("granted", 1, "lost").add("server", 2, feature="", other=restarted)
    log.add("granted", 3, "b").add("returned", 12, "b")
    assert log.use(current_checkouts=CurrentCheckouts({"alpha": at(24)}, {})).peak == 1


def test_a_checkin_may_be_lost_by_the_logs_server_before_the_checkouts_server_restarts():
    log = Log().add("granted", 1, "lost").add("server", 2, feature="", other="beta")
    log.add("granted", 3, "b").add("server", 5, feature="", other="alpha").add("returned", 12, "b")
    assert log.use(current_checkouts=CurrentCheckouts({"alpha": at(24)}, {})).peak == 1


def test_a_checkin_that_is_logged_before_its_grant_counts_once():
    log = Log().add("moved", 2, "a", "beta", other="alpha")
    use = log.add("returned", 3, "a", "beta", seconds=3600.0).add("granted", 1, "a").use()
    assert (use.peak, use.requests, use.seat_hours) == (1, 1, 2.0)


def test_people_are_counted_in_old_and_in_anonymized_logs():
    old, nameless = Log(), Log()
    for user in ("bob", "BOB", "cy"):
        text = f"cad: licensed for 1 named user, and no place is free for {user}"
        old.add("denied", 1, reason="not_licensed", client=LoggedClient(user), text=text)
        nameless.add(
            "denied", 1, reason="not_licensed", client=None, asker=user.lower(), no_place=True
        )
    for log in (old, nameless):
        use = log.add("denied", 2, reason="not_licensed").use()
        assert use.advice == "2 people were turned away for lack of a named-user place"
        assert (use.denied, use.named_users.denied) == ({"not_licensed": 4}, 3)
