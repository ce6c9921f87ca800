"""How one server claims, hands over and adopts checkouts, and keeps its ledger complete."""

import asyncio
from pathlib import Path

import pytest
from unit.server.server_bench import ANN, BOOT, LEASE_S, Bench

from licraft.core.client_origin import ClientOrigin
from licraft.core.command_outcomes import DONE, NO_EFFECT
from licraft.core.log.commands import Adopt, HandOver, RequestHandover
from licraft.core.log.events import CheckoutMoved
from licraft.errors import NotExecuted, OutcomeUnknown
from licraft.server.seats import checkout_moves as moves_module
from licraft.server.seats.ledger_entries import StoredCheckout
from licraft.server.seats.saved_ledger import SavedLedger


def came(id: str = "A", count: int = 2) -> CheckoutMoved:
    return CheckoutMoved(id, "cad", count, ANN, "gamma", "beta", False)


def went(id: str = "A", count: int = 2, *, adopted: bool = False) -> CheckoutMoved:
    return CheckoutMoved(id, "cad", count, ANN, "beta", "gamma", adopted)


# Asking


async def test_a_claim_is_repeated_not_more_often_than_needed(tmp_path):
    bench = Bench(tmp_path)
    first = bench.moves.request_handover(bench.fields(), "gamma")
    assert bench.commands.attempted == [RequestHandover("A", "cad", 2, "gamma", "beta", 2)]
    assert bench.moves.request_handover(bench.fields(), "gamma") is first
    assert len(bench.commands.attempted) == 1
    bench.clock.advance(1.1)
    assert bench.moves.request_handover(bench.fields(), "gamma") is first
    assert len(bench.commands.attempted) == 2


async def test_the_number_of_claims_is_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(moves_module, "MAX_PENDING_HANDOVERS", 2)
    bench = Bench(tmp_path)
    assert bench.moves.request_handover(bench.fields("A"), "gamma") is not None
    assert bench.moves.request_handover(bench.fields("B"), "gamma") is not None
    assert bench.moves.request_handover(bench.fields("C"), "gamma") is None
    assert bench.moves.request_handover(bench.fields("A"), "gamma") is not None
    assert len(bench.commands.attempted) == 2


async def test_a_claim_that_is_not_repeated_is_dropped(tmp_path):
    bench = Bench(tmp_path)
    answer = bench.moves.request_handover(bench.fields(), "gamma")
    assert answer is not None
    bench.clock.advance(2 * LEASE_S - 0.1)
    bench.moves.tick()
    assert not answer.done()
    bench.clock.advance(0.2)
    bench.moves.tick()
    assert answer.cancelled()
    assert bench.moves.request_handover(bench.fields(), "gamma") is not answer


async def test_claims_at_a_server_that_went_down_or_came_up_are_dropped(tmp_path):
    bench = Bench(tmp_path)
    of_gamma = bench.moves.request_handover(bench.fields("A"), "gamma")
    of_alpha = bench.moves.request_handover(bench.fields("B"), "alpha")
    assert of_gamma is not None
    assert of_alpha is not None
    bench.moves.cancel_handovers_from("gamma")
    assert (of_gamma.cancelled(), of_alpha.cancelled()) == (True, False)


async def test_a_claim_follows_a_checkout_that_moves_on(tmp_path):
    bench = Bench(tmp_path)
    earlier = bench.moves.request_handover(bench.fields(), "gamma")
    answer = bench.moves.request_handover(bench.fields(), "alpha")
    assert (earlier.cancelled(), answer.done()) == (True, False)
    assert [command.issuer for command in bench.commands.attempted] == ["gamma", "alpha"]
    bench.moves.on_checkout_moved(came(count=0), 9)
    assert not answer.done(), "gamma does not have it any more"
    bench.moves.on_checkout_moved(CheckoutMoved("A", "cad", 2, ANN, "alpha", "beta", False), 10)
    assert answer.result().count == 2


@pytest.mark.parametrize("count", [2, 0])
async def test_a_claim_is_answered_when_the_log_has_the_move(tmp_path, count):
    bench = Bench(tmp_path)
    answer = bench.moves.request_handover(bench.fields(), "gamma")
    assert answer is not None
    bench.moves.on_checkout_moved(came(count=count), 9)
    assert answer.result().count == count
    assert bench.grants.ledger.in_use.get("cad", 0) == count
    assert bench.grants.moved_index == (9 if count else 0)
    assert bench.on_disk() == (["A"] if count else [])


async def test_an_adoption_is_proposed_once_at_a_time(tmp_path):
    bench = Bench(tmp_path)
    first = bench.moves.adopt(bench.fields(), "gamma", 7)
    assert bench.moves.adopt(bench.fields(), "gamma", 7) is first
    adoption = Adopt("A", "cad", 2, ANN, "gamma", 7, "beta", origin=ClientOrigin())
    assert bench.commands.submitted == [adoption]
    first.set_result(NO_EFFECT)
    await asyncio.sleep(0)
    bench.moves.adopt(bench.fields(), "gamma", 8)
    assert len(bench.commands.submitted) == 2


async def test_incoming_checkout_does_not_replace_one_granted_meanwhile(tmp_path):
    bench = Bench(tmp_path)
    own = bench.granted()
    bench.moves.on_checkout_moved(came(), 9)
    assert bench.grants.ledger.get("A") is own
    assert bench.grants.ledger.in_use == {"cad": 2}


# Being asked


async def test_a_claimed_checkout_is_set_aside_and_handed_over(tmp_path):
    bench = Bench(tmp_path)
    bench.granted()
    bench.asked()
    handed = HandOver(
        "A", "cad", 2, ANN, "beta", "gamma", 2, since_s=bench.clock.wall(), origin=ClientOrigin()
    )
    assert bench.commands.submitted == [handed]
    record = bench.grants.ledger
    assert record.is_being_handed_over("A")
    assert (record.get("A"), record.in_use) == (None, {"cad": 2})
    assert bench.on_disk() == ["A"]
    bench.asked()
    assert len(bench.commands.submitted) == 1
    bench.moves.on_checkout_moved(went(), 9)
    assert (len(record), record.in_use) == (0, {"cad": 0})
    assert bench.grants.moved_index == 9
    assert bench.on_disk() == []
    bench.commands.futures[0].set_result(DONE)
    await asyncio.sleep(0)
    assert len(record) == 0


@pytest.mark.parametrize(("id", "count"), [("B", 2), ("A", 1)])
async def test_a_claim_that_fits_no_checkout_is_denied(tmp_path, id, count):
    bench = Bench(tmp_path)
    own = bench.granted()
    bench.asked(id, count)
    (answer,) = bench.commands.submitted
    assert isinstance(answer, HandOver)
    assert (answer.id, answer.count) == (id, 0)
    assert bench.grants.ledger.get("A") is own


async def test_server_without_a_lease_or_ledger_responds_to_no_claim(tmp_path):
    bench = Bench(tmp_path)
    bench.granted()
    bench.lease.leased = False
    bench.asked()
    bench.lease.leased, bench.lease.recovers = True, 1.0
    bench.asked("B")
    bench.moves.on_handover_requested(
        RequestHandover("A", "cad", 2, "alpha", "gamma", 2)
    )  # Another is asked.
    assert bench.commands.submitted == []


@pytest.mark.parametrize("rejoins", [False, True])
async def test_a_postponed_request_is_answered_once_and_only_in_its_incarnation(tmp_path, rejoins):
    bench = Bench(tmp_path)
    bench.granted()
    bench.lease.leased = False
    bench.asked()
    bench.moves.on_lease_renewed()  # This renewal was committed too late.
    assert bench.commands.submitted == []
    if rejoins:
        bench.moves.start_incarnation((), recalled=False)
    bench.lease.leased = True
    bench.moves.on_lease_renewed()
    bench.moves.on_lease_renewed()
    assert len(bench.commands.submitted) == (0 if rejoins else 1)


@pytest.mark.parametrize("fate", [NO_EFFECT, NotExecuted("it has rejoined the pool")])
async def test_a_checkout_that_did_not_move_counts_as_just_renewed(tmp_path, fate):
    """This also holds after a new incarnation, in which case the command never takes effect."""
    bench = Bench(tmp_path)
    bench.granted()
    bench.asked()
    bench.clock.advance(100.0)
    bench.grants.expire_checkouts()
    if isinstance(fate, Exception):
        bench.grants.incarnation = 3
        bench.commands.futures[0].set_exception(fate)
    else:
        bench.commands.futures[0].set_result(fate)
    await asyncio.sleep(0)
    stayed = bench.grants.ledger.get("A")
    assert stayed is not None
    assert stayed.heard_s == bench.clock.now()
    assert bench.grants.ledger.in_use == {"cad": 2}


async def test_a_checkout_stays_set_aside_if_the_server_stops_before_the_outcome_is_known(
    tmp_path,
):
    bench = Bench(tmp_path)
    bench.granted()
    bench.asked()
    bench.commands.futures[0].set_exception(OutcomeUnknown("the server is stopping"))
    await asyncio.sleep(0)
    assert bench.grants.ledger.is_being_handed_over("A")
    assert bench.on_disk() == ["A"]


async def test_a_newer_checkout_with_the_same_id_stays_when_the_old_one_leaves(tmp_path):
    """A client repeats its request while the checkout is being handed over."""
    bench = Bench(tmp_path)
    bench.granted()
    bench.asked()
    newer = bench.granted(count=1)
    bench.moves.on_checkout_moved(went(), 9)
    assert bench.grants.ledger.get("A") is newer
    assert bench.grants.ledger.in_use == {"cad": 1}
    assert bench.on_disk() == ["A"]
    assert bench.grants.changed["A"] is newer


async def test_adopted_checkouts_are_removed_from_the_ledger(tmp_path):
    bench = Bench(tmp_path)
    bench.granted("A")
    bench.granted("B")
    bench.moves.on_checkout_moved(went("A", adopted=True), 9)
    assert [a.id for a in bench.grants.ledger] == ["B"]
    assert bench.grants.moved_index == 0
    assert bench.on_disk() == ["B"]


# Moves that are committed before a process is up


def saved(*ids: str, moved_index: int = 0) -> SavedLedger:
    live = tuple(StoredCheckout(id, "cad", 1, f"token-{id}", 0.0) for id in ids)
    return SavedLedger(1, BOOT, False, live, moved_index)


def recalled(bench: Bench, record: SavedLedger, *adopted: str) -> list[str] | None:
    """Return the ids in the ledger once the server is up, or None if the saved ledger is
    incomplete.
    """
    if not bench.moves.is_ledger_complete(record):
        return None
    bench.grants.start_incarnation(2, record, bench.state.servers["beta"].moved_index)
    bench.moves.start_incarnation(adopted, recalled=True)
    return sorted(a.id for a in bench.grants.ledger)


def starting(directory: Path, record: SavedLedger, moved_index: int) -> Bench:
    """A process that is not up yet, and has read `record`."""
    bench = Bench(directory, incarnation=0)
    bench.grants._saved = record
    bench.state.servers["beta"].moved_index = moved_index
    return bench


def test_saved_ledger_is_brought_up_to_date_by_the_log(tmp_path):
    record = saved("A", "B", "C", moved_index=5)
    bench = starting(tmp_path, record, 8)
    bench.moves.on_checkout_moved(
        went("C", 1), 4
    )  # Before the ledger was written: C has come back since.
    bench.moves.on_checkout_moved(came("D", 1), 5)
    bench.moves.on_checkout_moved(went("A", 1), 6)
    bench.moves.on_checkout_moved(came("E", 1), 7)
    bench.moves.on_checkout_moved(came("F", 1), 7)
    bench.moves.on_checkout_moved(went("F", 1), 8)
    assert recalled(bench, record, "B") == ["C", "E"]


def test_ledger_that_misses_a_move_is_incomplete(tmp_path):
    record = saved("A", moved_index=5)
    assert recalled(starting(tmp_path, record, 5), record) == ["A"]
    assert recalled(starting(tmp_path, record, 6), record) is None


def test_an_adoption_does_not_make_up_for_a_missed_move(tmp_path):
    record = saved("A", moved_index=5)
    bench = starting(tmp_path, record, 6)
    bench.moves.on_checkout_moved(went("A", 1, adopted=True), 7)
    assert recalled(bench, record) is None


def test_later_moves_do_not_make_up_for_one_that_a_snapshot_hid(
    tmp_path,
):
    record = saved("A", moved_index=5)
    bench = starting(tmp_path, record, 6)
    assert not bench.moves.reconcile_with_snapshot(0)
    bench.state.servers["beta"].moved_index = 9
    bench.moves.on_checkout_moved(came("B", 1), 9)
    assert recalled(bench, record) is None


def test_snapshot_that_hides_no_move_leaves_the_ledger_complete(tmp_path):
    record = saved("A", moved_index=5)
    bench = starting(tmp_path, record, 5)
    assert bench.moves.reconcile_with_snapshot(0)
    bench.state.servers["beta"].moved_index = 9
    bench.moves.on_checkout_moved(came("B", 1), 9)
    assert bench.moves.reconcile_with_snapshot(9)
    assert recalled(bench, record) == ["A", "B"]


async def test_a_running_server_notices_a_move_that_a_snapshot_hid(
    tmp_path,
):
    bench = Bench(tmp_path)
    bench.granted("A")
    bench.granted("B")
    bench.moves.on_checkout_moved(came("C", 1), 9)
    me = bench.state.servers["beta"]
    me.moved_index, me.moved_checkouts = 9, {"A": ("gamma", 8)}
    assert bench.moves.reconcile_with_snapshot(7)
    assert sorted(a.id for a in bench.grants.ledger) == ["B", "C"]
    me.moved_index = 10
    assert not bench.moves.reconcile_with_snapshot(9)


async def test_a_snapshot_keeps_a_checkout_granted_after_one_with_its_id_had_moved(
    tmp_path,
):
    bench = Bench(tmp_path)
    bench.granted("A")
    bench.state.servers["beta"].moved_checkouts = {"A": ("gamma", 8)}
    assert bench.moves.reconcile_with_snapshot(8)
    assert [a.id for a in bench.grants.ledger] == ["A"]
