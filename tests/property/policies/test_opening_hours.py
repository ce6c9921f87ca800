"""A denial reports the earliest time at which the policy rules allow the user in."""

from datetime import UTC, date, datetime, timedelta

from hypothesis import assume, given
from hypothesis import strategies as st

from licraft.policies.policy import Policy
from licraft.policies.rule import PolicyRule
from licraft.policies.schedule import RuleSchedule
from licraft.policies.subjects import PolicyClient, SubjectSet

BEGIN = datetime(2026, 12, 24, 20, 30, tzinfo=UTC)
HOUR = timedelta(hours=1)
DAYS = [date.min, *(date(2026, 12, day) for day in range(23, 29)), date.max]

hours = st.tuples(st.integers(0, 23), st.integers(1, 24)).filter(lambda pair: pair[0] != pair[1])
times = st.builds(
    lambda begins, ends, days, pair: RuleSchedule(begins, ends, days, (pair[0] * 60, pair[1] * 60)),
    st.sampled_from(DAYS),
    st.sampled_from(DAYS),
    st.frozensets(st.integers(0, 6), max_size=3),
    hours,
)
access = st.lists(st.tuples(st.sampled_from(["allow", "deny"]), times), min_size=1, max_size=3)


@given(access, st.booleans())
def test_a_feature_opens_when_the_rules_first_allow_it(given_rules, closes):
    rules = [
        PolicyRule(line, verb, "cad", "everyone", SubjectSet(everyone=True), schedule=when)
        for line, (verb, when) in enumerate(given_rules)
    ]
    if closes:
        rules.append(PolicyRule(9, "deny", "cad", "everyone", SubjectSet(everyone=True)))
    policy, ann = Policy(1, rules, []), PolicyClient("ann")

    def is_open(at: datetime) -> bool:
        rule = policy.find_access_rule("cad", ann, at)
        return rule is None or rule.is_allow_rule

    assume(not is_open(BEGIN))
    # Two weeks behind the last of the days everything has happened.
    full = BEGIN.replace(minute=0)
    first = next((at for n in range(1, 20 * 24) if is_open(at := full + n * HOUR)), None)
    assert policy.next_allowed_time("cad", ann, BEGIN) == first
