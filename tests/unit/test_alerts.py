"""The identity of alerts, and when they are sent again."""

import pytest

from licraft.alerts.alerts import (
    alert_identity_key,
    has_escalated,
    make_alert,
    multi_feature_alert_params,
)
from licraft.alerts.codes import CODES


def test_only_subjects_and_identifying_parameters_distinguish_alerts():
    def written_off(feature, holder, count=1):
        return alert_identity_key(
            make_alert("seats_written_off", "", feature, holder=holder, until="x", count=count)
        )

    assert written_off("2dcad", "ann") == written_off("2dcad", "ann", 5)
    different = [("2dcad", "ann"), ("3dcad", "ann"), ("2dcad", "bob"), ("a/b", "c"), ("a", "b/c")]
    assert len({written_off(*each) for each in different}) == len(different)


def test_an_expiry_is_sent_again_as_it_comes_near_and_when_it_has_happened():
    notified, days = make_alert("license_expiry", "", days=30), []
    for left in range(29, -1, -1):
        if has_escalated(current := make_alert("license_expiry", "", days=left), notified):
            notified = current
            days.append(left)
    assert days == [14, 7, 1]
    expired = make_alert("license_expiry", "", expired=1)
    assert (alert_identity_key(expired), has_escalated(expired, notified)) == (
        alert_identity_key(notified),
        True,
    )
    assert not has_escalated(expired, expired)


@pytest.mark.parametrize(
    ("before", "now", "is_sent"),
    [
        ("a", "ab", True),
        ("a", "b", True),
        ("ab", "b", False),
        ("abcde", "abcdef", True),
        ("abcdefg", "bcdefg", False),
    ],
)
def test_an_alert_is_sent_again_when_it_covers_another_feature(before, now, is_sent):
    notified, current = (
        make_alert("seats_over", "", f[0], **multi_feature_alert_params(f)) for f in (before, now)
    )
    assert (alert_identity_key(current), has_escalated(current, notified)) == (
        alert_identity_key(notified),
        is_sent,
    )


def test_a_path_in_a_fix_is_one_argument():
    concern = make_alert("secret_readable", "", "beta", path="/etc/my pool/$(x)", setting="")
    assert concern.fix == "chmod o-rwx '/etc/my pool/$(x)'"


def test_every_code_has_a_description_for_the_manual():
    assert [code for code, alert_type in CODES.items() if not alert_type.description] == []
