"""Special uses of seats while they are held: others share them, they linger, they are idle.

Few features have such seats, and the others pay nothing for them: `Uses.is_plain` settles it for
each when the license or the policy changes.
"""

from __future__ import annotations

from licraft.clock import Clock
from licraft.server.clients import idling, lingering, sharing
from licraft.server.clients.access_rules import AccessRules
from licraft.server.license.license_keeper import LicenseKeeper
from licraft.server.seats.grants import Grants

_VERBS = frozenset(("idle", "linger"))
_OPTIONS = frozenset((idling.OPTION, lingering.OPTION, sharing.OPTION))


class Uses:
    """The seats of one server that are shared, that linger, and that may be idle for too long."""

    def __init__(
        self,
        server: str,
        grants: Grants,
        rules: AccessRules,
        keeper: LicenseKeeper,
        clock: Clock,
    ) -> None:
        self._rules = rules
        self._keeper = keeper
        self.sharing = sharing.Sharing(server, grants, keeper)
        self.lingering = lingering.Lingering(grants, rules, keeper, clock)
        self.idling = idling.Idling(grants, rules, keeper, self.sharing)
        self._terms, self._policy = keeper.terms, rules.current
        self._special: frozenset[str] = frozenset()
        self._ruled = False

    def is_plain(self, feature: str) -> bool:
        """Whether nothing of all that concerns the seats of a feature."""
        terms, policy = self._keeper.terms, self._rules.current
        if terms is not self._terms or policy is not self._policy:
            self._terms, self._policy = terms, policy
            self._ruled = not _VERBS.isdisjoint(policy.verbs)
            self._special = frozenset(
                name for name, (_, options) in terms.items() if not _OPTIONS.isdisjoint(options)
            )
        return not (self._ruled or feature in self._special or self.sharing.users)

    def tick(self, *, drains: bool) -> None:
        """Free lingering seats whose time is over, and forget who does not share any more."""
        self.lingering.tick(drains=drains)
        self.sharing.tick()
