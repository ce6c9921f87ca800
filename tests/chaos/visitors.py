"""A process that runs short-lived clients ("visitors"): `python -m chaos.visitors`.

It drives the client library, and also the plain HTTP clients of `support.real.over_issue`. It reads
its configuration as one line from standard input, then the commands `tally` or `end`, and responds
to each command with one line. It writes all checkouts and denials to its own history file. Demand
oscillates, so seats are scarce at some times and plentiful at others.
"""

import asyncio
import math
import os
import random
import sys
from collections import Counter
from pathlib import Path

import msgspec
from support.real.over_issue import Holders, now

from chaos.history import Denied, Held, HistoryWriter, Stalled
from chaos.reports import ClientConfig, SeatDemand, Tally
from licraft.client.async_client import AsyncClient, AsyncSeat
from licraft.errors import Denied as PoolSaidNo
from licraft.errors import LicraftError

SWING_S = 150.0
"""The time between two peaks of demand."""

STALL_S = 0.75
_LOOK_S = 0.1
_STAYS_S = (4.0, 60.0)
_PAUSES_S = (1.0, 30.0)
_MAX_LINE_BYTES = 1 << 20


class Visitor:
    """An application that repeatedly checks out seats from a random server and holds them a
    while.
    """

    def __init__(
        self, orders: ClientConfig, wish: SeatDemand, chance: random.Random, keeper: HistoryWriter
    ):
        self._wish = wish
        self._side = orders.side
        self._random = chance
        self._keeper = keeper
        self._urls = list(orders.urls.values())
        self._token = orders.token
        self._verify = orders.ca or None
        self._seat: AsyncSeat | None = None
        self._from_s = self._until_s = self._sent_s = 0.0
        self._server = ""
        self._lost = asyncio.Event()

    @property
    def wish(self) -> SeatDemand:
        """The seats that it requests."""
        return self._wish

    @property
    def holding(self) -> bool:
        """Whether it may rely on seats now."""
        return self._seat is not None and self._seat.valid

    async def live(self):
        """Come and go until cancelled."""
        while True:
            await asyncio.sleep(self._random.uniform(*_PAUSES_S) * _quiet(now()))
            self._random.shuffle(self._urls)
            client = AsyncClient(
                self._urls,
                self._token,
                verify=self._verify,
                user=self._wish.user,
                close_timeout_s=2.0,
            )
            try:
                await self._visit(client)
            finally:
                self._leave()
                await client.aclose()

    async def _visit(self, client: AsyncClient):
        self._lost.clear()
        wait_s = self._random.choice((0.0, 2.0, 8.0))
        try:
            seat = await client.checkout(
                self._wish.feature, self._wish.count, wait=wait_s, on_lost=lambda _: self._lose()
            )
        except LicraftError as fault:
            code = str(getattr(fault, "code", "")) if isinstance(fault, PoolSaidNo) else ""
            self._keeper.note(Denied(now(), self._wish.feature, code or "unavailable"))
            return
        self._from_s, self._seat = now(), seat
        self.look()
        try:
            async with asyncio.timeout(self._random.uniform(*_STAYS_S)):
                await self._lost.wait()
        except TimeoutError:
            # Stop relying on the seats before checking them in.
            self._leave()
            await seat.checkin()

    def look(self):
        """Note until when the seats may be relied upon."""
        if self._seat is None:
            return
        # The public API gives only the remaining time, not the exact deadline.
        tenure = self._seat._checkout.current_validity()
        self._until_s, self._sent_s = tenure.valid_until, tenure.sent_at
        self._server = self._seat.server

    def _lose(self):
        """Handle lost seats, whether they expired or a server reported the loss."""
        if self._seat is not None:
            self._leave(self._seat.lost_reason or "lost")
        self._lost.set()

    def _leave(self, lost: str = ""):
        """Rely on the seats no more."""
        if self._seat is None:
            return
        self.look()
        self._seat = None
        self._keeper.note(
            Held(
                self._wish.feature,
                self._wish.count,
                self._side,
                self._from_s,
                min(now(), self._until_s),
                self._sent_s,
                self._server,
                lost,
                self._wish.user,
            )
        )


def _quiet(at_s: float) -> float:
    """By how much pauses are longer than in the middle of a rush, at a moment: 1 to 3."""
    return 2.0 - math.cos(2 * math.pi * at_s / SWING_S)


async def _sample_visitors(visitors: list[Visitor], keeper: HistoryWriter, who: str):
    """Sample all visitors frequently, and record any stall of this process."""
    before_s = now()
    while True:
        await asyncio.sleep(_LOOK_S)
        at_s = now()
        if at_s - before_s > STALL_S:
            keeper.note(Stalled(at_s, at_s - before_s, who))
        before_s = at_s
        for visitor in visitors:
            visitor.look()


def _tally(visitors: list[Visitor]) -> Tally:
    seats: Counter[str] = Counter()
    holding = [visitor for visitor in visitors if visitor.holding]
    for visitor in holding:
        seats[visitor.wish.feature] += visitor.wish.count
    return Tally(len(holding), dict(seats))


async def _run():
    commands = asyncio.StreamReader(limit=_MAX_LINE_BYTES)
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(commands), sys.stdin
    )
    orders = msgspec.json.decode(await commands.readline(), type=ClientConfig)
    who = f"visitors-{orders.side}-{os.getpid()}"
    keeper = HistoryWriter(Path(orders.keep_in) / f"{who}.jsonl")
    chance = random.Random(f"{orders.seed}:{orders.side}")
    visitors = [
        Visitor(orders, wish, random.Random(chance.random()), keeper) for wish in orders.wishes
    ]
    features = orders.raw_features
    raw = Holders(
        list(orders.urls.values()), orders.token, features, orders.raw, orders.seed, orders.ca
    )
    tasks = [asyncio.create_task(visitor.live()) for visitor in visitors]
    tasks.append(asyncio.create_task(_sample_visitors(visitors, keeper, who)))
    raw.start()
    kept = 0
    while (command := await commands.readline()) == b"tally\n":
        for task in tasks:
            if task.done():
                task.result()  # a visitor ends only by an error, which must be seen
        kept = _record_raw_intervals(raw, kept, orders.side, keeper)
        _say(_tally(visitors))
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    await asyncio.to_thread(raw.end, 30.0)
    _record_raw_intervals(raw, kept, orders.side, keeper)
    keeper.close()
    if raw.faults:
        raise RuntimeError(f"raw holders ended: {raw.faults[:3]}")
    if command:
        _say(True)


def _record_raw_intervals(raw: Holders, kept: int, side: str, keeper: HistoryWriter) -> int:
    """Record the new intervals of the plain HTTP holders. Return the total recorded so far."""
    new = raw.intervals[kept:]
    for i in new:
        if i.until_s > i.from_s:
            keeper.note(Held(i.feature, i.count, side, i.from_s, i.until_s, i.from_s, ""))
    return kept + len(new)


def _say(answer: object):
    sys.stdout.buffer.write(msgspec.json.encode(answer) + b"\n")
    sys.stdout.buffer.flush()


if __name__ == "__main__":
    asyncio.run(_run())
