"""Lingering: holding seats for the same user and machine for a while after checkin.

This keeps a batch script from losing its seats between two consecutive commands. The linger time
comes from the policy or from the `linger` option of the vendor's license. Lingering seats stay in
this server's ledger under a different id, with the quota claim of their checkout, and are offered
to other servers (see `remote_seats`). `takeover` decides which of them a request gets.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from msgspec import structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.licenses.editions import LINGER
from licraft.core.prices import Product
from licraft.core.seats.ledger import LedgerCheckout
from licraft.policies.rule import PolicyRule
from licraft.schema.checkouts import ClientInfo
from licraft.schema.events import LINGERING
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.license.manager import LicenseManager
from licraft.server.license.terms import parse_duration_option
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.reusable_seat_offers import OfferDirectory, make_group_name
from licraft.server.seats.token_fields import TokenFields
from licraft.server.seats.tokens import decode_trusted_token
from licraft.util.clock import Clock
from licraft.util.user_host_matching import is_same_host, is_same_user, user_host_key

_RENEW_INTERVAL_S = 1.0
_ADVERTISING_DELAY_S = 1.0
"""How long a peer's lingering seats are believed to exist although it does not advertise them."""


@dataclass(frozen=True, slots=True)
class _LocalSeat:
    since_s: float
    until_s: float
    groups: tuple[str, ...]
    feature: str
    count: int


@dataclass(frozen=True, slots=True)
class _PeerSeats:
    checkouts: list[LedgerCheckout]
    reported_s: float


@dataclass(eq=False, repr=False)
class LingerManager:
    """Holds checked-in seats on this server for their last user until the linger time expires."""

    _grants: GrantManager
    _policy_evaluator: PolicyEvaluator
    _license_manager: LicenseManager
    _quota_claimer: QuotaClaimer
    _offers: OfferDirectory
    _clock: Clock

    def __post_init__(self) -> None:
        self._seats: dict[str, _LocalSeat] = {}
        self.counts: Counter[str] = Counter()
        """The seats that linger on this server, by feature. Only views use this."""
        self._at_peers: dict[tuple[str, str], _PeerSeats] = {}
        """What other servers have reported to requests here, by server and group."""
        self._renewed_s = 0.0

    @property
    def has_seats(self) -> bool:
        """Whether this server has a lingering seat, or knows of one at a peer."""
        return bool(self._seats or self._at_peers)

    def is_lingering(self, id: str) -> bool:
        """Return whether a checkout in this server's ledger is only kept for its last holder."""
        return id in self._seats

    def linger_group(self, request: SeatRequest) -> str:
        """Return the name under which seats linger for a request's client, or "" if none can."""
        client = request.client
        if client is None or not (client.user or client.host):
            return ""
        group = _linger_group_name(request.feature, client)
        is_offered = self._offers.offered_checkout_ids(group) or self._offers.peer_offers(group)
        return group if is_offered or self._would_linger(request) else ""

    # -- seats on this server -----------------------------------------------------------------

    def start_lingering(self, checkout: LedgerCheckout) -> bool:
        """Keep a checked-in checkout's seats for the same user and machine for a while.

        Return False if neither the policy nor the license sets a linger time.
        """
        grants = self._grants
        fields = decode_trusted_token(checkout.token)
        if not self._linger_time_s(fields):
            return False
        id = LINGERING + checkout.id
        while (
            grants.ledger.get(id) or grants.has_moved_away(id) or id in grants.state.quotas.claims
        ):
            id += "+"  # Several requests may have had the same id.
        details = fields.details and structs.replace(fields.details, sharer=None)
        seat = grants.replace_checkout(checkout, id, checkout.count, fields.client, details)
        passing = self._quota_claimer.pass_claim_on(checkout.id, seat)
        self.offer_until_linger_expires(seat)
        if passing is not None:  # Until then, the claim seems to be in its own user's way.
            groups = self._seats[id].groups
            passing.add_done_callback(lambda _: grants.wait_queue.reevaluate_seat_groups(*groups))
        return True

    def offer_until_linger_expires(self, checkout: LedgerCheckout) -> None:
        """Offer checked-in seats to their last user, for as long as the current rules say."""
        fields = decode_trusted_token(checkout.token)
        feature = checkout.feature
        now = self._clock.now()
        client = fields.client_info
        known = self._seats.get(checkout.id)
        time_s = self._linger_time_s(fields)
        since_s = (
            known.since_s if known else now - max(0.0, self._clock.wall() - checkout.granted_at_s)
        )
        groups = known.groups if known else (_linger_group_name(feature, client),)
        self._seats[checkout.id] = _LocalSeat(
            since_s, since_s + time_s, groups, feature, checkout.count
        )
        if known is not None:
            self.counts[known.feature] -= known.count
        self.counts[feature] += checkout.count
        for group in () if known else groups:
            self._offers.add(group, checkout.id)
        if since_s + time_s <= now:
            self._renewed_s = now - _RENEW_INTERVAL_S

    def withdraw(self, id: str) -> None:
        """Stop offering a seat that has ended or moved away, if it was a lingering one."""
        seat = self._seats.pop(id, None)
        if seat is not None:
            self.counts[seat.feature] -= seat.count
        for group in seat.groups if seat else ():
            self._offers.discard(group, id)
            self._offers.changed[group] = None  # Peers must ask again which seats are left.

    def end(self, ids: list[str]) -> None:
        """Free lingering seats, with their quota claims."""
        groups = [group for id in ids if id in self._seats for group in self._seats[id].groups]
        for id in ids:
            self.withdraw(id)
            self._grants.checkin(id)
        self._quota_claimer.release_stale_claims(ids)
        self._grants.wait_queue.reevaluate_seat_groups(*groups)

    def list_local(self, group: str) -> list[LedgerCheckout]:
        """Return a group's lingering seats on this server, oldest first."""
        ids = (id for id in self._offers.offered_checkout_ids(group) if id in self._seats)
        return [checkout for id in ids if (checkout := self._grants.ledger.get(id)) is not None]

    # -- seats on all servers -----------------------------------------------------------------

    def list_known(self, group: str) -> list[LedgerCheckout]:
        """Return a group's lingering seats on this server, and then those known at its peers."""
        found = {checkout.id: checkout for checkout in self.list_local(group)}
        for name in self._grants.state.servers if self._at_peers else ():
            for checkout in self._list_at_peer(name, group):
                if self._grants.ledger.get(checkout.id) is None:
                    found.setdefault(checkout.id, checkout)
        return list(found.values())

    def record_peer_seats(self, server: str, group: str, seats: Iterable[LedgerCheckout]) -> None:
        """Remember which seats a peer has just reported for a group."""
        self._at_peers.pop((server, group), None)
        if checkouts := list(seats):
            self._at_peers[server, group] = _PeerSeats(checkouts, self._clock.now())

    def forget_peer_seat(self, server: str, group: str, id: str) -> None:
        """Forget a peer's seat that has moved here, or that it did not hand over."""
        others = [each for each in self._list_at_peer(server, group) if each.id != id]
        self.record_peer_seats(server, group, others)

    def _list_at_peer(self, name: str, group: str) -> list[LedgerCheckout]:
        seats = self._at_peers.get((name, group))
        server = self._grants.state.servers.get(name)
        if seats is None or server is None:
            return []
        is_recent = self._clock.now() < seats.reported_s + _ADVERTISING_DELAY_S
        return seats.checkouts if group in server.offers or is_recent else []

    def tick(self, *, drains: bool) -> None:
        """Free the seats whose linger time has expired, or all of them if this server drains."""
        now = self._clock.now()
        ledger = self._grants.ledger
        if not self.has_seats or (now < self._renewed_s + _RENEW_INTERVAL_S and not drains):
            return
        self._renewed_s = now
        over = []
        for id, seat in self._seats.items():
            checkout = ledger.get(id)
            is_due = (now >= seat.until_s or drains) and not self._grants.takeover_locks.is_locked(
                id
            )
            if checkout is not None and not is_due:
                self._grants.renew(checkout)
            elif not ledger.is_being_handed_over(id):
                over.append(id)
        self.end(over)
        for name, group in [key for key in self._at_peers if not self._list_at_peer(*key)]:
            del self._at_peers[name, group]
            self._grants.wait_queue.reevaluate_seat_groups(group)

    def _would_linger(self, request: SeatRequest) -> bool:
        feature = request.feature
        name = request.product_name
        rule = self._policy_evaluator.find_rule("linger", feature, request.client, product=name)
        return self._time_under(rule, feature, request.product) > 0

    def _linger_time_s(self, fields: TokenFields) -> float:
        if not (fields.client.user or fields.client.host):
            return 0.0
        rule = self._policy_evaluator.find_holder_rule("linger", fields)
        return self._time_under(rule, fields.feature, fields.product, fields.license_terms)

    def _time_under(
        self, rule: PolicyRule | None, feature: str, product: Product | None, terms: str = ""
    ) -> float:
        options = self._license_manager.terms.options_of(feature, terms, product)
        return max(rule.time_s if rule else 0.0, parse_duration_option(options, LINGER))


def lingers_for(seat: LedgerCheckout, feature: str, client: ClientIdentity) -> bool:
    """Return whether a seat of a client's group is its own. Similar names have the same group."""
    last = seat.client
    is_own = is_same_user(client.user, last.user) and is_same_host(client.host, last.host)
    return is_own and seat.feature == feature


def _linger_group_name(feature: str, client: ClientInfo) -> str:
    return make_group_name(LINGER, feature, *user_host_key(client.user, client.host))
