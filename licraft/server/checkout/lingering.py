"""Lingering: holding seats for the same user and machine for a while after checkin.

This keeps a batch script from losing its seats between two consecutive commands. The linger time
comes from the policy or from the `linger` option of the vendor's license. Lingering seats stay in
this server's ledger under a different id, and are offered to other servers (see `remote_seats`).
"""

from __future__ import annotations

from licraft.core.client_identity import ClientIdentity
from licraft.core.ledger import LedgerCheckout
from licraft.core.prices import Product, requested_feature
from licraft.schema.checkouts import ClientInfo
from licraft.schema.events import LINGERING
from licraft.server.checkout.policy_evaluator import PolicyEvaluator
from licraft.server.license.code_selection import CodeFilter, CodeSelector
from licraft.server.license.manager import LicenseManager
from licraft.server.license.terms import LINGER, parse_duration_option
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.reusable_seat_offers import OfferDirectory, make_group_name
from licraft.server.seats.tokens import decode_trusted_token
from licraft.util.clock import Clock
from licraft.util.user_host_matching import is_same_host, is_same_user, user_host_key

_RENEW_INTERVAL_S = 1.0


class LingerManager:
    """Holds checked-in seats on this server for their last user until the linger time expires."""

    def __init__(
        self,
        grants: GrantManager,
        rules: PolicyEvaluator,
        licenses: LicenseManager,
        codes: CodeSelector,
        offers: OfferDirectory,
        clock: Clock,
    ) -> None:
        self._licenses = licenses
        self._codes = codes
        self._grants = grants
        self._rules = rules
        self._offers = offers
        self._clock = clock
        self._deadlines: dict[str, tuple[float, str]] = {}
        """The end time and the group of each lingering checkout, by checkout id."""
        self._renewed_s = 0.0

    @property
    def has_seats(self) -> bool:
        """Whether any seat is lingering on this server."""
        return bool(self._deadlines)

    def linger_group(
        self, feature: str, client: ClientInfo | None, product: Product | None = None
    ) -> str:
        """Return the key under which the client's seats are kept for it after checkin.

        Return "" if its seats would be freed immediately instead of lingering.
        """
        if client is None or not self._linger_time_s(feature, client, product):
            return ""
        return _linger_group_name(requested_feature(feature, product), client.user, client.host)

    def start_lingering(self, checkout: LedgerCheckout) -> bool:
        """Keep a checked-in checkout's seats for the same user and machine for a while.

        Return False if neither the policy nor the license sets a linger time.
        """
        fields = decode_trusted_token(checkout.token)
        if not self._linger_time_s(
            checkout.feature, fields.client_info, fields.product, fields.license_terms
        ):
            return False
        id = LINGERING + checkout.id
        while self._grants.ledger.get(id) is not None or self._grants.has_moved_away(id):
            id += "+"  # Several clients may have used the same request id.
        self.offer_until_linger_expires(
            self._grants.replace_checkout(
                checkout, id, checkout.count, fields.client, fields.details
            )
        )
        return True

    def offer_until_linger_expires(self, checkout: LedgerCheckout) -> None:
        """Offer checked-in seats to their last user for reuse until the linger time expires."""
        fields = decode_trusted_token(checkout.token)
        client = fields.client_info
        group = _linger_group_name(fields.requested[0], client.user, client.host)
        spent_s = max(0.0, self._clock.wall() - checkout.granted_at_s)
        left_s = (
            self._linger_time_s(checkout.feature, client, fields.product, fields.license_terms)
            - spent_s
        )
        self._deadlines[checkout.id] = self._clock.now() + left_s, group
        self._offers.add(group, checkout.id)

    def find_lingering_checkout(
        self,
        feature: str,
        count: int,
        client: ClientIdentity,
        wanted: CodeFilter,
        product: str = "",
    ) -> LedgerCheckout | None:
        """Return a checked-in checkout whose seats are still kept for this client, if any.

        One whose license code fits the request is preferred.
        """
        if not self._deadlines:
            return None
        _, user, host, _, _ = client
        found = None
        for id in self._offers.offered_checkout_ids(
            _linger_group_name(product or feature, user, host)
        ):
            checkout = self._grants.ledger.get(id)
            if checkout is None or checkout.feature != feature or checkout.count < count:
                continue
            if is_same_user(user, checkout.client.user) and is_same_host(
                host, checkout.client.host
            ):
                if self._codes.has_fitting_terms(id, feature, wanted):
                    return checkout
                found = found or checkout
        return found

    def tick(self, *, drains: bool) -> None:
        """Free the seats whose linger time has expired, or all of them if this server drains."""
        now = self._clock.now()
        if not self._deadlines or (now < self._renewed_s + _RENEW_INTERVAL_S and not drains):
            return
        self._renewed_s = now
        for id, (until_s, group) in list(self._deadlines.items()):
            checkout = self._grants.ledger.get(id)
            if checkout is not None and now < until_s and not drains:
                self._grants.renew(checkout)
                continue
            del self._deadlines[id]
            self._offers.discard(group, id)
            if checkout is not None:
                self._grants.checkin(id)

    def _linger_time_s(
        self, feature: str, client: ClientInfo, product: Product | None, terms: str = ""
    ) -> float:
        if not (client.user or client.host):
            return 0.0
        rule = self._rules.find_rule(
            "linger", feature, client, product=product.feature if product else ""
        )
        options = self._licenses.terms.options_of(feature, terms, product)
        return max(rule.time_s if rule else 0.0, parse_duration_option(options, LINGER))


def _linger_group_name(feature: str, user: str, host: str) -> str:
    return make_group_name(LINGER, feature, *user_host_key(user, host))
