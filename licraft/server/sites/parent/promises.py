"""The part of a parent's answer that concerns other codes than today's valid ones.

Those are the renewals that start before the lease ends, and the codes of a rotated vendor key.
"""

from dataclasses import replace

from licraft.core.counting import admission
from licraft.core.counting.hold_periods import start_of_day_s
from licraft.core.counting.lease_admission import (
    HeldSeats,
    count_rotated_proofs,
    has_complete_counters,
    list_held_seats,
    without_own_holders,
)
from licraft.core.counting.lease_periods import SuccessionPlanner
from licraft.core.counting.leased_license import count_covering_seats
from licraft.core.log.commands import LeaseCheck, RenewedSeats, RenewSite
from licraft.core.pool.state import PoolState
from licraft.core.site_records.sites import site_lease_id
from licraft.core.site_records.uplink import FeatureLease
from licraft.server.sites.parent.catalog import OfferedFeature, ParentCatalog, list_sold_seats

_REPLAN_EVERY = 10
"""Planning looks at all leases, so a site that got too little tries again only this often."""


def add_promises(
    state: PoolState,
    command: RenewSite,
    leases: dict[str, FeatureLease],
    catalog: ParentCatalog,
    site_version: int,
) -> RenewSite:
    """Complete the `leases` of an answer, and return the command that must be committed for it."""
    held = list_held_seats(state, state.sites[command.site], command.instance)
    planner = SuccessionPlanner(state, command.site, command.instance)
    checks = []
    by_feature: dict[str, list[RenewedSeats]] = {}
    for row in command.seats:
        by_feature.setdefault(row.seat_class.feature, []).append(row)
    for name, rows in by_feature.items():
        feature = catalog.features.get(name)
        before = held.get(name, {})
        if feature is None or not (feature.later or feature.rotated or len(feature.classes) > 1):
            continue
        check = LeaseCheck(name)
        if any(row.kept > before.get(row.seat_class, 0) for row in rows):
            check = LeaseCheck(name, list_sold_seats(feature.classes))
        if site_version >= admission.SINCE:
            rows[:], check = _plan_later_days(state, command, planner, feature, rows, check)
            later = {row.seat_class.id: row.succession for row in rows if row.succession}
            others = without_own_holders(state, command.site, command.instance, name)
            proofs = _allow_rotated_proofs(others, feature, before, leases[name].seats)
            leases[name] = replace(leases[name], later=later, proofs=proofs)
        if check.current or check.later:
            checks.append(check)
    seats = tuple(row for rows in by_feature.values() for row in rows)
    return replace(command, seats=seats, checks=tuple(checks))


def _plan_later_days(
    state: PoolState,
    command: RenewSite,
    planner: SuccessionPlanner,
    feature: OfferedFeature,
    rows: list[RenewedSeats],
    check: LeaseCheck,
) -> tuple[list[RenewedSeats], LeaseCheck]:
    ends_s = state.time_s + rows[0].length_s
    days = tuple(each for each in feature.later if start_of_day_s(state, each.day) <= ends_s)
    if not days:
        return rows, check
    key = f"{state.license.sequence} {days[0].day} {days[-1].day}"
    rows = [
        replace(row, succession=planner.find_promise(row.seat_class), planned_for=key)
        for row in rows
    ]
    if all(_is_planned(state, command, row) for row in rows):
        return rows, check
    planned = planner.plan(check.feature, {row.seat_class: row.kept for row in rows}, days)
    rows = [replace(row, succession=planned.get(row.seat_class.id)) for row in rows]
    return rows, replace(check, later=days)


def _is_planned(state: PoolState, command: RenewSite, row: RenewedSeats) -> bool:
    """Return whether the succession in the last answer will do."""
    id = site_lease_id(command.site, command.instance, row.seat_class.id)
    lease = state.sites[command.site].leases.get(id)
    if lease is None or (lease.promised, lease.planned_for) != (row.kept, row.planned_for):
        return False
    is_whole = row.succession is None or row.succession.split(row.kept).total() == row.kept
    return is_whole or command.serial % _REPLAN_EVERY > 0


def _allow_rotated_proofs(
    state: PoolState, feature: OfferedFeature, held_seats: HeldSeats, offered: dict[str, int]
) -> dict[str, int]:
    """Return `FeatureLease.proofs`."""
    found = dict(feature.reissued)
    bound = [
        (each.seat_class.terms, offered.get(id, 0))
        for id, each in feature.classes.items()
        if each.signer
    ]
    for own, signed in feature.rotated.items():
        if own.id not in found and has_complete_counters(state, own.feature):
            headroom = count_rotated_proofs(state, own, signed, held_seats)
            found[own.id] = min(headroom, count_covering_seats(own.terms, bound, state.editions))
    return found
