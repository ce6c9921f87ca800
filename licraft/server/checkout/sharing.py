"""Seat sharing: several clients use one seat, if the vendor's license allows it.

    share=user,host        one seat for all of a user's clients on one machine
    share=id               one seat for all clients that send the same `client.id`
    share_limit=4          at most four clients per seat

The clients share one checkout, each with its own token, and the checkout ends when all of them have
checked in. After a restart or a handover, this server may not know every client. In that case the
checkout ends only by expiring, so the seat is never freed too early. `remote_seats` handles clients
whose requests arrive at other servers.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from math import inf

from msgspec import structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.leases import checkout_expiry_time
from licraft.core.ledger import LedgerCheckout
from licraft.core.product_version import covers_version
from licraft.licensing.lint import SHARE_ATTRIBUTES
from licraft.schema.checkouts import ClientInfo
from licraft.server.license.code_selection import CodeFilter, CodeSelector, has_options
from licraft.server.license.manager import LicenseManager
from licraft.server.license.terms import SHARE, share_attributes, share_limit
from licraft.server.seats.checkout_ownership import has_own_client_id, is_same_request
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_entries import StoredCheckout
from licraft.server.seats.reusable_seat_offers import OfferDirectory, SeatOffer, make_group_name
from licraft.server.seats.token_fields import TokenDetails, TokenFields, build_details
from licraft.server.seats.tokens import decode_trusted_token
from licraft.util.clock import Clock
from licraft.util.user_host_matching import is_same_host, is_same_user, user_host_key

_PRUNE_INTERVAL_S = 5.0
_TOKEN_ATTRIBUTES = ("id", "user", "host", "app")
"""The sharing attributes that every token contains."""
_SHARER_SUFFIX = re.compile(r"(\+[0-9]+)+\Z")
"""The suffix that `SharedSeatManager._issue_sharer_token` appends to a client id."""

SharingAttributes = dict[str, str]
"""The client attributes (user, host and so on) that must match for clients to share a seat."""


@dataclass(slots=True)
class _Sharers:
    """The clients of one shared checkout.

    `attributes` describe the client that created the checkout, and `has_first` says whether that
    client still uses it. `all_known` says whether this server knows every client. `group` names the
    clients that may join, and is empty if none may.
    """

    all_known: bool
    attributes: SharingAttributes = field(default_factory=dict)
    group: str = ""
    has_first: bool = True
    tokens: dict[str, float] = field(default_factory=dict)
    """The time of the last heartbeat of each client other than the original one, by token."""
    counted_s: float = -inf
    """The time by which every client will have sent a heartbeat here or lost the seat."""
    retired: bool = False
    """Whether the clients are being moved to another seat of the same group."""


class SharedSeatManager:
    """Tracks which clients use each of this server's shared checkouts."""

    def __init__(
        self,
        server: str,
        grants: GrantManager,
        licenses: LicenseManager,
        codes: CodeSelector,
        offers: OfferDirectory,
        clock: Clock,
    ) -> None:
        self._server = server
        self._grants = grants
        self._licenses = licenses
        self._codes = codes
        self._offers = offers
        self._clock = clock
        self.sharers: dict[str, _Sharers] = {}
        """The clients of each shareable checkout, by checkout id."""
        grants.watched, grants.on_end = self.sharers, self._stop_tracking_checkout
        self._checkout_id_by_token: dict[str, str] = {}
        self._uncounted: set[str] = set()
        """The checkouts that cannot be offered until all their clients have been counted."""
        self._join_counter = 0
        self._pruned_s = -inf
        self.is_released: Callable[[LedgerCheckout], bool] = lambda _: False
        """A hook that says whether a checkout's user has released it, which ends it for all its
        clients.
        """

    # -- who may share ----------------------------------------------------------------------

    def is_shareable(self, feature: str) -> bool:
        """Return whether the license lets several clients use one seat of the feature."""
        modes = self._licenses.terms.modes.get(feature)
        return modes is not None and SHARE in modes

    def sharing_attributes(self, feature: str, client: ClientInfo | None) -> SharingAttributes:
        """Return the client's values for the attributes that decide who shares a seat.

        The result is empty if the client cannot share.
        """
        if client is None or not self.is_shareable(feature):
            return {}
        kinds = self._required_attributes(feature)
        names = {kind: getattr(client, kind) or "" for kind in kinds if kind in SHARE_ATTRIBUTES}
        return names if len(names) == len(kinds) and all(names.values()) else {}

    def missing_attributes(self, feature: str, client: ClientInfo | None) -> list[str]:
        """Return the attributes that the client would have to send in order to share a seat."""
        kinds = self._required_attributes(feature) if self.is_shareable(feature) else []
        return [
            kind for kind in kinds if kind in SHARE_ATTRIBUTES and not getattr(client, kind, "")
        ]

    def is_shared_across_users(self, feature: str) -> bool:
        """Return whether clients of different users may share a seat of the feature."""
        return self.is_shareable(feature) and "user" not in self._required_attributes(feature)

    def sharing_group(self, feature: str, count: int, names: SharingAttributes) -> str:
        """Return the name of the group of clients that may share a seat with this client.

        The name is derived from attributes such as user and host. Clients with merely similar
        attributes may get the same name, so an equal name does not prove that they may share.
        """
        user, host = user_host_key(names.get("user", ""), names.get("host", ""))
        common = {"user": user, "host": host}
        parts = [common.get(kind, name.lower()) for kind, name in names.items()]
        return make_group_name(SHARE, feature, count, parts) if names else ""

    def original_client_info(self, fields: TokenFields) -> ClientInfo:
        """Return the client identity from a checkout token, as the client first sent it."""
        sent = _SHARER_SUFFIX.sub("", fields.client.id) if has_own_client_id(fields.client) else ""
        return (
            structs.replace(fields.client_info, id=sent)
            if self.is_shareable(fields.feature)
            else fields.client_info
        )

    # -- seats ------------------------------------------------------------------------------

    def start_sharing(
        self, checkout: LedgerCheckout, client: ClientInfo | None, *, known: bool = True
    ) -> None:
        """Make a checkout available for sharing.

        Pass `known=False` if clients that this server does not know about may already be using it.
        """
        names = self.sharing_attributes(checkout.feature, client)
        if (
            not names
            or checkout.product is not None
            or (known and not self._code_allows_sharing(checkout))
        ):
            return
        self._stop_tracking_checkout(
            checkout.id
        )  # It may have gained clients before it could be offered.
        group = self.sharing_group(checkout.feature, checkout.count, names)
        sharers = self.sharers[checkout.id] = _Sharers(known, names, group)
        if not known and self._share_limit(checkout.feature) < inf:
            sharers.counted_s = self._clock.now() + self._grants.state.longest_ttl_s
            self._uncounted.add(checkout.id)
        self._update_offer(checkout, sharers)

    def refresh_sharing(self, checkout: LedgerCheckout) -> None:
        """Update which clients may share a checkout, to match the current license.

        This also works for a checkout that was granted elsewhere or before a restart.
        """
        if not self.is_shareable(checkout.feature):
            return
        sharers = self.sharers.get(checkout.id)
        if sharers is None or not sharers.group:
            self.start_sharing(
                checkout,
                self.original_client_info(decode_trusted_token(checkout.token)),
                known=False,
            )
            return
        if list(sharers.attributes) != self._required_attributes(checkout.feature):
            self._offers.discard(sharers.group, checkout.id)
            sharers.attributes = self.sharing_attributes(
                checkout.feature, self.original_client_info(decode_trusted_token(checkout.token))
            )
            sharers.group = self.sharing_group(checkout.feature, checkout.count, sharers.attributes)
        self._update_offer(checkout, sharers)

    def find_joinable_checkout(
        self, group: str, names: SharingAttributes, wanted: CodeFilter
    ) -> LedgerCheckout | None:
        """Return a checkout of the sharing group that this client may share, or None."""
        for id in self._offers.offered_checkout_ids(group):
            checkout, sharers = self._grants.ledger.get(id), self.sharers.get(id)
            if (
                checkout is None
                or sharers is None
                or not (names and _attributes_match(names, sharers.attributes))
            ):
                continue
            is_open = self.is_shareable(checkout.feature) and self._is_joinable(checkout, sharers)
            if is_open and self._has_fitting_code(checkout, wanted):
                return checkout
        return None

    def _has_fitting_code(self, checkout: LedgerCheckout, wanted: CodeFilter) -> bool:
        """Return whether a shared checkout's license code gives a client what it requires."""
        id, feature = checkout.id, checkout.feature
        version, options = self._licenses.terms_for_checkout(id, feature)
        if not (covers_version(version, wanted.version) and has_options(options, wanted.options)):
            return False
        if wanted.vendors is None or self._codes.select(feature, wanted).provable is None:
            return True
        fields = decode_trusted_token(checkout.token)
        group = self._codes.find_proving_group(id, feature, wanted, fields)
        return group is not None and self._allows_sharing_rule(feature, group.code.program_options)

    def _code_allows_sharing(self, checkout: LedgerCheckout) -> bool:
        """Return whether the checkout's own license codes let it be shared."""
        terms, feature = self._licenses.terms, checkout.feature
        claim = self._grants.state.rights.held.get(checkout.id)
        keys = [key for key, _ in claim.terms] if claim is not None else []
        return all(
            self._allows_sharing_rule(feature, terms.options_under(feature, key))
            for key in keys or [decode_trusted_token(checkout.token).license_terms]
        )

    def _allows_sharing_rule(self, feature: str, options: dict[str, str]) -> bool:
        """Return whether a code's options allow all the sharing that the feature's rule allows."""
        rule, required = self._licenses.terms.modes.get(feature, {}), set(share_attributes(options))
        is_covered = bool(required) and required.issubset(share_attributes(rule))
        return is_covered and share_limit(rule) <= share_limit(options)

    def join(
        self, checkout: LedgerCheckout, client: ClientIdentity, details: TokenDetails | None
    ) -> StoredCheckout:
        """Add a client to a shared checkout, and return the checkout with that client's own token.

        If the same request arrives twice, it gets two tokens. It then counts as two clients until
        the unused token expires.
        """
        self._grants.renew(checkout)
        self._join_counter += 1
        token = self._issue_sharer_token(checkout, client, details, self._join_counter)
        return StoredCheckout(
            checkout.id, checkout.feature, checkout.count, token, checkout.granted_at_s
        )

    def record_sharer_heartbeat(self, token: str) -> LedgerCheckout | None:
        """Record a heartbeat from a client that joined a shared checkout.

        Return that checkout, or None if there is none.
        """
        id = self._checkout_id_by_token.get(token)
        if id is None:
            return None
        self.sharers[id].tokens[token] = self._clock.now()
        return self._grants.ledger.get(id)

    def reissue_token(self, checkout: LedgerCheckout, fields: TokenFields) -> str:
        """Return a current token for a client that sent an outdated one.

        Return "" if the client cannot use `checkout`.
        """
        if is_same_request(checkout, *fields.requested, fields.client):
            return checkout.token
        if not self._is_sharer_token(checkout, fields):
            return ""
        self.refresh_sharing(checkout)
        # A retried heartbeat gets the same token, so that it counts as one client.
        number = zlib.crc32(f"{fields.server} {fields.incarnation}".encode())
        return self._issue_sharer_token(checkout, fields.client, fields.details, number)

    def token_matches_checkout(self, checkout: LedgerCheckout, fields: TokenFields) -> bool:
        """Return whether the token is for this checkout, not for another with the same id."""
        same = is_same_request(checkout, *fields.requested, fields.client)
        return same or self._is_sharer_token(checkout, fields)

    def may_have_other_clients(self, id: str) -> bool:
        """Return whether clients other than the original one may be using the checkout."""
        sharers = self.sharers.get(id)
        return sharers is not None and (bool(sharers.tokens) or not sharers.all_known)

    def remove_client(self, checkout: LedgerCheckout, token: str) -> bool:
        """Remove the client with `token` from a checkout.

        Return whether other clients may still be using it.
        """
        is_shareable = checkout.product is None and self.is_shareable(checkout.feature)
        if checkout.id not in self.sharers and not is_shareable:
            return False
        self.refresh_sharing(checkout)
        sharers = self.sharers.setdefault(checkout.id, _Sharers(all_known=False))
        if token in sharers.tokens:
            del sharers.tokens[token], self._checkout_id_by_token[token]
        else:
            sharers.has_first = False
        if sharers.has_first or sharers.tokens or not sharers.all_known:
            self._update_offer(checkout, sharers)
            return True
        self._stop_tracking_checkout(checkout.id)
        return False

    def tick(self) -> None:
        """Do the periodic upkeep of shared checkouts.

        Forget clients that have stopped sending heartbeats. Let new clients join a checkout once
        this server knows all of its current clients.
        """
        ledger, now = self._grants.ledger, self._clock.now()
        for id in [id for id in self._uncounted if now >= self.sharers[id].counted_s]:
            if (checkout := ledger.get(id)) is not None:
                self._uncounted.remove(id)
                self._update_offer(checkout, self.sharers[id])
        if now >= self._pruned_s + _PRUNE_INTERVAL_S:
            self._pruned_s = now
            self._drop_silent_clients(
                now
                - checkout_expiry_time(
                    0.0, self._grants.state.longest_ttl_s, self._grants.state.drift
                )
            )

    def _drop_silent_clients(self, before_s: float) -> None:
        """Remove clients from shared checkouts if they sent no heartbeat since `before_s`."""
        for token, id in list(self._checkout_id_by_token.items()):
            sharers, checkout = self.sharers[id], self._grants.ledger.get(id)
            if checkout is not None and sharers.tokens[token] < before_s:
                del sharers.tokens[token], self._checkout_id_by_token[token]
                sharers.all_known = (
                    False  # The client may only be suspended, and return with its token.
                )
                self._update_offer(checkout, sharers)

    # -- duplicate seats ----------------------------------------------------------------------

    def preferred_offers(self, checkout: LedgerCheckout) -> list[SeatOffer]:
        """Return other shared seats that this checkout's clients should move to, to free this one.

        During a network outage, clients that could share one seat may end up with two, on different
        servers. The seat on the server whose name sorts first is kept.

        Seats are not merged if they have a `share_limit`, may differ in product version, or count
        against the quotas for license proofs or license terms.
        """
        sharers, state = self.sharers.get(checkout.id), self._grants.state
        seats, claim = (
            state.table.features.get(checkout.feature),
            state.rights.held.get(checkout.id),
        )
        if (
            sharers is None
            or not sharers.group
            or seats is None
            or not self.is_shareable(checkout.feature)
        ):
            return []
        if (
            self._share_limit(checkout.feature) < inf
            or len(seats.versions) > 1
            or (claim and (claim.proved or claim.terms))
        ):
            return []
        if self.is_released(checkout):
            return []
        elsewhere = self._offers.peer_offers(sharers.group)
        found = sorted(
            offer for offer in elsewhere if sharers.retired or offer.server < self._server
        )
        own = self.find_joinable_checkout(sharers.group, sharers.attributes, CodeFilter())
        if own is not None and own.id != checkout.id:
            found.append(SeatOffer(self._server, sharers.group, 0))
        return found

    def retire_duplicate_seat(self, id: str) -> None:
        """Stop new clients from sharing a seat that duplicates one on another server."""
        if (sharers := self.sharers.get(id)) is not None:
            sharers.retired = True
            self._offers.discard(sharers.group, id)

    # -- bookkeeping ------------------------------------------------------------------------

    def _is_below_share_limit(self, checkout: LedgerCheckout, sharers: _Sharers) -> bool:
        return len(sharers.tokens) + sharers.has_first < self._share_limit(checkout.feature)

    def _is_joinable(self, checkout: LedgerCheckout, sharers: _Sharers) -> bool:
        """Return whether one more client may share the checkout."""
        is_closed = sharers.retired or checkout.id in self._uncounted or self.is_released(checkout)
        has_room = self._is_below_share_limit(checkout, sharers)
        return has_room and not is_closed and self._code_allows_sharing(checkout)

    def _update_offer(self, checkout: LedgerCheckout, sharers: _Sharers) -> None:
        """Advertise a checkout as shareable if it has room for a client, or else withdraw it."""
        if not self._is_joinable(checkout, sharers):
            self._offers.discard(sharers.group, checkout.id)
        elif sharers.group and checkout.id not in self._offers.offered_checkout_ids(sharers.group):
            self._offers.add(sharers.group, checkout.id)

    def _stop_tracking_checkout(self, id: str) -> None:
        sharers = self.sharers.pop(id, None)
        if sharers is not None:
            self._offers.discard(sharers.group, id)
            self._uncounted.discard(id)
            for token in sharers.tokens:
                del self._checkout_id_by_token[token]

    def _issue_sharer_token(
        self, checkout: LedgerCheckout, client: ClientIdentity, details: TokenDetails | None, number: int
    ) -> str:
        """Issue a token for one more client of the checkout, or "" if `share_limit` is reached."""
        sharers = self.sharers.setdefault(checkout.id, _Sharers(all_known=False))
        # Clients that identify themselves identically still need distinct tokens. Servers of older
        # releases match a client only if its user and host are spelled like the original client's.
        name, user, host, pid, app = client
        kinds = self._required_attributes(checkout.feature)
        user = checkout.client.user if "user" in kinds else user
        host = checkout.client.host if "host" in kinds else host
        owner = decode_trusted_token(checkout.token)
        if details and owner.license_terms:
            details = structs.replace(details, license_terms=owner.license_terms, is_proved=owner.is_proved)
        token = self._grants.token_issuer.issue(
            checkout.id,
            checkout.feature,
            checkout.count,
            self._server,
            self._grants.incarnation,
            ClientIdentity(f"{name}+{number}", user, host, pid, app),
            details,
        )
        is_counting = checkout.id in self._uncounted
        if not (
            token in sharers.tokens or is_counting or self._is_below_share_limit(checkout, sharers)
        ):
            return ""
        sharers.tokens[token] = self._clock.now()
        self._checkout_id_by_token[token] = checkout.id
        self._update_offer(checkout, sharers)
        return token

    def _is_sharer_token(self, checkout: LedgerCheckout, fields: TokenFields) -> bool:
        """Return whether the token's attributes show that its client shares the checkout."""
        if checkout.feature != fields.feature or not self.is_shareable(checkout.feature):
            return False
        if checkout.product is not None or fields.product is not None:
            return False
        kinds = [
            kind
            for kind in self._required_attributes(checkout.feature)
            if kind in _TOKEN_ATTRIBUTES
        ]
        first, other = (
            _attributes_from_token(checkout.client, kinds),
            _attributes_from_token(fields.client, kinds),
        )
        return all(first.values()) and _attributes_match(first, other)

    def _required_attributes(self, feature: str) -> list[str]:
        """Return the attributes that the license requires to match for clients to share a seat."""
        return share_attributes(self._licenses.terms.modes[feature])

    def _share_limit(self, feature: str) -> float:
        return share_limit(self._licenses.terms.modes.get(feature, {}))


def _attributes_from_token(client: ClientIdentity, kinds: Sequence[str]) -> SharingAttributes:
    """Return the client's values for the given attributes, as stored in its token."""
    id, user, host, _, app = client
    said = {"id": _SHARER_SUFFIX.sub("", id), "user": user, "host": host, "app": app}
    return {kind: said[kind] for kind in kinds}


def _attributes_match(names: SharingAttributes, others: SharingAttributes) -> bool:
    """Return whether two clients' sharing attributes match.

    Different spellings of the same user or host name count as a match.
    """
    same = {"user": is_same_user, "host": is_same_host}
    return all(
        same.get(kind, _equal_ignoring_case)(name, others.get(kind, ""))
        for kind, name in names.items()
    )


def _equal_ignoring_case(name: str, other: str) -> bool:
    return name.lower() == other.lower()
