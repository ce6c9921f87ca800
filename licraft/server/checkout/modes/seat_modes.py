"""Optional seat behaviors: sharing, lingering, idle timeouts and time limits.

Few features use these, and the others stay on the fast path. A feature's `FeatureProfile` says
which checks it needs, and is computed once for each license and policy.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice

from licraft.core.log.events import CheckoutMoved
from licraft.core.seats.ledger import LedgerCheckout
from licraft.policies.policy import ADMISSION_VERBS
from licraft.schema.events import LINGERING
from licraft.server.checkout.eligibility.policy_evaluator import TIMER_VERBS, PolicyEvaluator
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.modes import idle_timeout, lingering, sharing, time_limits
from licraft.server.checkout.modes.takeover import TakeoverPlanner
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.checkout.quotas.shared_claims import SharedClaims
from licraft.server.context import ServerContext
from licraft.server.license.code_selection import CodeSelector
from licraft.server.license.manager import LicenseManager
from licraft.server.seats.checkout_ownership import find_client_checkout
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.pending_ends import PendingEnds
from licraft.server.seats.reusable_seat_offers import OfferDirectory
from licraft.server.seats.revocations import Revoker
from licraft.server.seats.sharer_rosters import SharerRosters

_SCAN_BATCH_SIZE = 500
"""The number of checkouts that one tick scans for shared and lingering seats."""


@dataclass(frozen=True, slots=True)
class FeatureProfile:
    """What the license and the policy say about a feature, or about a product that it pays for."""

    has_modes: bool
    """Whether its seats may be shared, linger, or have an idle timeout or a time limit."""
    has_rules: bool
    """Whether an access rule, a limit or a reservation applies."""


class SeatModes:
    """One server's components for seat sharing, lingering, idle timeouts and time limits."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        rosters: SharerRosters,
        revoker: Revoker,
        policy_evaluator: PolicyEvaluator,
        license_manager: LicenseManager,
        code_selector: CodeSelector,
        quota_claimer: QuotaClaimer,
    ) -> None:
        server = context.name
        clock = context.clock
        self._policy_evaluator = policy_evaluator
        self._license_manager = license_manager
        self._server = server
        self._grants = grants
        self.revoker = revoker
        self.ends = PendingEnds(server, grants, rosters)
        self.offers = offers = OfferDirectory(
            server, context.replicated, grants.wait_queue.reevaluate_seat_groups
        )
        shared_claims = SharedClaims(
            context, rosters, policy_evaluator, license_manager, code_selector, quota_claimer
        )
        self.time_limits = time_limits.TimeLimitTracker(context.replicated, policy_evaluator, clock)
        self.sharing = sharing.SharedSeatManager(
            context,
            grants,
            rosters,
            shared_claims,
            policy_evaluator,
            license_manager,
            code_selector,
            offers,
            self.time_limits,
            self.ends,
        )
        self.lingering = lingering.LingerManager(
            grants, policy_evaluator, license_manager, quota_claimer, offers, clock
        )
        self.takeovers = TakeoverPlanner(
            grants, self.lingering, self.sharing, code_selector, quota_claimer
        )
        self.idle_timeouts = idle_timeout.IdleTimeoutEnforcer(
            grants, self.ends, policy_evaluator, license_manager, self.sharing, clock
        )
        self._terms = license_manager.terms
        self._policy = policy_evaluator.current
        self._profiles: dict[str, FeatureProfile] = {}
        self._scanned_for: tuple[int, object, object] = 0, None, None
        self._unscanned: Iterator[LedgerCheckout] = iter(())

    def find_profile(self, feature: str) -> FeatureProfile:
        """Return the profile of a feature or product that the pool has, or has had."""
        terms = self._license_manager.terms
        policy = self._policy_evaluator.current
        if terms is not self._terms or policy is not self._policy:
            self._terms = terms
            self._policy = policy
            self._profiles = {}
        profile = self._profiles.get(feature)
        if profile is None:
            verbs = policy.rule_types_for((feature, *terms.products.get(feature, ())))
            has_options = bool(terms.modes.get(feature)) or feature in terms.paid_modes
            profile = self._profiles[feature] = FeatureProfile(
                has_modes=has_options or not TIMER_VERBS.isdisjoint(verbs),
                has_rules=not ADMISSION_VERBS.isdisjoint(verbs),
            )
        return profile

    def has_plain_checkin(self, checkout: LedgerCheckout) -> bool:
        """Return whether a checkin just frees the seats.

        A checkout can outlast the license that let clients share it, or that priced its product.
        """
        id = checkout.id
        product = checkout.product
        return not (
            self.find_profile(checkout.feature).has_modes
            or id in self.sharing.sharers
            or id in self.ends.by_id
            or (product is not None and self.find_profile(product.feature).has_modes)
        )

    def matching_attributes(self, request: SeatRequest) -> tuple[str, ...]:
        """Return the client attributes that decide which shared or lingering seats it may use.

        The values are exactly as the client sent them.
        """
        client = request.client
        names = self.sharing.sharing_attributes(request.feature, request.client)
        if client is None or not self.lingering.linger_group(request):
            return tuple(names.values())
        return (*names.values(), client.user, client.host, request.product_name)

    def on_checkout_moved(self, event: CheckoutMoved) -> None:
        """Advertise a checkout that has moved here, if it is shared or lingering.

        This lets requests at any server find and reuse its seats.
        """
        if event.issuer == self._server and event.has_moved:
            self.lingering.withdraw(event.id)
        is_here = event.server == self._server and event.has_moved
        checkout = (
            find_client_checkout(self._grants.ledger, event.id, event.client) if is_here else None
        )
        if checkout is not None and checkout.id.startswith(LINGERING):
            self.lingering.offer_until_linger_expires(checkout)
        elif checkout is not None and not event.sharers:
            self.sharing.inherit(checkout)

    def tick(self, *, drains: bool) -> None:
        """Free expired lingering seats, and update the offers for shared seats."""
        self.lingering.tick(drains=drains)
        self.sharing.tick()
        self.idle_timeouts.tick()
        self.ends.tick()
        if self._policy_evaluator.loading is None:
            self._scan_for_reusable_seats()

    def _scan_for_reusable_seats(self) -> None:
        """Offer the next batch of existing checkouts, after a restart or a change of the rules."""
        incarnation = self._grants.incarnation
        terms = self._license_manager.terms
        policy = self._policy_evaluator.current
        before = self._scanned_for
        if incarnation != before[0] or terms is not before[1] or policy is not before[2]:
            self._scanned_for = incarnation, terms, policy
            may_be_reusable = (
                any(terms.modes.values())
                or terms.paid_modes
                or not TIMER_VERBS.isdisjoint(policy.rule_types)
                or self.sharing.sharers
                or self.lingering.has_seats
            )
            self._unscanned = iter(self._grants.ledger if may_be_reusable else ())
        for scanned in islice(self._unscanned, _SCAN_BATCH_SIZE):
            checkout = self._grants.ledger.get(scanned.id)
            if checkout is not None and checkout.id.startswith(LINGERING):
                self.lingering.offer_until_linger_expires(checkout)
            elif checkout is not None:
                self.sharing.review(checkout)
