"""Advice about unused seats that an administrator's settings keep on one server."""

from licraft.alerts.alerts import make_alert, multi_feature_alert_params
from licraft.core.counting import idle_seats
from licraft.core.pool.state import PoolState
from licraft.schema.pool import Concern
from licraft.server.license.expiry import format_truncated_list


def advise_on_blocked_seats(state: PoolState) -> list[Concern]:
    """Return advice for each server whose failure would block most of a feature's unused seats."""
    by_server: dict[str, dict[str, str]] = {}
    for seats in state.table.features.values() if idle_seats.tolerates_a_failure(state) else ():
        if seats.has_unlimited_seats or not (seats.target or seats.limits):
            continue
        unused = idle_seats.list_unused_seats(state, seats)
        for server in filter(None, unused):
            returnable = idle_seats.count_returnable_seats(seats, server)
            if idle_seats.count_idle_seats(unused, server) > returnable:
                blocked = f"{unused[server] - returnable} of {sum(unused.values())}"
                by_server.setdefault(server, {})[seats.feature] = blocked
    return [_format_advice(server, blocked) for server, blocked in by_server.items()]


def _format_advice(server: str, blocked: dict[str, str]) -> Concern:
    items = [f"{count} for {feature}" for feature, count in blocked.items()]
    text = (
        f"a failure of {server} would block most unused seats for one ttl, because the "
        f"distribution or a borrowing limit keeps them there: {format_truncated_list(items)}"
    )
    params = multi_feature_alert_params(list(blocked), seats=list(blocked.values()))
    return make_alert("seats_on_one_server", text, server, **params)
