"""No user exceeds the per-user quota of the policy, across all servers."""

from collections import Counter

from simulation.actors.client_behavior import user_of
from simulation.checkers.entry import Entry
from simulation.holders import Holders


class Limits:
    """Counts the seats that each user relies on."""

    def __init__(self, holders: Holders, most: int):
        self._holders = holders
        self._most = most

    def check(self, entry: Entry) -> str:
        """After each entry that is new."""
        return self.now() if entry.newest and not entry.renews else ""

    def now(self) -> str:
        """Whenever a holder gains something."""
        seats: Counter[tuple[str, str]] = Counter()
        for hold in self._holders.holding():
            seats[user_of(hold.id), hold.feature] += hold.count
        for (user, feature), count in seats.items():
            if count > self._most:
                return f"{user} relies on {count} seats of {feature}, and may have {self._most}"
        return ""
