"""The output of `licraft why` for each denial reason."""

import pytest

from licraft.cli.why import suggest_actions, summarize_availability
from licraft.schema.checkout_dry_run import Check
from licraft.schema.checkouts import AuthorizationView, ClientInfo

ANN = ClientInfo(user="ann", host="ws12")


def holder(user: str, count: int = 1) -> AuthorizationView:
    client = ClientInfo("c", user, "ws3", 7, "cad.exe")
    times = "2026-11-21T12:00:00Z", "2026-11-21T12:00:20Z"
    return AuthorizationView(f"id-{user}", "cad", count, client, "alpha", *times)


def full(count: int = 1, **more) -> Check:
    """All six seats are in use, unless `more` says otherwise."""
    facts = {"in_use": 6, "in_service": 6, "unused": 0, "waiting": 0, "reason": "no_seats"} | more
    summary = f"none left, {facts['in_use']} of {facts['in_service']} seats are in use"
    return Check("cad", count, False, detail="any wording", summary=summary, **facts)


@pytest.mark.parametrize(
    ("check", "said"),
    [
        (Check("cad", 1, True, 1, 0), "Yes: 1 seat of cad is free."),
        (Check("cad", 2, True, 12, 0), "Yes: 12 seats of cad are free."),
        (
            Check("cad", 1, True, 1, 0, reuses="shared"),
            "Yes: the application would share 1 seat of cad with one that is already running.",
        ),
        (
            Check("cad", 2, True, 2, 0, reuses="lingering"),
            "Yes: 2 seats of cad are still lingering for this user.",
        ),
        (full(), "No seat of cad: none left, 6 of 6 seats are in use."),
        (full(3), "Not 3 seats of cad: none left, 6 of 6 seats are in use."),
        (
            Check("cat", 1, False, 0, 0, "unknown_feature", "no feature 'cat' in this pool"),
            "No feature 'cat' in this pool.",
        ),
        (
            Check("cad", 1, False, 0, 0, "not_licensed", "cad is licensed up to version 2, not 3"),
            "No: cad is licensed up to version 2, not 3.",
        ),
        # An earlier release sends no summary.
        (Check("cad", 1, False, 0, 0, "no_seats", "cad: none left"), "No: cad: none left."),
    ],
)
def test_the_answer_is_one_sentence(check, said):
    assert summarize_availability(check) == said


def steps(check: Check) -> dict[str, str]:
    return dict(suggest_actions(check, ANN))


def test_denied_user_can_wait_or_ask_the_longest_holder():
    told = steps(full(2, unused=1, in_use=5, holders=[holder("bob", 2), holder("eve", 3)]))
    assert told["Wait for it"] == "licraft exec cad -n 2 --wait 1h -- COMMAND"
    assert told["Request fewer"] == "1 seat available now"
    assert told["Ask a holder"].startswith("bob on ws3 has had 2 seats for ")
    assert "licraft revoke ID" in told["Administrator"]


def test_existing_holder_sees_own_seats_and_is_not_sent_to_ask_themselves():
    told = steps(full(holders=[holder("ann"), holder("bob", 5)]))
    assert told["You already hold"] == "1 seat: cad.exe 7 on ws3"
    assert told["Ask a holder"].startswith("bob")


def test_waiting_is_not_suggested_for_more_seats_than_the_pool_has():
    assert steps(full(7))["Request fewer"] == "the pool has 6 seats in all"
    assert "Wait for it" not in steps(full(7))


def test_unused_seats_out_of_reach_are_for_an_administrator():
    assert "where the unused seats are" in steps(full(in_use=2))["Administrator"]


@pytest.mark.parametrize(
    ("reason", "step"),
    [
        ("unknown_feature", "All features"),
        ("not_licensed", "What is licensed"),
        ("limit_reached", "What would help"),
    ],
)
def test_every_other_reason_has_a_next_step(reason, step):
    assert step in steps(Check("cad", 1, False, 0, 0, reason, "cad: so", "this"))
