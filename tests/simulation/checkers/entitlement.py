"""The number of seats in service grows only as far as a license allows.

One entry may install several licenses, and seats that the first one added may remain if the last
one grants fewer. An entry may also begin a new day before it replaces the license. The check is
skipped after a gap in the observed entries.
"""

from licraft.core.licenses.license import compute_entitlements
from licraft.core.log.commands import InstallLicense
from simulation.checkers.entry import Entry


class Entitlement:
    """Compares what an entry has deployed with what the licenses grant."""

    def __init__(self):
        self._deployed: dict[str, int] = {}
        self._license = self._day = None

    def check(self, entry: Entry) -> str:
        """After each entry that is new."""
        if not entry.newest:
            return ""
        granted, before = self._granted(entry), self._deployed
        features = entry.state.table.features
        self._deployed = {name: pool.deployed for name, pool in features.items()}
        self._license, self._day = entry.state.license, entry.state.pool_day
        for name, pool in features.items():
            most = max(pool.licensed_plus_overdraft, granted.get(name, 0), before.get(name, 0))
            if pool.deployed > most and entry.index == entry.follows + 1:
                return f"{pool.deployed} of {name} deployed, {pool.entitled} entitled"
        return ""

    def _granted(self, entry: Entry) -> dict[str, int]:
        """The most that any license grants that was in force during an entry."""
        state = entry.state
        licenses = [self._license] if self._license and state.pool_day != self._day else []
        sequence = self._license.sequence if self._license else 0
        for command in entry.commands:
            if isinstance(command, InstallLicense) and command.license.sequence > sequence:
                sequence = command.license.sequence
                licenses.append(command.license)
        most: dict[str, int] = {}
        for license in licenses:
            found = compute_entitlements(
                license, state.pool, state.pool_day, pool_key=state.pool_key
            )
            for name, part in found.items():
                most[name] = max(most.get(name, 0), part.count + part.overdraft)
        return most
