"""`lmstat` reports when responses are truncated, late, or come from a partitioned server."""

from dataclasses import dataclass, field
from typing import Any

import pytest
from support.external.lmstat_readers import check

import licraft.client
from licraft.cli.common.parameters.options import PoolOptions
from licraft.cli.common.unattended_connections import connect_to_each_pool, connect_with_leader
from licraft.cli.flexnet import formatting as names
from licraft.cli.flexnet import report
from licraft.cli.flexnet.snapshot import (
    LmstatSnapshot,
    OfflineAndReservedSeats,
    assign_handles,
    build_server_system,
)
from licraft.errors import PoolUnavailable, UnknownFeature
from licraft.schema.bookings import BookedFeature, BookingView
from licraft.schema.checkouts import AuthorizationList, AuthorizationView, ClientInfo
from licraft.schema.features import AllocationView, BorrowingView, FeatureView, ProductView
from licraft.schema.licenses import LicenseDocument, LicenseView
from licraft.schema.offline import OfflineView
from licraft.schema.policies import RuleList, RuleView
from licraft.schema.pool import PoolView
from licraft.schema.queue import QueuedView, QueueList
from licraft.schema.servers import ServerView

NOON = "2026-12-18T12:00:00Z"


def pool(leader: str | None = "alpha", state: str = "serving", **servers: str) -> PoolView:
    views = [
        ServerView(name, "follower", up, f"http://{name}:7700", 1, None, 0, 0)
        for name, up in (servers or {"alpha": "up", "beta": "up"}).items()
    ]
    return PoolView(
        "acme",
        "alpha",
        state,
        leader,
        1,
        7,
        [],
        views,
        LicenseView(1, ""),
        [],
        "0.1.0",
        clock="2026-12-18T13:00:00Z",
    )


def seat(id: str, server: str = "alpha", feature: str = "cad", count: int = 1) -> AuthorizationView:
    holder = ClientInfo(id, f"user-{id}", "ws12")
    return AuthorizationView(id, feature, count, holder, server, NOON, NOON)


@dataclass
class FakeClient:
    """A fake client for a pool that lists at most `most` checkouts and has no pagination."""

    seats: list[AuthorizationView]
    most: int = 1000
    silent: tuple[str, ...] = ()
    waiting: list[QueuedView] = field(default_factory=list)
    asked: list[tuple[str | None, str | None]] = field(default_factory=list)
    kept: OfflineAndReservedSeats = field(
        default_factory=lambda: OfflineAndReservedSeats([], {}, [])
    )

    def queue(self, feature: str | None, limit: int = 1000) -> QueueList:
        return QueueList(self.waiting[:limit], len(self.waiting), {}, [])

    def offline(self) -> list[OfflineView]:
        return self.kept.offline

    def bookings(self) -> list[BookingView]:
        return self.kept.bookings

    def rules(self, feature: str) -> RuleList:
        rules = self.kept.rules[feature]
        return RuleList(1, rules, len(rules))

    def license(self, index: int) -> LicenseDocument:
        return LicenseDocument(0, "", [])

    def features(self, index: int) -> list[FeatureView]:
        return [self.feature(name, index) for name in sorted({s.feature for s in self.seats})]

    def feature(self, name: str, index: int) -> FeatureView:
        held = [each for each in self.seats if each.feature == name]
        if not held:
            raise UnknownFeature(name, "unknown_feature")
        in_use = {
            server: sum(each.count for each in held if each.server == server)
            for server in ("alpha", "beta")
        }
        servers = {
            server: AllocationView(100, in_use.get(server, 0), None, 0.8)
            for server in ("alpha", "beta")
        }
        total = sum(part.in_use for part in servers.values())
        borrowing = BorrowingView(True, 0)
        view = FeatureView(
            name, None, 100, 100, 0, total, 0, 0, 0, None, None, "valid", borrowing, servers
        )
        view.reserved = sum(rule.idle for rule in self.kept.rules.get(name, []))
        view.booked = sum(b.features[0].count - b.features[0].used for b in self.kept.bookings)
        view.commuters = view.booked + sum(each.count for each in self.kept.offline)
        return view

    def authorizations(
        self, feature: str | None, server: str | None, limit: int, start: str | None
    ) -> AuthorizationList:
        self.asked.append((feature, server))
        found = [
            each
            for each in self.seats
            if feature in (None, each.feature)
            and server in (None, each.server)
            and each.server not in self.silent
        ]
        names = [server] if server else ["alpha", "beta"]
        as_of = {name: None if name in self.silent else NOON for name in names}
        return AuthorizationList(found[: self.most], len(found) > self.most, as_of)


def shown(client: Any, feature: str | None = None, **servers: str) -> str:
    view = pool(**servers)
    figures = LmstatSnapshot.fetch(client, view, feature)
    system = build_server_system(view, figures.license)
    lines = [
        report.format_banner(),
        "now",
        "",
        *system.format_server_lines(),
        *system.format_vendor_lines(),
    ]
    return "\n".join([*lines, *report.format_feature_usage(figures.feature_sections())])


def test_one_request_lists_the_holders_of_a_usual_pool():
    client = FakeClient([seat("a"), seat("b", "beta", count=2)])
    assert check(shown(client)).features == {"cad": (100, 3)}
    assert client.asked == [(None, None)]


def test_waiting_requests_are_listed_in_queue_order():
    waiting = [
        QueuedView(place, id, "cad", place, ClientInfo(id, f"user-{id}", "ws12"), "beta", NOON)
        for place, id in enumerate("yx", 1)
    ]
    text = shown(FakeClient([seat("a")], waiting=waiting))
    queued = [line.split() for line in text.splitlines() if " queued for " in line]
    assert [(line[0], line[-2:]) for line in queued] == [
        ("user-y", ["1", "license"]),
        ("user-x", ["2", "licenses"]),
    ]
    assert check(text).features == {"cad": (100, 1)}


def test_waiting_requests_beyond_one_response_are_listed():
    client = ClientInfo("", "farm", "ws12")
    waiting = [QueuedView(n, f"c{n}", "cad", 1, client, "beta", NOON) for n in range(1, 1202)]
    assert shown(FakeClient([seat("a")], waiting=waiting)).count(" queued for ") == 1201


def test_pool_held_seats_count_as_in_use_for_legacy_scripts():
    """Offline seats appear as lingering until they expire, and reserved seats as reservations."""
    ann, end = ClientInfo("", "ann", "lap7"), "2026-12-20T12:00:00Z"
    rules = [
        RuleView(3, "reserve cad for group design: 9", "group design", 2, 7),
        RuleView(6, "reserve cad for host ws31: 1", "host ws31", 0, 1),
        RuleView(9, "reserve cad for ann, host ws*: 2", "ann, host ws*", 0, 2),
        RuleView(12, "limit cad for everyone: 5 each", "everyone"),
    ]
    away = [
        OfflineView("o", "cad", 2, ann, end, since=NOON),
        OfflineView("w", "cad", 1, ann, end, 1, NOON),
    ]
    job = BookingView("47-11", "booked", [BookedFeature("cad", 4, 1)], ann, end)
    text = shown(
        FakeClient([seat("47-11@s")], kept=OfflineAndReservedSeats(away, {"cad": rules}, [job]))
    )
    read = check(text)
    assert (read.features, read.reserved) == ({"cad": (100, 16)}, {"cad": 13})
    assert [holder[-1] for holder in read.holders["cad"]] == [1, 2]
    assert "(linger: 169200 / 172800)" in text
    people = [line.split(" for ")[1] for line in text.splitlines() if "RESERVATION" in line]
    assert [each.split(" (")[0] for each in people] == [
        "GROUP design",
        "HOST ws31",
        "GROUP ann_host_ws",
        "GROUP job_47_11",
    ]


def test_long_lists_are_fetched_in_parts():
    seats = [
        seat(f"{f}{s}{n}", s, f) for f in ("cad", "sim") for s in ("alpha", "beta") for n in "12"
    ]
    for most in (2, 4):
        read = check(shown(FakeClient(seats, most)))
        assert {feature: len(found) for feature, found in read.holders.items()} == {
            "cad": 4,
            "sim": 4,
        }
        assert read.reserved == {}


def test_holders_that_are_in_no_list_still_count():
    read = check(shown(FakeClient([seat(str(n)) for n in range(5)], most=3)))
    assert (read.features, read.reserved) == ({"cad": (100, 5)}, {"cad": 2})
    read = check(
        shown(FakeClient([seat("a"), seat("b", "beta", count=4)], silent=("beta",)), "cad")
    )
    assert (read.features, read.reserved) == ({"cad": (100, 5)}, {"cad": 4})


def test_holders_at_a_lost_server_count_while_the_pool_lists_them():
    seats = [seat("a"), seat("b", "beta", count=4)]
    read = check(shown(FakeClient(seats), alpha="up", beta="down"))
    assert read.features == {"cad": (100, 5)}


def test_a_checkout_that_another_server_has_taken_over_counts_there():
    for seats in ([seat("a"), seat("a", "beta")], [seat("a", "beta"), seat("a")]):
        read = check(shown(FakeClient(seats), alpha="up", beta="down"))
        assert [holder[3] for holder in read.holders["cad"]] == ["alpha"]


def test_a_checkout_that_moves_is_listed_once():
    read = check(shown(FakeClient([seat("a"), seat("a", "beta"), seat("b")], most=2)))
    assert sorted(holder[0] for holder in read.holders["cad"]) == ["user-a", "user-b"]


def test_two_checkouts_never_share_a_handle(monkeypatch):
    monkeypatch.setattr(
        names, "derive_handles", {"a": (1, 11), "b": (1, 12), "c": (3, 13)}.__getitem__
    )
    assert [handle for _, handle in assign_handles([seat("a"), seat("b"), seat("c")])] == [
        11,
        12,
        3,
    ]
    assert [handle for _, handle in assign_handles([seat("b"), seat("c")])] == [1, 3]


# Which server is trusted


@pytest.fixture
def answers(monkeypatch):
    """Each server's view of the pool, by URL. A server that is not listed does not respond."""
    views: dict[str, PoolView] = {}

    class Client:
        def __init__(self, urls, token, **options):
            self.urls = urls

        def __enter__(self):
            return self

        def __exit__(self, *fault):
            pass

        def pool(self) -> PoolView:
            for url in self.urls:
                if url in views:
                    return views[url]
            raise PoolUnavailable("no license server could answer", "unreachable")

    monkeypatch.setattr(licraft.client, "Client", Client)
    return views


SERVERS = PoolOptions(("http://alpha:7700", "http://beta:7700", "http://gamma:7700"), False, None)


def test_partitioned_server_is_not_trusted(answers):
    cut_off = pool(leader=None, state="no_quorum")
    answers.update({"http://alpha:7700": cut_off, "http://gamma:7700": pool("gamma")})
    with connect_with_leader(SERVERS) as (client, view):
        assert (client.urls, view.leader) == (("http://gamma:7700",), "gamma")


@pytest.mark.parametrize("state", ["no_quorum", "starting", "removed"])
def test_no_server_is_trusted_without_a_leader(answers, state):
    answers["http://beta:7700"] = pool("alpha", state)
    with pytest.raises(PoolUnavailable, match="no leader"), connect_with_leader(SERVERS):
        pass


def test_no_response_from_any_server_is_reported(answers):
    with pytest.raises(PoolUnavailable, match="could answer"), connect_with_leader(SERVERS):
        pass


def test_each_pool_is_seen_once(answers):
    """The servers of a pool may be named in another way than the pool names them."""
    other = pool("delta", delta="up")
    other.pool = "other"
    answers.update(
        {"http://a1:7700": pool(), "http://beta:7700": pool(), "http://delta:7700": other}
    )
    names = (
        "http://dead:1",
        "http://a1:7700",
        "http://beta:7700",
        "http://delta:7700",
        "http://x:1",
    )
    found = [view.pool for _, view in connect_to_each_pool(PoolOptions(names, False, None))]
    assert found == ["acme", "other"]


def test_leveled_units_of_a_silent_server_stay_in_use():
    """They are in no server's `in_use`, so only the pool's total shows that they are missing."""

    class LevelingClient(FakeClient):
        def feature(self, name: str, index: int) -> FeatureView:
            view = super().feature(name, index)
            view.servers["beta"].in_use -= 21
            view.commuters = view.leveled = 21
            return view

    client = LevelingClient([seat("a", count=25), seat("b", "beta", count=21)], silent=("beta",))
    read = check(shown(client))
    assert (read.features, read.reserved) == ({"cad": (100, 46)}, {"cad": 21})


def test_units_that_are_reserved_for_a_product_count_as_in_use():
    class ReservingClient(FakeClient):
        def feature(self, name: str, index: int) -> FeatureView:
            view = super().feature(name, index)
            view.reserved, view.products = 50, [ProductView("sim", "cad", "25")]
            return view

    client = ReservingClient([seat("a")], kept=OfflineAndReservedSeats([], {"cad": []}, []))
    assert check(shown(client)).features == {"cad": (100, 51)}
