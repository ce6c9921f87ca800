"""Products are paid for: units suffice, caps and limits hold, and each group pays exactly once.

The reference model prices what the clients believe they hold. A license may raise each price (see
`simulation.prices`), so the lower prices give what the pool must hold at least, and the higher ones
what it may charge at most.
"""

from collections import Counter
from collections.abc import Mapping, Sequence

from support.tokens.token_model import (
    Code,
    Use,
    exceeded_caps,
    find_code,
    group_charges,
    units_in_use,
)

from licraft.core.pool.state import PoolState
from simulation.checkers.entry import Entry
from simulation.holders import Holders
from simulation.prices import raised


class Tokens:
    """Compares the clients' programs with the newest state whenever either changes."""

    def __init__(
        self,
        holders: Holders,
        counts: Counter[str],
        prices: Sequence[Code],
        limits: Mapping[str, int],
    ):
        self._holders = holders
        self._counts = counts
        self._prices = prices
        self._limits = limits
        self._deployed: Counter[str] = Counter()
        self._leveled: Counter[str] = Counter()
        self._groups: dict[str, str] = {}
        """The group in which the pool has each leveled checkout."""
        self._checked: tuple[object, ...] = ()

    def check(self, entry: Entry) -> str:
        """After each entry that is new."""
        if not entry.newest or entry.renews:
            return ""
        features, claims = entry.state.table.features, entry.state.quotas.claims
        self._deployed = Counter({name: seats.deployed for name, seats in features.items()})
        self._leveled = Counter({name: seats.leveled for name, seats in features.items()})
        self._groups = {id: claim.group for id, claim in claims.items() if claim.group}
        self._counts["a group on several servers"] += any(
            len({claims[id].servers for id in group.members}) > 1
            for group in entry.state.quotas.groups.values()
        )
        return self._find_overcharged_group(entry.state) or self.now()

    def now(self) -> str:
        """Whenever a holder gains something."""
        if not self._prices:
            return ""
        uses = {hold.id: hold.use for hold in self._holders.holding()}
        before, self._checked = self._checked, (uses, self._deployed, self._leveled, self._groups)
        if self._checked == before:
            return ""
        return (
            self._find_unpaid_units(list(uses.values()))
            or "; ".join(exceeded_caps(self._prices, uses.values()))
            or self._find_exceeded_limit(list(uses.values()))
            or self._find_split_group(uses)
        )

    def _find_unpaid_units(self, uses: Sequence[Use]) -> str:
        for feature, units in units_in_use(uses).items():
            self._counts["every unit relied on"] += units == self._deployed[feature]
            if units > self._deployed[feature]:
                who = self._holders.describe(feature)
                return f"the programs cost {units} {feature} of {self._deployed[feature]}: {who}"
        charges: Counter[str] = Counter()
        for (feature, *_), charge in group_charges(uses).items():
            charges[feature] += charge
        for feature in charges - self._leveled:
            return f"the groups hold only {self._leveled[feature]} of {charges[feature]} {feature}"
        return ""

    def _find_exceeded_limit(self, uses: Sequence[Use]) -> str:
        for user in sorted({use.user for use in uses}) if self._limits else ():
            own = [use for use in uses if use.user == user]
            seats = units_in_use(own)
            for use in own:
                seats[use.code.feature] += use.seats if use.code.paid_with else 0
            for feature, most in self._limits.items():
                if seats[feature] > most:
                    return f"{user} relies on {seats[feature]} of {feature}, and may have {most}"
        return ""

    def _find_split_group(self, uses: Mapping[str, Use]) -> str:
        """Check that the programs of one group in the model are one group in the pool."""
        seen: dict[tuple[str, ...], str] = {}
        for id, use in uses.items():
            if use.group is None:
                continue
            if id not in self._groups:
                return f"no group pays for {id}"
            if seen.setdefault(use.group, self._groups[id]) != self._groups[id]:
                return f"{use.group} pays twice: as {seen[use.group]} and as {self._groups[id]}"
        return ""

    def _find_overcharged_group(self, state: PoolState) -> str:
        """Check each charge against all members, including those whose clients have gone."""
        for name, group in state.quotas.groups.items():
            members = [state.quotas.claims[id].product for id in group.members]
            uses = [
                Use(raised(find_code(self._prices, member.feature, group.feature)), member.seats)
                for member in members
            ]
            if group.units > (most := max(group_charges(uses).values())):
                return f"group {name} holds {group.units} units, but costs at most {most}"
        return ""
