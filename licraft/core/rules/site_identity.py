"""Which pool a parent accepts as a site, and its record of the times in which it lost track of one.

A pool that shows the credential of a site which already has a pool is a *candidate*. If the current
pool renews its lease afterward, the candidate is a duplicate. `server.sites.parent.identity`
decides when the current pool has been silent for long enough.
"""

from licraft.core.command_outcomes import DONE, NO_EFFECT, CommandOutcome
from licraft.core.log.commands import AdmitSitePool, RecordSiteCandidate
from licraft.core.log.events import Event, SiteChanged
from licraft.core.pool.state import PoolState
from licraft.core.rules.registry import rule_for
from licraft.core.site_records.site_membership import SINCE, SiteGap
from licraft.core.site_records.sites import Site, resolve_limits

_MAX_PAST_INSTANCES = 100
_MAX_CANDIDATES = 10
_MAX_GAPS_PER_KIND = 200
_UPLOAD_DELAY_S = 330
"""By how much the uploads of a connected site can be behind its last renewal."""


@rule_for(RecordSiteCandidate)
def note_site_candidate(
    state: PoolState, command: RecordSiteCandidate, events: list[Event]
) -> CommandOutcome:
    """Record a candidate, which makes the site's current pool renew its lease if it is there."""
    site = state.sites.get(command.site)
    if site is None or command.instance in (site.instance, *site.candidates, *site.past_instances):
        return NO_EFFECT
    site.candidates = (*site.candidates, command.instance)[-_MAX_CANDIDATES:]
    events.append(SiteChanged(command.site))
    return DONE


@rule_for(AdmitSitePool)
def admit_site_pool(
    state: PoolState, command: AdmitSitePool, events: list[Event]
) -> CommandOutcome:
    """Make another pool the site. Each pool's seats stay leased to that pool."""
    site = state.sites.get(command.site)
    new = command.instance
    if site is None or not site.credential or site.credential != command.credential:
        return NO_EFFECT
    if new in ("", site.instance) or command.serial <= site.past_serials.get(new, 0):
        return NO_EFFECT
    if not (command.replaces or is_vacant(site) or new in site.candidates):
        return NO_EFFECT
    site.candidates = tuple(each for each in site.candidates if each != new)
    site.past_instances = tuple(each for each in site.past_instances if each != new)
    is_first = not site.instance
    record_instance(state, site, new)
    if not is_first:  # A serial of 0 would pass for the pool that a restored parent is waiting for.
        site.serial = max(1, command.serial - 1)
    events.append(SiteChanged(command.site))
    return DONE


def is_vacant(site: Site) -> bool:
    """Return whether no pool has used the site's current credential."""
    return not site.instance or site.has_new_credential


def is_newer_request(site: Site, instance: str, serial: int) -> bool:
    """Return whether a request was sent after all requests that the parent has answered."""
    if instance == site.instance:
        return serial > site.serial
    return serial > 0 and bool(instance) and instance not in site.past_instances


def record_instance(state: PoolState, site: Site, instance: str) -> None:
    """Make `instance` the pool that acts as the site, and refuse the candidates for its place."""
    refused = {each: 0 for each in site.candidates if each != instance}
    if site.instance not in ("", instance):
        refused[site.instance] = site.serial
        record_lost_pool(state, site, "site_replaced")
    site.instance = instance
    site.candidates = ()
    site.has_new_credential = False
    if refused:
        site.past_instances = (*site.past_instances, *refused)[-_MAX_PAST_INSTANCES:]
    if refused and state.version >= SINCE:
        serials = site.past_serials | refused
        site.past_serials = {each: serials[each] for each in site.past_instances if each in serials}


def record_lost_pool(state: PoolState, site: Site, kind: str) -> None:
    """Record that a site's pool can upload no more usage, although its lease may go on."""
    if not site.contact_at_s:
        return
    # The lost parent may have renewed the lease after its backup.
    last_s = site.contact_at_s if site.serial else state.median_wall_clock_s
    # Uncounted features have no entry in `leases`.
    lengths = [resolve_limits(site.limits, feature).lease_s for feature in ("", *site.limits)]
    lengths += [lease.length_s for lease in site.leases.values()]
    record_gap(state, SiteGap(kind, site.contact_at_s - _UPLOAD_DELAY_S, last_s + max(lengths)))


def record_gap(state: PoolState, gap: SiteGap) -> None:
    """Keep a gap for usage statements. Of too many, the oldest are merged, and none is dropped."""
    if state.version < SINCE:
        return
    same = [each for each in (*state.site_gaps, gap) if each.kind == gap.kind]
    if len(same) > _MAX_GAPS_PER_KIND:
        one, two = same[:2]
        begin_s = min(one.begin_s, two.begin_s)
        end_s = max(one.end_s, two.end_s)
        same[:2] = [SiteGap(gap.kind, begin_s, end_s, one.count + two.count)]
    state.site_gaps = (*(each for each in state.site_gaps if each.kind != gap.kind), *same)
