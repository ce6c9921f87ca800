"""Seat sharing: several clients use one seat, if the vendor's license allows it.

    share=user,host        one seat for all of a user's clients on one machine
    share=id               one seat for all clients that send the same `client.id`
    share_limit=4          at most four clients per seat

The current license decides who may join a seat. Each client's token then records the rule under
which it was admitted, so no later license separates the clients. `seats.sharer_rosters` keeps track
of them, `shared_claims` counts them toward quotas, and `remote_seats` handles clients whose
requests arrive at other servers.
"""

import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from math import inf

from msgspec import structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.licenses.editions import SHARE
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.licensing.lint import SHARE_ATTRIBUTES
from licraft.schema.checkouts import ClientInfo
from licraft.schema.events import LINGERING
from licraft.server.checkout.eligibility.policy_evaluator import (
    ANONYMOUS_CLIENT,
    CLIENT_ADDRESS,
    PolicyEvaluator,
)
from licraft.server.checkout.model.grant_plan import AdmissionOptions
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.model.sharing_rules import (
    JoinRequest,
    SharingAttributes,
    attributes_match,
    could_have_shared,
    select_attributes,
    sent_client_info,
    sharing_group,
)
from licraft.server.checkout.modes.time_limits import TimeLimitTracker
from licraft.server.checkout.quotas.shared_claims import NO_EXTENSION, ClaimExtension, SharedClaims
from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import CodeSelector, filter_for_request
from licraft.server.license.manager import LicenseManager
from licraft.server.license.terms import share_attributes, share_limit
from licraft.server.seats.checkout_ownership import (
    find_client_checkout,
    is_same_request,
    locate_checkout,
)
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.ledger_entries import StoredCheckout
from licraft.server.seats.pending_ends import PendingEnds
from licraft.server.seats.reusable_seat_offers import UNADVERTISED, OfferDirectory, SeatOffer
from licraft.server.seats.sharer_rosters import (
    Roster,
    SharerRosters,
    mark_of,
)
from licraft.server.seats.token_fields import SharerMark, TokenDetails, TokenFields
from licraft.server.seats.tokens import decode_trusted_token
from licraft.server.seats.tombstones import EndState
from licraft.util.hooks import unset_hook
from licraft.util.user_host_matching import is_same_user

_RPC_TIMEOUT_S = 2.0

SHARERS_ENDED_RPC = Rpc(b"sharers ended:", msgpack_codec(list[str]), EMPTY)
"""Notifies a peer of sharers that have checked in or were revoked, which no event reports."""


@dataclass(slots=True)
class _Membership:
    """Who may join a seat under the current license. `group` is empty if nobody may."""

    group: str = ""
    names: list[SharingAttributes] = field(default_factory=list)
    """The distinct attributes of its clients, all of which a new client must match."""
    is_retired: bool = False
    """Whether the clients are being moved to another seat of the same group."""


@dataclass(frozen=True, slots=True)
class JoinableSeat:
    """A seat that a client may share, once the `extension` of its claim is committed."""

    checkout: LedgerCheckout
    extension: ClaimExtension


class SharedSeatManager:
    """Decides which clients may use this server's shared checkouts."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        rosters: SharerRosters,
        shared_claims: SharedClaims,
        policy_evaluator: PolicyEvaluator,
        license_manager: LicenseManager,
        code_selector: CodeSelector,
        offers: OfferDirectory,
        time_limits: TimeLimitTracker,
        ends: PendingEnds,
    ) -> None:
        self._ends = ends
        self._context = context
        self._grants = grants
        self.rosters = rosters
        self.shared_claims = shared_claims
        self._policy_evaluator = policy_evaluator
        self._license_manager = license_manager
        self._code_selector = code_selector
        self._offers = offers
        self._time_limits = time_limits
        self.sharers = rosters.by_id
        """The roster of each checkout that is or may become shared, by checkout ID."""
        self._memberships: dict[str, _Membership] = {}
        self._numbers = itertools.count(1)
        self._shareable_at_start: frozenset[str] | None = None
        self._started_s = 0.0
        self.is_released: Callable[[LedgerCheckout], bool] = unset_hook
        """A hook that says whether a checkout's user has released it from another machine."""
        rosters.listeners.append(self._update_offer)
        context.peers.register(SHARERS_ENDED_RPC, lambda _, ids: rosters.record_ended(ids))

    # -- the current rule ---------------------------------------------------------------------

    def is_shareable(self, feature: str) -> bool:
        """Return whether the license lets several clients use one seat of the feature."""
        modes = self._license_manager.terms.modes.get(feature)
        return modes is not None and SHARE in modes

    def sharing_attributes(self, feature: str, client: ClientInfo | None) -> SharingAttributes:
        """Return the attributes that decide whom a client shares with, or {} if it cannot share."""
        return select_attributes(self._rule(feature), client) if self.is_shareable(feature) else {}

    def missing_attributes(self, feature: str, client: ClientInfo | None) -> list[str]:
        """Return the attributes that the client would have to send in order to share a seat."""
        kinds = (kind for kind in self._rule(feature) if kind in SHARE_ATTRIBUTES)
        return [kind for kind in kinds if not getattr(client, kind, "")]

    def is_shared_across_users(self, feature: str) -> bool:
        """Return whether clients of different users may share a seat of the feature."""
        return self.is_shareable(feature) and "user" not in self._rule(feature)

    def _rule(self, feature: str) -> list[str]:
        return share_attributes(self._license_manager.terms.modes.get(feature, {}))

    def _share_limit(self, feature: str) -> float:
        return share_limit(self._license_manager.terms.modes.get(feature, {}))

    # -- new clients --------------------------------------------------------------------------

    def make_mark(
        self, request: SeatRequest, lost: TokenFields | None, terms_key: str
    ) -> SharerMark | None:
        """Return the mark for a new checkout's token, or None if its client cannot share.

        A client that reacquires the `lost` checkout remains the same sharer.
        """
        rule = tuple(self.sharing_attributes(request.feature, request.client))
        if request.product is not None or not (rule or (lost and lost.sharer)):
            return None
        mark = mark_of(lost) if lost else self._new_mark(request.id)
        may_share = self.shared_claims.code_allows_sharing(request.id, request.feature, terms_key)
        return structs.replace(mark, rule=rule if may_share else ())

    def _new_mark(self, request_id: str) -> SharerMark:
        id = f"{self._context.name} {self._grants.incarnation} {next(self._numbers)}"
        return SharerMark(id, request_id, since_s=self._context.clock.wall())

    def start_sharing(self, checkout: LedgerCheckout, client: ClientInfo | None) -> None:
        """Open the roster of a checkout that has just been granted, if its client can share."""
        if decode_trusted_token(checkout.token).sharer is not None:
            self.rosters.open(checkout.id, [checkout.token], is_complete=True)
            sharer = self.rosters.by_token[checkout.token]
            demand = self._policy_evaluator.quota_demand(checkout.feature, client)
            sharer.policy = self._context.state.quotas.policy
            sharer.keys = demand.keys if demand else ()

    def build_join_request(
        self, request: SeatRequest, client: ClientIdentity, options: AdmissionOptions
    ) -> JoinRequest:
        """Describe a request for whichever server has a seat that it could use."""
        feature = request.feature
        who = request.client or ANONYMOUS_CLIENT
        names = {} if request.product else self.sharing_attributes(feature, request.client)
        code_filter = options.code_filter or filter_for_request(request)
        join = JoinRequest(
            sharing_group(feature, request.count, names),
            feature,
            0 if request.is_leveled else request.count,
            client,
            (who.project or "", who.display or "", request.version or None),
            names,
            options=self._code_selector.list_required_options(feature, code_filter),
            vendors=code_filter.vendors,
            product=request.product_name,
            mark=mark_of(options.lost) if options.lost else self._new_mark(request.id),
            policy=self._context.state.quotas.policy,
            address=CLIENT_ADDRESS.get(),
        )
        if options.instead_of and (old := self._grants.token_issuer.verify(options.instead_of)):
            join.instead_of = old.id, mark_of(old).id
        if (
            names
            and (demand := self._policy_evaluator.quota_demand(feature, request.client)) is not None
        ):
            join.keys = demand.keys
            join.limits = demand.limits
        return join

    def find_joinable_seat(self, join: JoinRequest) -> JoinableSeat | None:
        """Return a seat here that a client may share, preferably one that needs no commit."""
        found = None
        own_id, leaving = join.instead_of
        for id in (own_id, *self._offers.offered_checkout_ids(join.group)):
            seat = self._grants.ledger.get(id)
            membership = self._memberships.get(id)
            if seat is None or membership is None or membership.group != join.group:
                continue
            matches = all(attributes_match(join.names, names) for names in membership.names)
            if not (join.names and matches and self._has_room(seat, leaving)):
                continue
            if self._is_at_time_limit(seat):
                continue
            extension = self.shared_claims.plan_extension(seat, join)
            if extension is NO_EXTENSION:
                return JoinableSeat(seat, extension)
            if extension is not None:
                found = found or JoinableSeat(seat, extension)
        return found

    def join(self, seat: LedgerCheckout, join: JoinRequest) -> StoredCheckout:
        """Add a client to a shared checkout, and return the checkout with that client's token."""
        listed = decode_trusted_token(seat.token)
        key = self._code_selector.terms_of(seat.id, listed.license_terms)
        is_proved = listed.is_proved
        signer = listed.signer
        if group := self._code_selector.find_proving_group(
            seat.id, seat.feature, join.code_filter, listed.license_terms
        ):
            key = group.key
            is_proved = True
            signer = self._code_selector.select(seat.feature, join.code_filter).best.signer
        mark = structs.replace(join.mark or self._new_mark(""), rule=tuple(join.names))
        term = join.term
        if term is not None and join.is_term_new:
            term = self._time_limits.term_for_sharer(term, seat, [*self._iter_clients(seat)])
        details = TokenDetails(
            *join.details, term, key, is_proved, None, mark, join.address, signer
        )
        roster = self.sharers[seat.id]
        token = self.rosters.issue_token(seat, join.client, details)
        self.rosters.add(roster, token, join.policy, join.keys)
        return with_token(seat, roster.sharers[mark.id].token)

    def _iter_clients(self, seat: LedgerCheckout) -> Iterator[TokenFields]:
        return (sharer.fields for sharer in self.sharers[seat.id].sharers.values())

    def _is_at_time_limit(self, seat: LedgerCheckout) -> bool:
        """Return whether all of a seat's clients will lose it at their next heartbeats."""
        times_s = map(self._time_limits.seconds_left, self._iter_clients(seat))
        has_clients = bool(self.sharers[seat.id].sharers)
        return has_clients and all(left_s is not None and left_s <= 0 for left_s in times_s)

    def find_repeated(
        self, id: str, feature: str, count: int, client: ClientIdentity
    ) -> LedgerCheckout | None:
        """Return the checkout, shared or not, that an earlier copy of a request has got here.

        It has the client's own token. A sharer is renewed, since it counts its TTL from now.
        """
        known = find_client_checkout(self._grants.ledger, id, client)
        sharer = self.rosters.by_request.get((id, client.id))
        if sharer is not None and sharer.fields.requested == (feature, count):
            seat = self._grants.ledger.get(sharer.seat_id)
            if seat is not None and self._ends.find_reason(seat, sharer.token):
                return None
            seat = self.rosters.renew(sharer)
            return seat and with_token(seat, sharer.token)
        if known is None or not is_same_request(known, feature, count, client):
            return None
        if self._ends.find_reason(known, known.token):
            return None  # Its confirmation may be on its way.
        if known.id not in self.sharers:
            return known
        listed = decode_trusted_token(known.token)
        is_own = mark_of(listed).request == known.id and not self.has_ended(listed)
        return self.record_heartbeat(known.token, known) if is_own else None

    def list_offers(self, join: JoinRequest, instead_of: str) -> list[SeatOffer]:
        """Return the other servers that may have a seat for a client."""
        state = self._context.state
        offers = self._offers.peer_offers(join.group)
        if join.instead_of[0]:  # That seat is not advertised if it is full.
            owner = locate_checkout(state, decode_trusted_token(instead_of))
            if owner != self._context.name and owner in state.servers:
                offers.insert(0, SeatOffer(owner, join.group, UNADVERTISED))
        if any(
            state.quotas.counts.get(key, 0) + join.count > maximum for key, maximum in join.limits
        ):
            return [offer._replace(is_at_limit=True) for offer in offers]
        return offers

    # -- present clients ----------------------------------------------------------------------

    def find_checkout(self, token: str) -> LedgerCheckout | None:
        """Return the local checkout, shared or not, for which a client holds a current token."""
        sharer = self.rosters.by_token.get(token)
        ledger = self._grants.ledger
        return ledger.find_by_token(token) if sharer is None else ledger.get(sharer.seat_id)

    def record_heartbeat(self, token: str, listed: LedgerCheckout | None) -> LedgerCheckout | None:
        """Note a heartbeat and return its checkout. `listed` is what the ledger has for it."""
        if listed is not None and listed.id in self.sharers and token not in self.rosters.by_token:
            self.rosters.add(self.sharers[listed.id], token)
        sharer = self.rosters.by_token.get(token)
        return listed if sharer is None else self.rosters.renew(sharer)

    def find_by_old_token(self, fields: TokenFields) -> LedgerCheckout | None:
        """Return the local checkout that a client is using, even if its token is outdated."""
        checkout = find_client_checkout(self._grants.ledger, fields.id, fields.client)
        if checkout is None:
            return None
        roster = self.refresh_sharing(checkout)
        is_same = is_same_request(checkout, *fields.requested, fields.client)
        if roster is None:
            # The notice that a client has ended can arrive before its forwarded checkin.
            is_listed = fields.sharer == decode_trusted_token(checkout.token).sharer
            return checkout if is_same and (is_listed or not self.has_ended(fields)) else None
        if mark_of(fields).id in roster.sharers:
            return checkout
        if roster.is_complete or self.has_ended(fields):
            return None
        return checkout if is_same or self.is_former_sharer(checkout, fields) else None

    def is_former_sharer(self, checkout: LedgerCheckout, fields: TokenFields) -> bool:
        """Return whether a token may be from this shared seat, and not only have the same ID."""
        listed = decode_trusted_token(checkout.token)
        rule = self._rule(checkout.feature)
        return checkout.id in self.sharers and could_have_shared(listed, fields, rule)

    def reissue_token(self, checkout: LedgerCheckout, fields: TokenFields) -> str:
        """Renew a checkout from `find_by_old_token`, and return the client's current token."""
        roster = self.sharers.get(checkout.id)
        id = mark_of(fields).id
        if roster is None:
            self._grants.renew(checkout)
            return checkout.token
        if id not in roster.sharers:
            self.rosters.add(roster, self.rosters.reissue_token(checkout, fields))
        self.rosters.renew(roster.sharers[id])
        return roster.sharers[id].token

    def may_have_other_clients(self, checkout: LedgerCheckout) -> bool:
        """Return whether more than one client may be using a checkout."""
        roster = self.refresh_sharing(checkout)
        return roster is not None and (len(roster.sharers) > 1 or not roster.is_complete)

    def has_several_users(self, id: str) -> bool:
        """Return whether clients of different users are known to share a local checkout."""
        roster = self.sharers.get(id)
        users = [each.fields.client.user for each in roster.sharers.values()] if roster else []
        return not all(is_same_user(user, users[0]) for user in users)

    def remove_client(self, checkout: LedgerCheckout, token: str) -> bool:
        """Remove a client from a checkout. Return whether others may still be using it."""
        has_roster = self.refresh_sharing(checkout) is not None
        return has_roster and self.rosters.remove(checkout, decode_trusted_token(token))

    # -- former clients -----------------------------------------------------------------------

    def original_client_info(self, fields: TokenFields) -> ClientInfo:
        """Return the client identity from a checkout token, as the client first sent it."""
        may_share = fields.sharer or (self.is_shareable(fields.feature) and not fields.product)
        return sent_client_info(fields) if may_share else fields.client_info

    def has_left_seat(self, id: str, client: ClientIdentity) -> bool:
        """Return whether a seat that others still share has the ID of a client's ended request."""
        is_absent = id in self.sharers and (id, client.id) not in self.rosters.by_request
        return is_absent and self._grants.tombstones.has_request_ended(id, client)

    def has_ended(self, fields: TokenFields) -> bool:
        """Return whether a token is that of a sharer that has checked in or was revoked."""
        is_sharer = fields.sharer is not None or fields.id in self.sharers
        return is_sharer and self.rosters.end_state(fields) is EndState.FINAL

    def is_held_or_lost(self, fields: TokenFields) -> bool:
        """Return whether a token's client still has its seats here, or may reacquire them."""
        return self.find_by_old_token(fields) is not None or self.end_state(fields) is EndState.LOST

    def end_state(self, fields: TokenFields) -> EndState:
        """Return how a client's use of a checkout, shared or not, has ended."""
        tombstones = self._grants.tombstones
        is_running = fields.id in self.sharers
        if (fields.sharer or is_running) and not tombstones.is_permanently_ended(fields.id):
            own = self.rosters.end_state(fields)
            if own is not EndState.UNKNOWN or is_running:
                return own
        return tombstones.end_state_for_token(fields)

    # -- seats without a roster ---------------------------------------------------------------

    def inherit(self, checkout: LedgerCheckout) -> None:
        """Start rebuilding the roster of a checkout that has arrived here without one."""
        if self._may_be_shared(checkout):
            self.rosters.open(checkout.id, (), is_complete=False)

    def rejoin_restored_seat(self, fields: TokenFields) -> LedgerCheckout | None:
        """Return a sharer's seat, if it was restored from a token that shows no sharing.

        Its first client has such a token if it started before the license allowed sharing.
        """
        seat = self._grants.ledger.get(fields.id)
        if seat is None or seat.id in self.sharers:
            return None
        if not could_have_shared(decode_trusted_token(seat.token), fields, ()):
            return None
        self.rosters.open(seat.id, [seat.token], is_complete=False)
        return self.find_by_old_token(fields)

    def refresh_sharing(self, checkout: LedgerCheckout) -> Roster | None:
        """Return a checkout's roster, after opening one if it needs one.

        It may predate the license's `share` option, or be from a ledger file without rosters.
        """
        roster = self.sharers.get(checkout.id)
        if roster is not None or not self._may_be_shared(checkout):
            return roster
        fields = decode_trusted_token(checkout.token)
        is_unknown = fields.sharer is not None or self._was_shareable_at_restart(checkout.id)
        # A token without an incarnation stands for a client that has left.
        tokens = [checkout.token] if fields.incarnation else []
        is_complete = bool(tokens) and not is_unknown
        # If the roster is complete, its only client has not sent a heartbeat.
        return self.rosters.open(
            checkout.id, tokens, is_complete=is_complete, renews=not is_complete
        )

    def _may_be_shared(self, checkout: LedgerCheckout) -> bool:
        id = checkout.id
        feature = checkout.feature
        if checkout.product is not None or is_step_checkout(id) or id.startswith(LINGERING):
            return False
        fields = decode_trusted_token(checkout.token)
        if fields.sharer is not None and fields.sharer.rule:
            return True
        if not self.is_shareable(feature):
            return False
        # A plain token from before 1.2 does not show its client's project and display.
        matches = fields.needs == "" or self.sharing_attributes(feature, sent_client_info(fields))
        return bool(matches) and self.shared_claims.code_allows_sharing(
            id, feature, fields.license_terms
        )

    def _was_shareable_at_restart(self, id: str) -> bool:
        """Return whether clients of an earlier process may still share a checkout unnoticed."""
        ids = self._note_start()
        return id in ids and self._context.now() < self._started_s + self.rosters.timeout_s

    def _note_start(self) -> frozenset[str]:
        """Return the IDs of the shareable checkouts when this process entered service."""
        if self._shareable_at_start is None:
            restored = itertools.chain.from_iterable(self._grants.ledger.iter_batches())
            self._shareable_at_start = frozenset(
                each.id
                for each in restored
                if self.is_shareable(each.feature) and self._may_be_shared(each)
            )
            self._started_s = self._context.now()
        return self._shareable_at_start

    def tick(self) -> None:
        """Do the periodic upkeep of rosters and claims, and report ended sharers to the peers."""
        if self._grants.incarnation:
            self._note_start()
        self.rosters.tick()
        self.shared_claims.tick()
        if ended := self.rosters.newly_ended:
            self.rosters.newly_ended = []
            peers = self._context.peers
            for name, server in self._context.state.servers.items():
                if name != self._context.name and server.starts:
                    self._context.tasks.start(
                        peers.try_call(name, SHARERS_ENDED_RPC, ended, _RPC_TIMEOUT_S)
                    )

    # -- offers -------------------------------------------------------------------------------

    def review(self, checkout: LedgerCheckout) -> None:
        """Decide again who may join a checkout, as after a change of the license."""
        if self.refresh_sharing(checkout) is not None:
            self._memberships[checkout.id].names = []
            self._update_offer(checkout.id)

    def _update_offer(self, id: str) -> None:
        """Advertise a checkout as shareable if it has room for a client, or else withdraw it."""
        if id not in self.sharers:
            self._offers.discard(self._memberships.pop(id).group, id)
            return
        seat = self._grants.ledger.get(id)
        membership = self._memberships.setdefault(id, _Membership())
        if seat is None:
            return
        names = membership.names = self._list_attributes(seat, membership.names)
        group = sharing_group(seat.feature, seat.count, names[0]) if all(names) else ""
        is_open = bool(group) and self._has_room(seat)
        if group != membership.group or not is_open:
            self._offers.discard(membership.group, id)
        membership.group = group
        if is_open and id not in self._offers.offered_checkout_ids(group):
            self._offers.add(group, id)

    def _list_attributes(
        self, seat: LedgerCheckout, before: list[SharingAttributes]
    ) -> list[SharingAttributes]:
        """Return the distinct attributes of a seat's clients, given those `before` one change."""
        found: list[SharingAttributes] = []
        for sharer in reversed(self.sharers[seat.id].sharers.values()):
            names = self.sharing_attributes(seat.feature, sent_client_info(sharer.fields))
            if not found and before == [names]:
                return before  # All were alike, and so is the newest.
            if names not in found:
                found.append(names)
        listed = decode_trusted_token(seat.token)
        return found or [self.sharing_attributes(seat.feature, sent_client_info(listed))]

    def _has_room(self, seat: LedgerCheckout, leaving: str = "") -> bool:
        """Return whether one more client may share a seat, once the sharer `leaving` has left."""
        roster = self.sharers[seat.id]
        limit = self._share_limit(seat.feature)
        if len(roster.sharers) - (leaving in roster.sharers) >= limit:
            return False
        # A complete roster is empty only while its seat is ending.
        if not (roster.sharers if roster.is_complete else limit == inf):
            return False
        if self._memberships[seat.id].is_retired or self.is_released(seat):
            return False
        terms_key = decode_trusted_token(seat.token).license_terms
        return self.shared_claims.code_allows_sharing(seat.id, seat.feature, terms_key)

    # -- duplicate seats ----------------------------------------------------------------------

    def preferred_offers(self, checkout: LedgerCheckout) -> list[SeatOffer]:
        """Return other shared seats that this checkout's clients should move to, to free this one.

        During a network outage, clients that could share one seat may end up with two, on different
        servers. The seat on the server whose name sorts first is kept.
        """
        membership = self._memberships.get(checkout.id)
        server = self._context.name
        if membership is None or not membership.group or not self._may_merge(checkout):
            return []
        group = membership.group
        elsewhere = self._offers.peer_offers(group)
        found = sorted(
            offer for offer in elsewhere if membership.is_retired or offer.server < server
        )
        if next(iter(self._offers.offered_checkout_ids(group)), checkout.id) != checkout.id:
            found.append(SeatOffer(server, group, 0))
        return found

    def _may_merge(self, checkout: LedgerCheckout) -> bool:
        """Return False if seats have a `share_limit`, or may differ in version, terms or proof."""
        state = self._context.state
        seats = state.table.features.get(checkout.feature)
        claim = state.quotas.claims.get(checkout.id)
        if seats is None or len(seats.versions) > 1 or (claim and (claim.proved or claim.terms)):
            return False
        fields = decode_trusted_token(checkout.token)
        if not self._code_selector.has_licensed_edition(checkout.id, fields):
            return False
        return self._share_limit(checkout.feature) == inf and not self.is_released(checkout)

    def list_options(self, checkout: LedgerCheckout) -> list[str]:
        """Return the options that a checkout's clients may rely on, as a request names them."""
        _, options = self._license_manager.terms_for_checkout(checkout.id, checkout.feature)
        return [f"{name}={value}" for name, value in options.items()]

    def retire_duplicate_seat(self, id: str) -> None:
        """Stop new clients from sharing a seat that duplicates one on another server."""
        if id in self._memberships:
            self._memberships[id].is_retired = True
            self._update_offer(id)


def with_token(seat: LedgerCheckout, token: str) -> StoredCheckout:
    """Return a shared checkout as the client with `token` sees it."""
    return StoredCheckout(seat.id, seat.feature, seat.count, token, seat.granted_at_s)
