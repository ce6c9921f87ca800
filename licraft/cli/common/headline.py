"""One sentence about the pool, the worst thing first: does it give seats to those who want them?"""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from msgspec.structs import replace

from licraft.cli.common.output import listed, seats
from licraft.monitoring.alerts import alert, is_alert, unique
from licraft.monitoring.legacy_alerts import concerns_of
from licraft.monitoring.queue import HELD_BACK, WaitReason
from licraft.pool_bodies import Concern
from licraft.wire import FeatureView, PoolView, ServerView

_STATE_CODES = {
    "down": "server_down",
    "draining": "server_draining",
    "joining": "server_joining",
    "removing": "server_removing",
    "unreachable": "server_unreachable",
}


def wanted(feature: FeatureView) -> int:
    """The seats that requests compete for, in the whole pool as far as one server knows."""
    if feature.pool_waiting is not None:
        return feature.wanted
    own = feature.wanted if feature.waiting_for else feature.waiting
    return max(own, sum(borrow.need for borrow in feature.borrowing.open))


def waiting(feature: FeatureView) -> int:
    """The requests that wait in the whole pool, for whatever reason.

    With a server of an earlier release it is a lower bound: the answering server's own requests,
    or one for each server that is borrowing for requests.
    """
    if feature.pool_waiting is not None:
        return feature.pool_waiting
    return max(feature.waiting, sum(borrow.need > 0 for borrow in feature.borrowing.open))


def held_back(feature: FeatureView) -> int:
    """The requests that wait for a limit, for opening hours or for their booking."""
    requests = cast("dict[str, int]", feature.waiting_for)
    return sum(requests.get(reason, 0) for reason in HELD_BACK)


def used(feature: FeatureView) -> int:
    """The seats that programs have, at servers and offline."""
    return feature.in_use + feature.commuters - feature.booked


def kept(feature: FeatureView) -> int:
    """The idle seats that reservations or bookings keep for somebody."""
    return feature.reserved + feature.booked


def shown_servers(pool: PoolView) -> list[ServerView]:
    """The servers with their likely state: without a quorum the pool cannot mark one down."""
    if pool.leader is not None or is_electing(pool):
        return pool.servers
    return [
        replace(server, state="unreachable")
        if not server.heard and server.state in ("up", "draining")
        else server
        for server in pool.servers
    ]


def is_electing(pool: PoolView) -> bool:
    """Whether the pool is between two leaders, while a majority is connected and leases hold."""
    heard = [server.heard for server in _voters(pool)]
    holds_lease = pool.state in ("serving", "recovering", "draining")
    return pool.leader is None and holds_lease and 2 * sum(heard) > len(heard)


def concerns(pool: PoolView) -> list[Concern]:
    """Alerts, planned work and advice: the server's, a missing leader, servers that are not up."""
    found = list(concerns_of(pool))
    if is_electing(pool):
        found.append(alert("leader_changing", "the servers are electing a leader"))
    elif pool.leader is None:
        text = "no leader: seats cannot move between servers until one is elected"
        found.append(alert("no_leader", text))
    # Guests get no alerts from the server.
    covered = {concern.about for concern in found if concern.topic == "servers"}
    for server in shown_servers(pool):
        if server.state != "up" and server.name not in covered:
            code = _STATE_CODES.get(server.state, "server_unhealthy")
            found.append(alert(code, f"server {server.name} is {server.state}", server.name))
    return unique(found)


def alerts(pool: PoolView) -> list[Concern]:
    """What needs an administrator's attention."""
    return list(filter(is_alert, concerns(pool)))


def _voters(pool: PoolView) -> list[ServerView]:
    return [server for server in pool.servers if server.state not in ("joining", "removing")]


def headline(pool: PoolView, features: Sequence[FeatureView]) -> str:
    """The state of the pool: "All well", or the worst trouble; then the figures."""
    servers = _voters(pool)
    down = [server.name for server in servers if server.state == "down"]
    in_use, there = sum(map(used, features)), sum(f.deployed for f in features)
    waited = [feature for feature in features if wanted(feature)]
    figures = (
        f"{len(servers) - len(down)} of {len(servers)} servers, {in_use} of {seats(there)} in use"
    )
    if is_electing(pool):
        return f"Electing a leader, still granting seats: {figures}"
    if pool.leader is None:
        return "No server leads the pool: no seats can move, and soon none are granted"
    if any(concern.code == "restore_pending" for concern in pool.concerns):
        return "A backup is being restored: no seats are granted until that is done"
    if not pool.license.sequence:
        return "No license is installed: no program gets a seat"
    if waited:
        more = sum(map(wanted, waited))
        names = listed([f.feature for f in waited], 3)
        state = "full" if all(map(_is_full, waited)) else "short of seats"
        full = f"{names} {'are' if len(waited) > 1 else 'is'} {state}"
        return f"{full}, {seats(more)} {'are' if more > 1 else 'is'} waited for: {figures}"
    if down:
        return (
            f"{listed(down)} {'are' if len(down) > 1 else 'is'} down, the rest goes on: {figures}"
        )
    if count := len(alerts(pool)):
        things = "one thing" if count == 1 else f"{count} things"
        return f"It works, with {things} to look at: {figures}"
    if unhealthy := [server.name for server in servers if not server.healthy]:
        return f"{listed(unhealthy)} {'are' if len(unhealthy) > 1 else 'is'} not healthy: {figures}"
    if count := sum(map(held_back, features)):
        requests = "1 request is" if count == 1 else f"{count} requests are"
        return f"All well: {figures}, {requests} waiting, but not for free seats"
    return f"All well: {figures}, nobody waits"


def _is_full(feature: FeatureView) -> bool:
    """Whether a feature with waiting requests has no idle seats for other groups or versions."""
    return not {WaitReason.RESERVATION, WaitReason.VERSION} & feature.waiting_for.keys()
