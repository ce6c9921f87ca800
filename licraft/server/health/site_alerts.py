"""Alerts about a parent pool's sites, and about a site's connection to its parent."""

from collections.abc import Callable, Iterator, Mapping

from msgspec.structs import replace

from licraft.alerts.alerts import make_alert, multi_feature_alert_params
from licraft.core.counting.site_seats import SeatsAtSite, list_site_seats
from licraft.core.pool.state import PoolState
from licraft.core.site_records.sites import Site
from licraft.schema.pool import Concern
from licraft.server.context import ServerContext
from licraft.server.license.expiry import format_truncated_list
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.sites.status import (
    ParentState,
    find_parent_state,
    has_lost_contact,
    list_lease_lengths,
)
from licraft.util.clock import format_timestamp

MAX_SITES_PER_ALERT = 10
"""How many sites get an alert of the same kind. One more alert counts the others."""
_ENDING_FRACTION = 1 / 3
"""The last part of a lease, in which a second alert is raised: 24 hours by default."""

type _Describe = Callable[[PoolState, str, Site], Concern]


def site_alerts(state: PoolState) -> Iterator[Concern]:
    """Yield a parent pool's alerts about its sites."""
    if not state.sites:
        return
    now_s = state.median_wall_clock_s
    silent, ending, revoked, replaced, written_off = (list[str]() for _ in range(5))
    for name, site in state.sites.items():
        if has_lost_contact(state, site, now_s):
            silent.append(name)
            if _is_ending(now_s - site.contact_at_s, site.shortest_lease_s):
                ending.append(name)
        if site.leases and not site.credential:
            revoked.append(name)
        if site.past_instances and list_site_seats(state, site, earlier=True):
            replaced.append(name)
        if site.written_off_until_at_s > now_s:
            written_off.append(name)
    for names in (silent, ending):  # The oldest first, so that a new outage resolves no alert.
        names.sort(key=lambda name: state.sites[name].contact_at_s)
    yield from _withheld_seat_alerts(state)
    yield from _lease_alerts(state, ending)
    yield from _limit(state, silent, _describe_silence, "no contact")
    yield from _limit(state, written_off, _describe_write_off, "seats that were written off")
    yield from _limit(state, replaced, _describe_replacement, "seats leased to an earlier pool")
    for name in revoked[:MAX_SITES_PER_ALERT]:
        seats = _format_seats_until(list_site_seats(state, state.sites[name]))
        if seats:
            yield make_alert("site_revoked", f"site {name} is revoked, and keeps {seats}", name)


def _lease_alerts(state: PoolState, names: list[str]) -> Iterator[Concern]:
    """Yield the alerts about ending leases. One that has ended is critical even if not listed."""
    found = list(_limit(state, names, _describe_lease_end, "leases that are ending or have ended"))
    unlisted = (state.sites[name] for name in names[MAX_SITES_PER_ALERT:])
    if any(s.contact_at_s + s.shortest_lease_s <= state.median_wall_clock_s for s in unlisted):
        found[-1] = replace(found[-1], severity="critical")
    yield from found


def _limit(
    state: PoolState, names: list[str], describe: _Describe, description: str
) -> Iterator[Concern]:
    """Yield an alert for each of the first sites, and one for the rest."""
    found = [describe(state, name, state.sites[name]) for name in names[:MAX_SITES_PER_ALERT]]
    yield from found
    if rest := names[MAX_SITES_PER_ALERT:]:
        text = (
            f"more sites have {description}: {format_truncated_list(rest)}; run `licraft site list`"
        )
        yield make_alert("more_sites", text, alert=found[0].code, count=len(rest))


def _is_ending(age_s: float, length_s: float) -> bool:
    return age_s >= length_s * (1 - _ENDING_FRACTION)


def _describe_silence(state: PoolState, name: str, site: Site) -> Concern:
    now_s = state.median_wall_clock_s
    since = format_timestamp(site.contact_at_s)
    usable = {f: each for f, each in list_site_seats(state, site).items() if each.until_s > now_s}
    rest = f"runs on its own with {_format_seats_until(usable)}" if usable else "has no seats"
    text = f"site {name}: no contact since {_format_time(site.contact_at_s)}; {rest}"
    return make_alert("site_no_contact", text, name, since=since)


def _describe_lease_end(state: PoolState, name: str, site: Site) -> Concern:
    end_s = site.contact_at_s + site.shortest_lease_s
    has_ended = state.median_wall_clock_s >= end_s
    is_partial = any(each.until_s > end_s for each in list_site_seats(state, site).values())
    text = f"site {name}: {_format_lease_end(end_s, is_partial=is_partial, has_ended=has_ended)}"
    text += "; restore the link, or write off and remove the site if it is lost"
    until = format_timestamp(end_s)
    return make_alert("site_lease_expiry", text, name, until=until, expired=int(has_ended))


def _describe_write_off(_: PoolState, name: str, site: Site) -> Concern:
    count = site.written_off
    until_s = site.written_off_until_at_s
    text = (
        f"{count} {'seat' if count == 1 else 'seats'} may be in use beyond the license until "
        f"{_format_time(until_s)}, because the site {name} was written off"
    )
    return make_alert("site_written_off", text, name, count=count, until=format_timestamp(until_s))


def _describe_replacement(state: PoolState, name: str, site: Site) -> Concern:
    seats = _format_seats_until(list_site_seats(state, site, earlier=True))
    text = (
        f"site {name} was restored or replaced, and its earlier pool keeps {seats}; if that pool "
        f"is gone, run `licraft site write-off {name} --earlier`"
    )
    return make_alert("site_replaced", text, name)


def _withheld_seat_alerts(state: PoolState) -> Iterator[Concern]:
    names = sorted(name for name, site in state.sites.items() if site.restored_limits is not None)
    table = state.table.features.items() if names else ()
    withheld = {feature: seats.shown_withheld for feature, seats in table if seats.shown_withheld}
    if not withheld:
        return
    free_s = max(state.sites[name].restored_free_s for name in names)
    text = (
        f"since the restore, {_format_seats(withheld)} cannot be granted until the sites that may "
        f"hold them report ({format_truncated_list(names)}), at the latest until "
        f"{_format_time(state.median_wall_clock_s + free_s - state.time_s)}; write off a site "
        "that is lost"
    )
    params = multi_feature_alert_params(list(withheld), seats=list(withheld.values()))
    yield make_alert("site_seats_withheld", text, **params)


class ParentAlerts:
    """A site's alerts about its parent. Other pools have none."""

    def __init__(self, context: ServerContext, leased_seats: LeasedSeats) -> None:
        self._context = context
        self._leased_seats = leased_seats

    def pool_alerts(self) -> Iterator[Concern]:
        """Yield the alerts about the connection and the lease."""
        uplink = self._context.state.uplink
        if uplink is None or self._context.state.site_membership.has_left:
            return
        parent = uplink.connection.parent
        state = find_parent_state(self._leased_seats)
        reason = f" ({uplink.error})" if uplink.error else ""
        if state in (ParentState.REVOKED, ParentState.SUPERSEDED):
            yield self._describe_refusal(state)
        elif state is ParentState.JOINING:
            text = f"this site has no seats until its parent pool {parent} answers{reason}"
            yield make_alert("parent_not_reached", text, parent, detail=uplink.error)
        elif uplink.error or state in (ParentState.NO_CONTACT, ParentState.LEASE_ENDED):
            text = (
                f"no contact with the parent pool {parent} since "
                f"{_format_time(uplink.accepted_at_s)}{self._describe_remaining_seats()}{reason}"
            )
            since = format_timestamp(uplink.accepted_at_s)
            yield make_alert("parent_no_contact", text, parent, since=since, detail=uplink.error)
        if state not in (ParentState.CONNECTED, ParentState.LEAVING):
            yield from self._lease_end_alerts()

    def local_alerts(self) -> Iterator[Concern]:
        """Yield an alert if this server cannot tell how old the lease is, and cannot find out."""
        own_name = self._context.name
        uplink = self._context.state.uplink
        if uplink and uplink.accepted and uplink.error and self._leased_seats.clock.age_s() is None:
            text = (
                f"server {own_name} grants no seats until the parent pool "
                f"{uplink.connection.parent} "
                "answers, because it cannot tell whether the lease has ended: its clock has gone "
                "backward, or its file `site-clock` is lost"
            )
            yield make_alert("lease_clock_unknown", text, own_name)

    def _describe_refusal(self, state: ParentState) -> Concern:
        link = self._leased_seats.uplink.connection
        reason = "it was revoked, or the site file is for another pool"
        if state is ParentState.SUPERSEDED:
            reason = (
                f"another pool is the site {link.site}, so shut this one down, or take its place "
                "with `licraft site join FILE --replace`"
            )
        text = f"the parent pool {link.parent} refuses this site: {reason}"
        text += self._describe_remaining_seats()
        return make_alert("parent_refused", text, link.parent, reason=state.value)

    def _describe_remaining_seats(self) -> str:
        uplink = self._leased_seats.uplink
        age_s = self._leased_seats.clock.age_s()
        if age_s is None:
            return ""
        began_s = self._context.clock.wall() - age_s
        usable = {
            name: SeatsAtSite(count, until_s=int(began_s + lease.length_s))
            for name, lease in uplink.leases.items()
            if (count := sum(lease.seats.values())) and lease.length_s > age_s
        }
        return f"; this site runs on its own with {_format_seats_until(usable)}" if usable else ""

    def _lease_end_alerts(self) -> Iterator[Concern]:
        uplink = self._leased_seats.uplink
        age_s = self._leased_seats.clock.age_s()
        lengths = list_lease_lengths(uplink)
        if age_s is None or not _is_ending(age_s, min(lengths)):
            return
        end_s = self._context.clock.wall() - age_s + min(lengths)
        has_ended = age_s >= min(lengths)
        end = _format_lease_end(end_s, is_partial=len(set(lengths)) > 1, has_ended=has_ended)
        parent = uplink.connection.parent
        until = format_timestamp(end_s)
        text = f"this site's {end.removeprefix('its ')}; restore the link to {parent}"
        yield make_alert("parent_lease_expiry", text, parent, until=until, expired=int(has_ended))


def _format_lease_end(end_s: float, *, is_partial: bool, has_ended: bool) -> str:
    lease = "its lease of some features" if is_partial else "its lease"
    if has_ended:
        return f"{lease} ended at {_format_time(end_s)}, so checkouts are denied"
    return f"{lease} ends at {_format_time(end_s)}, and then its users lose their seats"


def _format_seats_until(seats: Mapping[str, SeatsAtSite]) -> str:
    """Return a text such as `125 cad until 2026-12-31 09:12 UTC`, or "" if there are no seats."""
    if not seats:
        return ""
    ends = {_format_time(each.until_s) for each in seats.values()}
    counts = _format_seats({name: each.leased for name, each in seats.items()})
    return f"{counts} until {'at least ' if len(ends) > 1 else ''}{min(ends)}"


def _format_seats(counts: Mapping[str, int]) -> str:
    return format_truncated_list([f"{count} {name}" for name, count in sorted(counts.items())])


def _format_time(wall_s: float) -> str:
    return f"{format_timestamp(wall_s)[:16].replace('T', ' ')} UTC" if wall_s else "an unknown time"
