"""A dry run of a policy against a pool's current checkouts.

`licraft policy check` and the HTTP API use it.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime

from licraft.core.prices import Price
from licraft.policies.affected_holders import (
    CurrentHolder,
    find_affected_holders,
    find_overdue_holders,
)
from licraft.policies.ldap_membership import LdapMembership
from licraft.policies.lint import lint_policy
from licraft.policies.policy import Policy
from licraft.policies.subjects import PolicyClient
from licraft.schema.checkout_pagination import CheckoutPager
from licraft.schema.checkouts import AuthorizationView
from licraft.schema.events import LINGERING
from licraft.schema.features import FeatureView, ProductView
from licraft.schema.policies import Doubt, PolicyPreview, RuleEffect
from licraft.util.user_host_matching import canonical_host_names, canonical_user_names


def preview_policy(
    policy: Policy,
    features: Sequence[FeatureView],
    pager: CheckoutPager,
    moment: datetime,
    ldap_members: Mapping[str, str] | None = None,
    seats: Mapping[str, int] | None = None,
    products: Mapping[str, Sequence[str]] | None = None,
) -> PolicyPreview:
    """Return a policy's likely mistakes, and the current holders whom each rule would affect.

    `seats` and `products` are as for `lint_policy`. By default, they come from `features`.
    """
    ldap = LdapMembership()
    ldap.update(ldap_members or {})
    holders = [holder for each in pager.checkouts for holder in _list_holders(each, ldap)]
    missing = [f"those at {name}" for name, time in sorted(pager.as_of.items()) if time is None]
    missing += dict.fromkeys(f"some of {query.feature}" for query in pager.truncated)
    if seats is None:
        seats = _count_licensed_seats(features)
        products = {view.feature: [each.name for each in view.products or ()] for view in features}
    return PolicyPreview(
        policy.number,
        [Doubt(doubt.line, doubt.detail) for doubt in lint_policy(policy, seats, products)],
        missing,
        [
            RuleEffect(rule.line, str(rule), _list_holder_names(refused))
            for rule, refused in find_affected_holders(policy, holders, moment)
        ],
    )


def is_overdue(policy: Policy, checkout: AuthorizationView, moment: datetime) -> bool:
    """Return whether a checkout already exceeds a `max_time` rule of a policy without LDAP."""
    return any(find_overdue_holders(policy, _list_holders(checkout, LdapMembership()), moment))


def _list_holders(checkout: AuthorizationView, ldap: LdapMembership) -> list[CurrentHolder]:
    client = checkout.client
    product = checkout.product or None
    person = ldap.add_groups(PolicyClient(client.user, client.host, app=client.app))
    since = checkout.granted_at if _may_have_time_limit(checkout.id) else ""
    idle_s = checkout.idle or 0.0
    if product is None:
        return [CurrentHolder(checkout.feature, person, checkout.count, since, idle_s=idle_s)]
    return [  # Rules apply under both names.
        CurrentHolder(checkout.feature, person, checkout.count, since, product.feature, idle_s),
        CurrentHolder(product.feature, person, product.count, since, idle_s=idle_s),
    ]


def _count_licensed_seats(features: Sequence[FeatureView]) -> dict[str, int]:
    """Return the seats of each feature. A product without any gets what all units could pay for."""
    own = {view.feature: view.entitled for view in features}
    seats = dict(own)
    for view in features:
        for product in view.products or ():
            if product.price and not own.get(product.name):
                affordable = _read_price(product).count_affordable(view.entitled)
                seats[product.name] = seats.get(product.name, 0) + affordable
    return seats


def _read_price(product: ProductView) -> Price:
    if ":" not in product.price:
        return Price(product.paid_with, int(product.price), cap=product.cap)
    pairs = (step.split(":") for step in product.price.split(","))
    steps = tuple((int(seats), int(units)) for seats, units in pairs)
    return Price(product.paid_with, steps=steps, cap=product.cap)


def _may_have_time_limit(id: str) -> bool:
    """Return whether a `max_time` rule can apply to the checkout with this ID.

    Such rules do not apply to the steps of a batch job, whose IDs contain `@`, or to lingering
    seats, which stay reserved for their last holder after a checkin.
    """
    return not id.startswith(LINGERING) and "@" not in id


def _list_holder_names(holders: Sequence[CurrentHolder]) -> list[str]:
    users = canonical_user_names({holder.person.user for holder in holders if holder.person.user})
    hosts = canonical_host_names(
        {holder.person.host for holder in holders if not holder.person.user}
    )
    return sorted({*users.values(), *hosts.values()})
