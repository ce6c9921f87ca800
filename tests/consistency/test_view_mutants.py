"""The comparison with the model notices a mistake in any one view."""

from dataclasses import replace

import pytest
from msgspec import structs
from support.runner.mutants import Mutant, try_to_kill

from consistency import vocabulary as v
from consistency.generator import Configuration
from consistency.run import Run
from consistency.terminal import check_wording
from consistency.vocabulary import Client, Code, Disagreement, Rule
from licraft.api.metrics.server_metrics import _FeatureMetrics
from licraft.cli import check, features
from licraft.cli.flexnet import snapshot
from licraft.cli.top import render
from licraft.core.counting import seat_counting
from licraft.policies import affected_holders
from licraft.server.admin.queue.dry_run import CheckoutDryRun
from licraft.server.admin.views import usage_history
from licraft.server.admin.views.feature_deltas import FeatureChangeFeed
from licraft.server.admin.views.seat_counter import SeatCounter
from licraft.server.checkout.acquisition.admission import AdmissionController
from licraft.server.license import preview

ANN, BOB, CY = (Client(user, "ws1") for user in ("ann", "bob", "cy"))
CODES = (
    Code("c1", "cad", 30),
    Code("c2", "sim", 3, named_users=2, linger_s=60),
    Code("c3", "flow", 5, paid_with="cad", price=3, level=("user",)),
)
EVERY_KIND_OF_SEAT = (
    v.InstallLicense(0, CODES),
    v.InstallPolicy(0, (Rule("reserve", "cad", ("dan",), seats=1),)),
    v.TakeOffline(0, "offline", ANN, {"cad": 2}, hours=10),
    v.Checkout(2, "online", BOB, {"cad": 2}),
    v.Book(0, "job", CY, {"cad": 4}, hours=10),
    v.Checkout(2, "too-many", CY, {"cad": 31}),
    v.Checkout(0, "step", CY, {"cad": 1}, job="job"),
    v.Checkout(1, "leveled", ANN, {"flow": 1}),
    v.Checkout(1, "lingering", ANN, {"sim": 1}),
    v.Checkin(1, "lingering"),
    v.Failover(2),
)


def play():
    return Run(Configuration(0, 3, EVERY_KIND_OF_SEAT, ends_empty=False), all_views=True).play()


def test_all_views_agree_on_a_pool_with_every_kind_of_seat_and_a_down_server():
    (state,) = play().model.states
    assert (state.count_taken("cad"), state.count_taken("sim")) == (11, 1)


def changing(owner, name, change):
    """Return the replacement of a function by one that changes its result."""
    original = getattr(owner, name)
    return {(owner, name): lambda *args, **keywords: change(original(*args, **keywords))}


def miscounting(**fields):
    return changing(SeatCounter, "count", lambda counts: replace(counts, **fields))


def label_offline_as_booked(metrics):
    for metric in metrics:
        metric.name = metric.name.replace("offline", "booked")
        yield metric


_changes_since = FeatureChangeFeed.changes_since


async def omit_changes(self, cursor, index=0):
    changes = await _changes_since(self, cursor, index)
    return changes if changes.whole else structs.replace(changes, features=[])


MUTANTS = [
    Mutant("offline seats are omitted", miscounting(offline=0), killed_by="in the API"),
    Mutant("no seat lingers", miscounting(lingering=0), killed_by="lingering in the API"),
    Mutant("units are called seats", miscounting(unit="seat"), killed_by="wrong unit"),
    Mutant(
        "a down server's seats are free",
        changing(seat_counting, "list_down_seats", lambda _: {}),
        killed_by="while a server is down",
    ),
    Mutant(
        "status omits offline seats",
        {("licraft.cli.status:_FEATURE_COLUMNS", "IN USE"): lambda feature: feature.in_use},
        killed_by="in use in status",
    ),
    Mutant(
        "features shows an unknown time",
        changing(features, "_format_versions", lambda _: "1970-01-01"),
        killed_by="date in features",
    ),
    Mutant(
        "top shows reserved seats as free",
        {(render, "format_available"): lambda counts: counts.unused},
        killed_by="available in top",
    ),
    Mutant(
        "free leaves out a seat",
        changing(CheckoutDryRun, "_max_grantable_seats", lambda seats: seats - 1),
        killed_by="too few free in free",
    ),
    Mutant(
        "a denial says that all seats are in use",
        changing(
            AdmissionController, "build_denial", lambda p: structs.replace(p, in_use=p.deployed)
        ),
        killed_by="taken in a denial",
    ),
    Mutant(
        "lmstat omits booked seats",
        changing(snapshot, "_count_idle_booked", lambda _: 0),
        killed_by="in lmstat",
    ),
    Mutant(
        "metrics show offline seats as booked",
        changing(_FeatureMetrics, "collect_batch", label_offline_as_booked),
        killed_by="booked in metrics",
    ),
    Mutant(
        "history shows the seats in service as in use",
        changing(
            usage_history, "_to_feature_history", lambda h: structs.replace(h, in_use=h.in_service)
        ),
        killed_by="in use in history",
    ),
    Mutant(
        "the web UI misses changes",
        {(FeatureChangeFeed, "changes_since"): omit_changes},
        killed_by="in the web UI",
    ),
    Mutant(
        "the license preview omits the seats in use",
        changing(preview, "_describe_reduction", lambda line: line.partition(";")[0]),
        killed_by="taken in the license preview",
    ),
    Mutant(
        "the policy preview finds nobody over a limit",
        changing(affected_holders, "find_holders_over_limit", lambda _: []),
        killed_by="missing in the policy preview",
    ),
    Mutant(
        "check ignores alerts",
        changing(check, "_collect_alerts", lambda found: ([], found[1])),
        killed_by="verdict in check",
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_a_wrong_view_is_caught(mutant):
    assert try_to_kill(mutant, play)


@pytest.mark.parametrize(
    ("wrong", "right"),
    [
        ("0 of 1 seats are in use", "0 of 1 seat is in use"),
        ("valid, 1 days left", "valid, 21 days left"),
        ("2 waiting request", "2 waiting requests"),
        ("1 are free", "1 is free"),
        ("2 units is free", "1 of 2 units is free"),
        ("since 1970-01-01 00:00", "since 2026-01-01 00:00"),
        ("999999998 free", "1000000 free"),
    ],
)
def test_a_mistake_in_wording_is_caught(wrong, right):
    check_wording("a view", right)
    with pytest.raises(Disagreement):
        check_wording("a view", wrong)
