"""The index of policy rules, and the warnings based on it, agree with a brute-force search."""

import re

from hypothesis import given
from hypothesis import strategies as st

from licraft.policies.lint import lint_policy
from licraft.policies.policy import read_policy

FEATURES = ["cad", "CAD2", "sim", "cam", "c", "café", "éa"]
NAMES = [*FEATURES, "SIM", "cda", "*", "c*", "C*2", "*a*", "É*", "s*, cad", "cad, Cad, c*"]
RULES = st.tuples(
    st.sampled_from(["allow", "deny", "reserve"]),
    st.sampled_from(NAMES),
    st.sampled_from(["ann", "everyone", "everyone"]),
    st.integers(0, 4),
)


def applies_to(rule, feature):
    """Whether a rule applies to a feature."""
    return any(
        re.fullmatch(re.escape(name.strip()).replace(r"\*", ".*"), feature, re.IGNORECASE)
        for name in rule.features.split(",")
    )


def brute_force_warnings(policy, seats):
    """Yield the warnings of `lint_policy`, found by comparing every rule with every feature."""
    for rule in policy.rules:
        for name in (name.strip() for name in rule.features.split(",")):
            if "*" not in name and not any(name.lower() == each.lower() for each in seats):
                yield rule.line, f"the pool has no feature `{name}`"
    told = set()
    for rule in policy.rules:
        names = rule.features.split(", ")
        patterns = all("*" in name and name != "*" for name in names)
        if patterns and rule.features not in told and not any(applies_to(rule, f) for f in seats):
            told.add(rule.features)
            yield rule.line, f"no feature of the pool matches `{rule.features}`"
    access = [rule for rule in policy.rules if rule.verb != "reserve"]
    closers = {}
    for feature, licensed in seats.items():
        rules = [rule for rule in access if applies_to(rule, feature)]
        closer = next((rule for rule in rules if rule.subjects.everyone), None)
        if closer is not None:
            closers[feature] = closer
            if not closer.is_allow_rule and not any(
                r.is_allow_rule for r in rules[: rules.index(closer)]
            ):
                yield closer.line, f"nobody at all can use {feature}"
        reserved = 0
        for rule in policy.rules:
            if rule.verb == "reserve" and applies_to(rule, feature):
                reserved += rule.seats
                if reserved > licensed:
                    total = f"{reserved} {'seat' if reserved == 1 else 'seats'} of {feature}"
                    yield rule.line, f"the reservations up to this line total {total}"
                    break
    for rule in access:
        about = [feature for feature in seats if applies_to(rule, feature)]
        before = [closers[feature].line for feature in about if feature in closers]
        if about and len(before) == len(about) and max(before) < rule.line:
            yield rule.line, f"has no effect: line {min(before)} already decides"
        elif about and rule.is_allow_rule and not rule.subjects.everyone:
            denying = [r for r in access if r.line > rule.line and not r.is_allow_rule]
            if not any(applies_to(r, feature) for r in denying for feature in about):
                yield rule.line, "`allow` alone keeps nobody out"


@given(
    st.lists(RULES, max_size=8),
    st.dictionaries(st.sampled_from(FEATURES), st.integers(0, 6)),
    st.booleans(),
)
def test_the_index_agrees_with_a_brute_force_search(rules, seats, at_once):
    text = "number: 1\nrules:\n"
    for verb, names, people, count in rules:
        text += f"- {verb}: '{names}'\n  for: {people}\n"
        text += f"  seats: {count}\n" if verb == "reserve" else ""
    policy = read_policy(text)
    assert not policy.errors
    if at_once:
        policy.preload_features(seats)
    for feature in FEATURES:
        expected = [rule for rule in policy.rules if applies_to(rule, feature)]
        assert policy.rules_for(feature) == expected
    expected = list(brute_force_warnings(policy, seats))
    found = list(lint_policy(policy, seats))
    assert [doubt.line for doubt in found] == [line for line, _ in expected]
    for doubt, (_, words) in zip(found, expected, strict=True):
        assert doubt.detail.startswith(words)
