"""A server's checkout ledger: checkouts are granted, renewed, removed and expired, at given
times.
"""

from dataclasses import dataclass

import pytest

from licraft.core.client_identity import ClientIdentity
from licraft.core.seats.ledger import MAX_EXPIRY_DELAY_S, CheckoutLedger, LedgerCheckout

TTL_S = 60.0

ANN = ClientIdentity("c", "ann", "ws1", 7, "cad.exe")


@dataclass(eq=False)
class Seat:
    """A minimal checkout."""

    id: str
    count: int = 1
    feature: str = "cad"
    token: str = ""
    granted_at_s: float = 0.0
    heard_s: float = 0.0
    client: ClientIdentity = ANN
    product: None = None

    def __post_init__(self):
        self.token = f"{self.id}-token"


def granted(record: CheckoutLedger, id: str, now_s: float, count: int = 1) -> Seat:
    checkout = Seat(id, count)
    record.grant(checkout, now_s)
    return checkout


def expire(record: CheckoutLedger, now_s: float) -> set[str]:
    return ids(record.expire(now_s, TTL_S))


def ids(gone: list[LedgerCheckout]) -> set[str]:
    return {checkout.id for checkout in gone}


def test_a_checkout_is_found_by_id_and_by_token_and_counted():
    record = CheckoutLedger()
    a = granted(record, "a", 100.0, count=3)
    record.grant(Seat("b", 2, "cam"), 100.0)
    assert record.get("a") is a is record.find_by_token("a-token")
    assert record.get("x") is record.get("aa") is None
    assert record.find_by_token("a-") is record.find_by_token("x") is None
    assert record.in_use == {"cad": 3, "cam": 2}
    assert len(record) == 2
    assert sorted(checkout.id for checkout in record) == ["a", "b"]
    assert a.heard_s == 100.0


def test_an_id_is_granted_once():
    record = CheckoutLedger()
    granted(record, "a", 100.0)
    with pytest.raises(ValueError, match="checkout a is on record"):
        granted(record, "a", 101.0)
    assert record.in_use == {"cad": 1}


def test_a_checkin_gives_the_seats_back_once():
    record = CheckoutLedger()
    a = granted(record, "a", 100.0, count=3)
    granted(record, "b", 100.0)
    assert record.remove("a") is a
    assert record.remove("a") is None
    assert record.in_use == {"cad": 1}
    assert record.get("a") is record.find_by_token("a-token") is None
    assert expire(record, 1000.0) == {"b"}


def test_a_checkout_expires_after_its_time_and_never_before():
    record = CheckoutLedger()
    granted(record, "a", 100.0)
    assert expire(record, 159.99) == set()
    assert record.in_use == {"cad": 1}
    assert expire(record, 160.0 + MAX_EXPIRY_DELAY_S) == {"a"}
    assert record.in_use == {"cad": 0}
    assert len(record) == 0
    assert record.remove("a") is None


def test_each_expires_at_its_own_time():
    record = CheckoutLedger()
    granted_at_s = {f"{number}-x": 100.0 + 1.7 * number for number in range(40)}
    for id, at_s in granted_at_s.items():
        granted(record, id, at_s)
    for tick in range(3000):
        now_s = 160.0 + tick * 0.05
        for id in expire(record, now_s):
            assert 0 <= now_s - (granted_at_s.pop(id) + TTL_S) <= MAX_EXPIRY_DELAY_S
    assert granted_at_s == {}


def test_a_renewal_runs_from_the_time_of_receipt():
    record = CheckoutLedger()
    a = granted(record, "a", 100.0)
    for now_s in (120.0, 150.0, 209.9):
        record.renew(a, now_s)
        assert expire(record, now_s) == set()
    assert a.heard_s == 209.9
    assert expire(record, 269.8) == set()
    assert expire(record, 269.9 + MAX_EXPIRY_DELAY_S) == {"a"}


def test_heartbeats_at_almost_the_same_time_share_one_number():
    record = CheckoutLedger()
    seats = [granted(record, str(number), 100.0 + number / 1000) for number in range(50)]
    assert len({id(seat.heard_s) for seat in seats}) == 1
    assert expire(record, 160.049) == set()


@pytest.mark.parametrize("pause_s", [1.0, 1e3, 1e6, 1e9])
def test_a_long_pause_expires_all_overdue_checkouts(pause_s):
    record = CheckoutLedger()
    granted(record, "a", 100.0)
    assert expire(record, 101.0) == set()
    granted(record, "b", 101.0 + pause_s)
    first = {"a"} if pause_s > 60 else set()
    assert expire(record, 101.0 + pause_s) == first
    assert expire(record, 101.0 + pause_s + TTL_S + MAX_EXPIRY_DELAY_S) == {"a", "b"} - first


def test_clear_forgets_everything():
    record = CheckoutLedger()
    granted(record, "a", 100.0)
    record.clear()
    assert (len(record), record.in_use, record.get("a")) == (0, {}, None)
    granted(record, "a", 100.0)
    assert expire(record, 1000.0) == {"a"}


def test_many_that_expire_at_once_are_ended_in_several_steps():
    record = CheckoutLedger()
    total = 20_000
    for number in range(total):
        granted(record, str(number), 100.0)
    steps = []
    while len(record):
        assert record.has_more_to_expire(200.0, TTL_S)
        steps.append(len(record.expire(200.0, TTL_S)))
    assert not record.has_more_to_expire(200.0, TTL_S)
    assert max(steps) <= 250
    assert sum(steps) == total
    assert record.in_use == {"cad": 0}


def test_no_expiry_is_delayed_much_while_very_many_checkouts_expire():
    """30,000 expire within 10 s, 250 with each tick: none waits much longer than it must."""
    record = CheckoutLedger()
    for number in range(30_000):
        granted(record, str(number), 100.0 + number % 100 / 10)
    waited_s = 0.0
    for tick in range(2600):
        now_s = 160.0 + tick * 0.05
        for checkout in record.expire(now_s, TTL_S):
            waited_s = max(waited_s, now_s - checkout.heard_s - TTL_S)
    assert len(record) == 0
    assert waited_s < 10.0


@pytest.mark.parametrize("min_size", [0, 1, 50])
def test_batches_include_every_checkout_that_stays_while_the_ledger_changes(min_size):
    record = CheckoutLedger()
    for number in range(3000):
        granted(record, str(number), 100.0)
    found = []
    for turn, part in enumerate(record.iter_batches(min_size)):
        found += [checkout.id for checkout in part]
        record.begin_handover(str(turn))
        record.remove(str(1000 + turn))
        granted(record, f"other-{turn}", 100.0)
        if turn % 2:
            record.grant(record.finish_handover(str(turn)), 101.0)
    assert len(found) == len(set(found))
    gone = {str(1000 + number) for number in range(turn + 1)}
    assert {str(number) for number in range(3000)} - gone <= set(found)


def test_a_checkout_that_is_handed_over_stays_in_use_and_does_not_expire():
    record = CheckoutLedger()
    a = granted(record, "a", 100.0, count=3)
    granted(record, "b", 100.0)
    assert record.begin_handover("a") is a
    assert record.begin_handover("a") is None
    assert record.is_being_handed_over("a")
    assert not record.is_being_handed_over("b")
    assert record.get("a") is record.find_by_token("a-token") is record.remove("a") is None
    assert record.in_use == {"cad": 4}
    assert (len(record), {checkout.id for checkout in record}) == (2, {"a", "b"})
    assert expire(record, 1000.0) == {"b"}
    assert record.in_use == {"cad": 3}


def test_a_checkout_leaves_the_ledger_once():
    record = CheckoutLedger()
    a = granted(record, "a", 100.0, count=3)
    assert record.finish_handover("a") is None
    record.begin_handover("a")
    assert record.finish_handover("a") is a
    assert record.finish_handover("a") is None
    assert not record.is_being_handed_over("a")
    assert (len(record), record.in_use) == (0, {"cad": 0})
    granted(record, "a", 200.0, count=3)
    assert record.in_use == {"cad": 3}


def test_a_newer_checkout_with_the_same_id_stays():
    record = CheckoutLedger()
    granted(record, "a", 100.0, count=3)
    record.begin_handover("a")
    newer = granted(record, "a", 101.0, count=1)
    assert record.in_use == {"cad": 4}
    record.finish_handover("a")
    assert record.get("a") is newer
    assert record.in_use == {"cad": 1}


def test_clear_removes_checkouts_that_are_handed_over_too():
    record = CheckoutLedger()
    granted(record, "a", 100.0)
    record.begin_handover("a")
    record.clear()
    assert not record.is_being_handed_over("a")
    assert (len(record), record.in_use, record.finish_handover("a")) == (0, {}, None)
