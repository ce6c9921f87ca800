"""Keeps seats for a while after a program gave them back: for the same user, on the same machine.

So a batch that runs one command after the other does not lose its place between two of them. The
policy names the clients and the time, or the vendor's license does (`linger`). The seats stay on
this server's record, under another id; a program that asks another server does not find them.
"""

from __future__ import annotations

from licraft.clock import Clock
from licraft.core.record import Checkout
from licraft.monitoring.events import LINGERING
from licraft.people import common_part, is_machine, same_user
from licraft.server.clients.access_rules import AccessRules
from licraft.server.license.license_keeper import LicenseKeeper
from licraft.server.license.terms import seconds
from licraft.server.seats.grants import Grants
from licraft.server.seats.token_fields import ClientFields
from licraft.server.seats.tokens import fields_in

OPTION = "linger"
_RENEWED_S = 1.0

_Whose = tuple[str, str, str]
"""The feature, and the common part of all names of the user and of the machine."""


class Lingering:
    """The seats of one server that nobody uses, and that are kept for somebody."""

    def __init__(
        self, grants: Grants, rules: AccessRules, keeper: LicenseKeeper, clock: Clock
    ) -> None:
        self._keeper = keeper
        self._grants = grants
        self._rules = rules
        self._clock = clock
        self._until: dict[str, float] = {}
        self._kept: dict[_Whose, list[str]] = {}
        self._renewed_s = 0.0

    def keep(self, checkout: Checkout) -> bool:
        """Keep the seats of a checkout that ends, if the policy says so."""
        fields = fields_in(checkout.token)
        rule = self._rules.rule("linger", checkout.feature, fields.info)
        _, options = self._keeper.terms.get(checkout.feature, (None, {}))
        time_s = max(rule.time_s if rule else 0.0, seconds(options, OPTION))
        if not time_s or not (fields.info.user or fields.info.host):
            return False
        id = LINGERING + checkout.id
        self._grants.replace(checkout, id, checkout.count, fields.client, fields.details)
        self._until[id] = self._clock.now() + time_s
        self._kept.setdefault(_whose(checkout.feature, checkout.client), []).append(id)
        return True

    def find(self, feature: str, count: int, client: ClientFields) -> Checkout | None:
        """Seats that are kept for a client, to be replaced by its checkout."""
        if not self._until:
            return None
        _, user, host, _, _ = client
        for id in self._kept.get(_whose(feature, client), ()):
            checkout = self._grants.record.get(id)
            if checkout is None or checkout.count < count:
                continue
            if same_user(user, checkout.client[1]) and is_machine(host, checkout.client[2]):
                return checkout
        return None

    def tick(self, *, drains: bool) -> None:
        """Free the seats whose time is over, or all if this server `drains`."""
        now = self._clock.now()
        if not self._until or (now < self._renewed_s + _RENEWED_S and not drains):
            return
        self._renewed_s = now
        for id, until_s in list(self._until.items()):
            checkout = self._grants.record.get(id)
            if checkout is not None and now < until_s and not drains:
                self._grants.renew(checkout)
                continue
            del self._until[id]
            if checkout is not None:
                self._grants.checkin(id)
        self._kept = {
            whose: left
            for whose, ids in self._kept.items()
            if (left := [id for id in ids if id in self._until])
        }


def _whose(feature: str, client: ClientFields) -> _Whose:
    _, user, host, _, _ = client
    return feature, *common_part(user, host)
