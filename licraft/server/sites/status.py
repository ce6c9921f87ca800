"""The state of each site's connection and lease, for status, alerts and metrics at both ends."""

from enum import StrEnum

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.site_seats import list_site_seats
from licraft.core.pool.state import PoolState
from licraft.core.site_records.sites import Site, renewal_interval_s, resolve_limits
from licraft.core.site_records.uplink import Uplink
from licraft.server.license.leased_seats import LeasedSeats

_LATE_S = 5.0
"""How long a renewal may take, in addition to one that is missed."""


class SiteState(StrEnum):
    """The state of a site, as its parent sees it."""

    NOT_JOINED = "not_joined"
    CONNECTED = "connected"
    NO_CONTACT = "no_contact"
    LEASE_ENDED = "lease_ended"
    UNREPORTED = "unreported"
    """The parent was restored from a backup, and has not heard from the site since."""
    REVOKED = "revoked"
    LEFT = "left"


class ParentState(StrEnum):
    """The state of a site's connection, as the site sees it."""

    JOINING = "joining"
    CONNECTED = "connected"
    NO_CONTACT = "no_contact"
    LEASE_ENDED = "lease_ended"
    CLOCK_UNKNOWN = "clock_unknown"
    """The server cannot tell how old the lease is, and grants nothing until the parent answers."""
    REVOKED = "revoked"
    SUPERSEDED = "superseded"
    LEAVING = "leaving"
    LEFT = "left"


_REFUSALS: dict[str, ParentState] = {
    DenialCode.NOT_AUTHORIZED: ParentState.REVOKED,
    DenialCode.SUPERSEDED: ParentState.SUPERSEDED,
}


def find_site_state(state: PoolState, site: Site, now_s: int) -> SiteState:
    """Return the state of one of this pool's sites. `now_s` is `state.median_wall_clock_s`."""
    if not site.credential:
        return SiteState.REVOKED
    if is_unreported(site):
        return SiteState.UNREPORTED
    if site.has_left:
        return SiteState.LEFT
    if not (site.instance and site.contact_at_s):
        return SiteState.NOT_JOINED
    if has_contact(state, site, now_s):
        return SiteState.CONNECTED
    ends = [seats.until_s for seats in list_site_seats(state, site).values()]
    end_s = max(ends, default=site.contact_at_s + resolve_limits(site.limits, "").lease_s)
    return SiteState.LEASE_ENDED if now_s >= end_s else SiteState.NO_CONTACT


def is_unreported(site: Site) -> bool:
    """Return whether this pool was restored, and has not heard from a site since."""
    return site.restored_limits is not None and not site.serial


def has_contact(state: PoolState, site: Site, now_s: int) -> bool:
    """Return whether a site is renewing its lease."""
    # The servers report their wall clocks with their own renewals, so both times lag a little.
    silent_s = now_s - site.contact_at_s - state.lease_s / 2
    return bool(site.credential and site.serial) and not _is_overdue(silent_s, site.renew_s)


def has_lost_contact(state: PoolState, site: Site, now_s: int) -> bool:
    """Return whether a site has stopped renewing its lease, although it is expected to."""
    is_expected = bool(site.credential and site.serial) and not site.has_left
    return is_expected and not has_contact(state, site, now_s)


def list_lease_lengths(uplink: Uplink) -> list[int]:
    """Return the lengths of a site's leases, or the default length if it has no seats."""
    return [each.length_s for each in uplink.leases.values() if each.kept] or [uplink.length_s]


def find_parent_state(leased_seats: LeasedSeats) -> ParentState:
    """Return the state of this site's connection to its parent."""
    uplink = leased_seats.uplink
    age_s = leased_seats.clock.age_s()
    if leased_seats.membership.has_left:
        return ParentState.LEFT
    if uplink.error and uplink.error_code in _REFUSALS:
        return _REFUSALS[uplink.error_code]
    if not uplink.accepted:
        return ParentState.JOINING
    if age_s is None:
        return ParentState.CLOCK_UNKNOWN
    lengths = list_lease_lengths(uplink)
    renew_s = renewal_interval_s(min(filter(None, [*lengths, uplink.length_s]), default=0))
    if not uplink.error and not _is_overdue(age_s, renew_s):
        return ParentState.LEAVING if leased_seats.membership.is_leaving else ParentState.CONNECTED
    return ParentState.LEASE_ENDED if age_s >= max(lengths) else ParentState.NO_CONTACT


def _is_overdue(silent_s: float, renew_s: int) -> bool:
    return silent_s > 2 * renew_s + _LATE_S
