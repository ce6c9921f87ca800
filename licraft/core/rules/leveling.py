"""The steps by which the quota rules raise and lower a group's charge (see `core.leveling`)."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace

from licraft.core.counting import admission
from licraft.core.leveling import LevelGroup, limit_signer, price_members
from licraft.core.licenses import editions
from licraft.core.licenses.license_terms import SeatsByTerms, drop_seats
from licraft.core.log.commands import ClaimQuota
from licraft.core.log.events import AllocationsChanged, Event, GroupChanged, QuotasChanged
from licraft.core.pool.state import PoolState
from licraft.core.prices import Product, ProductClaim, ProductDemand
from licraft.core.rules import seat_borrowing
from licraft.core.seats.quota import Lot, QuotaClaim, slice_lots


def find_join_cost(state: PoolState, command: ClaimQuota, demand: ProductDemand) -> int | None:
    """Return the units that a new member adds to its group, or None if it cannot join.

    The proposing server has set `command.count` seats aside, by its own view of the group. That
    view may be outdated, so this is where the cost is decided.
    """
    group = state.quotas.groups.get(demand.claim.group)
    seats = state.table.features[command.feature]
    owner = group.owner if group else demand.owner
    if len(owner) != 2 or owner != demand.owner or (group and group.feature != command.feature):
        return None
    cost = state.quotas.cost_of_joining(demand.claim)
    offered = min(command.count, seats.allocations.get(command.server, 0))
    return None if cost > offered or (cost and seats.excess_seats) else cost


def join_group(
    state: PoolState, command: ClaimQuota, demand: ProductDemand, events: list[Event]
) -> None:
    """Add a claim to its group, and move the claim's seats from its server to the pool."""
    name = demand.claim.group
    cost = command.count
    seats = state.table.features[command.feature]
    group = state.quotas.groups.get(name) or LevelGroup(command.feature, demand.owner)
    state.quotas.groups[name] = LevelGroup(
        group.feature, group.owner, group.units + cost, (*group.members, command.id)
    )
    if cost:
        seats.move_to_pool_held(command.server, cost)
        seats.leveled += cost
        if seats.retire_excess_seats(state.reclaimable_servers()):
            events.append(AllocationsChanged(seats.feature))
    events.append(GroupChanged(name))


def ensure_membership(state: PoolState, id: str, product: Product, server: str) -> bool:
    """Give a leveled checkout on `server` its own claim if a cached claim covers it.

    Return False if it has neither.
    """
    quotas = state.quotas
    if id in quotas.claims:
        return quotas.pays_for(id, product, server)
    cached = quotas.find_cached_claim(product, server)
    if cached is None or cached.product is None:
        return False
    member = replace(cached.product, is_cached=False)
    quotas.add_member(id, QuotaClaim((server,), cached.feature, 0, product=member))
    return True


def leave_groups(
    state: PoolState, ended: Mapping[str, QuotaClaim], server: str, events: list[Event]
) -> None:
    """Lower the charge of the groups of claims that `server` has just released."""
    by_group: dict[str, list[QuotaClaim]] = {}
    for claim in ended.values():
        by_group.setdefault(claim.group, []).append(claim)
    freed: dict[str, int] = {}
    for name, claims in by_group.items():
        if (group := state.quotas.groups.get(name)) is not None:
            units = _settle_group(state, name, group, claims, events)
            freed[group.feature] = freed.get(group.feature, 0) + units
    for feature, units in freed.items():
        if units:
            _free_units(state, feature, units, server, events)


def _settle_group(
    state: PoolState, name: str, group: LevelGroup, ended: list[QuotaClaim], events: list[Event]
) -> int:
    """Split the new charge among the remaining members, and return the units that are left over."""
    quotas = state.quotas
    members = quotas.list_members(name)
    if not members:
        del quotas.groups[name]
        events.append(GroupChanged(name))
        return group.units
    prices = dict(zip(members, price_members(members.values()), strict=True))
    charge = min(group.units, max(prices.values()))
    claims = {id: quotas.claims[id] for id in members}
    if state.version >= admission.SINCE:
        ended = ended + _trim_added_up_products(claims, members, prices)
    missing = charge - sum(claim.count for claim in claims.values())
    if missing > 0:
        successor = max(members, key=lambda id: (prices[id], -claims[id].count))
        heir = _inherit_seats(claims[successor], ended, missing)
        if state.version >= editions.SINCE:
            heir = replace(heir, inherited=_inherit_lots(heir, ended, missing))
        if signer := limit_signer(max(claim.signer for claim in ended), name, state.version):
            heir = replace(heir, signer=signer)
        claims[successor] = heir
    for id in reversed(members):
        if missing < 0 and (count := claims[id].count):
            claims[id] = claims[id].shrunk_to(max(0, count + missing))
            missing += count
    changed = {id: claims[id] for id in reversed(members) if claims[id] is not quotas.claims[id]}
    for id, claim in changed.items():
        quotas.remove_claim(id)
        quotas.add_claim(id, claim)
        events.append(QuotasChanged(claim.keys))
    quotas.groups[name] = LevelGroup(group.feature, group.owner, charge, tuple(members))
    events.append(GroupChanged(name, tuple(changed)))
    return group.units - charge


def _trim_added_up_products(
    claims: dict[str, QuotaClaim], members: Mapping[str, ProductClaim], prices: Mapping[str, int]
) -> list[QuotaClaim]:
    """Shrink the `claims` of products that have become cheaper, and return the parts taken off."""
    allowed = {member.feature: 0 for member in members.values() if member.add_up is not None}
    products = {id: member.feature for id, member in members.items() if member.feature in allowed}
    for id, product in products.items():
        allowed[product] = max(allowed[product], prices[id])
    trimmed = []
    for id, product in products.items():
        claim = claims[id]
        count = min(claims[id].count, allowed[product])
        allowed[product] -= count
        if count < claim.count:
            claims[id] = claim.shrunk_to(count)
            trimmed.append(claim.without_first(count))
    return trimmed


def _inherit_seats(successor: QuotaClaim, ended: list[QuotaClaim], count: int) -> QuotaClaim:
    """Return `successor` with `count` more seats, under the license terms that they had before."""

    def add(own: SeatsByTerms, others: Iterable[SeatsByTerms]) -> SeatsByTerms:
        offered = tuple(each for terms in others for each in terms)
        total: dict[str, int] = {}
        for key, seats in own + drop_seats(offered, max(0, sum(n for _, n in offered) - count)):
            total[key] = total.get(key, 0) + seats
        return tuple(total.items())

    return replace(
        successor,
        count=successor.count + count,
        proved=successor.proved or any(claim.proved for claim in ended),
        terms=add(successor.terms, (claim.terms for claim in ended)),
        proved_terms=add(successor.proved_terms, (claim.proved_terms for claim in ended)),
    )


def _inherit_lots(heir: QuotaClaim, ended: list[QuotaClaim], count: int) -> tuple[Lot, ...]:
    """Return all that `heir` has inherited once it has the last `count` seats of `ended`."""
    offered = sum(claim.count for claim in ended)
    lots = slice_lots((lot for claim in ended for lot in claim.lots), offered - count, offered)
    total = Counter[str | None]()
    for lot in heir.inherited + lots:
        total[lot.version] += lot.count
    return tuple(Lot(seats, version) for version, seats in total.items())


def _free_units(
    state: PoolState, feature: str, units: int, destination: str, events: list[Event]
) -> None:
    """Return units to the server that released them, unless they may be owed elsewhere."""
    seats = state.table.features[feature]
    server = state.servers.get(destination)
    is_owed = seats.pending or seats.excess_seats or seats.limits or seats.target is not None
    stays = server is not None and server.may_grant and not is_owed
    seats.leveled -= units
    seats.move_from_pool_held(units, destination if stays else "")
    events.append(AllocationsChanged(feature))
    if not stays:
        seats.retire_excess_seats(state.reclaimable_servers())
        seat_borrowing.distribute_available_seats(state, seats, events)
