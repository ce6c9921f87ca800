"""How a parent pool's policy applies at its sites, which cannot count for the whole company."""

from dataclasses import dataclass, replace
from datetime import datetime
from functools import cached_property

from licraft.core.seat_distribution import MAX_SEATS
from licraft.policies.policy import Policy, PolicyIssue
from licraft.policies.rule import PolicyRule
from licraft.policies.subjects import PolicyClient

COMPANY_WIDE = (
    "this limit is for the whole company, and a site cannot check it: use the parent pool"
)
_RESERVED = "reserved seats stay in the parent pool, and are never leased to a site"
RESERVED_AT_PARENT = "reserved_at_parent"
"""The rule type under which a site looks up the parent's `reserve` rules."""


@dataclass(kw_only=True)
class _SitePolicy(Policy):
    """A site's rules, and the parent's `reservations`, which a site only looks up."""

    reservations: Policy

    @cached_property
    def rule_types(self) -> frozenset[str]:
        return frozenset({RESERVED_AT_PARENT, *(rule.verb for rule in self.rules)})

    def find_first_rule(
        self, verb: str, feature: str, client: PolicyClient, moment: datetime
    ) -> PolicyRule | None:
        if verb == RESERVED_AT_PARENT:
            return self.reservations.find_first_rule("reserve", feature, client, moment)
        return super().find_first_rule(verb, feature, client, moment)


def is_company_wide(rule: PolicyRule) -> bool:
    """Return whether a rule limits the seats that several people have together."""
    if rule.verb == "offline":
        return rule.time_s > 0 and (rule.seats < MAX_SEATS or rule.min_in_pool > 0)
    return rule.verb == "limit" and not (rule.each or rule.each_host)


def list_restricting_rules(policy: Policy) -> list[tuple[PolicyRule, str]]:
    """Return the rules whose seats are not available at sites, each with the reason.

    `policy` may be the parent's, or the result of `adapt_for_site`.
    """
    return [
        (rule, _RESERVED if rule.verb == "reserve" else COMPANY_WIDE)
        for rule in policy.rules
        if is_company_wide(rule)
        or rule.say == COMPANY_WIDE
        or (rule.verb == "reserve" and not rule.lends)
    ]


def adapt_for_site(policy: Policy) -> Policy:
    """Return the rules that a site enforces.

    Whoever is under a company-wide limit is refused. Reserved seats stay in the parent pool, so a
    reservation only keeps the queue priority that `lend` gives.
    """
    first = []
    others = []
    for rule in policy.rules:
        if is_company_wide(rule) and rule.verb == "limit":
            first.append(replace(rule, verb="deny", say=COMPANY_WIDE))
        elif is_company_wide(rule):
            others.append(
                replace(rule, time_s=0.0, seats=MAX_SEATS, min_in_pool=0, say=COMPANY_WIDE)
            )
        elif rule.verb == "reserve" and rule.lends:
            first.append(replace(rule, verb="priority", place=1))
        elif rule.verb != "reserve":
            others.append(rule)
    rules = first + others
    fields = (
        policy.number,
        rules,
        policy.errors,
        list[PolicyIssue](),
        policy.zone,
        policy.ldap_groups,
    )
    reserved = [rule for rule in policy.rules if rule.verb == "reserve" and not rule.lends]
    if not reserved:
        return Policy(*fields)
    return _SitePolicy(*fields, reservations=Policy(policy.number, reserved, []))
