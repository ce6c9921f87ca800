"""Policy rules: whom they match, which rule decides, and how mistakes are reported."""

import tracemalloc
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.runner.work_counts import calls_of

from licraft.errors import TextError
from licraft.policies.affected_holders import (
    CurrentHolder,
    find_affected_holders,
    find_denied_holders,
)
from licraft.policies.lint import lint_policy
from licraft.policies.policy import QuotaDemand, read_policy
from licraft.policies.subjects import PolicyClient, parse_subjects

TODAY = datetime(2026, 12, 23, 9, 30, tzinfo=UTC)
OFFICE = """
number: 3
groups:
  design: ann, bob
  lab: [host ws31, 10.1.2.0/24]
rules:
- deny: cad
  for: carl
- allow: cad
  for: group design
- deny: cad
  for: everyone
  say: ask the design office
"""


@pytest.mark.parametrize(
    ("expression", "person", "fits"),
    [
        ("ann", PolicyClient("ann"), True),
        ("ann", PolicyClient("ANN"), True),
        ("ann", PolicyClient("ACME\\Ann"), True),
        ("ann", PolicyClient("ann@acme.com"), True),
        ("acme\\ann", PolicyClient("ACME\\ann"), True),
        ("acme\\ann", PolicyClient("ann"), False),
        ("ann", PolicyClient("anna"), False),
        ("=Ann", PolicyClient("ann"), False),
        ("=Ann", PolicyClient("Ann"), True),
        ("user ann, host ws12", PolicyClient("bob", "ws12"), True),
        ("host ws12", PolicyClient(host="WS12.example.com"), True),
        ("host ws12.example.com", PolicyClient(host="ws12"), True),
        ("host ws12.example.com", PolicyClient(host="ws12.example.org"), False),
        ("host ws1", PolicyClient(host="ws12"), False),
        ("host ws*", PolicyClient(host="ws12.example.com"), True),
        ("address 10.1.2.0/24", PolicyClient(address="10.1.2.7"), True),
        ("address 10.1.2.0/24", PolicyClient(address="10.1.3.7"), False),
        ("address 10.*.*.7", PolicyClient(address="10.1.3.7"), True),
        ("address 2001:db8::/32", PolicyClient(address="2001:db8::1"), True),
        ("address 10.1.2.7", PolicyClient(address=""), False),
        ("project bridge", PolicyClient(project="Bridge"), True),
        ("without project", PolicyClient("ann"), True),
        ("without project", PolicyClient("ann", project="x"), False),
        ("app cad.exe", PolicyClient(app="CAD.EXE"), True),
        ("ann", PolicyClient(host="ann"), False),
        ("everyone", PolicyClient(), True),
        ("group lab", PolicyClient("zoe"), True),
    ],
)
def test_users_matched_by_an_expression(expression, person, fits):
    assert parse_subjects(expression, {"lab": parse_subjects("zoe", {})}).matches(person) == fits


def test_first_matching_rule_decides():
    policy = read_policy(OFFICE)
    decided = {
        user: policy.find_access_rule("cad", PolicyClient(user), TODAY).is_allow_rule
        for user in ("ann", "carl", "dora", "")
    }
    assert decided == {"ann": True, "carl": False, "dora": False, "": False}
    assert policy.find_access_rule("sim", PolicyClient("dora"), TODAY) is None
    assert policy.find_access_rule("CAD", PolicyClient("carl"), TODAY).line == 7


@given(
    st.lists(
        st.tuples(
            st.sampled_from(["allow", "deny"]),
            st.sampled_from(["cad", "'c*'", "CAD, sim"]),
            st.sampled_from(
                ["ann", "=Ann", "ACME\\bob", "group a", "group b", "b*", "host ws1", "everyone"]
            ),
        ),
        max_size=12,
    ),
    st.sampled_from(["ann", "Ann", "acme\\bob", "bob", "carl", ""]),
    st.sampled_from(["ws1", "ws1.example.com", "ws2"]),
    st.sampled_from([0, 120]),
)
def test_the_first_of_many_rules_is_found(rules, user, host, others):
    text = "".join(f"- {verb}: {names}\n  for: {whom!r}\n" for verb, names, whom in rules)
    text += "".join(f"- deny: cad\n  for: x{n}\n" for n in range(others))
    policy = read_policy(f"number: 1\ngroups:\n  a: ann, b*\n  b: group a, carl\nrules:\n{text}")
    assert not policy.errors
    person = PolicyClient(user, host)
    expected = next((rule for rule in policy.rules if rule.matches(person)), None)
    assert policy.find_access_rule("cad", person, TODAY) is expected


def test_to_allow_somebody_locks_out_nobody():
    policy = read_policy("number: 1\nrules:\n- allow: cad\n  for: ann\n")
    assert policy.find_access_rule("cad", PolicyClient("bob"), TODAY) is None


@pytest.mark.parametrize(
    ("rule", "detail"),
    [
        ("deny: cad", "`for:` is missing"),
        ("for: ann", "expected one of `allow:`, `deny:`"),
        ("limit: cad\n  for: ann", "limit: expected `each:` or `each_host:` or `together:`"),
        ("deny: cad\n  for: ann\n  from: 24.12.2026", "write 2026-12-24"),
        ("deny: cad\n  for: ann\n  from: 2026-12-24\n  until: 2026-12-01", "ends before"),
        ("reserve: cad\n  for: ann\n  seats: many", "seats: expected a whole number"),
        ("deny: cad\n  for: group desing", "no group `desing`: did you mean `design`?"),
        ("deny: cad\n  for: address 10.1.2", "`10.1.2` is not an address"),
        ("deny: cad\n  for: no", "put quotes around names"),
        ("deny: cad\n  for:", "a name is missing"),
        ("deny: cad\n  to: ann", "unknown key `to`"),
        ("deny: cad\n  for: ','", "nobody is named"),
        ("max_time: cad\n  for: ann\n  warn: 1h", "max_time: expected `time:`"),
        ("max_time: cad\n  for: ann\n  time: 1h\n  warn: 1h", "less than `time`"),
        ("max_time: cad\n  for: ann\n  time: 1h\n  warn: soon", "warn: expected"),
        ("self_release: cad\n  for: ann\n  time: 1h", "unknown key `time`"),
        ("just words", "expected one of `allow:`"),
    ],
)
def test_invalid_rule_is_reported_and_the_others_are_retained(rule, detail):
    policy = read_policy(OFFICE + f"- {rule}\n- deny: sim\n  for: ann\n")
    assert [fault.line for fault in policy.errors] == [14]
    assert detail in policy.errors[0].detail
    assert not policy.find_access_rule("sim", PolicyClient("ann"), TODAY).is_allow_rule


@pytest.mark.parametrize(
    ("text", "detail"),
    [
        ("", "this is not a policy"),
        ("codes: []", "this is not a policy"),
        ("rules: []", "number: expected"),
        ("number: 1.5", "number: expected"),
        ("number: 1\nrulez: []", "line 2: unknown key `rulez`"),
        ("number: 1\n\tx", "a tab begins this line"),
    ],
)
def test_invalid_policy_is_refused_with_its_line(text, detail):
    with pytest.raises(TextError) as refused:
        read_policy(text, "site.yaml")
    assert str(refused.value).startswith("site.yaml: ")
    assert detail in str(refused.value)


@pytest.mark.parametrize(
    ("rules", "said"),
    [
        ("- deny: cda\n  for: ann", ["line 3: the pool has no feature `cda`: did you mean `cad`?"]),
        ("- deny: all\n  for: ann", ['line 3: the pool has no feature `all`: write "*" for all']),
        ("- deny: cad\n  for: everyone", ["line 3: nobody at all can use cad"]),
        (
            "- deny: cad\n  for: everyone\n- allow: cad\n  for: ann",
            [
                "line 3: nobody at all can use cad",
                "line 5: has no effect: line 3 already decides for everyone",
            ],
        ),
        ("- allow: cad\n  for: ann\n- deny: '*'\n  for: everyone", ["nobody at all can use sim"]),
        ("- deny: cad\n  for: ann", []),
        ("- {allow: cad, for: ann}", ["line 3: `allow` alone keeps nobody out"]),
        ("- {allow: cad, for: everyone, days: mon}", ["line 3: `allow` alone"]),
        ("- {deny: cad, for: bob}\n- {allow: cad, for: ann}", ["line 4: `allow` alone"]),
        ("- {allow: cad, for: ann}\n- {deny: sim, for: bob}", ["line 3: `allow` alone"]),
        ("- {allow: '*', for: ann}\n- {deny: sim, for: everyone}", []),
        ("- {allow: cad, for: everyone}", []),
        ("- {overdraft: cad, for: everyone, seats: 0}", []),
        (
            "- {overdraft: cad, for: everyone, except: bob, seats: 0}",
            ["line 3: `except` has no effect: overdraft applies to everyone"],
        ),
        (
            "- reserve: cad\n  for: ann\n  seats: 5\n- reserve: cad\n  for: bob\n  seats: 5",
            [
                "line 6: the reservations up to this line total 10 seats of cad, "
                "but the license has 9"
            ],
        ),
    ],
)
def test_likely_mistakes_cause_warnings(rules, said):
    policy = read_policy(f"number: 1\nrules:\n{rules}\n")
    found = [str(doubt) for doubt in lint_policy(policy, {"cad": 9, "sim": 9})]
    assert len(found) == len(said)
    assert all(words in line for words, line in zip(said, found, strict=True))


def test_limits_and_reservations_that_apply_to_a_checkout():
    policy = read_policy(
        "number: 1\nrules:\n"
        "- limit: cad\n  for: everyone\n  each: 2\n  except: carl\n"
        "- limit: cad\n  for: ann, bob\n  together: 3\n"
        "- reserve: sim\n  for: ann\n  seats: 1\n"
    )
    ann = policy.quota_demand("cad", PolicyClient("ACME\\Ann"), TODAY)
    assert ann.limits == (("cad/each ann", 2), ("cad/line 7", 3))
    assert policy.quota_demand("cad", PolicyClient("carl"), TODAY) is None
    reserved = (("sim/line 10", 1), ("sim/rest", 0))
    assert policy.quota_demand("sim", PolicyClient("ann"), TODAY) == QuotaDemand(
        ("sim/line 10",), (), reserved
    )
    assert policy.quota_demand("sim", PolicyClient("bob"), TODAY) == QuotaDemand(
        ("sim/rest",), (), reserved
    )
    assert policy.quota_demand("cam", PolicyClient("ann"), TODAY) is None


def test_clients_share_one_copy_of_the_reservations_that_are_current():
    text = "number: 1\nrules:\n- {reserve: 'cad, sim', for: ann, seats: 2, until: 2026-12-23}\n"
    policy = read_policy(text)
    for moment, seats in ((TODAY, 2), (TODAY + timedelta(days=1), 0), (TODAY, 2)):
        ann, other, bob = (
            policy.quota_demand(feature, PolicyClient(user), moment).reserved
            for feature, user in (("cad", "ann"), ("sim", "ann"), ("cad", "bob"))
        )
        assert ann == (("cad/line 3", seats), ("cad/rest", 0))
        assert other == (("sim/line 3", seats), ("sim/rest", 0))
        assert bob is ann


def test_rules_begin_and_end():
    policy = read_policy(
        "number: 1\nrules:\n"
        "- deny: cad\n  for: ann\n  from: 2026-12-24\n"
        "- reserve: cad\n  for: bob\n  seats: 2\n  until: 2026-12-23\n"
    )
    tomorrow = TODAY + timedelta(days=1)
    assert policy.find_access_rule("cad", PolicyClient("ann"), TODAY) is None
    assert not policy.find_access_rule("cad", PolicyClient("ann"), tomorrow).is_allow_rule
    for today, seats in ((TODAY, 2), (tomorrow, 0)):
        demand = policy.quota_demand("cad", PolicyClient("bob"), today)
        assert demand == QuotaDemand(("cad/line 6",), (), (("cad/line 6", seats), ("cad/rest", 0)))
    assert str(policy.rules[1]) == "reserve cad for bob: 2 until 2026-12-23"


def test_the_effect_on_holders():
    holders = [CurrentHolder("cad", PolicyClient(user)) for user in ("ann", "carl", "dora")]
    found = [
        (rule.line, holder.person.user)
        for rule, holder in find_denied_holders(read_policy(OFFICE), holders, TODAY)
    ]
    assert found == [(7, "carl"), (11, "dora")]


@pytest.mark.gate
def test_each_group_is_indexed_once_and_a_decision_does_not_scan_the_rules():
    groups = "".join(
        f"  g{group}: {', '.join(f'u{group}x{n}' for n in range(1000))}\n" for group in range(200)
    )
    rules = "".join(f"- deny: cad\n  for: group g{n % 200}\n" for n in range(2000))
    policy = read_policy(f"number: 1\ngroups:\n{groups}rules:\n{rules}")
    assert not policy.errors
    # The first decision indexes the 200,000 members; ten rules name each group.
    assert (
        calls_of(lambda: policy.find_access_rule("cad", PolicyClient("first"), TODAY)) < 3 * 200_000
    )
    assert calls_of(lambda: policy.find_access_rule("cad", PolicyClient("second"), TODAY)) < 200
    assert policy.find_access_rule("cad", PolicyClient("nobody"), TODAY) is None
    assert (
        policy.find_access_rule("cad", PolicyClient("u199x999"), TODAY).line
        == 1 + 1 + 200 + 1 + 199 * 2 + 1
    )


@pytest.mark.parametrize(
    ("limit", "users"), [("each: 2", ["ann"]), ("together: 3", ["ann", "bob"])]
)
def test_holders_above_a_new_limit_are_reported(limit, users):
    policy = read_policy(f"number: 1\nrules:\n- limit: cad\n  for: ann, bob\n  {limit}\n")
    holders = [
        CurrentHolder("cad", PolicyClient("ACME\\ann"), 2),
        CurrentHolder("cad", PolicyClient("Ann")),
        CurrentHolder("cad", PolicyClient("bob")),
    ]
    holders += [
        CurrentHolder("cad", PolicyClient("carl"), 9),
        CurrentHolder("sim", PolicyClient("bob"), 9),
    ]
    [(_, exceeding)] = find_affected_holders(policy, holders, TODAY)
    found = {holder.person.user.lower().rpartition("\\")[2] for holder in exceeding}
    assert sorted(found) == users


def test_the_members_of_groups_are_not_stored_for_each_feature():
    """Else a policy of 2 MiB takes gigabytes once all features were asked for."""
    members = ", ".join(f"u{n}" for n in range(2000))
    rules = "".join(f"- deny: f{n}\n  for: group g\n" for n in range(300))
    rules = f"- deny: '*'\n  for: group g\n{rules}"
    policy = read_policy(f"number: 1\ngroups:\n  g: {members}\nrules:\n{rules}")
    tracemalloc.start()
    try:
        for n in range(300):
            assert policy.find_access_rule(f"f{n}", PolicyClient("u7"), TODAY).line == 5
        assert tracemalloc.get_traced_memory()[0] < 2_000_000
    finally:
        tracemalloc.stop()


def test_an_empty_group_is_told_to_get_a_name():
    (error,) = read_policy("number: 1\ngroups:\n  design:\nrules: []\n").errors
    assert "a name is missing: add one" in error.detail


def test_only_a_stored_policy_is_repaired():
    mailed = "> number: 1\n> rules:\n>   - deny: cad\n>     for: eve\n"
    assert len(read_policy(mailed).rules) == 1
    with pytest.raises(TextError, match='line 1: ">" begins this line'):
        read_policy(mailed, is_new=True)
