"""`licraft policy import` never turns a ban into a permission."""

from datetime import UTC, datetime

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.policies.policy import read_policy
from licraft.policies.subjects import PolicyClient

NOW = datetime(2026, 12, 24, tzinfo=UTC)
ANN = PolicyClient("ann", "ws1", "192.0.2.1")
BOB = PolicyClient("bob", "ws2.example.com", "10.1.2.3")


def convert(text):
    words = ["policy", "import", "-", "--package", "suite=cad,sim"]
    done = CliRunner().invoke(cli, words, input=text, catch_exceptions=False)
    policy = read_policy(done.stdout)
    assert not policy.errors + policy.ambiguities
    return policy, done.stderr


def may_use(policy, person, feature="cad"):
    rule = policy.find_access_rule(feature, person, NOW)
    demand = policy.quota_demand(feature, person, NOW)
    has_seats = demand is None or all(seats for _, seats in demand.limits)
    return has_seats and (rule is None or rule.is_allow_rule)


@pytest.mark.parametrize(
    "text",
    [
        "EXCLUDE cad USER cy bob",
        "EXCLUDE sim,cad USER cy,bob",
        "EXCLUDE cad USER \u201cbob\u201d\x1a",
        b"# B\xfcro\rEXCLUDE cad USER bob\r",
        "# in C:\\flexlm\\\nEXCLUDE cad USER bob",
        "DEBUGLOG C:\\logs\\\nEXCLUDE cad USER bob",
        "GROUP out bob, cy\nEXCLUDE cad GROUP out",
        "GROUP out cy \\\n bob\nEXCLUDE cad group out",
        "GROUPCASEINSENSITIVE ON\nGROUP Out bob\nEXCLUDE cad GROUP out",
        "EXCLUDE cad INTERNET 010.001.002.*",
        "EXCLUDE cad INTERNET 2001:db8:0:1:*:*:*:*\nEXCLUDE cad USER bob",
        "FQDN_MATCHING PRIMARY_ONLY\nEXCLUDE cad HOST ws2",
        "EXCLUDE cad USER BOB\nROAM_MAX_DAYS 3 cad\nEXPRESS",
        "INCLUDE cad user everyone\nINCLUDE cad user ann",
        "EXCLUDE cad:VERSION=2 USER bob\nEXCLUDE cad:VERSION=1 USER cy",
        "INCLUDEALL HOST ws*\nEXCLUDE cad:key=1 USER bob\nEXCLUDE cad:key=2 USER bob",
        "INCLUDE suite USER ann\nEXCLUDE cad:key=1 USER cy\nEXCLUDE cad:key=2 USER cy",
        "MAX 5 cad user *\nMAX 0 cad user bob",
        "MAX -1 cad USER bob",
        "cad:a:1:bob !cy\ncad:b:0:bob",
        "cad:a:1:ann,!bob",
        "cad:a:1:ann \\\n ! bob",
        "cad:a:0:$10.1.2.3",
        "cad:a:1:ann !$0x4f3c5801",
    ],
)
def test_only_the_banned_user_is_denied(text):
    policy, _ = convert(text)
    assert (may_use(policy, ANN), may_use(policy, BOB)) == (True, False)


@pytest.mark.parametrize(
    "text",
    [
        "INCLUDE cad GROUP missing",
        "GROUP empty\nINCLUDE cad GROUP empty",
        "INCLUDE cad ann",
        "EXCLUDE cad bob",
        "EXCLUDE cad INTERNET 10.1.2.1-50",
        "INTERNET_GROUP lab 10.9.9.9 10.1.2.1-50\nEXCLUDE cad internet_group lab",
        "TIMEZONE 00000F cad",
        "cad:a:0:$0x4f3c5801",
        "sim:a:1:ann\ncad,1.0,100:0:team:5:20:!bob",
    ],
)
def test_a_ban_that_cannot_be_converted_closes_its_feature_and_is_reported(text):
    policy, report = convert(text)
    assert (may_use(policy, BOB), may_use(policy, BOB, "render")) == (False, True)
    assert "review line" in report
    assert "lets everybody" not in report


@pytest.mark.parametrize(
    "text",
    [
        "ROAM_MAX_DAYS -1 cad",
        "ROAM_MAX_COUNT -1 cad",
        "ROAM_MAX_DAYS -1\nROAM_MAX_COUNT 3 cad",
        "ROAM_MAX_COUNT 3 CAD\nROAM_MAX_DAYS -1 cad",
        "ROAM_MAX_DAYS 999 cad\nROAM_MAX_COUNT 0 cad",
        "ROAM_MAX_DAYS -1 cad id=1\nROAM_MAX_DAYS 9 cad id=2",
        "EXCLUDE rlm_roam user bob",
        "INCLUDEALL_ROAM group missing",
        "MAX_BORROW_HOURS suite 0",
        "EXCLUDE sim user cy\nMAX_BORROW_HOURS cad 0",
        "MAX_BORROW_HOURS cad 48\nEXCLUDE_BORROW suite USER bob",
    ],
)
def test_offline_use_stays_forbidden(text):
    policy, _ = convert(text)
    rule = policy.find_first_rule("offline", "cad", BOB, NOW)
    assert not (rule.time_s and rule.seats)
    assert may_use(policy, BOB)


def test_included_users_share_one_limit_on_offline_seats():
    policy, _ = convert("INCLUDEALL_ROAM user ann\nINCLUDEALL_ROAM user bob\nROAM_MAX_COUNT 1 cad")
    first, second = (policy.find_first_rule("offline", "cad", each, NOW) for each in (ANN, BOB))
    assert (first, first.seats) == (second, 1)


def test_only_comments_may_be_in_another_encoding():
    comments = "# Łukasz\nEXCLUDE cad USER bob # Łukasz\n"
    assert not may_use(convert(comments.encode("cp1250"))[0], BOB)
    for name in ("Łukasz", '"a #Łukasz"'):
        data = f"{comments}EXCLUDE cad USER {name}\n".encode("cp1250")
        done = CliRunner().invoke(cli, ["policy", "import", "-"], input=data)
        assert (done.exit_code, done.stdout) == (2, "")
        assert "line 3: not UTF-8 text" in done.stderr
