"""A state machine for a server's checkout ledger, in memory and on disk, compared with a reference
model.

It covers grants, queues, heartbeats, checkins, revocations, moves between servers, expiry, crashes
and recovery. It does not cover the decisions that come before the ledger: leases, borrowing and
access rules.
"""

import asyncio
import shutil
import tempfile
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from ledger_oracle import REWRITE_S, LedgerOracle, Request
from support.runner.mutants import Mutant, assert_killed_by_machine
from support.runner.profiles import examples
from support.state.pools import ALPHA, FEATURES, licensed
from support.state.strategies import clients, features, record_ids, record_pauses_s, seats

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import DenialCode
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.borrow_types import BorrowReason
from licraft.core.seats.ledger import CheckoutLedger, LedgerCheckout
from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.policies.rule import DEFAULT_PRIORITY
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.events.stream import EventStream
from licraft.server.seats import ledger_file
from licraft.server.seats.checkout_ownership import derive_unused_id
from licraft.server.seats.feature_queue import FeatureQueue
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_file import LedgerFile
from licraft.server.seats.saved_ledger import SavedLedger
from licraft.server.seats.tombstones import EndState, Tombstones
from licraft.server.seats.waiters import WaitCondition, WaitDeadlines, Waiter
from licraft.testing import ManualClock

TTL_S, DRIFT = 20.0, 0.01
LATE_S = 0.25
"""How late an expiry may be detected. It is never detected early."""
SEATS = 8
STEPS = 20
"""More steps than it takes to rewrite a ledger file with this machine's ids."""


class LedgerMachine(RuleBasedStateMachine):
    """One server and its ledger file, across several restarts."""

    def __init__(self) -> None:
        super().__init__()
        self.slept = set[str]()
        """Those who were silent for too long, and may come back."""
        self.directory = Path(tempfile.mkdtemp(prefix="record-"))
        self.loop = asyncio.new_event_loop()
        self.clock = ManualClock()
        self.pool = ReplicatedState()
        self.pool.state = licensed(0).state
        state = self.pool.state
        state.secret, state.ttl_s, state.drift = "ab" * 32, TTL_S, DRIFT
        state.version = LATEST_STATE_VERSION
        for name in FEATURES:
            state.table.features[name] = FeatureSeats(
                name, SEATS, deployed=SEATS, allocations={ALPHA: SEATS}
            )
        self.oracle = LedgerOracle(
            TTL_S * (1 + DRIFT),
            dict.fromkeys(FEATURES, SEATS),
            dict.fromkeys(FEATURES, True),
            self.now_s + REWRITE_S,
        )
        self.boot, self.incarnation = 1, 1
        self.waiters: list[tuple[Request, Waiter]] = []
        self.grants = self.start()
        self.grants.start_incarnation(1, None, 0)
        self.follow()

    def teardown(self) -> None:
        self.log.detach()
        self.loop.close()
        shutil.rmtree(self.directory)

    # -- what the rules share -----------------------------------------------------------------

    @property
    def now_s(self) -> float:
        return self.clock.now()

    def start(self) -> GrantManager:
        """Start a process, which reads the previous process's files."""
        self.freed: list[str] = []
        self.log = LedgerFile(self.directory / "record", f"boot-{self.boot}")
        events = EventStream(ALPHA, self.clock)
        former = Tombstones(ALPHA, self.directory / "former", self.pool, events, self.clock)
        grants = GrantManager(
            ALPHA, self.pool, lambda: self.oracle.acts, self.clock, self.log, events, former
        )
        grants.release_owed_seats = self.passes_nothing_on
        grants.return_to_booking = grants.before_handover = lambda _: None
        return grants

    def passes_nothing_on(self, queue: FeatureQueue) -> bool:
        """Note that seats came free, which no other server needs."""
        self.freed.append(queue.feature)
        return False

    def follow(self) -> None:
        first_batch = next(filter(None, self.grants.ledger.iter_batches()), ())
        for _ in range(STEPS):
            self.grants.maintain_ledger_file()
        ids = {checkout.id for checkout in first_batch}
        self.oracle.follow(self.now_s, self.incarnation, f"boot-{self.boot}", ids)

    def queue(self, feature: str) -> FeatureQueue:
        return self.grants.queue(feature)

    def free_id(self, id: str) -> bool:
        """Whether a request with this id is new, which the client endpoints normally check."""
        gone = self.grants.has_moved_away(id)
        assert gone == (id in self.oracle.aside)
        return not gone and id not in self.oracle.rows

    def allocate(self, feature: str, count: int) -> None:
        """Seats come to this server, or go."""
        self.pool.state.index += 1
        pool = self.pool.state.table.features[feature]
        pool.allocations[ALPHA] += count
        pool.deployed += count
        pool.entitled += count
        self.oracle.seats[feature] += count

    # -- clients ------------------------------------------------------------------------------

    @rule(id=record_ids, feature=features, count=seats, client=clients)
    def check_out(self, id: str, feature: str, count: int, client: ClientIdentity) -> None:
        if not self.free_id(id):
            return
        granted = self.grants.try_grant(self.queue(feature), id, count, client)
        room = not self.oracle.line(feature) and count <= self.oracle.grantable(feature)
        assert (granted is not None) == room
        if granted is not None:
            self.oracle.hold(self.now_s, id, feature, count, client)
            fields = self.grants.token_issuer.verify(granted.token)
            assert fields is not None
            said = (fields.id, fields.feature, fields.count, fields.server, fields.incarnation)
            assert said == (id, feature, count, ALPHA, self.incarnation)

    @rule(id=record_ids, feature=features, count=seats, client=clients, other=record_ids)
    def wait(self, id: str, feature: str, count: int, client: ClientIdentity, other: str) -> None:
        """Join the queue; the same request may wait there twice, as one that is repeated."""
        if not self.free_id(id):
            return

        request = Request(id, feature, count, client)

        async def enqueue() -> Waiter:
            waiting, until_s = self.grants.wait_queue, self.now_s + 10.0
            waiter = waiting.create_waiter(id, client, BorrowReason.REQUEST)
            standing = WaitCondition(feature, count, DEFAULT_PRIORITY)
            waiter.evaluate, waiter.set_aside = lambda: standing, partial(self.take, request)
            assert waiting.enqueue(waiter, standing, WaitDeadlines(until_s, until_s, until_s))
            return waiter

        waiter = self.loop.run_until_complete(enqueue())
        self.oracle.queue.append(request)
        self.waiters.append((request, waiter))
        self.serve(feature)
        self.check_out(other, feature, 1, client)  # Whoever comes now comes later.

    def take(self, request: Request) -> None:
        """Grant a request at the head of the queue, whose client may already have the checkout."""
        if self.grants.ledger.get(request.id) is None:
            self.grants.grant(request.feature, request.id, request.count, request.client)

    @precondition(lambda self: any(not request.said for request, _ in self.waiters))
    @rule(data=st.data())
    def give_up(self, data: st.DataObject) -> None:
        """Cancel a waiting request."""
        waiting = [pair for pair in self.waiters if not pair[0].said]
        request, waiter = data.draw(st.sampled_from(waiting))
        waiter.decision.cancel()
        self.grants.wait_queue.dequeue(waiter)
        request.said = "gave up"
        self.oracle.queue.remove(request)
        self.serve(request.feature)  # As `SeatAcquirer` does.

    @rule(code=st.sampled_from([DenialCode.DRAINING, DenialCode.NO_QUORUM]))
    def turn_away(self, code: DenialCode) -> None:
        self.grants.wait_queue.deny_all(code)
        for request in self.oracle.queue:
            request.said = str(code)
        self.oracle.queue.clear()

    @rule(feature=features)
    def serve(self, feature: str) -> None:
        self.grants.serve_queue(self.queue(feature))
        self.oracle.serve(self.now_s, feature)

    @rule(id=record_ids, after_s=st.sampled_from([0.0, 1.0, 5.0]))
    def heartbeat(self, id: str, after_s: float) -> None:
        """Only checkouts in the ledger are renewed, not those that are being handed over."""
        self.flush()
        self.clock.advance(after_s)
        checkout = self.grants.ledger.get(id)
        assert (checkout is not None) == (id in self.oracle.rows)
        if checkout is not None:
            assert self.grants.ledger.find_by_token(checkout.token) is checkout
            self.grants.renew(checkout)
            row = self.oracle.rows[id]
            self.oracle.hold(self.now_s, id, row.feature, row.count, row.client)
            self.flush()  # As before every response.

    @rule(id=record_ids, revoked=st.booleans(), crash=st.sampled_from([False] * 4 + [True]))
    def check_in(self, id: str, revoked: bool, crash: bool) -> None:
        known = self.grants.ledger.get(id)
        done = self.grants.revoke(id) if revoked else bool(self.grants.checkin(id))
        assert done == self.oracle.ends(self.now_s, id)
        if revoked:
            self.slept.discard(id)
        if revoked and done:
            self.oracle.revoked[id] = known.client
        if done and crash:
            self.restart(written=True, end="killed")

    # -- other servers ------------------------------------------------------------------------

    @rule(feature=features, count=st.integers(1, 4))
    def lend(self, feature: str, count: int) -> None:
        """Seats are promised to another server, and go; what is promised is not granted."""
        promised = self.oracle.promised.get(feature, 0)
        if promised:
            self.oracle.promised[feature] = self.queue(feature).set_aside = 0
            self.allocate(feature, -promised)
        else:
            count = min(count, self.grants.grantable_seats(self.queue(feature)))
            self.oracle.promised[feature] = self.queue(feature).set_aside = count

    @rule(feature=features, count=st.integers(1, 4))
    def borrow(self, feature: str, count: int) -> None:
        if self.oracle.seats[feature] <= 2 * SEATS:
            self.allocate(feature, count)
        self.serve(feature)

    @rule(id=record_ids)
    def leave(self, id: str) -> None:
        if id in self.oracle.aside:
            return
        given = self.grants.start_handover(id)
        row = self.oracle.rows.pop(id, None)
        assert (given is not None) == (row is not None)
        if row is not None:
            self.oracle.aside[id] = row

    @rule(id=record_ids)
    def left(self, id: str) -> None:
        """A checkout now belongs to another server, by a completed handover or by adoption."""
        rows = self.oracle.aside if id in self.oracle.aside else self.oracle.rows
        row = rows.pop(id, None)
        if row is not None:
            self.allocate(row.feature, -row.count)
        self.grants.complete_handover(id)
        self.flush()  # After a crash, the pool's log would report it again.

    @rule(id=record_ids)
    def stays(self, id: str) -> None:
        self.grants.abort_handover(id)
        self.oracle.stays(self.now_s, id)

    @rule(id=record_ids, feature=features, count=seats, client=clients)
    def receive(self, id: str, feature: str, count: int, client: ClientIdentity) -> None:
        """A checkout arrives from another server, with its seats."""
        self.allocate(feature, count)
        self.oracle.moved_index += 1
        self.pool.state.servers[ALPHA].moved_index = self.oracle.moved_index
        another = derive_unused_id(self.grants.ledger, id, client)
        self.grants.receive_checkout(feature, id, count, client)
        self.oracle.receive(self.now_s, id, feature, count, client, another)
        self.grants.advance_checkout_move_index(self.oracle.moved_index)

    @rule(id=record_ids, feature=features, count=seats, client=clients)
    def rebuild(self, id: str, feature: str, count: int, client: ClientIdentity) -> None:
        """A server that lost its ledger recovers a checkout from a token that it had issued."""
        if self.oracle.follows or not self.free_id(id) or count > self.oracle.grantable(feature):
            return
        token = self.grants.token_issuer.issue(
            id, feature, count, ALPHA, self.incarnation - 1, client
        )
        self.grants.add_to_ledger(feature, id, count, token)
        self.oracle.hold(self.now_s, id, feature, count, client)
        found = self.grants.ledger.find_by_token(token)
        assert found is not None
        assert found.id == id

    # -- time and failures

    @rule(feature=features, valid=st.booleans())
    def relicense(self, feature: str, valid: bool) -> None:
        """The license grants nothing of a feature any more: it is not granted again."""
        self.pool.state.index += 1
        pool = self.pool.state.table.features[feature]
        pool.retired = 0 if valid else 1
        self.oracle.licensed[feature] = valid
        self.serve(feature)

    @rule(acts=st.booleans())
    def lease(self, acts: bool) -> None:
        self.oracle.acts = acts

    @rule(pause_s=record_pauses_s, sweeps=st.booleans())
    def time_passes(self, pause_s: float, sweeps: bool) -> None:
        self.clock.advance(pause_s)
        if not sweeps:
            return
        before = {id: self.grants.ledger.get(id) for id in self.oracle.rows}
        due = {id for id, row in self.oracle.rows.items() if row.until_s <= self.now_s}
        overdue = {id for id in due if self.oracle.rows[id].until_s <= self.now_s - LATE_S}
        rows = dict(self.oracle.rows)
        self.freed = []
        self.grants.expire_checkouts()
        left = {id(checkout) for checkout in self.grants.ledger}
        gone = {name for name, checkout in before.items() if id(checkout) not in left}
        assert overdue <= gone <= due
        assert set(self.freed) == {rows[name].feature for name in gone}
        for name in gone:
            del self.oracle.rows[name]
            self.slept.add(name)
        for feature in dict.fromkeys(rows[name].feature for name in gone):
            self.oracle.serve(self.now_s, feature)

    @rule()
    def flush(self) -> None:
        self.log.flush()
        self.oracle.write()
        if self.oracle.disk is not None:
            self.oracle.disk.orderly = False

    @rule(gone=record_ids, id=record_ids, feature=features, client=clients)
    def write_anew(self, gone: str, id: str, feature: str, client: ClientIdentity) -> None:
        """The file is rewritten while checkouts come and go."""
        self.flush()
        if self.log.is_active:
            parts = self.grants.ledger.iter_batches()
            self.log.start_or_rewrite(self.incarnation, parts, self.grants.moved_index)
            self.oracle.rewrite()
            self.check_in(gone, revoked=False, crash=False)
            self.check_out(id, feature, 1, client)
            self.flush()
            self.follow()
            saved = LedgerFile(self.directory / "record", "").load()
            assert saved is not None
            known = {checkout.id for checkout in saved.checkouts}
            held = self.oracle.rows.keys() | self.oracle.aside.keys()
            assert known == held or gone in self.oracle.aside

    @rule()
    def forget(self) -> None:
        """The server discards its checkouts, because they were reclaimed or can no longer be
        trusted.
        """
        self.grants.drop_all_checkouts()
        self.oracle.forget()
        assert not (self.directory / "record").exists()

    @rule()
    def recovered(self) -> None:
        self.follow()

    @rule(
        written=st.booleans(),
        end=st.sampled_from(["killed", "killed", "stopped", "reboot", "other life"]),
    )
    def restart(self, written: bool, end: str) -> None:
        """Restart the process. Another incarnation may have run in between."""
        if end == "stopped":
            self.log.close_cleanly()
            self.oracle.write()
            if self.oracle.disk is not None:
                self.oracle.disk.orderly = True
        elif written:
            self.flush()
        self.log.detach()
        self.boot += end in ("stopped", "reboot")
        self.incarnation += 1 + (end == "other life")
        self.waiters.clear()
        self.grants = self.start()
        saved = self.grants.take_saved_ledger(self.incarnation - 1)
        boot = f"boot-{self.boot}"
        known = self.oracle.begin(self.now_s, self.incarnation, boot, lost=True)
        assert (saved is not None) == known
        if saved is not None:
            assert saved.moved_index == self.oracle.saved_index
        assert self.grants.take_saved_ledger(self.incarnation - 1) is None
        self.grants.start_incarnation(self.incarnation, saved, self.oracle.moved_index)
        if known:
            self.follow()

    # -- invariants

    @invariant()
    def they_agree(self) -> None:
        record, oracle = self.grants.ledger, self.oracle
        held = {id: a for id in oracle.rows if (a := record.get(id)) is not None}
        assert {id: (a.feature, a.count, a.client) for id, a in held.items()} == {
            id: (r.feature, r.count, r.client) for id, r in oracle.rows.items()
        }
        for id, a in held.items():
            heard_s = oracle.rows[id].until_s - oracle.ttl_s
            assert heard_s - LATE_S / 4 < a.heard_s < heard_s + 1e-6
        assert sorted(a.id for a in record) == sorted([*oracle.rows, *oracle.aside])
        assert len(record) == len(oracle.rows) + len(oracle.aside)
        for feature in FEATURES:
            assert record.in_use.get(feature, 0) == oracle.in_use(feature)
            assert self.grants.grantable_seats(self.queue(feature)) == oracle.grantable(feature)
        for id, client in oracle.revoked.items():
            assert self.grants.tombstones.end_state(id, ALPHA, client=client) is EndState.FINAL
        self.slept -= oracle.rows.keys() | oracle.aside.keys()
        for id in self.slept:
            assert self.grants.tombstones.end_state(id, ALPHA) is EndState.LOST

    @invariant()
    def no_seat_is_held_twice(self) -> None:
        for feature in FEATURES:
            promised = self.oracle.promised.get(feature, 0)
            assert self.oracle.in_use(feature) + promised <= self.oracle.seats[feature]

    @invariant()
    def who_waits_is_told(self) -> None:
        for request, waiter in self.waiters:
            said, decision = "", waiter.decision
            if decision.cancelled():
                said = "gave up"
            elif decision.done():
                denial = decision.result()
                said = "granted" if denial is None else str(denial)
            assert said == request.said

    @invariant()
    def others_are_told_what_changed(self) -> None:
        for id, checkout in self.grants.changed.items():
            if id not in self.oracle.aside:
                assert checkout is self.grants.ledger.get(id)


@pytest.fixture(autouse=True)
def _copies_one_part_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ledger_file, "_REWRITE_BATCH_SIZE", 1)


TestLedger = LedgerMachine.TestCase
TestLedger.settings = examples(2)


def test_a_checkout_that_is_copied_to_a_new_file_later_keeps_its_own_deadline():
    machine = LedgerMachine()
    try:
        machine.forget()
        machine.restart(written=False, end="killed")
        machine.wait("A", "cad", 1, ClientIdentity("ann", "ann", "ws1", 1, "cad"), other="B")
        machine.time_passes(0.24, sweeps=False)
        machine.recovered()
        machine.restart(written=False, end="killed")
        machine.they_agree()
        assert len({checkout.heard_s for checkout in machine.grants.ledger}) == 2
    finally:
        machine.teardown()


def test_a_canceled_request_does_not_hold_up_a_later_one():
    machine = LedgerMachine()
    try:
        client = ClientIdentity("ann", "ann", "ws1", 1, "cad")
        machine.lease(acts=False)
        machine.wait("A", "cad", 1, client, other="A")
        machine.give_up(SimpleNamespace(draw=lambda _: machine.waiters[0]))
        machine.check_out("B", "cad", 1, client)
        assert set(machine.oracle.rows) == {"B"}
    finally:
        machine.teardown()


def test_a_pending_handover_survives_a_crash_after_a_newer_checkout_with_its_id_has_ended():
    machine = LedgerMachine()
    try:
        client = ClientIdentity("ann", "ann", "ws1", 1, "cad")
        machine.check_out("E", "cad", 1, client)
        machine.leave("E")
        machine.receive("E", "cad", 1, client)
        machine.check_in("E", revoked=False, crash=False)
        machine.restart(written=True, end="killed")
        machine.they_agree()
        assert set(machine.oracle.rows) == {"E"}
    finally:
        machine.teardown()


def test_a_checkout_stays_revoked_if_another_of_its_id_was_lost_at_the_same_instant():
    machine = LedgerMachine()
    try:
        ann, bob = (
            ClientIdentity("ann", "ann", "ws1", 1, "cad"),
            ClientIdentity("bob", "bob", "ws2", 2, "cad"),
        )
        machine.check_out("D", "cad", 4, ann)
        machine.forget()
        machine.receive("D", "cad", 1, bob)
        machine.check_in("D", revoked=True, crash=False)
        assert machine.grants.tombstones.end_state("D", ALPHA, client=bob) is EndState.FINAL
        assert machine.grants.tombstones.end_state("D", ALPHA, client=ann) is EndState.LOST
    finally:
        machine.teardown()


def test_a_file_that_is_created_late_counts_its_checkouts_as_renewed_then():
    machine = LedgerMachine()
    try:
        machine.forget()
        machine.restart(written=False, end="killed")
        machine.check_out("A", "cad", 1, ClientIdentity("ann", "ann", "ws1", 1, "cad"))
        machine.time_passes(15.0, sweeps=False)
        machine.recovered()
        created_s = machine.now_s
        machine.time_passes(1.0, sweeps=False)
        machine.restart(written=False, end="killed")
        machine.they_agree()
        assert machine.grants.ledger.get("A").heard_s == created_s
    finally:
        machine.teardown()


@pytest.mark.parametrize("has_file", [False, True])
@pytest.mark.parametrize("is_hourly", [False, True])
def test_a_rewritten_file_has_every_checkout_with_its_last_renewal(has_file, is_hourly):
    machine = LedgerMachine()
    try:
        client = ClientIdentity("ann", "ann", "ws1", 1, "cad")
        if not has_file:
            machine.restart(written=False, end="reboot")
        machine.check_out("A", "cad", 1, client)
        granted_s = machine.now_s
        machine.time_passes(REWRITE_S if is_hourly else 15.0, sweeps=False)
        machine.recovered()
        if not is_hourly:
            machine.write_anew("B", "C", "cad", client)
        machine.restart(written=False, end="killed")
        machine.they_agree()
        assert machine.grants.ledger.get("A").heard_s == granted_s
    finally:
        machine.teardown()


# Mutants that the machine must kill.


def _renews_nothing(self: CheckoutLedger, checkout: LedgerCheckout, now_s: float) -> None:
    """Heartbeats are ignored."""


def _expires_early(heard_s: float, ttl_s: float, drift: float) -> float:
    """Clock drift is ignored."""
    return heard_s + ttl_s


_flush = LedgerFile.flush


def _flushes_to_one_file(self: LedgerFile) -> None:
    """The copy that is being made is left out."""
    files, self._files = self._files, self._files[:1]
    _flush(self)
    if self._files:
        self._files = files


def _served_first(
    self: GrantManager,
    queue: FeatureQueue,
    id: str,
    count: int,
    client: ClientIdentity,
    details=None,
) -> LedgerCheckout | None:
    """The queue is ignored."""
    if count > self.grantable_seats(queue):
        return None
    return self.grant(queue.feature, id, count, client, details)


MUTANTS = [
    Mutant("a heartbeat is forgotten", {(CheckoutLedger, "renew"): _renews_nothing}),
    Mutant(
        "it expires too early",
        {("licraft.server.seats.grants", "checkout_expiry_time"): _expires_early},
    ),
    Mutant(
        "what leaves is free at once", {(CheckoutLedger, "begin_handover"): CheckoutLedger.remove}
    ),
    Mutant(
        "a checkin is not written down",
        {(LedgerFile, "append_checkout_end"): lambda self, id: None},
    ),
    Mutant("a copy misses what changes meanwhile", {(LedgerFile, "flush"): _flushes_to_one_file}),
    Mutant(
        "any record is believed",
        {(SavedLedger, "is_trustworthy"): lambda self, last_incarnation, boot: True},
    ),
    Mutant("who comes later is served first", {(GrantManager, "try_grant"): _served_first}),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_machine(mutant, LedgerMachine)
