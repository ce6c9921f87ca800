"""Grant plans, which describe how a request will get its seats.

`AdmissionController` creates them.
"""

from dataclasses import dataclass
from enum import Enum
from typing import Final

from licraft.core.licenses.named_users import PlaceRequest
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.quota import QuotaClaim
from licraft.policies.policy import QuotaDemand
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.license.code_selection import CodeFilter
from licraft.server.seats.reusable_seat_offers import SeatOffer
from licraft.server.seats.token_fields import TokenFields


class GrantKind(Enum):
    """How a request gets its seats."""

    TAKE_UNUSED = "takes"
    """The request takes unused seats, waiting for them if necessary."""
    ALREADY_GRANTED = "repeats"
    """The request is a retry, and its checkout already exists."""
    SHARE = "shares"
    """The request shares another client's seats."""
    TRY_OFFERS = "joins"
    """The request first tries shared or lingering seats that other servers offer."""
    REPLACE = "replaces"
    """The request takes over the seats of a checkout that it ends."""
    CLAIM_QUOTA = "counts"
    """A quota applies, so a quota claim must be committed before the seats are granted."""
    BOOKED = "booked"
    """The request is a job step, and takes seats from the job's booking."""


@dataclass(frozen=True, slots=True)
class Takeover:
    """The checkouts that end when a request is granted, and the `seats` that it gets from them."""

    ended: tuple[LedgerCheckout, ...] = ()
    """Lingering ones may still be on other servers."""
    claim_ids: tuple[str, ...] = ()
    """The claims that the request's claim replaces, including those of its earlier parts."""
    seats: int = 0
    group_units: int = 0
    """Those of the seats that leveled groups hold until the checkouts have ended."""
    group_claims: tuple[QuotaClaim, ...] = ()
    """The claims on those units. The rest of them are what the request's own group saves."""
    is_settled: bool = False
    """Whether it covers the request with seats of this server, so that no peer need be asked."""
    passed_claims: tuple[QuotaClaim, ...] = ()
    """What else becomes free: the limits on units that other members of the groups inherit, and
    the claims on the group units of earlier parts.
    """

    @property
    def leaves_groups(self) -> bool:
        """Whether members of leveled groups must end before the request's claim can fit."""
        return bool(self.group_units or self.passed_claims)


@dataclass(frozen=True, slots=True)
class TakeoverScope:
    """What a request's progress and its earlier parts mean for its choice of lingering seats."""

    claimed_ids: tuple[str, ...] | None = None
    """The choice is final if a claim has been committed in place of these."""
    has_searched: bool = False
    """Whether the pool has been searched for unused seats."""
    taken_ids: tuple[str, ...] = ()
    """The checkouts that the earlier parts take over."""
    spare: int = 0
    """The seats that those parts take over, less those that they need."""
    unclaimed: int = 0
    """The seats that those parts have yet to claim."""
    freed_claims: tuple[QuotaClaim, ...] = ()
    """What leveled groups stop claiming when those checkouts end."""


NO_TAKEOVER = Takeover()
_FIRST_SCOPE = TakeoverScope()


@dataclass(frozen=True, slots=True)
class AdmissionOptions:
    """Inputs to the decision on a checkout request that are not in its HTTP body."""

    instead_of: str = ""
    """The token of a checkout that the request replaces."""
    may_share: bool = True
    """Whether it may use another client's shared seats, and share its own."""
    is_reacquiring: bool = False
    """Whether the client had these seats before, so that newer policy rules do not refuse it."""
    policy_time_s: int | None = None
    """The pool time for which to evaluate the policy, if that is not now."""
    code_filter: CodeFilter | None = None
    """What the request requires of its license code, if that is more than its body says."""
    lost: TokenFields | None = None
    """The token of the lost checkout for which a heartbeat requests new seats."""
    scope: TakeoverScope = _FIRST_SCOPE
    former_checkout: TokenFields | None = None
    """Set if the client had these seats when an outage began, so that it is served first."""


DEFAULT_OPTIONS: Final = AdmissionOptions()
UNSHARED = AdmissionOptions(may_share=False)


@dataclass(slots=True)
class GrantPlan:
    """A description of how a checkout request will get its seats.

    Never change a plan. The class is not frozen only because every limited checkout creates one,
    and a frozen dataclass takes several times as long to create.

    `checkout` is the existing checkout that the request retries, shares or replaces. `demand` lists
    the quotas that the request counts against, and `needs_seats` says whether it needs unused
    seats.

    The other fields are for seat reuse. Clients that may use the same seat, either at once or right
    after a checkin, form a group:

    * `groups` names the groups that this client belongs to.
    * `offers` lists the seats on other servers that those groups may reuse.
    * `share_group` names the group that may share the new checkout, if any.
    """

    kind: GrantKind
    checkout: LedgerCheckout | None = None
    demand: QuotaDemand | None = None
    needs_seats: bool = False
    groups: tuple[str, ...] = ()
    offers: tuple[SeatOffer, ...] = ()
    share_group: str = ""
    earlier: tuple[tuple[SeatRequest, GrantPlan], ...] = ()
    """The parts of the same request that are granted first, and take the same counted feature."""
    takeover: Takeover = NO_TAKEOVER
    new_user: PlaceRequest | None = None
    """A named user's places that must be committed before the grant."""

    def cacheable_demand(self, options: AdmissionOptions) -> QuotaDemand | None:
        """Return `demand` if it is all that sets the request apart from a plain one.

        Only such a request may use a cached claim on a limit (see `claim_cache`).
        """
        is_plain = options is DEFAULT_OPTIONS and self.checkout is None and not self.groups
        return self.demand if is_plain and not self.new_user else None


FAST_PATH_PLAN: Final = GrantPlan(GrantKind.TAKE_UNUSED, needs_seats=True)
"""The plan for most requests: take unused seats, with no quota, sharing or other special
handling.
"""
