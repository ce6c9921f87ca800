"""Alerts for a pool that has a quorum, but cannot grant any seat.

Each cause may be harmless by itself, like a drained server or a retired feature. These alerts are
critical, so the health verdict shows when such causes add up to an outage. A pool whose seats are
all in use is full, which is not an outage.
"""

from collections.abc import Callable, Iterator, Sequence

from licraft.alerts.alerts import make_alert
from licraft.core.counting.seat_counting import count_seats, list_reported_use
from licraft.core.licenses.license import CodeStatus
from licraft.core.pool.state import PoolState, ServerState
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.schema.pool import Concern

_SPECIFIC_CODES = (
    "no_license",
    "license_expiry",
    "restore_pending",
    "parent_not_reached",
    "parent_refused",
    "parent_lease_expiry",
)
"""The alerts that, when critical, already say why a pool has no seats."""

_SEAT_CAUSES = {
    "unlicensed": "no feature has a valid license (see `licraft license show`)",
    "policy": "the policy denies every feature to everyone (see `licraft policy show`)",
    "retired": "seats are retired (see `licraft seats add`)",
    "withheld": "seats are withheld until the sites report (see `licraft site list`)",
    "unallocated": "no server has seats or may borrow them (see `licraft seats borrowing`)",
    "unconfirmed": "seats are kept for the clients of a recovering server, for up to one ttl",
    "not_leased": "this site has leased none, and has no contact with its parent",
}


def outage_alerts(
    state: PoolState,
    alerts: Sequence[Concern],
    recovering: Sequence[str],
    is_closed: Callable[[str], bool],
) -> Iterator[Concern]:
    """Yield an alert if the pool can grant nothing.

    `alerts` are all its other alerts. The servers in `recovering` are up, but grant nothing yet.
    `is_closed` says whether the policy denies a feature to everyone at all times.
    """
    servers = state.servers.values()
    granting = [each.name for each in servers if each.may_grant and each.name not in recovering]
    if not granting:
        detail = ", ".join(f"{each.name} is {_describe_idle_server(each)}" for each in servers)
        text = f"no server can grant seats: {detail}"
        yield make_alert("no_granting_server", text, detail=detail)
        return
    if any(alert.code in _SPECIFIC_CODES and alert.severity == "critical" for alert in alerts):
        return
    is_cut_off = any(alert.code == "parent_no_contact" for alert in alerts)
    if causes := _find_seat_causes(state, granting, is_closed, is_cut_off=is_cut_off):
        text = f"no seats can be granted: {'; '.join(_SEAT_CAUSES[cause] for cause in causes)}"
        yield make_alert("no_usable_seats", text, causes=",".join(causes))


def _describe_idle_server(server: ServerState) -> str:
    if server.witness:
        return "a witness"
    if server.may_grant:
        return "recovering"
    phrases = {"new": "not started", "draining": "drained", "removing": "being removed"}
    return phrases.get(server.state_name, server.state_name)


def _find_seat_causes(
    state: PoolState, granting: Sequence[str], is_closed: Callable[[str], bool], *, is_cut_off: bool
) -> list[str]:
    """Return why no feature has usable seats, or an empty list if one has."""
    licensed = [each for each in state.table.features.values() if each.status is CodeStatus.VALID]
    if not licensed:
        return ["unlicensed"]
    if all(is_closed(seats.feature) for seats in licensed):
        return ["policy"]
    if state.uplink is not None and not any(seats.deployed for seats in licensed):
        return ["not_leased"] if is_cut_off else []  # A site leases seats on demand.
    causes = set()
    for seats in licensed:
        if not seats.desired_seats_in_service and state.uplink is None:
            causes.add("retired")
        elif not seats.deployed and seats.withheld:
            causes.add("withheld")
        elif _are_seats_stranded(seats, granting):
            causes.add("unallocated")
        elif _are_seats_unconfirmed(state, seats):
            causes.add("unconfirmed")
        else:
            return []
    return sorted(causes)


def _are_seats_stranded(seats: FeatureSeats, granting: Sequence[str]) -> bool:
    """Return whether the seats for online use are all in the free pool, and must stay there."""
    is_unallocated = seats.free > 0 and not any(seats.allocations.values())
    return is_unallocated and not any(map(seats.borrowable_seats, granting))


def _are_seats_unconfirmed(state: PoolState, seats: FeatureSeats) -> bool:
    """Return whether the only seats that are not in use are kept after the loss of a ledger."""
    if not any(seats.feature in server.unconfirmed for server in state.servers.values()):
        return False
    return count_seats(state, seats, list_reported_use(state, seats)).available == 0
