"""A server's bookkeeping: its seat counts, its ledger file, its reports and its recovery."""

from types import SimpleNamespace

import pytest
from unit.server.server_bench import ANN, BOOT, Bench

from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.server.seats import grants as grants_module
from licraft.server.seats.ledger_file import LedgerFile
from licraft.server.seats.ledger_messages import LendableSeats
from licraft.server.seats.tombstones import EndState

BOB = ANN._replace(id="b", user="bob")
EXPIRED_S = 15.0


class Beta(Bench):
    """The server has 10 of 15 seats."""

    def __init__(self, directory):
        super().__init__(directory)
        self.state.version = LATEST_STATE_VERSION
        self.seats = FeatureSeats("cad", 15, deployed=15, allocations={"alpha": 5, "beta": 10})
        self.state.table.features["cad"] = self.seats
        self.grants.maintain_ledger_file()
        self.queue = self.grants.queue("cad")
        self.served = []
        self.grants.release_owed_seats = lambda queue: bool(self.served.append(queue.feature))

    def saved(self):
        self.log.flush()
        return LedgerFile(self.log._path, BOOT).load()

    def reported(self):
        """Return the changes for the leader: each checkout's seats, or None if it has ended."""
        batches = self.grants.pop_ledger_changes()
        return {id: each and each.count for batch in batches for id, each in batch.items()}

    def end_state(self, id, client=ANN):
        return self.grants.tombstones.end_state(id, "beta", 2, client)

    def watch(self):
        """Return the lists to which the end and the revocation of A are appended."""
        ended, revoked = [], []
        grants = self.grants
        grants.watched, grants.on_end, grants.on_revoke = {"A"}, ended.append, revoked.append
        return ended, revoked

    def commit(self):
        self.state.index += 1


@pytest.fixture
def beta(tmp_path):
    return Beta(tmp_path)


def test_seats_that_are_used_set_aside_or_kept_are_not_granted_or_lent(beta):
    grants, queue = beta.grants, beta.queue
    beta.granted(count=3)
    queue.set_aside = 2
    assert (grants.grantable_seats(queue), grants.unused_seats(queue)) == (5, 5)
    assert grants.lendable_seats("cad") == LendableSeats(3, 5, 0, 2)
    assert grants.lendable_seats("sim") == LendableSeats(0, 0, 0)
    assert grants.try_grant(queue, "B", 6, ANN) is None
    assert grants.seat_shortfall(queue) == 0
    queue.wanted = 7
    assert grants.seat_shortfall(queue) == 2
    grants.may_grant = lambda: False
    assert grants.lendable_seats("cad") == LendableSeats(3, 0, 0, 2)
    assert grants.grant_set_aside_seats(queue, "C", 2, ANN, None, None).count == 2
    assert (queue.set_aside, grants.grantable_seats(queue)) == (0, 5)


def test_the_cached_allocation_follows_the_replicated_state(beta):
    grants, queue = beta.grants, beta.queue
    assert (grants.grantable_seats(queue), queue.threshold_seats, queue.may_owe) == (10, 8, False)
    beta.state.servers["alpha"].resuming = ("cad",)
    beta.seats.retiring = {"beta": 1}
    beta.commit()
    assert (grants.grantable_seats(queue), queue.may_owe) == (0, True)
    del beta.state.table.features["cad"]
    beta.commit()
    grants.refresh_allocation(queue)
    assert (queue.allocation, queue.threshold_seats, queue.may_owe) == (0, 0, False)


def test_a_site_grants_nothing_while_its_parent_has_others_waiting(beta):
    turns = {"cad": ("first",)}
    beta.state.uplink = SimpleNamespace(turns=turns, catalog=SimpleNamespace(limits={}))
    assert beta.grants.find_turns(beta.queue) == ("first",)
    assert beta.grants.try_grant(beta.queue, "A", 1, ANN) is None
    turns.clear()
    beta.commit()
    assert beta.grants.find_turns(beta.queue) is None


def test_a_peers_use_is_capped_at_its_allocation(beta):
    beta.granted()
    beta.state.servers["alpha"].in_use = {"cad": 7, "gone": 1}
    assert [beta.grants.in_use(name) for name in ("alpha", "beta")] == [{"cad": 5}, {"cad": 2}]


def test_only_a_new_peak_is_announced(beta):
    grants = beta.grants
    beta.granted("A", 3)
    assert (grants.peaks, grants.new_peaks) == ({"cad": 3}, {"cad"})
    grants.new_peaks.clear()
    grants.checkin("A")
    beta.granted("B", 3)
    assert (grants.peaks, grants.new_peaks) == ({"cad": 3}, set())


def test_changes_reach_the_leader_once_and_in_order(beta, monkeypatch):
    monkeypatch.setattr(grants_module, "_MAX_CHANGES_PER_BATCH", 2)
    for id in "ABC":
        beta.granted(id)
    beta.grants.checkin("A")
    assert [list(batch) for batch in beta.grants.pop_ledger_changes()] == [["A", "B"], ["C", "A"]]
    assert beta.reported() == {}


def expire(beta):
    beta.clock.advance(EXPIRED_S)
    assert not beta.grants.expire_checkouts()


def end_lease(beta):
    beta.clock.advance(EXPIRED_S)
    beta.grants.expire_with_lease({"sim"})
    assert beta.grants.ledger.get("A")
    beta.grants.expire_with_lease({"cad"})


@pytest.mark.parametrize(
    ("end", "state"),
    [
        (lambda beta: beta.grants.checkin("A"), EndState.FINAL),
        (lambda beta: beta.grants.revoke("A"), EndState.FINAL),
        (expire, EndState.LOST),
        (end_lease, EndState.LOST),
    ],
    ids=["checkin", "revoke", "expiry", "lease"],
)
def test_an_end_is_written_reported_and_frees_the_seats(beta, end, state):
    ended, _ = beta.watch()
    beta.granted()
    assert (beta.on_disk(), beta.reported(), ended) == (["A"], {"A": 2}, [])
    end(beta)
    assert (beta.on_disk(), beta.reported(), ended) == ([], {"A": None}, ["A"])
    assert (beta.served, beta.grants.grantable_seats(beta.queue)) == (["cad"], 10)
    assert beta.end_state("A") is state


def test_a_revocation_is_final_even_for_an_expired_checkout(beta):
    _, revoked = beta.watch()
    beta.granted()
    expire(beta)
    assert not beta.grants.revoke("A")
    assert (beta.end_state("A"), revoked) == (EndState.FINAL, ["A"])


def test_a_replacement_is_written_and_reported_and_frees_the_rest(beta):
    old = beta.granted("A", 3)
    beta.grants.replace_checkout(old, "B", 1, ANN, None)
    assert (beta.on_disk(), beta.reported()) == (["B"], {"A": None, "B": 1})
    assert (beta.served, beta.grants.ledger.in_use) == (["cad"], {"cad": 1})


def test_a_renewal_survives_a_restart(beta):
    checkout = beta.granted()
    beta.clock.advance(9.0)
    beta.grants.renew(checkout)
    beta.clock.advance(9.0)
    beta.grants.expire_checkouts()
    assert beta.saved().checkouts[0].heard_s == pytest.approx(beta.clock.now() - 9.0, abs=1.0)


@pytest.mark.parametrize("end", [lambda beta: beta.grants.checkin("A"), expire])
def test_a_departing_checkout_stays_on_disk_when_another_with_its_id_ends(beta, end):
    beta.granted("A", 3)
    assert beta.grants.start_handover("A").count == 3
    assert beta.grants.has_moved_away("A")
    beta.granted("A", 1)
    end(beta)
    assert [each.count for each in beta.saved().checkouts] == [3]
    beta.reported()
    beta.grants.abort_handover("A")
    assert (beta.grants.ledger.get("A").count, beta.reported()) == (3, {"A": 3})
    beta.grants.complete_handover("A")
    assert (beta.on_disk(), beta.reported()) == ([], {"A": None})


def test_an_id_is_shared_only_by_repeats_of_one_request(beta):
    choose = beta.grants.choose_checkout_id
    assert choose("A", "cad", 2, ANN) == "A"
    beta.granted()
    assert choose("A", "cad", 2, ANN) == "A"
    assert "A" not in (choose("A", "cad", 1, ANN), choose("A", "cad", 2, BOB))
    beta.grants.receive_checkout("cad", "A", 2, ANN)
    assert beta.grants.ledger.in_use == {"cad": 2}
    beta.grants.receive_checkout("cad", "A", 2, BOB, since_s=5.0)
    assert sorted(each.granted_at_s for each in beta.grants.ledger) == [5.0, beta.clock.wall()]


def test_a_lost_checkout_that_has_moved_here_cannot_come_back_again(beta):
    beta.grants.tombstones.mark_lost("A")
    beta.clock.advance(1.0)
    beta.grants.receive_checkout("cad", "A", 2, ANN)
    beta.grants.checkin("A")
    assert beta.end_state("A") is EndState.FINAL


def test_a_transfer_of_an_earlier_incarnation_frees_nothing(beta):
    beta.queue.set_aside = 3
    beta.grants.end_set_aside(beta.queue, 2, 1)
    assert (beta.queue.set_aside, beta.served) == (3, [])
    beta.grants.end_set_aside(beta.queue, 2, 2)
    assert (beta.queue.set_aside, beta.served) == (1, ["cad"])
    beta.grants.start_incarnation(3, None, 7)
    assert (beta.queue.set_aside, beta.grants.incarnation, beta.grants.moved_index) == (0, 3, 7)


@pytest.mark.parametrize(("last", "kept"), [(2, ["A"]), (3, [])], ids=["complete", "stale"])
def test_a_saved_ledger_is_restored_only_if_it_is_complete(beta, tmp_path, last, kept):
    beta.granted()
    beta.grants.advance_checkout_move_index(5)
    beta.log.flush()
    restarted = Bench(tmp_path, incarnation=0)
    grants = restarted.grants
    assert grants.saved_checkout_move_index == 5
    grants.start_incarnation(4, grants.take_saved_ledger(last), 5)
    grants.maintain_ledger_file()
    assert [each.id for each in grants.ledger] == restarted.on_disk() == kept
    assert grants.tombstones.exclude_lost(["A"]) == kept
    assert grants.saved_checkout_move_index == 0


def test_a_restart_does_not_round_the_times_of_renewals_again(beta, tmp_path):
    beta.granted("A")
    beta.granted("B")
    beta.log.flush()
    restarted = Bench(tmp_path, incarnation=0)
    restarted.clock.advance(5.0)
    saved = restarted.grants.take_saved_ledger(2)
    saved.checkouts[1].heard_s += 0.001
    times = [checkout.heard_s for checkout in saved.checkouts]
    restarted.grants.start_incarnation(3, saved, 0)
    assert [restarted.grants.ledger.get(id).heard_s for id in "AB"] == times


def test_tokens_follow_the_pools_secret(beta):
    token = beta.granted().token
    beta.state.secret = "11" * 32
    assert beta.grants.token_issuer.verify(token) is None


def test_dropped_checkouts_are_lost_reported_and_not_restored(beta):
    beta.granted()
    beta.state.servers["beta"].moved_index = 9
    beta.grants.drop_all_checkouts()
    assert (beta.on_disk(), beta.reported(), len(beta.grants.ledger)) == ([], {"A": None}, 0)
    assert (beta.end_state("A"), beta.grants.moved_index) == (EndState.LOST, 9)


@pytest.mark.parametrize(("ceilings", "kept"), [(None, 8), ({"cad": 5}, 5), ({}, 0)])
def test_a_recovery_keeps_what_the_lost_ledger_may_hold(beta, ceilings, kept):
    beta.granted()
    assert beta.grants.grantable_seats(beta.queue) == 8
    beta.grants.start_recovery(900.0, ceilings)
    assert beta.grants.grantable_seats(beta.queue) == 8 - kept
    saved = beta.saved()
    assert (saved.lost_renewed_s, saved.unconfirmed.get("cad", 0)) == (900.0, kept)
    beta.grants.end_recovery()
    assert (beta.grants.grantable_seats(beta.queue), beta.grants.is_recovering) == (8, False)
    assert (beta.saved().lost_renewed_s, beta.grants.unconfirmed) == (None, {})


def test_a_confirmation_frees_its_own_seats_only_once(beta):
    grants = beta.grants
    beta.state.quotas.claims["A"] = SimpleNamespace(servers=("beta",))
    beta.state.quotas.claims["B"] = SimpleNamespace(servers=("alpha",))
    grants.start_recovery(900.0, {"cad": 8})
    assert grants.unconfirmed_claims == {"A"}
    assert grants.confirm_lost_checkout("cad", "A", 3)
    beta.granted("A", 3)
    assert (grants.unconfirmed, grants.unconfirmed_claims) == ({"cad": 5}, set())
    assert not grants.confirm_lost_checkout("cad", "A", 3)
    assert not grants.confirm_lost_checkout("cad", "C", 8)
    beta.queue.set_aside = 3
    assert not grants.confirm_lost_checkout("cad", "C", 5)
    beta.seats.allocations["beta"] = 4
    grants.start_incarnation(3, None, 0)
    assert grants.unconfirmed == {"cad": 4}
    grants.start_recovery(900.0, None)
    assert grants.confirm_lost_checkout("cad", "A", 1)
    assert grants.unconfirmed == {}
