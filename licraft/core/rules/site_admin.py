"""A parent pool's rules for adding, changing, writing off and removing its sites."""

from licraft.core.command_outcomes import (
    DONE,
    CommandEffect,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.counting.site_write_offs import (
    ALL_SEATS,
    count_protected_seats,
    list_protected_leases,
)
from licraft.core.licenses.license_terms import parse_terms
from licraft.core.log.commands import (
    AddSite,
    RemoveSite,
    RevokeSite,
    SetSiteLimits,
    WriteOffSite,
)
from licraft.core.log.events import Event, SiteChanged
from licraft.core.pool.state import PoolState
from licraft.core.rules import holder_claims, licenses
from licraft.core.rules.registry import rule_for
from licraft.core.rules.site_identity import record_gap, record_lost_pool
from licraft.core.rules.sites import replace_leases, stop_withholding
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.site_records.site_membership import SINCE, SiteGap
from licraft.core.site_records.sites import (
    MAX_LEASE_S,
    MAX_SITES,
    MIN_LEASE_S,
    Site,
    SiteLimits,
    site_lease_id,
)


@rule_for(AddSite)
def add_site(state: PoolState, command: AddSite, events: list[Event]) -> CommandOutcome:
    """Add a site. A site cannot have sites of its own."""
    known = state.sites.get(command.site)
    if known is not None and known.credential == command.credential:
        return DONE
    is_taken = known is not None and bool(known.credential)
    is_valid = command.credential and "@" not in command.site and are_valid_limits(command.limits)
    if state.uplink is not None or is_taken or not is_valid:
        return refused_outcome(DenialCode.INVALID_REQUEST)
    if known is None and len(state.sites) >= MAX_SITES:
        return refused_outcome(DenialCode.LIMIT_REACHED)
    site = state.sites.setdefault(command.site, Site(""))
    site.credential = command.credential
    site.has_new_credential = state.version >= SINCE
    site.limits |= command.limits
    events.append(SiteChanged(command.site))
    return DONE


@rule_for(SetSiteLimits)
def set_site_limits(
    state: PoolState, command: SetSiteLimits, events: list[Event]
) -> CommandOutcome:
    """Change a site's limits. They take effect with its next request."""
    site = state.sites.get(command.site)
    if site is None:
        return refused_outcome(DenialCode.NOT_FOUND)
    if not are_valid_limits(command.limits):
        return refused_outcome(DenialCode.INVALID_REQUEST)
    merged = site.limits | command.limits
    site.limits = {name: limits for name, limits in merged.items() if limits != SiteLimits()}
    events.append(SiteChanged(command.site))
    return DONE


def are_valid_limits(limits: dict[str, SiteLimits]) -> bool:
    """Return whether an administrator could have set these limits."""
    return all(
        0 <= (each.floor or 0) <= (MAX_SEATS if each.cap is None else each.cap) <= MAX_SEATS
        and (each.lease_s is None or MIN_LEASE_S <= each.lease_s <= MAX_LEASE_S)
        for each in limits.values()
    )


@rule_for(RevokeSite)
def revoke_site(state: PoolState, command: RevokeSite, events: list[Event]) -> CommandOutcome:
    """Stop answering a site."""
    site = state.sites.get(command.site)
    if site is None:
        return refused_outcome(DenialCode.NOT_FOUND)
    site.credential = ""
    events.append(SiteChanged(command.site))
    return DONE


@rule_for(WriteOffSite)
def write_off_site(state: PoolState, command: WriteOffSite, events: list[Event]) -> CommandOutcome:
    """Free seats that a site could still use, except those whose vendor forbids that."""
    site = state.sites.get(command.site)
    if site is None:
        return refused_outcome(DenialCode.NOT_FOUND)
    asked = [
        id
        for id, lease in site.leases.items()
        if not (command.earlier and lease.instance == site.instance)
    ]
    is_withheld = site.restored_limits is not None and (site.serial > 0 or not command.earlier)
    if state.version >= SINCE:
        if state.is_restore_pending:  # Without the license, it is not known what is protected.
            return refused_outcome(DenialCode.NOT_LICENSED)
        protected = list_protected_leases(state, site)
        staying = (
            (site.protected_seats or count_protected_seats(state, site)) if is_withheld else {}
        )
    elif any(parse_terms(site.leases[id].seat_class.terms).no_write_off for id in asked) or (
        is_withheld and any(code.no_write_off for code in state.license.codes)
    ):
        return refused_outcome(DenialCode.NOT_LICENSED)
    else:
        protected = set()
        staying = {}
    lost = [id for id in asked if id not in protected]
    frees_withheld = is_withheld and _can_free_withheld_seats(state, site, staying)
    if (asked or is_withheld) and not (lost or frees_withheld):
        return refused_outcome(DenialCode.NOT_LICENSED)
    count = _record_write_off(state, site, lost, frees_withheld=frees_withheld)
    replace_leases(state, command.site, dict.fromkeys(lost), events)
    if staying:
        site.protected_seats = staying
        licenses.sync_seats_with_license(state, events)
    elif is_withheld:
        stop_withholding(state, site, events)
    return CommandOutcome(CommandEffect.DONE, count)


def _can_free_withheld_seats(state: PoolState, site: Site, staying: dict[str, int]) -> bool:
    return site.protected_seats is None and (
        not staying or any(staying.get(name) != ALL_SEATS for name in state.table.features)
    )


def _record_write_off(state: PoolState, site: Site, ids: list[str], *, frees_withheld: bool) -> int:
    """Record for how long usage can exceed the license, and return the seats of these leases."""
    held = [state.pool_held[id] for id in ids if id in state.pool_held]
    count = sum(holding.count for holding in held)
    now_s = state.median_wall_clock_s
    ends = [holding.until_s for holding in held]
    if count:
        is_recent = site.written_off_until_at_s > now_s
        site.written_off = count + (site.written_off if is_recent else 0)
        site.written_off_until_at_s = max(site.written_off_until_at_s, *ends)
    if frees_withheld:
        ends.append(now_s + site.restored_free_s - state.time_s)
    if ends and max(ends) > now_s:
        record_gap(state, SiteGap("site_written_off", now_s, max(ends)))
    return count


@rule_for(RemoveSite)
def remove_site(state: PoolState, command: RemoveSite, events: list[Event]) -> CommandOutcome:
    """Forget a site that holds no seats."""
    site = state.sites.get(command.site)
    if site is None:
        return refused_outcome(DenialCode.NOT_FOUND)
    if site.leases or site.restored_limits is not None:
        return refused_outcome(DenialCode.INVALID_REQUEST)
    record_lost_pool(state, site, "site_removed")
    holder_claims.forget_site_holders(state, command.site)
    del state.sites[command.site]
    events.append(SiteChanged(command.site))
    return DONE


def are_valid_sites(sites: dict[str, Site]) -> bool:
    """Return whether the sites in a backup could have come from a real pool."""
    return len(sites) <= MAX_SITES and all(
        are_valid_limits(site.limits)
        and are_valid_limits(site.restored_limits or {})
        and all(
            0 <= lease.length_s <= MAX_LEASE_S
            and id == site_lease_id(name, lease.instance, lease.seat_class.id)
            for id, lease in site.leases.items()
        )
        for name, site in sites.items()
    )
