"""One sentence about the pool, the worst thing first: does it give seats to those who want them?"""

from __future__ import annotations

from collections.abc import Sequence

from licraft.cli.common.output import listed, seats
from licraft.wire import FeatureView, PoolView


def wanted(feature: FeatureView) -> int:
    """The seats that requests wait for, in the whole pool as far as one server knows."""
    return max(feature.waiting, sum(borrow.need for borrow in feature.borrowing.open))


def used(feature: FeatureView) -> int:
    """The seats that programs have, at servers and offline."""
    return feature.in_use + feature.commuters - feature.booked


def kept(feature: FeatureView) -> int:
    """The idle seats that reservations or bookings keep for somebody."""
    return feature.reserved + feature.booked


def trouble(pool: PoolView) -> list[str]:
    """The pool's trouble: the lines of the server, a missing leader, servers that are not up."""
    found = list(pool.trouble)
    if pool.leader is None:
        found.append("no leader: seats cannot move between servers until one is elected")
    for server in pool.servers:
        about = f"server {server.name} is "
        if server.state != "up" and not any(line.startswith(about) for line in found):
            found.append(about + server.state)
    return found


def headline(pool: PoolView, features: Sequence[FeatureView]) -> str:
    """The state of the pool: "All well", or the worst trouble; then the figures."""
    servers = [server for server in pool.servers if server.state not in ("joining", "removing")]
    down = [server.name for server in servers if server.state == "down"]
    in_use, there = sum(map(used, features)), sum(f.deployed for f in features)
    waited = [feature for feature in features if wanted(feature)]
    figures = (
        f"{len(servers) - len(down)} of {len(servers)} servers, {in_use} of {seats(there)} in use"
    )
    if pool.leader is None:
        return "No server leads the pool: no seats can move, and soon none are granted"
    if not pool.license.sequence:
        return "No license is installed: no program gets a seat"
    if waited:
        more = sum(map(wanted, waited))
        full = f"{listed([f.feature for f in waited], 3)} {'are' if len(waited) > 1 else 'is'} full"
        return f"{full}, {seats(more)} {'are' if more > 1 else 'is'} waited for: {figures}"
    if down:
        return (
            f"{listed(down)} {'are' if len(down) > 1 else 'is'} down, the rest goes on: {figures}"
        )
    if count := len(trouble(pool)):
        things = "one thing" if count == 1 else f"{count} things"
        return f"It works, with {things} to look at: {figures}"
    return f"All well: {figures}, nobody waits"
