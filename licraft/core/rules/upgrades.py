"""Rules that advance the pool's state version (see `core.state_version`)."""

from dataclasses import replace

from licraft.core.counting.lease_admission import make_lease_claim
from licraft.core.licenses.running_terms import COMBINATIONS_SINCE
from licraft.core.log.commands import StartOfflineCheckout
from licraft.core.log.events import Event
from licraft.core.pool.state import GRACE_UPGRADE_SINCE, PoolState
from licraft.core.rules import licenses

SINCE = 6
"""From this version on, a pool is formed at its servers' version, and advances on removals."""
FORCES_ADVANCE_SINCE = 9
"""A server that supports this version does not wait for members to report `_FORCED_VERSION`."""
_FORCED_VERSION = 8


def find_common_version(state: PoolState) -> int:
    """Return the newest state version that every member has reported it can read."""
    return min((server.max_state_version for server in state.servers.values()), default=1)


def find_version_after_start(state: PoolState, knows: int) -> int:
    """Return the version to advance to when a server that supports up to `knows` has come up.

    A dead member would otherwise hold the pool at a version whose rules that server cannot follow.
    """
    common = find_common_version(state)
    return max(common, _FORCED_VERSION) if knows >= FORCES_ADVANCE_SINCE else common


def advance_version(state: PoolState, version: int, events: list[Event]) -> None:
    """Raise the state version to `version`, if that is newer. No other function changes it."""
    before = state.version
    if version <= before:
        return
    if version >= GRACE_UPGRADE_SINCE:
        state.grace_s = state.upgraded_grace_s
    state.version = version
    if before < COMBINATIONS_SINCE <= version:
        state.quotas.rebuild_holders()
        for site in state.sites.values():
            for id, lease in site.leases.items():
                if (old := state.quotas.claims.get(id)) is not None:
                    claim = make_lease_claim(state, lease.seat_class, old.count)
                    state.quotas.replace_claim(id, replace(old, version=claim.version))
    if before < StartOfflineCheckout.SINCE and version >= SINCE:
        state.has_own_holder_keys = True
    if state.license.sequence:  # A newer version may interpret the license differently.
        licenses.sync_seats_with_license(state, events)
