"""The alerts in a pool's status, including those that follow from its servers' states."""

from collections.abc import Sequence

from msgspec.structs import replace

from licraft.alerts.alerts import deduplicate_alerts, make_alert, needs_attention
from licraft.schema.pool import Concern, PoolView
from licraft.schema.servers import ServerView

_STATE_CODES = {
    "down": "server_down",
    "draining": "server_draining",
    "joining": "server_joining",
    "new": "server_not_started",
    "removing": "server_removing",
    "unreachable": "server_unreachable",
}


def servers_for_display(pool: PoolView) -> list[ServerView]:
    """Return the pool's servers, with the state that should be shown for each.

    Normally this is the state that the pool has recorded. Without a quorum, however, the pool
    cannot record that a server has gone down. Servers that do not respond are then shown as
    unreachable.
    """
    if pool.leader is not None or is_electing_leader(pool):
        return pool.servers
    return [
        replace(server, state="unreachable")
        if not server.heard and server.state in ("up", "draining")
        else server
        for server in pool.servers
    ]


def is_electing_leader(pool: PoolView) -> bool:
    """Return whether the pool is in a routine leader election.

    That is the case if there is no leader, but the responding server can reach a quorum and still
    holds a valid lease.
    """
    heard = [server.heard for server in list_voting_servers(pool)]
    holds_lease = pool.state in ("serving", "recovering", "draining", "witness")
    return pool.leader is None and holds_lease and 2 * sum(heard) > len(heard)


def collect_health_items(pool: PoolView) -> list[Concern]:
    """Return all alerts, planned maintenance and recommendations for a pool.

    The list has the items that the responding server reports, plus one if the pool has no leader,
    one for each server that is not up, and advice on the number of servers.
    """
    # Guests get only a line of text, which says that there is a warning.
    found = list(pool.concerns or (make_alert("admin_warning", line) for line in pool.trouble))
    if is_electing_leader(pool):
        found.append(make_alert("leader_changing", "the servers are electing a leader"))
    elif pool.leader is None:
        text = "no leader: seats cannot move between servers until one is elected"
        found.append(make_alert("no_leader", text))
    # The server sends no alerts to guests, so derive them from the server states.
    covered = {alert.about for alert in found if alert.topic == "servers"}
    for server in servers_for_display(pool):
        if server.state != "up" and server.name not in covered:
            code = _STATE_CODES.get(server.state, "server_unhealthy")
            found.append(make_alert(code, f"server {server.name} is {server.state}", server.name))
    found += advise_on_pool_size([server.witness for server in list_voting_servers(pool)])
    return deduplicate_alerts(found)


def advise_on_pool_size(is_witness: Sequence[bool]) -> list[Concern]:
    """Return advice if a pool has two servers. `is_witness` has an entry for each server."""
    if len(is_witness) != 2:
        return []
    # With a second witness, the pool would still depend on the only server that holds seats.
    remedy = "that holds seats" if any(is_witness) else "or a witness"
    text = (
        "a pool of two servers tolerates no failure, because its quorum needs both: "
        f"add a third server {remedy}"
    )
    advice = make_alert("two_servers", text)
    return [
        replace(advice, fix=advice.fix.removesuffix(" --witness")) if any(is_witness) else advice
    ]


def collect_alerts(pool: PoolView) -> list[Concern]:
    """Return the health items that need an administrator's attention."""
    return list(filter(needs_attention, collect_health_items(pool)))


def list_voting_servers(pool: PoolView) -> list[ServerView]:
    """Return the servers that count toward a quorum."""
    return [server for server in pool.servers if server.state not in ("joining", "removing")]
