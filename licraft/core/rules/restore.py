"""Rules that restore the backup of a lost pool into a new pool."""

import re
from dataclasses import replace

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandEffect,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.leases import LEASES_PER_TTL
from licraft.core.licenses.named_users import add_named_users, is_valid_user_key, upgrade_keys
from licraft.core.log.commands import RestorePart, RestorePool, SetOldCa, SetPool
from licraft.core.log.events import AllocationsChanged, Event, SiteChanged
from licraft.core.pool.backup import (
    are_pool_held_seats_consistent,
    copy_feature_settings,
    extract_backup,
)
from licraft.core.pool.invariants import check_invariants
from licraft.core.pool.policy import HISTORY_SINCE, trim_history
from licraft.core.pool.state import GRACE_UPGRADE_SINCE, JOB_GRACE_SINCE, PoolInstance, PoolState
from licraft.core.rules.job_steps import record_activity
from licraft.core.rules.membership import MAX_SERVERS, replace_priority
from licraft.core.rules.pool_clock import MAX_TIMESTAMP_S
from licraft.core.rules.registry import rule_for
from licraft.core.rules.seat_distribution import has_valid_borrowing_limits
from licraft.core.rules.settings import set_old_ca_expiry, update_pool_settings
from licraft.core.rules.site_admin import are_valid_sites
from licraft.core.rules.sites import restore_sites
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.pool_held_seats import (
    MAX_POOL_HELD,
    Booking,
    HoldPurpose,
    booked_seats_id,
    is_step_checkout,
)
from licraft.core.state_version import LATEST_STATE_VERSION

_MAX_FEATURE_SEATS = 10**12
"""An upper bound on the total seats of all license codes for one feature."""


@rule_for(RestorePool)
def restore_pool(state: PoolState, command: RestorePool, events: list[Event]) -> CommandOutcome:
    """Restore settings and offline and booked seats from a backup into a new pool.

    The pool must not have a license yet. This guarantees that no server has granted a seat that a
    machine is still using offline. Installing the license afterward adds the remaining seats. A
    second restore replaces the first, even if the first is incomplete.

    The rest of a large backup follows in `RestorePart` commands. In that case, the outcome contains
    this command's log index, which those commands must refer to.
    """
    saved = extract_backup(command.saved)
    if not state.is_formed or saved.pool != state.pool or state.license.sequence:
        return refused_outcome(DenialCode.INVALID_REQUEST)
    saved_s = saved.time_s if command.saved_s is None else command.saved_s
    parts = command.parts or 0
    if not is_restorable(saved, state.version) or not 0 <= saved_s <= MAX_TIMESTAMP_S or parts < 0:
        return refused_outcome(DenialCode.INVALID_REQUEST)
    features = saved.table.features
    for seats in features.values():
        seats.keep_settings_of(state.servers)
    events += map(AllocationsChanged, features | state.table.features)
    state.table = saved.table
    state.pool_held = saved.pool_held
    state.bookings = {
        job: _copy_booking_with_new_index(state, booking) for job, booking in saved.bookings.items()
    }
    state.quotas = replace(
        saved.quotas, policy=state.quotas.policy, recount_index=state.index, recounted_servers=()
    )
    if saved.time_s > state.time_s:
        state.clock_s = saved.clock_s
        state.set_back_s = saved.set_back_s
        state.jumps = saved.jumps
    _restore_settings(state, saved, events)
    state.editions = command.saved.editions  # Later parts may refer to them.
    state.restored = saved_s, state.time_s
    state.is_new = False
    _restore_past_policies(state, saved)
    if state.version >= RestorePart.SINCE:
        state.ancestors = _select_ancestors(state, saved)
        # A policy that is installed already keeps its groups.
        groups = state.ldap.groups | saved.ldap.groups
        state.ldap = replace(saved.ldap, groups=groups, revision=state.index)
        state.named_users = {}
        _restore_named_users(state, saved)
        state.sites = {}
        state.uplink = saved.uplink
        state.site_membership = saved.site_membership
        state.site_gaps = saved.site_gaps
        restore_sites(state, saved.sites)
        events.append(SiteChanged(""))
    if not state.audit.count:
        state.audit = saved.audit
    state.restore_index = state.index if parts else 0
    state.restore_parts = parts
    return CommandOutcome(CommandEffect.DONE, state.index) if parts else DONE


def _restore_settings(state: PoolState, saved_state: PoolState, events: list[Event]) -> None:
    """Apply the pool-wide settings of a backup."""
    ttl_s = saved_state.ttl_s if saved_state.ttl_index else None
    contacts = tuple(saved_state.contacts.items())
    if state.version >= RestorePart.SINCE and ttl_s and ttl_s < LEASES_PER_TTL * state.lease_s:
        ttl_s = None  # The new pool has a longer lease; the other settings still apply.
    public = (saved_state.public, saved_state.public_names)
    notices = (saved_state.muted, saved_state.mail_to)
    settings = SetPool(ttl_s, saved_state.shown_as, contacts, *public, *notices)
    update_pool_settings(state, settings, events)
    state.client_names &= saved_state.client_names  # An older backup must not reveal names.
    if state.version >= JOB_GRACE_SINCE:
        is_upgraded = state.version >= GRACE_UPGRADE_SINCE
        grace_s = saved_state.upgraded_grace_s if is_upgraded else saved_state.grace_s
        update_pool_settings(state, SetPool(grace_s=grace_s), events)
        schedule = SetPool(backup_interval_s=saved_state.backup_interval_s)
        update_pool_settings(state, schedule, events)
        if saved_state.priority != state.priority:
            replace_priority(state, saved_state.priority[:MAX_SERVERS], events)
    if state.version >= SetOldCa.SINCE:
        set_old_ca_expiry(state, SetOldCa(saved_state.old_ca_expires), events)


@rule_for(RestorePart)
def restore_backup_part(
    state: PoolState, command: RestorePart, events: list[Event]
) -> CommandOutcome:
    """Add features, contacts, pool-held seats and bookings to a restore that is in progress.

    A feature arrives before its pool-held seats, and those arrive before their booking. The state
    is therefore consistent after every part, and seats may expire or be returned between two parts.
    """
    if command.index != state.restore_index or not 0 <= command.left == state.restore_parts - 1:
        return NO_EFFECT
    part = command.part
    features = state.table.features
    new = {name: copy_feature_settings(seats, 0) for name, seats in part.table.features.items()}
    if (
        not _are_valid_feature_settings(new)
        or not new.keys().isdisjoint(features)
        or not _is_valid_backup_part(state, part)
    ):
        return refused_outcome(DenialCode.INVALID_REQUEST)
    for seats in new.values():
        seats.keep_settings_of(state.servers)
    features |= new
    changed = dict.fromkeys(new)
    for id, holding in part.pool_held.items():
        state.pool_held[id] = replace(holding, lent={})
        if holding.count:
            features[holding.feature].deployed += holding.count
            features[holding.feature].pool_held += holding.count
            changed[holding.feature] = None
        if (claim := part.quotas.claims.get(id)) is not None and not claim.group:
            # The lists of named users count their downgrades from 0 again, and no step runs.
            claim = replace(claim.without_keys(), servers=("",), downgrades=0, in_steps=0)
            state.quotas.add_claim(id, claim)
    state.bookings |= {
        job: _copy_booking_with_new_index(state, booking) for job, booking in part.bookings.items()
    }
    update_pool_settings(state, SetPool(contacts=tuple(part.contacts.items())), events)
    if part.ldap.groups:
        state.ldap.groups |= part.ldap.groups
        state.ldap.revision = state.index
    _restore_named_users(state, part)
    restore_sites(state, part.sites)
    _restore_past_policies(state, part)
    state.restore_parts = command.left
    events += map(AllocationsChanged, changed)
    return DONE


def _restore_past_policies(state: PoolState, saved_state: PoolState) -> None:
    if state.version >= HISTORY_SINCE:
        state.past_policies |= saved_state.past_policies
        trim_history(state.past_policies)


def _restore_named_users(state: PoolState, saved_state: PoolState) -> None:
    add_named_users(state.named_users, saved_state.named_users)
    for feature in saved_state.named_users:
        upgrade_keys(state.named_users[feature], state.version)
    if saved_state.named_users:
        state.named_users_due_s = 1  # The next tick of the pool clock finds the removed users.


def _are_valid_named_users(saved_state: PoolState) -> bool:
    return all(
        is_valid_user_key(name) and 0 <= time_s <= MAX_TIMESTAMP_S
        for names in saved_state.named_users.values()
        for name, user in names.users.items()
        for time_s in (user.assigned_s, user.first_used_s, user.reassign_at_s, user.free_at_s)
    )


def is_restorable(saved_state: PoolState, version: int = LATEST_STATE_VERSION) -> bool:
    """Return whether a backup is consistent enough to have come from a real pool."""
    times = (
        saved_state.ldap.synced_s,
        *(group.synced_s for group in saved_state.ldap.groups.values()),
    )
    return (
        not check_invariants(saved_state)
        and all(0 <= time_s <= MAX_TIMESTAMP_S for time_s in times)
        and are_pool_held_seats_consistent(saved_state)
        and _are_valid_named_users(saved_state)
        and are_valid_sites(saved_state.sites)
        and 0 <= saved_state.time_s <= MAX_TIMESTAMP_S
        and _are_valid_feature_settings(saved_state.table.features, version)
    )


def _select_ancestors(state: PoolState, saved_state: PoolState) -> tuple[PoolInstance, ...]:
    """Return the instances in a backup, except malformed ones and the restored pool itself.

    They only inform the vendor, so they are no reason to refuse a restore.
    """
    own = [each.id for each in state.instances[-1:]]
    return tuple(
        each
        for each in saved_state.ancestors
        if each.id not in own
        and re.fullmatch("[0-9a-f]{12}", each.id)
        and all(0 <= time_s <= MAX_TIMESTAMP_S for time_s in (each.backup_s, each.restored_s))
    )


def _is_valid_backup_part(state: PoolState, part: PoolState) -> bool:
    """Return whether one part of a large backup fits the state restored so far.

    Its offline seats and bookings must not exist yet, and the features and seats that they refer to
    must exist.
    """
    if len(state.pool_held) + len(part.pool_held) > MAX_POOL_HELD or not _are_valid_named_users(
        part
    ):
        return False
    if not are_valid_sites(part.sites):
        return False
    for id, holding in part.pool_held.items():
        known = holding.feature in state.table.features or holding.feature in part.table.features
        if id in state.pool_held or holding.count < 0 or (holding.count and not known):
            return False
        if is_step_checkout(id) != (holding.purpose is HoldPurpose.BOOKING):
            return False
    for job, booking in part.bookings.items():
        if job in state.bookings and state.bookings[job].is_held:
            return False
        for feature in booking.features if booking.is_held else ():
            id = booked_seats_id(job, feature)
            found = part.pool_held.get(id) or state.pool_held.get(id)
            if is_step_checkout(job) or found is None or found.requested_feature != feature:
                return False
    return True


def _copy_booking_with_new_index(state: PoolState, booking: Booking) -> Booking:
    """Copy a booking, replacing its log index with one from this pool's log."""
    index = state.index if booking.is_held else 0
    features = dict(booking.features)
    copy = replace(booking, features=features, index=index, planned_index=0, active_s=0)
    record_activity(state, copy)
    return copy


def _are_valid_feature_settings(
    features: dict[str, FeatureSeats], version: int = LATEST_STATE_VERSION
) -> bool:
    """Return whether these feature settings are ones that an administrator could have set."""
    maximum = _MAX_FEATURE_SEATS if version >= RestorePart.SINCE else MAX_SEATS
    return all(
        name == seats.feature
        and all(0 <= count <= maximum for count in (seats.retired, *(seats.target or {}).values()))
        and has_valid_borrowing_limits(seats)
        for name, seats in features.items()
    )
