"""The ways in which a parent and its connected sites differ from one pool.

The table in the manual has the same rows, and commands announce them in the same words.
"""

from collections.abc import Collection
from enum import Enum

from licraft.policies.policy import Policy
from licraft.policies.rule import PolicyRule
from licraft.policies.site_rules import is_company_wide

_MAX_SITES_NAMED = 10
_MAX_RULES_NAMED = 20


class SiteException(Enum):
    """An exception to "one pool". Its value says what happens at a site."""

    PARENT_ONLY = "refused; only clients that also list the parent's servers get it there"
    NOT_COUNTED = "seats that were granted before do not count toward it"
    RESERVED = "reserved seats stay in the parent, for clients that also list its servers"
    PER_POOL = "counted in each pool separately"
    SHORT_LEASE = "seats end sooner than the site's lease if the link is down"
    NOW_COUNTED = "holders for whom the parent has no seats are warned, and then lose theirs"
    NO_PROOF = "an offline seat has no license proof, so take it from the parent"
    WITHIN_LEASE = "offline seats and bookings must end before the site's lease does"
    FLOOR = "seats within a floor serve the site's own queue first"
    FLOOR_AT_CAP = "if the floor equals the cap, each request for another edition or version waits"
    QUEUE_AT_CAP = "if waiting requests need more seats than the cap, some may be overtaken"
    QUEUE_DELAY = "requests in different pools that arrive within 2 seconds may change places"
    RENEWAL = "while the link is down, the site can move each seat to only one renewed code"
    LOCAL_CHOICE = "a request that accepts several editions or alternatives prefers local seats"
    LOCAL_VIEWS = "some lists and commands cover only the pool that you ask"

    def announce(self, subject: str, sites: Collection[str]) -> str:
        """Return the line that tells an administrator how `subject` behaves at `sites`."""
        names = ", ".join(sorted(sites)[:_MAX_SITES_NAMED])
        if len(sites) > _MAX_SITES_NAMED:
            names += f" and {len(sites) - _MAX_SITES_NAMED} more"
        where = f"at the site{'s' if len(sites) > 1 else ''} {names}"
        return f"{subject}, {where}: {self.value}" if subject else f"{where}: {self.value}"


def announce_policy(policy: Policy, sites: Collection[str]) -> list[str]:
    """Return a line for each rule that works differently at `sites`."""
    found = [(rule, each) for rule in policy.rules if sites and (each := _classify_rule(rule))]
    found.sort(key=lambda pair: pair[1] is not SiteException.PARENT_ONLY)
    lines = [
        each.announce(f"policy line {rule.line} ({rule})", sites)
        for rule, each in found[:_MAX_RULES_NAMED]
    ]
    if len(found) > len(lines):
        lines.append(f"further rules that work differently at sites: {len(found) - len(lines)}")
    if any(map(is_company_wide, policy.rules)) and sites:
        lines.append(SiteException.NOT_COUNTED.announce("a new `together` limit", sites))
    return lines


def _classify_rule(rule: PolicyRule) -> SiteException | None:
    if is_company_wide(rule):
        return SiteException.PARENT_ONLY
    if rule.verb == "reserve" and not rule.lends:
        return SiteException.RESERVED
    return SiteException.PER_POOL if rule.verb in ("limit", "linger") else None
