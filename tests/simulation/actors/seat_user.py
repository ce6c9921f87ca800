"""The base class of all simulated clients."""

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import Callable

from simulation.actors.client_behavior import ClientBehavior
from simulation.holders import Holders
from simulation.injection.network import Network


class SeatUser(ABC):
    """Runs sessions repeatedly until `stopping` is set, and is `idle` between them."""

    def __init__(
        self,
        name: str,
        habits: ClientBehavior,
        network: Network,
        holders: Holders,
        rng: random.Random,
        gained: Callable[[], None],
    ):
        self.name = name
        self.habits = habits
        self.stopping = self.idle = False
        self._network = network
        self._holders = holders
        self._random = rng
        self._gained = gained
        self._number = 0

    async def live(self, features: list[str]):
        """Run sessions until `stopping` is set."""
        while not self.stopping:
            self.idle = True
            await asyncio.sleep(self.habits.until_next_s(self._random))
            self.idle = False
            await self._run(features)

    def _choose_some(self, features: list[str]) -> list[str]:
        """Return the features to request together. All products at once would never fit."""
        return self._random.sample(features, 2) if self.habits.prices else features

    @abstractmethod
    async def _run(self, features: list[str]):
        """Run one session."""
