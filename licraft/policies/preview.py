"""Tries a policy on a pool before it counts, for `licraft policy check` and for the HTTP API."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime

from licraft.monitoring.policy_preview import Doubt, PolicyPreview, RuleEffect
from licraft.people import one_machine, one_user
from licraft.policies.doubts import doubts
from licraft.policies.effects import Holder, effects
from licraft.policies.policy import Policy
from licraft.policies.who import Person
from licraft.wire import AuthorizationList, FeatureView


def preview(
    policy: Policy,
    features: Sequence[FeatureView],
    lists: Mapping[str, AuthorizationList],
    at: datetime,
) -> PolicyPreview:
    """Find a policy's likely mistakes, and the holders whom each rule would refuse.

    `lists` has the checkouts: all under an empty name or, if they are too many, by feature.
    """
    holders = [
        Holder(
            each.feature,
            Person(each.client.user, each.client.host, app=each.client.app),
            each.count,
        )
        for found in lists.values()
        for each in found.authorizations
    ]
    silent = {name for found in lists.values() for name, t in found.as_of.items() if t is None}
    missing = [f"those at {name}" for name in sorted(silent)]
    missing += [f"some of {feature}" for feature, found in lists.items() if found.truncated]
    seats = {view.feature: view.entitled for view in features}
    return PolicyPreview(
        policy.number,
        [Doubt(doubt.line, doubt.detail) for doubt in doubts(policy, seats)],
        missing,
        [
            RuleEffect(rule.line, str(rule), _names(refused))
            for rule, refused in effects(policy, holders, at)
        ],
    )


def _names(holders: Sequence[Holder]) -> list[str]:
    users = one_user({holder.person.user for holder in holders if holder.person.user})
    hosts = one_machine({holder.person.host for holder in holders if not holder.person.user})
    return sorted({*users.values(), *hosts.values()})
