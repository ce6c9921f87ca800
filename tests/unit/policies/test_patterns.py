"""Matching client-supplied names against policy patterns is fast for every name."""

import re

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from support.runner.work_counts import calls_of, lines_of

from licraft.core.pool.policy import PolicyFile
from licraft.core.seat_distribution import MAX_SEATS
from licraft.policies.lint import lint_policy
from licraft.policies.options_file import FLEXNET, read_options_file
from licraft.policies.policy import read_policy
from licraft.policies.subjects import PolicyClient, parse_subjects
from licraft.policies.wildcards import compile_wildcards

PIECES = ["a", "b", "A", "-", "[", "]", "[a]", "!", "\\", "é", "É", "\n", "."]
PATTERNS = st.lists(st.sampled_from([*PIECES, "*", "*", "?"]), max_size=8).map("".join)
NAMES = st.lists(st.sampled_from(PIECES), max_size=8).map("".join)


@given(PATTERNS, NAMES)
@example("a*b*c", "aXbXbXc")
@example("[a]", "a")
def test_a_pattern_means_the_same_names_as_every_way_to_split_them(pattern, name):
    both = re.escape(pattern).replace(r"\*", ".*").replace(r"\?", ".")
    assert bool(compile_wildcards([pattern]).fullmatch(name)) == bool(
        re.fullmatch(both, name, re.DOTALL)
    )
    stars = re.escape(pattern).replace(r"\*", ".*")
    found = compile_wildcards([pattern, "other"], "*", re.IGNORECASE).fullmatch(name)
    assert bool(found) == bool(re.fullmatch(stars, name, re.DOTALL | re.IGNORECASE))


@pytest.mark.parametrize("stars", [1, 8, 60])
def test_pattern_matching_never_backtracks(stars):
    """A backtracking expression with two stars tries every way to split a name."""
    for pattern in ("*-" * stars + "x", "*-?" * stars + "*x", "*" * stars + "x"):
        found = compile_wildcards([pattern])
        assert re.sub(r"\(\?>.*?\)", "", found.pattern).count("*") <= 1
        assert found.fullmatch("-" * 127 + "y") is None


def test_no_client_name_makes_policy_matching_slow():
    """The host name of one checkout once stopped a whole pool."""
    odd = "-" * 127 + "y"
    kinds = ("user", "host", "project", "app", "display")
    for kind in kinds:
        assert not parse_subjects(f"{kind} {'*-' * 40}x", {}).matches(PolicyClient(**{kind: odd}))
    names = ["a*" * 40 + "b", "*a" * 40 + "b"]
    rules = "".join(f"- deny: '{name}'\n  for: everyone\n" for name in names)
    assert read_policy(f"number: 1\nrules:\n{rules}").rules_for("a" * 128) == []


def test_groups_of_groups_are_looked_at_once():
    """Each group names the one above it twice: there are 2**60 ways down to the first."""
    groups = {"g0": parse_subjects("ann", {})}
    for n in range(60):
        groups[f"g{n + 1}"] = parse_subjects(f"group g{n}, group g{n}", groups)
    assert groups["g60"].matches(PolicyClient("ann"))
    assert not groups["g60"].matches(PolicyClient("bob"))


@pytest.mark.parametrize("name", ["f{}", "'f*{}'", "'*'", "g{}"])
def test_lint_does_not_compare_each_rule_with_each_feature(name):
    """A server with 5,000 features once answered nobody for a minute."""
    rules = "".join(f"- deny: {name.format(n)}\n  for: ann\n" for n in range(1000, 1300))
    policy = read_policy(f"number: 1\nrules:\n{rules}")
    seats = {f"f{n}": 5 for n in range(1000, 1300)}
    assert calls_of(lambda: list(lint_policy(policy, seats))) < 400 * 300


def test_overdrafts_do_not_compare_each_name_with_each_feature():
    """Every server does this work at the same moment, when a policy is committed."""
    names = tuple((f"f{n}", n) for n in range(1000, 1300))
    most_of = PolicyFile(1, "", (*names, ("f*", 5))).overdraft_lookup
    assert [most_of(feature) for feature in ("F1007", "f9", "g")] == [1007, 5, MAX_SEATS]
    assert calls_of(lambda: [most_of(name) for name, _ in names]) < 10 * 300


def test_few_overdrafts_may_have_patterns():
    rules = "".join(f"- overdraft: 'f{n}*'\n  for: everyone\n  seats: 1\n" for n in range(101))
    policy = read_policy(f"number: 1\nrules:\n{rules}")
    assert [str(fault) for fault in policy.errors] == [
        "line 303: overdraft: too many features with `*`, write their names"
    ]


@pytest.mark.parametrize("line", ["INCLUDE f{} USER u", "MAX 1 f{} USER u", "MAX 1 cad USER u{}"])
@pytest.mark.gate
def test_an_options_file_is_read_line_by_line(line):
    """Each line was compared with all before it: a file of 2 MiB took minutes."""

    def count_work(lines):
        text = "".join(line.format(n) + "\n" for n in range(lines))
        return lines_of(lambda: read_options_file(text, FLEXNET))

    assert count_work(2000) < 2.1 * count_work(1000)
