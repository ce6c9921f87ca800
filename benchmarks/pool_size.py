"""Benchmark how the cost of a checkout scales with the size of the pool.

Pools with different numbers of seats, features and servers run without HTTP. Half of the measured
server's seats are in use. It repeatedly grants a seat and checks it in, and ticks as often as a
server under full load. Rounds alternate between the pools, and the control is a second pool of the
smallest size.

Usage: python -m benchmarks.pool_size [--most 1000000] [--rounds 9] [--json FILE]
"""

import gc
import time
from contextlib import AsyncExitStack
from dataclasses import dataclass
from itertools import cycle, islice
from statistics import median
from typing import cast

from benchmarks.support.controls import compare, control_name
from benchmarks.support.reporting import make_argument_parser, report_results
from licraft.licensing.license_file import MAX_CODES
from licraft.schema.checkouts import Authorization, CheckinRequest, CheckoutRequest, ClientInfo
from licraft.server.checkout.checkout_handler import CheckoutResult
from licraft.server.license_server import LicenseServer
from licraft.testing import InProcessPool, run_virtual

_CYCLES = 5000
_CYCLES_PER_TICK = 500
"""Cycles between two ticks, assuming 10,000 cycles per second."""
_SETTLE_S = 40.0
_FEATURES = 4000
_SERVERS = 9
assert _FEATURES <= MAX_CODES


@dataclass(frozen=True, slots=True)
class PoolSize:
    """The numbers of seats, features and servers in a pool."""

    seats: int
    features: int
    servers: int

    def __str__(self) -> str:
        """Return the label for the results table."""
        return f"{self.seats:,} seats, {self.features:,} features, {self.servers} servers"


class CheckoutDriver:
    """Sends checkouts to one server, cycling through all of its features."""

    def __init__(self, server: LicenseServer, size: PoolSize) -> None:
        self._server = server
        names = cycle(f"f{number}" for number in range(size.features))
        people = cycle(ClientInfo(id=f"c{n}", user=f"u{n}", host=f"h{n}") for n in range(5000))
        self._requests = (CheckoutRequest(n, client=p) for n, p in zip(names, people, strict=False))
        for _ in range(size.seats // size.servers // 2):
            self._check_out_one()
        server.flush_ledger()

    def _check_out_one(self) -> str:
        # Enough seats are free, so the handler returns synchronously.
        _, seat = cast(CheckoutResult, self._server.checkout(next(self._requests)))
        assert isinstance(seat, Authorization), seat
        return seat.token

    def time_cycles(self, count: int) -> float:
        """Check a seat out and in `count` times, and return the CPU microseconds per cycle."""
        began_s = time.process_time()
        for number in range(count):
            self._server.checkin(CheckinRequest([self._check_out_one()]))
            if number % _CYCLES_PER_TICK == 0:
                self._server.tick()
        return (time.process_time() - began_s) / count * 1e6


async def _measure(sizes: dict[str, PoolSize], rounds: int) -> dict[str, list[float]]:
    cycles_us: dict[str, list[float]] = {name: [] for name in sizes}
    async with AsyncExitStack() as pools:
        asked = {}
        for name, size in sizes.items():
            pool = await pools.enter_async_context(InProcessPool(size.servers, ttl_s=86400.0))
            each = size.seats // size.features
            await pool.install({f"f{number}": each for number in range(size.features)})
            asked[name] = CheckoutDriver(pool.server(pool.leader), size)
            await pool.advance(_SETTLE_S)  # Let events and reports to the leader finish.
        # Exclude garbage collection, which real servers run in the background.
        gc.collect()
        gc.freeze()
        gc.disable()
        for name in islice(cycle(sizes), (1 + rounds) * len(sizes)):
            cycles_us[name].append(asked[name].time_cycles(_CYCLES))
            await pool.advance(1.0)
    return {name: times[1:] for name, times in cycles_us.items()}


def main() -> None:
    """Run the benchmark, and print the CPU microseconds per checkout and checkin."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--most", type=int, default=1_000_000, help="seats of the largest pools")
    parser.add_argument("--rounds", type=int, default=9)
    options = parser.parse_args()
    few = 20 * _FEATURES
    sizes = [
        PoolSize(1000, 1, 1),
        PoolSize(options.most, 1, 1),
        PoolSize(few, 1, 1),
        PoolSize(few, _FEATURES, 1),
        PoolSize(1000, 1, _SERVERS),
        PoolSize(options.most, _FEATURES, _SERVERS),
    ]
    baseline = str(sizes[0])
    named = {str(size): size for size in sizes} | {control_name(baseline): sizes[0]}
    cycles_us = run_virtual(_measure(named, options.rounds))
    rows = [
        [name, f"{median(cycles_us[name]):.1f}", str(compare(cycles_us, name, baseline))]
        for name in map(str, sizes)
    ]
    what = f"CPU µs per checkout and checkin, {options.rounds} interleaved rounds"
    report_results(options, what, ["pool", "median", "ratio"], rows, cycles_us)


if __name__ == "__main__":
    main()
