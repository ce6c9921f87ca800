"""Simulate a week of sites in three time zones, and compare their seats with a fixed split.

A parent and its sites run the real server code in virtual time, with 150 ms of delay in each
direction. No request has `wait`. By default, the license has 25% fewer seats than the best fixed
split needs to grant 99% of the same requests (see `support/office_demand.py`). The exit status is 1
if the sites grant less than 99%, or ever more seats than the license has.

To make virtual time cheap, the benchmark changes the following. The thresholds and timers that move
seats have their defaults. `--default-timers` keeps only the first change, and is far slower.

* `ttl` is a day, so clients send no heartbeats.
* A server's `lease` is 10 minutes.
* A server ticks every 60 ms only while a request is in progress, and otherwise every 400 s. It also
  reviews its site's lease after each checkout, checkin and commit, and every 30 s.
* Renewals and long polls without news happen every 15 minutes, instead of every 60 and 25 s.
* Sites upload no usage.

Usage: python -m benchmarks.site_week [--seats N] [--days 7] [--seed 1] [--json FILE]
"""

import asyncio
import math
import sys
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import asdict, dataclass, field
from unittest.mock import patch

from benchmarks.support.office_demand import (
    DAY_S,
    HOUR_S,
    Session,
    generate_sessions,
    size_best_fixed_split,
    size_single_pool,
)
from benchmarks.support.reporting import make_argument_parser, report_results
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.sites import SiteLimitsBody
from licraft.server.sites.usage_upload import UsageUploader
from licraft.testing import InProcessPool, SiteLink, run_virtual

TARGET = 0.99
SAVING = 0.25
DELAY_S = 0.15
_FEATURE = "cad"
_SERVER = "alpha"
_BUSY_TICK_S = 0.06
_REVIEW_S = 30.0
_QUIET_TICK_S = 400.0
_SERVER_LEASE_S = 600.0
_KEEPALIVE_TIMERS = (
    "licraft.core.site_records.sites._MAX_RENEW_S",
    "licraft.server.sites.parent.watches.WATCH_S",
    "licraft.server.sites.uplink.link.WATCH_S",
)
_KEEPALIVE_S = 900
"""The interval of the renewals and long polls that carry no news."""


@dataclass(slots=True)
class Outcome:
    """What happened to the requests. `latencies_s` has those that were granted."""

    denied: int = 0
    latencies_s: list[float] = field(default_factory=list)
    in_use: int = 0
    most_in_use: int = 0
    lease_requests: int = 0


class _Office(InProcessPool):
    """A pool of one server, which skips most of the ticks in which nothing would happen."""

    def __init__(self, *, default_timers: bool) -> None:
        if default_timers:
            super().__init__(1, ttl_s=DAY_S)
        else:
            super().__init__(1, ttl_s=DAY_S, lease_s=_SERVER_LEASE_S, tick_s=_QUIET_TICK_S)
        self.requests = 0
        """The number of requests in progress that depend on this pool."""
        self._is_tick_scheduled = default_timers
        self.log.on_applied = lambda *_: self.tick_soon()

    async def until(
        self, condition: Callable[[], bool], what: str = "", within_s: float = 60.0
    ) -> None:
        async with asyncio.timeout(within_s):
            while not condition():
                self.server(_SERVER).tick()
                await self.advance(_BUSY_TICK_S)

    def tick_soon(self) -> None:
        """Review the demand and the lease in a moment. While there are requests, tick as usual."""
        if not self._is_tick_scheduled:
            self._is_tick_scheduled = True
            asyncio.get_running_loop().call_later(_BUSY_TICK_S, self._tick)

    def _tick(self) -> None:
        self._is_tick_scheduled = False
        if self.running and self.requests:
            self.server(_SERVER).tick()
            self.tick_soon()
        elif self.running:
            self.server(_SERVER).clients.demand_publisher.tick()
            self.server(_SERVER).sites.tick(self.engine(_SERVER).status())


async def _review_leases(offices: Sequence[_Office]) -> None:
    while True:
        await asyncio.sleep(_REVIEW_S)
        for office in offices:
            office.tick_soon()


async def _use_seat(site: _Office, parent: _Office, session: Session, outcome: Outcome) -> None:
    name = f"user{session.user}"
    sent_s = site.now()
    for office in (site, parent):
        office.requests += 1
        office.tick_soon()
    request = CheckoutRequest(_FEATURE, client=ClientInfo(name, name, name))
    _, seat = await site.checkout(_SERVER, request)
    for office in (site, parent):
        office.requests -= 1
    if not isinstance(seat, Authorization):
        outcome.denied += 1
        return
    outcome.latencies_s.append(site.now() - sent_s)
    outcome.in_use += 1
    outcome.most_in_use = max(outcome.most_in_use, outcome.in_use)
    await asyncio.sleep(session.end_s - session.start_s)
    outcome.in_use -= 1
    if not await site.checkin(_SERVER, seat.token):
        raise RuntimeError(f"{session} lost its seat")
    site.tick_soon()


async def _play(
    sessions: Sequence[Session], seats: int, floor: int, *, default_timers: bool
) -> Outcome:
    outcome = Outcome()

    def count_request(path: str, _: bytes) -> None:
        outcome.lease_requests += path.endswith("/lease")

    parent = _Office(default_timers=default_timers)
    sites = {n: _Office(default_timers=default_timers) for n in {each.site for each in sessions}}
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(parent)
        await parent.install({_FEATURE: seats})
        for number, site in sites.items():
            await stack.enter_async_context(site)
            link = SiteLink(parent, DELAY_S, sent=count_request)
            await link.connect(site, f"site{number}", SiteLimitsBody(floor=floor))
        stack.callback(asyncio.create_task(_review_leases([parent, *sites.values()])).cancel)
        began_s = parent.now()
        compacted_s = 0.0
        async with asyncio.TaskGroup() as users:
            for session in sessions:
                await asyncio.sleep(began_s + session.start_s - parent.now())
                users.create_task(_use_seat(sites[session.site], parent, session, outcome))
                if session.start_s > compacted_s + 6 * HOUR_S:
                    compacted_s = session.start_s
                    print(
                        f"day {compacted_s / DAY_S:.1f}: {outcome.denied} denied", file=sys.stderr
                    )
                    for office in (parent, *sites.values()):
                        office.log.compact()
    return outcome


def simulate(
    sessions: Sequence[Session], seats: int, floor: int, *, default_timers: bool = False
) -> Outcome:
    """Play the sessions at sites that lease from a parent with `seats` seats."""
    with ExitStack() as stack:
        for name in () if default_timers else _KEEPALIVE_TIMERS:
            stack.enter_context(patch(name, _KEEPALIVE_S))
        if not default_timers:
            stack.enter_context(patch.object(UsageUploader, "tick", lambda *_, **__: None))
        return run_virtual(_play(sessions, seats, floor, default_timers=default_timers))


def main() -> None:
    """Run the simulation, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--sites", type=int, default=12)
    parser.add_argument("--users", type=int, default=3000)
    parser.add_argument("--days", type=int, default=7)
    parser.add_argument("--floor", type=int, default=5, help="seats that each site always keeps")
    parser.add_argument("--seats", type=int, help="licensed seats; default: 75%% of a fixed split")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--default-timers", action="store_true", help="tick as usual (slow)")
    options = parser.parse_args()
    sessions = generate_sessions(options.sites, options.users, options.days, options.seed)
    if not sessions:
        parser.error("there are no requests: raise --users or --days")
    allowed = math.floor(len(sessions) * (1 - TARGET))
    fixed = size_best_fixed_split(sessions, allowed)
    single = size_single_pool(sessions, allowed)
    seats = options.seats or math.floor(fixed * (1 - SAVING))
    outcome = simulate(sessions, seats, options.floor, default_timers=options.default_timers)
    latencies_s = sorted(outcome.latencies_s)
    local = sum(latency_s < DELAY_S for latency_s in latencies_s)
    rows = [
        ["Requests", f"{len(sessions):,}"],
        [f"Seats for {TARGET:.0%} with the best fixed split", f"{fixed:,}"],
        [f"Seats for {TARGET:.0%} in a single pool", f"{single:,}"],
        ["Seats of the parent", f"{seats:,} ({1 - seats / fixed:.1%} fewer)"],
        ["Most seats in use", f"{outcome.most_in_use:,}"],
        ["Granted", f"{len(latencies_s) / len(sessions):.2%}"],
        ["Granted without waiting for the parent", f"{local / len(sessions):.2%}"],
        ["Lease requests to the parent", f"{outcome.lease_requests:,}"],
    ]
    for share in (0.5, 0.9, 0.99, 1.0) if latencies_s else ():
        latency_s = latencies_s[math.ceil(share * len(latencies_s)) - 1]
        rows.append([f"Latency of {share:.0%} of the grants, at most", f"{latency_s:.2f} s"])
    what = f"{options.sites} sites, {options.users:,} users, {options.days} days:"
    results = {"fixed_split": fixed, "single_pool": single, "licensed": seats, **asdict(outcome)}
    report_results(options, what, ["Measure", "Result"], rows, results)
    sys.exit(outcome.denied > allowed or outcome.most_in_use > seats)


if __name__ == "__main__":
    main()
