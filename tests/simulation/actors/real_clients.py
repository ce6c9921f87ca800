"""Simulated applications that use the real client library over the simulated network.

Only the client's HTTP transport is replaced.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any
from unittest.mock import patch

from support.tokens.token_model import Use

from licraft.client.async_client import AsyncClient, AsyncSeat
from licraft.client.checkouts.heartbeat_timing import MAX_RETRY_S
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.checkouts.validity import SeatState, SeatValidity
from licraft.client.network.transport import NoResponse as Nothing
from licraft.client.network.transport import ReceivedResponse, SingleServerLatch
from licraft.errors import LicraftError
from licraft.testing.clock import ManualClock
from simulation.actors.client_behavior import ClientBehavior, host_of, user_of
from simulation.actors.seat_user import SeatUser
from simulation.holders import SeatsOfUse
from simulation.injection.network import Network, NoAnswer, Passed, Refused, Reset
from simulation.randomness import waiting_s

READ_S = 5.0
LOOK_S = 5.0


class Seat(SeatsOfUse):
    """The checkers' view of a seat whose validity the real client decides.

    `wanted` is true until the application is done with it. A killed application relies on nothing.
    """

    def __init__(self, seat: AsyncSeat, habits: ClientBehavior, way: SimulatedTransport):
        self.seat = seat
        self.way = way
        self.clock = habits.clock
        self.wanted = True
        self.killed = False
        self._habits = habits

    @property
    def use(self) -> Use:
        """What it has now. Seats that replace expired ones may be paid in another way."""
        seat = self.seat
        return self._habits.describe_use(self.way.name, seat.feature, seat.count, seat.paid)

    @property
    def id(self) -> str:
        """The checkout's current id."""
        return self.seat.id

    @property
    def server(self) -> str:
        """The server that owns the checkout."""
        return self.seat.server

    @property
    def tenure(self) -> SeatValidity:
        """The validity according to the client library."""
        return self.seat._checkout.current_validity()

    @property
    def due_s(self) -> float:
        """When it is renewed next at the latest, by the program's clock."""
        tenure = self.tenure
        due_s = max(tenure.sent_at + self.seat._checkout.heartbeat_s, self.way.wakes_s)
        if tenure.state is SeatState.SUSPENDED:
            return max(due_s, self.clock.now() + MAX_RETRY_S)
        return due_s

    @property
    def asked_home(self) -> bool:
        """The client module asks its own server first."""
        return True

    @property
    def relied_on(self) -> bool:
        """Whether its program may rely on it now."""
        return not self.killed and self.seat.valid


class SimulatedTransport:
    """A replacement for the client's HTTP transport that uses the simulated network."""

    has_proxy = False

    def __init__(self, name: str, network: Network, clock: ManualClock, heard: Callable[[], None]):
        self.name = name
        self.clock = clock
        self.connect_timeout_s = 1.0
        self._network = network
        self._heard = heard
        self.wakes_s = 0.0
        self.awake = asyncio.Event()
        self.awake.set()

    async def request(
        self,
        method: str,
        url: str,
        path: str,
        content: bytes | None = None,
        *,
        read_timeout_s: float,
        connect_timeout_s: float | None = None,
        repeat: bool = False,
        content_type: str = "application/json",
        user: str = "",
        gate: SingleServerLatch | None = None,
        prefer: str = "",
        if_match: str = "",
    ) -> ReceivedResponse | Nothing:
        """Send one request, and once more with `repeat` if its connection broke."""
        await self.awake.wait()
        try:
            return await self._ask(method, url, path, content, read_timeout_s, repeat, gate)
        finally:
            await self.awake.wait()

    async def _ask(
        self,
        method: str,
        url: str,
        path: str,
        content: bytes | None,
        read_timeout_s: float,
        repeat: bool,
        gate: SingleServerLatch | None,
    ) -> ReceivedResponse | Nothing:
        sent_at = self.clock.now()
        server = url.removeprefix("http://").partition(".")[0]
        enter = (lambda: True) if gate is None else (lambda: gate.try_claim(url))
        for again in (repeat, False):
            try:
                reply = await self._network.exchange(
                    self.name, server, method, path, content or b"", read_timeout_s, enter
                )
            except NoAnswer as fault:
                broken = isinstance(fault, Reset)
                if not (broken and again):
                    late = not broken and not isinstance(fault, Refused | Passed)
                    said = type(fault).__name__
                    return Nothing(url, sent_at, said, fault.arrived, broken=broken, late=late)
            else:
                # Call back after the client has processed the response.
                asyncio.get_running_loop().call_later(0.0, self._heard)
                return ReceivedResponse(url, sent_at, reply.status, reply.body)
        raise AssertionError("the second try is the last")

    def drop_idle_connections(self, url: str) -> None:
        """Do nothing: connections are not simulated."""

    def is_host_unresponsive(self, url: str) -> bool:
        """Return False: TCP acknowledgments are not simulated."""
        return False

    async def close(self):
        """There is nothing to close."""


def create_client(
    way: SimulatedTransport, urls: Sequence[str], user: str = "", host: str = "host", **more: Any
) -> AsyncClient:
    """Return a real client that uses the given simulated transport."""
    with (
        patch("licraft.client.async_client.Transport", lambda *_: way),
        patch("os.getpid", lambda: 1),
    ):
        return AsyncClient(
            urls,
            user=user or way.name,
            host=host,
            app="app",
            clock=way.clock.now,
            read_timeout_s=READ_S,
            **more,
        )


class Application(SeatUser):
    """Checks out seats with the real client, works for a while, then checks them in or dies."""

    def __init__(self, *who: Any):
        super().__init__(*who)
        self._seats: list[Seat] = []

    async def _run(self, features: list[str]):
        """One process, from its start to its end."""
        rng, habits = self._random, self.habits
        client = self._client()
        kills = rng.random() < 0.2
        try:
            for _ in range(rng.randint(1, habits.seats)):
                await self._checkout(client, rng.choice(features))
            leave_s = habits.clock.now() + waiting_s(rng, habits.stay_s)
            while self._seats and habits.clock.now() < leave_s and not self.stopping:
                await asyncio.sleep(min(LOOK_S, max(0.01, leave_s - habits.clock.now())))
                if habits.sleeps and rng.random() < habits.sleeps:
                    await self._sleep(client)
                for seat in self._seats if "idle" in habits.ends else ():
                    seat.seat.idle() if rng.random() < 0.5 else seat.seat.used()
                self._drop_lost_seats()
        finally:
            for seat in self._seats:
                seat.wanted = False
                seat.killed = kills
            if kills:
                client._closed = True
                await client._checkout_manager.stop_heartbeats()
            else:
                await client.aclose()
            self._seats = []

    async def _sleep(self, client: AsyncClient):
        """Suspend the machine: the client sends, receives and processes nothing until it wakes."""
        keeper, way = client._checkout_manager, client._transport
        self.habits.tallies["slept"] += 1
        way.awake.clear()
        sleep_s = self._random.uniform(0.5, 2.0) * self._network.pool.ttl_s
        way.wakes_s = way.clock.now() + sleep_s * way.clock.rate
        with patch.object(keeper, "_scan_checkouts", lambda: None):
            keeper._schedule_checkout_scan()
            await asyncio.sleep(sleep_s)
        way.awake.set()
        keeper._schedule_checkout_scan()
        if self.habits.liveness:
            self.habits.liveness.asleep(self.name)

    def _client(self) -> AsyncClient:
        urls = [f"http://{name}.invalid:7700" for name in self._network.pool.names]
        self._random.shuffle(urls)
        way = SimulatedTransport(self.name, self._network, self.habits.clock, self._renewed)
        who = (user_of(self.name), host_of(self.name)) if self.habits.prices else ()
        return create_client(way, urls, *who)

    async def _checkout(self, client: AsyncClient, feature: str):
        rng, tallies = self._random, self.habits.tallies
        count = rng.choice((1, self.habits.greed))
        wait_s = rng.choice((0.0, 0.0, rng.uniform(0.5, self._network.pool.ttl_s)))
        grace_s = rng.choice((0.0, self._network.pool.ttl_s)) if self.habits.sleeps else 0.0
        try:
            taken = await client.checkout(feature, count, wait=wait_s, grace=grace_s)
            seat = Seat(taken, self.habits, client._transport)
        except LicraftError as refused:
            tallies[getattr(refused, "code", None) or type(refused).__name__] += 1
            return
        tallies["granted"] += 1
        self.habits.tell(self.name, f"has {count} of {feature} by {seat.server}: {seat.id}")
        taken._checkout.replace_with = partial(self._replaced, taken._checkout)
        self._seats.append(seat)
        self._renewed()

    def _replaced(self, hold: HeldCheckout, new: HeldCheckout) -> bool:
        """Record that the client has replaced expired seats with new ones."""
        done = HeldCheckout.replace_with(hold, new)
        self.habits.tallies["new seats"] += done
        self.habits.tell(self.name, f"has new seats of {new.feature} by {new.server}: {new.id}")
        self._renewed()
        return done

    def _drop_lost_seats(self):
        """Drop lost seats, and report each loss to the liveness checker."""
        for seat in self._seats:
            if seat.seat.lost:
                self.habits.tallies["lost"] += 1
                self.habits.tell(self.name, f"has lost {seat.id}: {seat.seat.lost_reason}")
                if self.habits.liveness and seat.seat.lost_reason not in self.habits.ends:
                    ago_s = (seat.clock.now() - seat.tenure.sent_at) / seat.clock.rate
                    self.habits.liveness.lost(self.name, seat.id, seat.seat.lost_reason, ago_s)
        self._seats = [seat for seat in self._seats if not seat.seat.lost]

    def _renewed(self):
        """Update the checkers after a response, which may have extended a seat or changed its
        id.
        """
        for seat in self._seats:
            self._holders.add(seat)
        self._gained()
