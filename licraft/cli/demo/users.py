"""Simulated users for `licraft demo --simulate`.

Each user is an ordinary `AsyncClient` with its own user name and host name. It checks out seats,
holds them for a while, checks them in, pauses, and starts again. All users share one event loop in
a background thread.
"""

import asyncio
import math
import random
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from licraft.client import AsyncClient, AsyncSeat, LicraftError, SeatState

DEFAULT_SEED = 1
USER_NAMES = (
    *("ann", "bob", "carla", "dev", "elena", "femi", "gus", "hana", "ivan", "jo", "kemal", "lena"),
    *("mei", "nils", "omar", "priya", "quinn", "rosa", "sam", "tariq", "uma", "vera", "wei"),
    *("ximena", "yuki", "zoe", "amir", "bea", "chen", "dora"),
)
_MAX_OVERSUBSCRIBED_HOLDERS = 10
_EXTRA_OVERSUBSCRIBED_USERS = 4
_MAX_USERS_PER_QUIET_FEATURE = 8
_MAX_QUIET_FEATURES = 2
_MIN_FIRST_HOLD_S = 3.0
_MAX_WAIT_S = 120.0
_POLL_S = 0.25


@dataclass(frozen=True, slots=True)
class Workload:
    """How a group of users uses one feature. Durations are (minimum, maximum) ranges."""

    feature: str
    user_count: int
    seats_per_user: int
    hold_s: tuple[float, float]
    pause_s: tuple[float, float]


@dataclass(frozen=True, slots=True)
class UsageCycle:
    """One cycle of a simulated user: how long to hold seats, and then how long to pause."""

    hold_s: float
    pause_s: float


@dataclass(frozen=True, slots=True)
class SimulatedUser:
    """The identity and workload of one simulated user."""

    name: str
    host: str
    workload: Workload

    def schedule(self, seed: int) -> Iterator[UsageCycle]:
        """Yield this user's hold and pause durations forever, reproducibly for a given seed."""
        rng = random.Random(f"{seed}/{self.name}")
        hold_s = self.workload.hold_s
        pause_s = self.workload.pause_s
        # The first session may be short, so that holders start to change right away.
        yield UsageCycle(rng.uniform(_MIN_FIRST_HOLD_S, hold_s[1]), rng.uniform(*pause_s))
        while True:
            yield UsageCycle(rng.uniform(*hold_s), rng.uniform(*pause_s))


def choose_oversubscribed_feature(seats: Mapping[str, int]) -> str | None:
    """Choose the feature that gets more simulated users than seats, so that a queue forms.

    The first feature is excluded, because the demo's example commands need its seats. Among the
    others, the one with the fewest seats is chosen. A pool with only one feature gets no queue.
    """
    return min(list(seats)[1:], key=seats.__getitem__, default=None)


def create_simulated_users(seats: Mapping[str, int]) -> list[SimulatedUser]:
    """Create simulated users for a pool, given the number of seats of each feature.

    One feature gets more users than it has seats, so that the demo shows a queue. Up to two other
    features get users who together take at most half of the seats.
    """
    oversubscribed = choose_oversubscribed_feature(seats)
    workloads = []
    for feature in [name for name in seats if name != oversubscribed][:_MAX_QUIET_FEATURES]:
        half = seats[feature] // 2
        if users := min(half, _MAX_USERS_PER_QUIET_FEATURE):
            workloads.append(Workload(feature, users, half // users, (30.0, 90.0), (5.0, 20.0)))
    if oversubscribed is not None:
        seats_per_user = math.ceil(seats[oversubscribed] / _MAX_OVERSUBSCRIBED_HOLDERS)
        users = seats[oversubscribed] // seats_per_user + _EXTRA_OVERSUBSCRIBED_USERS
        workloads.append(Workload(oversubscribed, users, seats_per_user, (15.0, 30.0), (1.0, 3.0)))
    per_user = [workload for workload in workloads for _ in range(workload.user_count)]
    return [
        SimulatedUser(USER_NAMES[index], f"ws{index + 1:02}", workload)
        for index, workload in enumerate(per_user)
    ]


@contextmanager
def run_users(
    users: Sequence[SimulatedUser],
    urls: Sequence[str],
    report: Callable[[str], None],
    seed: int = DEFAULT_SEED,
) -> Iterator[None]:
    """Run the simulated `users` in the background, and check in their seats on exit.

    `report` is called from the background thread with one line for each failover, warning, lost
    seat or failed checkout.
    """
    stop = threading.Event()

    async def run_until_stopped() -> None:
        async with asyncio.TaskGroup() as group:
            tasks = []
            for index, user in enumerate(users):
                # Rotate the list so that every server has clients.
                first = index % len(urls)
                rotated = [*urls[first:], *urls[:first]]
                tasks.append(group.create_task(_run_user(user, rotated, report, seed)))
            await asyncio.to_thread(stop.wait)
            for task in tasks:
                task.cancel()

    thread = threading.Thread(target=lambda: asyncio.run(run_until_stopped()), name="demo users")
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


async def _run_user(
    user: SimulatedUser, urls: Sequence[str], report: Callable[[str], None], seed: int
) -> None:
    """Follow the user's schedule until canceled. Closing the client checks in its seats."""

    def report_for_user(text: str) -> None:
        report(f"{user.name}@{user.host} {text}")

    def report_warning(seat: AsyncSeat, left_s: float) -> None:
        report_for_user(f"is warned that the checkout of {seat.feature} ends in {left_s:.0f} s")

    feature = user.workload.feature
    count = user.workload.seats_per_user
    failing = False
    async with AsyncClient(
        urls, user=user.name, host=user.host, app=feature, display="", proxy=""
    ) as client:
        for session in user.schedule(seed):
            try:
                async with client.checkout(
                    feature, count, wait=_MAX_WAIT_S, on_ending=report_warning
                ) as seat:
                    failing = False
                    await hold_seat(seat, session.hold_s, report_for_user)
            except LicraftError as error:
                if not failing:  # Report only the first of a series of failures.
                    report_for_user(f"could not check out {feature}: {error}")
                failing = True
            await asyncio.sleep(session.pause_s)


async def hold_seat(seat: AsyncSeat, hold_s: float, report: Callable[[str], None]) -> None:
    """Hold `seat` for `hold_s` seconds, and report if it moves to another server or is lost."""
    seats = f"{seat.count} {'seat' if seat.count == 1 else 'seats'} of {seat.feature}"
    server = seat.server
    deadline = time.monotonic() + hold_s
    while time.monotonic() < deadline:
        await asyncio.sleep(_POLL_S)
        if seat.lost:
            report(f"lost {seats}: {seat.lost_detail}")
            return
        if seat.server != server and seat.state is SeatState.HELD:
            report(f"failed over from {server} to {seat.server} and kept {seats}")
            server = seat.server
