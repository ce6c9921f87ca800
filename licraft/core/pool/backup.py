"""The subset of the pool state that goes into a backup.

A backup contains each feature's settings and the seats held for offline use and bookings. An
offline machine may still be using its seats after all servers are lost, so a restored pool must not
grant them again. The license file and the policy are stored separately, and a restore installs them
like any new license or policy. The members of LDAP groups are included, so that a restore does not
depend on the directory, and so are earlier policies, named users and sites. A site's own backup has
its connection to the parent, but no lease. `core.backup_parts` splits a large backup into parts.
"""

from collections.abc import Iterator
from dataclasses import replace

from licraft.core.licenses.license_terms import parse_terms
from licraft.core.licenses.named_places import list_double_places
from licraft.core.licenses.named_users import RUNNING_USERS_SINCE, NamedUserList
from licraft.core.licenses.running_terms import COMBINATIONS_SINCE
from licraft.core.pool.ldap_groups import LdapState
from licraft.core.pool.state import PoolState, ServerState
from licraft.core.seats.allocation_table import AllocationTable, FeatureSeats
from licraft.core.seats.pool_held_seats import (
    MAX_POOL_HELD,
    Booking,
    HoldPurpose,
    PoolHeldSeats,
    booked_seats_id,
    count_idle_held_seats,
    is_step_checkout,
)
from licraft.core.seats.quota import QuotaState
from licraft.core.site_records.site_membership import SiteMembership
from licraft.core.site_records.uplink import Uplink

_MAX_ANCESTORS = 20
_ANCESTORS_SINCE = 4
"""The state version from which a backup lists the instances that the pool descends from."""
_OFFLINE_VENDOR_SINCE = 5
"""The state version from which a backup has the vendor key that proved offline seats."""


def extract_backup(state: PoolState) -> PoolState:
    """Copy the state that a restore needs, omitting secrets, access tokens and allocations.

    A batch job may have checked out some of the seats that it booked. Those checkouts do not
    survive the loss of the servers, so the copy shows the seats as booked but unused.
    """
    holding = {
        id: _copy_without_job_step_seats(each, state.version)
        for id, each in state.pool_held.items()
    }
    away = count_idle_held_seats(holding)
    quotas = QuotaState()
    for id, claim in state.quotas.claims.items():
        if id in holding and claim.is_for_license and not claim.group:
            quotas.add_claim(id, replace(claim.without_keys(), servers=("",)))
    features = state.table.features.items()
    return PoolState(
        state.pool,
        ttl_s=state.ttl_s,
        drift=state.drift,
        servers={s.name: ServerState(s.name, s.api, s.peer) for s in state.servers.values()},
        table=AllocationTable(
            {name: copy_feature_settings(seats, away[name]) for name, seats in features}
        ),
        clock_s=state.clock_s,
        version=state.version,
        audit=state.audit,
        pool_key=state.pool_key,
        set_back_s=state.set_back_s,
        jumps=state.jumps,
        restored=state.restored,
        ancestors=state.instances[-_MAX_ANCESTORS:] if state.version >= _ANCESTORS_SINCE else (),
        grace_s=state.grace_s,
        priority=state.priority,
        backup_interval_s=state.backup_interval_s,
        shown_as=state.shown_as,
        ttl_index=state.ttl_index,
        former_ttl_s=state.former_ttl_s,
        contacts=dict(state.contacts),
        public=state.public,
        public_names=state.public_names,
        client_names=state.client_names,
        muted=state.muted,
        mail_to=state.mail_to,
        past_policies=dict(state.past_policies),
        old_ca_expires=state.old_ca_expires,
        ldap=LdapState(dict(state.ldap.groups), 0, state.ldap.synced_s, state.ldap.interval_s),
        named_users={
            feature: _copy_without_classes(names, state.version)
            for feature, names in state.named_users.items()
            if names.users
        },
        sites={
            name: replace(
                site,
                limits=dict(site.limits),
                leases=dict(site.leases),
                protected_seats=None,
                holders=dict(site.holders),
            )
            for name, site in state.sites.items()
        },
        uplink=state.uplink and Uplink(state.uplink.connection),
        site_membership=SiteMembership(usage_since_s=state.site_membership.usage_since_s),
        site_gaps=state.site_gaps,
        quotas=quotas,
        editions=state.editions.select(_iter_edition_references(state, quotas)),
        pool_held=holding,
        bookings={
            job: Booking(
                dict(b.features),
                b.client,
                b.from_s,
                b.duration_s,
                b.until_s,
                b.index,
                origin=b.origin,
            )
            for job, b in state.bookings.items()
        },
    )


def _iter_edition_references(state: PoolState, quotas: QuotaState) -> Iterator[str]:
    """Yield the options and prices under which a backup's seats and places are held."""
    yield from (parse_terms(key).options for held in quotas.terms.values() for key in held)
    yield from (each.product.terms for each in state.pool_held.values() if each.product)
    for names in state.named_users.values():
        yield from (place.options for user in names.users.values() for place in user.used)
    if state.version < COMBINATIONS_SINCE:
        return
    holders = [holder for held in quotas.holders.values() for holder in held]
    for site in state.sites.values():
        for record in site.holders.values():
            holders += (h for bound in record.earlier + (record.reported or ()) for h, _ in bound)
    yield from (terms.options for holder in holders for terms in holder)


def _copy_without_classes(names: NamedUserList, state_version: int) -> NamedUserList:
    doubles = list_double_places(names) if state_version >= RUNNING_USERS_SINCE else {}
    users = {
        name: replace(user, classes=(), double_places=doubles.get(name, ()))
        for name, user in names.users.items()
    }
    return NamedUserList(users=users)


def _copy_without_job_step_seats(holding: PoolHeldSeats, state_version: int) -> PoolHeldSeats:
    # Up to 100,000 of these calls block the server, and `replace` is five times slower.
    return PoolHeldSeats(
        holding.purpose,
        holding.feature,
        holding.count,
        holding.client,
        holding.until_s,
        holding.free_s,
        holding.held_for,
        holding.group,
        {},
        holding.written_off,
        holding.since_s,
        holding.vendor if state_version >= _OFFLINE_VENDOR_SINCE else "",
        holding.product,
        holding.no_write_off,
        holding.origin,
        holding.shortened,
    )


def copy_feature_settings(seats: FeatureSeats, away: int) -> FeatureSeats:
    """Copy a feature's settings for a backup or restore, without any server's seats.

    `away` is the number of seats held for offline checkouts and bookings. The copy has no other
    seats in service.
    """
    own = seats.own_target
    return FeatureSeats(
        seats.feature,
        retired=seats.retired + sum(seats.retiring.values()),
        deployed=away,
        pool_held=away,
        target=dict(seats.target) if own and seats.target is not None else None,
        status=seats.status,
        version=seats.version,
        licensed_target=dict(seats.licensed_target) if own and seats.licensed_target else None,
        limits=dict(seats.limits),
        own_target=own,
        versions=seats.versions,
    )


def are_pool_held_seats_consistent(state: PoolState) -> bool:
    """Return whether a backup's offline and booked seats are consistent.

    Each entry in `state.pool_held` must be a valid offline checkout or match a booking.
    """
    booked = {
        booked_seats_id(job, feature): feature
        for job, booking in state.bookings.items()
        if booking.is_held and not is_step_checkout(job)
        for feature in booking.features
    }
    found = {
        id: k.requested_feature
        for id, k in state.pool_held.items()
        if k.purpose is HoldPurpose.BOOKING
    }
    return (
        found == booked
        and len(state.pool_held) <= MAX_POOL_HELD
        and not any(is_step_checkout(id) for id in state.pool_held.keys() - found.keys())
        and all(holding.count >= 0 for holding in state.pool_held.values())
    )
