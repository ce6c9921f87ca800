"""The calls of `AsyncClient` and `Client` for seats that a machine takes along.

`licraft.client.offline` does the work. It is loaded when this machine has such a seat, or gets one.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from msgspec import UNSET
from msgspec.structs import replace

from licraft.client.administration import AsyncPoolCalls, PoolCalls, blocking
from licraft.client.checkout import Granter, Wish, wanted
from licraft.client.clock import Clock
from licraft.client.held_seats import Keeper
from licraft.client.hints import OfflineSeat
from licraft.client.proof import Verifier
from licraft.client.seats import Hold
from licraft.client.servers import Routes
from licraft.client.tasks import end
from licraft.errors import PoolUnavailable
from licraft.offline.folder import has_interrupted, has_seats

AGAIN_S = 60.0
"""How long to wait before calls that were interrupted are tried once more."""

if TYPE_CHECKING:
    from licraft.client.offline import MachineSeats


class AsyncOfflineCalls(AsyncPoolCalls):
    """The calls of `AsyncClient` for seats that can be used without a network."""

    _clock: Clock
    _closed: bool
    _granter: Granter
    _keeper: Keeper
    _proofs: Verifier | None
    _routes: Routes
    _machine: MachineSeats | None = None
    _calls = 0
    """How many calls that change offline seats are under way."""
    _finishing: asyncio.Task[object] | None = None

    async def take_offline(
        self, feature: str, days: float | None = None, count: int = 1, version: str | None = None
    ) -> OfflineSeat:
        """Take seats along on this machine, for so many days or as long as is usual.

        Returns them with their `id` and `until`. From then on every `checkout` here uses them, and
        renews them when a server is near. Seats that this machine has already are renewed. Raises
        the errors of `checkout`; Denied also if they may not be taken along.
        """
        async with self._changing() as seats:
            return await seats.take(feature, days, count, version)

    async def renew_offline(self, name: str, days: float | None = None) -> OfflineSeat:
        """Keep offline seats, named by their feature or id, for so many days from now on."""
        async with self._changing() as seats:
            return await seats.prolong(name, days)

    async def return_offline(self, name: str) -> str | None:
        """Give offline seats back before their time, by their feature or id, at any server.

        Raises PoolUnavailable if none answers: then they are kept. For seats that came by a text it
        returns another one, for `hand_in_offline` on a machine that reaches the pool.
        """
        async with self._changing() as seats:
            return await seats.give_back(name)

    async def answer_offline(self, text: str, *, proof: bool = False) -> str:
        """Answer the request of a machine without a network (`licraft offline request`).

        The answer is short enough to be typed. With `proof` it is long: programs with a
        `vendor_key` need that.
        """
        return await self._machine_seats().answer(text, proof=proof)

    async def hand_in_offline(self, text: str) -> None:
        """Give back seats of a machine without a network, by the text that it has printed."""
        from licraft.offline.by_text import read_return

        await self._machine_seats().hand_in(*read_return(text))

    @asynccontextmanager
    async def _changing(self) -> AsyncIterator[MachineSeats]:
        """Have calls that were interrupted wait for this one, and finish it if it is, too."""
        self._calls += 1
        try:
            if self._finishing is not None:
                await end([self._finishing])
            yield self._machine_seats()
        finally:
            self._calls -= 1
            self._finish_soon()

    def _finish_soon(self) -> None:
        """Finish interrupted calls in the background, this program's and others'."""
        idle = not (self._closed or self._calls) and (not self._finishing or self._finishing.done())
        if idle and self._routes.given and has_interrupted():
            self._finishing = self._keeper.errand(self._finish())

    async def _finish(self) -> None:
        while not await self._machine_seats().finish():
            if not await self._keeper.pause(AGAIN_S):
                return

    def _machine_seats(self) -> MachineSeats:
        """The seats that this machine has taken along."""
        if self._machine is None:
            from licraft.client.offline import MachineSeats

            self._machine = MachineSeats(self, self._clock, self._proofs)
            self._keeper.here = self._machine
        return self._machine

    async def _grant(self, request: Wish) -> list[Hold]:
        """Use this machine's offline seats, and have a server grant the other features."""
        here: list[Hold] = []
        why = ""
        if request.booking is UNSET and has_seats():
            here, why = await self._machine_seats().grant(wanted(request), request.version)
        if not here:
            return await self._grant_by_pool(request, why)
        found = {hold.feature for hold in here}
        rest = {name: count for name, count in wanted(request).items() if name not in found}
        if not rest:
            return here
        try:
            return here + await self._grant_by_pool(replace(request, features=rest), why)
        except BaseException:
            self._machine_seats().free([hold.token for hold in here])
            raise

    async def _grant_by_pool(self, request: Wish, why: str) -> list[Hold]:
        """Have a server grant the seats; `why` says why offline seats do not help."""
        if not self._routes.given:
            raise PoolUnavailable(f"no license server is named; {why}", "unreachable")
        try:
            return await self._granter.grant_all(request)
        except PoolUnavailable as error:
            detail = f"{error}; {why}" if why else str(error)
            raise PoolUnavailable(detail, error.code, error.cause) from None


class OfflineCalls(PoolCalls):
    """The calls of `Client` for seats that can be used without a network."""

    take_offline = blocking(AsyncOfflineCalls.take_offline)
    renew_offline = blocking(AsyncOfflineCalls.renew_offline)
    return_offline = blocking(AsyncOfflineCalls.return_offline)
    answer_offline = blocking(AsyncOfflineCalls.answer_offline)
    hand_in_offline = blocking(AsyncOfflineCalls.hand_in_offline)
