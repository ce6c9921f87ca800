"""A rush: users who all go to one server, and need more seats than it has, so that it borrows."""

import asyncio
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass

from licraft.cli.demo.users import hold_seat
from licraft.client import AsyncClient, LicraftError
from licraft.schema.features import FeatureView
from licraft.util.clock import format_timestamp

MAX_USERS = 20
DURATION_S = 20.0
_ARRIVAL_INTERVAL_S = 0.2
_MAX_WAIT_S = 5.0
_SHOWN_S = 90.0


@dataclass(frozen=True, slots=True)
class RushPlan:
    """The seats that a rush requests, and the server that it requests them from."""

    server: str
    feature: str
    seats: int

    def split_among_users(self) -> list[int]:
        """Return the number of seats of each user."""
        users = min(self.seats, MAX_USERS)
        return [(self.seats + number) // users for number in range(users)]


@dataclass(frozen=True, slots=True)
class RecentRush:
    """Identifies the transfers of seats that a rush has caused."""

    server: str
    feature: str
    started_at: str


def plan_rush(server: str, features: Sequence[FeatureView], lenders: set[str]) -> RushPlan | None:
    """Plan a rush for the feature of which the `lenders` have the most unused seats.

    It takes the server's unused seats, the free pool, and half of the lenders' unused seats, which
    leaves some for other users. Return None if no lender has an unused seat.
    """

    def count_unused(view: FeatureView, names: set[str]) -> int:
        shares = (share for name, share in view.servers.items() if name in names)
        return sum(max(0, share.allocated - share.in_use) for share in shares)

    counted = [view for view in features if view.deployed and not view.uncounted]
    view = max(counted, key=lambda view: count_unused(view, lenders), default=None)
    if view is None or not (lendable := count_unused(view, lenders)):
        return None
    seats = count_unused(view, {server}) + view.free + max(1, lendable // 2)
    return RushPlan(server, view.feature, seats)


class RushRunner(AbstractContextManager["RushRunner"]):
    """Runs one rush at a time in the background. On exit, its users check in their seats."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None
        self.current: RushPlan | None = None
        self._latest: RecentRush | None = None
        self._shown_until_s = 0.0

    @property
    def recent(self) -> RecentRush | None:
        """The rush that is running, or whose seats have just returned."""
        return self._latest if time.monotonic() < self._shown_until_s else None

    def start(self, plan: RushPlan, urls: Sequence[str]) -> None:
        """Start a rush, whose users try the `urls` in order. No other may be running."""
        self.current = plan
        self._latest = RecentRush(plan.server, plan.feature, format_timestamp(time.time()))
        self._shown_until_s = time.monotonic() + _SHOWN_S
        self._thread = threading.Thread(
            target=lambda: asyncio.run(self._run(plan, urls)), name="demo rush"
        )
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        if self._thread is not None:
            self._thread.join()

    async def _run(self, plan: RushPlan, urls: Sequence[str]) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                tasks = [
                    group.create_task(self._run_user(number, plan.feature, count, urls))
                    for number, count in enumerate(plan.split_among_users())
                ]
                await asyncio.to_thread(self._stop.wait, DURATION_S)
                for task in tasks:
                    task.cancel()
        finally:
            self.current = None

    async def _run_user(self, number: int, feature: str, count: int, urls: Sequence[str]) -> None:
        """Hold seats until canceled. Closing the client checks them in."""
        user = f"student{number + 1:02}"
        host = f"lab{number + 1:02}"

        def report(text: str) -> None:
            self._report(f"{user}@{host} {text}")

        await asyncio.sleep(number * _ARRIVAL_INTERVAL_S)
        try:
            async with (
                AsyncClient(
                    urls, user=user, host=host, app=feature, display="", proxy=""
                ) as client,
                client.checkout(feature, count, wait=_MAX_WAIT_S) as seat,
            ):
                await hold_seat(seat, DURATION_S, report)
        except LicraftError as error:
            report(f"could not check out {feature}: {error}")
