"""A site's rules for the seats that it leases from its parent (see `core.site_records.uplink`)."""

from dataclasses import replace

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.counting.leased_license import advance_lease, count_code_seats
from licraft.core.licenses.license import UNCOUNTED_SEATS, LicenseCode, LicenseFile
from licraft.core.log.commands import (
    AcceptLease,
    AdoptPolicy,
    BeginExchange,
    FinishLeaving,
    JoinParent,
    LeaveParent,
    SetTurns,
    ShrinkLease,
)
from licraft.core.log.events import Event, PolicyChanged, SiteChanged
from licraft.core.pool.ldap_groups import LdapState
from licraft.core.pool.state import PoolState
from licraft.core.rules import licenses
from licraft.core.rules.registry import rule_for
from licraft.core.site_records.site_membership import SINCE, SiteMembership
from licraft.core.site_records.uplink import Uplink

_PARENT_GRACE_SINCE = 5
"""The state version from which a site uses its parent's `expiry_grace`."""


@rule_for(JoinParent)
def join_parent(state: PoolState, command: JoinParent, events: list[Event]) -> CommandOutcome:
    """Make an empty pool a site. Once it has had a lease, it must leave to become another site."""
    new = command.connection
    uplink = state.uplink
    if uplink is None:
        if not state.is_formed or state.license.sequence or state.policy.number or state.sites:
            return refused_outcome(DenialCode.INVALID_REQUEST)
        uplink = state.uplink = Uplink(new)
    old = uplink.connection
    since_s = state.site_membership.usage_since_s
    if (old.site, old.parent_key) != (new.site, new.parent_key):
        if uplink.accepted:
            if not is_closed(state):
                return refused_outcome(DenialCode.INVALID_REQUEST)
            uplink = state.uplink = Uplink(new, uplink.serial)
            _install_leased_seats(state, uplink, (), events)
        since_s = command.wall_s if state.license.sequence or any(state.restored) else 0
    if state.version >= SINCE:
        is_unchanged = old.certificate == new.certificate and not command.replaces
        was_refused = state.site_membership.was_refused and is_unchanged
        state.site_membership = SiteMembership(
            command.replaces, usage_since_s=since_s, was_refused=was_refused
        )
    uplink.connection = new
    # An answer to an earlier request might come from the previous parent.
    uplink.serial += 1
    uplink.error = ""
    uplink.joined = uplink.serial
    events.append(SiteChanged(new.site))
    return DONE


@rule_for(LeaveParent)
def leave_parent(state: PoolState, command: LeaveParent, events: list[Event]) -> CommandOutcome:
    """Take all seats out of service, each when its holder has finished."""
    uplink = state.uplink
    before = state.site_membership
    if uplink is None:
        return refused_outcome(DenialCode.INVALID_REQUEST)
    has_left = before.has_left or not uplink.accepted
    state.site_membership = replace(before, replaces=False, is_leaving=True, has_left=has_left)
    uplink.serial += 1  # The answer to an earlier request could bring more seats.
    none = {name: dict.fromkeys(lease.seats, 0) for name, lease in uplink.leases.items()}
    shrink_lease(state, ShrinkLease(none), events)
    events.append(SiteChanged(uplink.connection.site))
    return DONE


@rule_for(FinishLeaving)
def finish_leaving(state: PoolState, command: FinishLeaving, events: list[Event]) -> CommandOutcome:
    """Stop contacting the parent."""
    if not has_returned_all_seats(state):
        return NO_EFFECT
    state.site_membership = replace(state.site_membership, has_left=True)
    return DONE


def list_held_features(state: PoolState) -> list[str]:
    """Return the features of which a site that is leaving may still have holders."""
    servers = [server for server in state.servers.values() if server.is_active]
    return sorted(
        name
        for name, seats in state.table.features.items()
        if seats.deployed
        if not seats.is_unlimited or seats.pool_held or any(s.in_use.get(name) for s in servers)
    )


def is_closed(state: PoolState) -> bool:
    """Return whether this is a site that is leaving, and has no more holders."""
    return state.site_membership.is_leaving and not list_held_features(state)


def has_returned_all_seats(state: PoolState) -> bool:
    """Return whether this is a site that is leaving, and for which its parent keeps no seats."""
    if state.uplink is None or not is_closed(state):
        return False
    return not any(sum(lease.kept.values()) for lease in state.uplink.leases.values())


@rule_for(ShrinkLease)
def shrink_lease(state: PoolState, command: ShrinkLease, events: list[Event]) -> CommandOutcome:
    """Take seats out of service, as a smaller license does. Nobody loses a seat."""
    uplink = state.uplink
    if uplink is None or not uplink.accepted:
        return NO_EFFECT
    for feature, wanted in command.seats.items():
        if (lease := uplink.leases.get(feature)) is not None:
            seats = {id: max(0, min(n, wanted.get(id, n))) for id, n in lease.seats.items()}
            uplink.leases[feature] = replace(lease, seats=seats)
    _install_leased_seats(state, uplink, None, events)
    return DONE


@rule_for(SetTurns)
def set_turns(state: PoolState, command: SetTurns, events: list[Event]) -> CommandOutcome:
    """Record which requests may get seats of the features that other pools wait for."""
    if state.uplink is None:
        return NO_EFFECT
    state.uplink.turns = dict(command.turns)
    events.append(SiteChanged(""))
    return DONE


@rule_for(BeginExchange)
def begin_exchange(state: PoolState, command: BeginExchange, events: list[Event]) -> CommandOutcome:
    """Take a new serial number, after which no answer to an earlier request is accepted."""
    uplink = state.uplink
    if uplink is None or command.serial != uplink.serial + 1:
        return NO_EFFECT
    uplink.serial = command.serial
    uplink.error = command.error
    uplink.error_code = command.error_code
    if state.version >= SINCE and command.error and command.error_code == DenialCode.SUPERSEDED:
        state.site_membership = replace(state.site_membership, was_refused=True)
    return DONE


@rule_for(AdoptPolicy)
def adopt_policy(state: PoolState, command: AdoptPolicy, events: list[Event]) -> CommandOutcome:
    """Install the parent's policy and LDAP groups, and recount the checkouts under them."""
    if state.uplink is None or not is_awaited(state.uplink, command.serial):
        return NO_EFFECT
    state.policy = command.policy.installed_in(state.version)
    state.ldap = LdapState(dict(command.groups), state.index, state.median_wall_clock_s)
    counted = command.policy.number if command.has_quotas else 0
    state.quotas = state.quotas.copy_for_new_policy(counted, state.index)
    events.append(PolicyChanged(command.policy.number))
    return DONE


@rule_for(AcceptLease)
def accept_lease(state: PoolState, command: AcceptLease, events: list[Event]) -> CommandOutcome:
    """Put the answer to the latest request into effect."""
    uplink = state.uplink
    new = command.catalog
    if uplink is None or state.restore_parts or not is_awaited(uplink, command.serial):
        return NO_EFFECT
    counts = (count for lease in command.leases.values() for count in lease.seats.values())
    if not all(0 <= count <= UNCOUNTED_SEATS for count in counts) or (
        new is not None and len(new.codes) != len(new.catalog.entries)
    ):
        return refused_outcome(DenialCode.INVALID_REQUEST)
    uplink.accepted = command.serial
    uplink.accepted_at_s = state.median_wall_clock_s
    uplink.leases = dict(command.leases)
    uplink.length_s = command.length_s
    uplink.error = ""
    uplink.delegation = command.delegation
    uplink.scarce = command.scarce
    uplink.taken = dict(command.taken)
    uplink.hides_names = command.hides_names
    state.site_membership = replace(state.site_membership, replaces=False, was_refused=False)
    if state.version >= _PARENT_GRACE_SINCE:
        uplink.grace_s = command.grace_s
    if new is not None:
        uplink.catalog = new.catalog
    _install_leased_seats(state, uplink, None if new is None else new.codes, events)
    events.append(SiteChanged(uplink.connection.site))
    return DONE


def is_awaited(uplink: Uplink, serial: int) -> bool:
    """Return whether `serial` is that of the latest request, which has no answer yet."""
    return uplink.accepted < serial == uplink.serial


def follow_new_day(state: PoolState, events: list[Event]) -> None:
    """Move a site's seats to the codes that are valid today, even if the parent is out of reach."""
    if state.uplink is not None and state.uplink.catalog.is_complete:
        _install_leased_seats(state, state.uplink, state.license.codes, events)


def _count_leased_seats(
    state: PoolState, uplink: Uplink, codes: tuple[LicenseCode, ...]
) -> list[int]:
    """Apply the successions that are due, and return the count for each code."""
    entries = uplink.catalog.entries
    counts = list[int]()
    places = dict[str, list[int]]()
    today = state.pool_day
    uplink.leases = {name: advance_lease(lease, today) for name, lease in uplink.leases.items()}
    for n, (entry, code) in enumerate(zip(entries, codes, strict=False)):
        lease = uplink.leases.get(code.feature)
        counts.append(lease.seats.get(entry.id, 0) if lease is not None else 0)
        if lease is not None and uplink.catalog.is_complete:
            places.setdefault(code.feature, []).append(n)
    for name, own in places.items():
        if len(own) > 1:
            ids = [entries[n].id for n in own]
            lease = uplink.leases[name]
            found = count_code_seats(state, ids, [codes[n] for n in own], lease)
            for n, count in zip(own, found, strict=True):
                counts[n] = count
    return counts


def _install_leased_seats(
    state: PoolState, uplink: Uplink, new: tuple[LicenseCode, ...] | None, events: list[Event]
) -> None:
    """Make the site's license grant the leased seats, under the `new` codes if there are any."""
    counted = []
    resized = set()
    codes = state.license.codes if new is None else new
    for count, code in zip(_count_leased_seats(state, uplink, codes), codes, strict=False):
        if code.count == count or code.is_uncounted:
            counted.append(code)
        else:
            counted.append(replace(code, count=count))
            resized.add(code.feature)
    is_new = new is not None or not state.license.sequence
    if is_new or resized:
        state.license = LicenseFile(None, state.license.sequence + 1, "", tuple(counted))
        only = None if is_new else frozenset(resized & state.table.features.keys())
        licenses.sync_seats_with_license(state, events, new_file=True, resized=only)
