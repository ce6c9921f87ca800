"""The replicated state tracks the alerts for which notifications have been sent."""

from support.state.pools import ALPHA, Pool

from licraft.core.codec import decode_state, encode_state
from licraft.core.log.commands import RecordAlerts
from licraft.core.pool.alerts import AlertDetails, DeliveryReceipt
from licraft.core.rules.alerts import MAX_TRACKED_ALERTS
from licraft.core.state_version import LATEST_STATE_VERSION


def note(pool, **what):
    pool.ask(ALPHA, RecordAlerts(ALPHA, **what))
    assert decode_state(encode_state(pool.state)) == pool.state
    return {
        key: (n.text, n.is_notified, n.is_resolved) for key, n in pool.state.tracked_alerts.items()
    }


def test_an_alert_is_notified_when_it_is_raised_and_when_it_is_resolved():
    pool = Pool(knows=LATEST_STATE_VERSION)
    assert note(pool, begun=(("a", "a is odd"),)) == {"a": ("a is odd", False, False)}
    assert note(pool, told=(("a", False),)) == {"a": ("a is odd", True, False)}
    assert note(pool, over=("a",)) == {"a": ("a is odd", True, True)}
    # The previous leader sent the notification that the alert was raised, and its receipt arrives
    # late.
    assert note(pool, told=(("a", False),)) == {"a": ("a is odd", True, True)}
    assert note(pool, told=(("a", True),)) == {}


def test_an_alert_is_notified_again_when_it_is_raised_with_new_text():
    pool = Pool(knows=LATEST_STATE_VERSION)
    note(pool, begun=(("a", "a ends in 14 days"),), told=(("a", False),))
    index = pool.state.tracked_alerts["a"].index
    again = note(pool, begun=(("a", "a ends in 7 days"),))
    assert again == {"a": ("a ends in 7 days", False, False)}
    assert pool.state.tracked_alerts["a"].index > index


def test_the_number_of_alerts_is_limited():
    pool = Pool(knows=LATEST_STATE_VERSION)
    note(pool, begun=tuple((f"k{n}", "odd") for n in range(MAX_TRACKED_ALERTS + 5)))
    assert len(pool.state.tracked_alerts) == MAX_TRACKED_ALERTS
    assert len(note(pool, over=("none",), told=(("none", True),))) == MAX_TRACKED_ALERTS


def test_a_receipt_applies_only_to_the_notification_that_was_sent():
    pool = Pool(knows=LATEST_STATE_VERSION)
    note(pool, begun=(("a", "a is odd"),))
    notice = pool.state.tracked_alerts["a"]
    sent = DeliveryReceipt("a", notice.index, False, "mail")
    deferred = DeliveryReceipt("a", notice.index, False, "mail", ("ann@example.com",))
    note(pool, receipts=(deferred, DeliveryReceipt("a", notice.index - 1, False, "slack")))
    assert notice.progress == {"mail": ("ann@example.com",)}
    note(pool, receipts=(sent, deferred))
    assert notice.progress == {"mail": ()}
    note(pool, over=("a",), receipts=(sent,), time_s=7)
    assert (notice.progress, notice.changed_s) == ({}, 7)


def test_version_3_keeps_nothing_that_its_snapshot_would_lose():
    pool = Pool(knows=3)
    details = AlertDetails("a", "no_license", "", "licenses", "critical", "{}", "")
    note(pool, begun=(("a", "a is odd"),), details=(details,), time_s=7)
    assert pool.state.tracked_alerts["a"].details is None
