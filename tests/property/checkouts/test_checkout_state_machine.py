"""A state machine for `PendingCheckout`: attempts at three servers, with outcomes in any order.

The model is what the servers know: which request each may have granted, and which IDs may have been
executed. The invariants have the numbers that they have in `checkout_state`.
"""

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from support.runner.mutants import Mutant, assert_killed_by_machine
from support.runner.profiles import examples

from licraft.client.checkouts.checkout_state import PendingCheckout, ServerPhase, ServerProgress
from licraft.client.network.answers import RetryableFailure
from licraft.schema.checkouts import CheckoutRequest

URLS = ("alpha", "beta", "gamma")
picks = st.integers(0, 5)


class CheckoutStateMachine(RuleBasedStateMachine):
    @initialize(id=st.sampled_from([None, "job"]))
    def begin(self, id):
        self.pending = PendingCheckout(CheckoutRequest("cad", id=id), lambda: 0.0, 5.0)
        self.open = {}  # the ID of each running attempt's request, by URL
        self.responded, self.silent, self.renewing, self.tried = set(), set(), set(), set()
        self.unknown = {}  # the ID of each request that ended without a response, by URL
        self.executed = set()

    def list_waiting(self):
        return [url for url in self.open if url not in self.renewing]

    def sent_id(self, url):
        return self.pending.server(url).assigned_request.id

    def receive(self, pick):
        """End the open request of one attempt, and return its URL."""
        waiting = self.list_waiting()
        url = waiting[pick % len(waiting)]
        server = self.pending.server(url)
        assert server.end_silence(was_active=url in self.responded) == (url in self.silent)
        server.record_outcome()
        self.silent.discard(url)
        self.responded.add(url)
        self.tried.add(url)
        return url

    def end_attempt(self, url):
        self.pending.server(url).end_attempt()
        self.responded.discard(url)
        del self.open[url]

    @rule()
    def begin_round(self):
        self.pending.begin_round()
        self.tried.clear()

    @rule(url=st.sampled_from(URLS), rejects_retry=st.booleans())
    def send(self, url, rejects_retry):
        if url in self.pending.list_skipped() or url in self.open:
            return
        self.pending.begin_attempt(url)
        if rejects_retry:
            self.pending.separate(url)
        self.open[url] = self.sent_id(url)

    @precondition(list_waiting)
    @rule(pick=picks)
    def fall_silent(self, pick):
        waiting = self.list_waiting()
        url = waiting[pick % len(waiting)]
        self.pending.leave_open(url)
        self.silent.add(url)
        self.executed.add(self.open[url])

    @precondition(list_waiting)
    @rule(pick=picks)
    def lose_response(self, pick):
        url = self.receive(pick)
        self.pending.record_failed_request(RetryableFailure(url, "timed out"), is_direct=True)
        self.unknown[url] = self.open[url]
        self.executed.add(self.open[url])
        self.end_attempt(url)

    @precondition(list_waiting)
    @rule(pick=picks, is_direct=st.booleans())
    def refuse(self, pick, is_direct):
        url = self.receive(pick)
        failure = RetryableFailure(url, "has no quorum", "no_quorum")
        self.pending.record_failed_request(failure, is_direct=is_direct)
        if is_direct or self.open[url] not in self.executed:
            self.unknown.pop(url, None)
        else:
            self.unknown[url] = self.open[url]
        self.end_attempt(url)

    @precondition(list_waiting)
    @rule(pick=picks)
    def deny(self, pick):
        url = self.receive(pick)
        self.pending.server(url).account_for_seats()
        self.unknown.pop(url, None)
        self.end_attempt(url)

    @precondition(list_waiting)
    @rule(pick=picks)
    def cancel(self, pick):
        waiting = self.list_waiting()
        url = waiting[pick % len(waiting)]
        server = self.pending.server(url)
        server.end_silence(was_active=url in self.responded)
        server.abandon_request()
        self.silent.discard(url)
        self.unknown[url] = self.open[url]
        self.end_attempt(url)

    @precondition(list_waiting)
    @rule(pick=picks)
    def grant_late(self, pick):
        url = self.receive(pick)
        self.pending.server(url).begin_renewal()
        self.renewing.add(url)
        self.unknown[url] = self.open[url]

    @precondition(lambda self: self.renewing)
    @rule()
    def fail_renewal(self):
        url = min(self.renewing)
        self.renewing.remove(url)
        self.pending.server(url).end_renewal()
        self.pending.reject_grant(RetryableFailure(url, "did not confirm"))
        assert self.sent_id(url) != self.unknown.pop(url)
        self.end_attempt(url)

    @invariant()
    def phases_and_invariant_1_hold(self):
        for url in URLS:
            expected = ServerPhase.SILENT if url in self.silent else ServerPhase.IDLE
            expected = ServerPhase.RENEWING if url in self.renewing else expected
            assert self.pending.server(url).phase is expected
        assert self.pending.list_skipped() == self.silent | self.renewing | self.tried
        assert self.pending.count_silent() == len(self.silent)

    @invariant()
    def invariants_2_and_3_hold(self):
        assert {url: self.sent_id(url) for url in self.open} == self.open
        unconfirmed = self.pending.list_unconfirmed()
        assert {url: each.id for url, each in unconfirmed.items()} == self.unknown

    @invariant()
    def invariant_4_holds(self):
        for url, id in self.open.items():
            assert self.pending.may_be_executed(url) == (id in self.executed)

    @invariant()
    def invariant_5_holds_whichever_request_wins(self):
        for kept_id in self.open.values():
            others = {url for url, id in self.unknown.items() if id != kept_id}
            assert self.pending.list_orphans(kept_id).keys() == others


TestCheckoutState = CheckoutStateMachine.TestCase
TestCheckoutState.settings = examples(2, steps=30)

MUTANTS = [
    Mutant("a server gets a new ID", {(ServerProgress, "is_bound"): property(lambda _: False)}),
    Mutant(
        "a retry is not marked", {(PendingCheckout, "mark_maybe_executed"): lambda self, url: None}
    ),
    Mutant(
        "a canceled request is forgotten", {(ServerProgress, "abandon_request"): lambda self: None}
    ),
    Mutant(
        "the kept ID is checked in",
        {(PendingCheckout, "list_orphans"): lambda self, kept_id: self.list_unconfirmed()},
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_a_mutant_is_killed(mutant):
    assert_killed_by_machine(mutant, CheckoutStateMachine)
