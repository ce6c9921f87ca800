"""Shares of groups, from which a busy server grants leveled checkouts without a commit.

When a leveled checkout ends on a busy server, a *share* takes its place in the group for a few
seconds. Further checkouts of the same kind add nothing to the group's charge, so the share covers
any number of them. This applies only if the seats are not added up and count toward no quota.

The rules of `quota_shares` apply here too. A request that is short of units recalls the shares, and
a checkout gets a claim of its own when it lasts longer than a second, moves, or survives a restart.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from licraft.core.prices import ProductClaim
from licraft.core.quota import QuotaClaim, group_shares_key, share_counter
from licraft.policies.policy import QuotaDemand
from licraft.server.checkout.quota_shares import MAX_IDLE_S, MAX_IN_USE_S, MAX_SHARES, QuotaShares
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.context import ServerContext
from licraft.server.seats.grants import GrantManager

_SWEEP_INTERVAL_S = 0.1


@dataclass(slots=True, eq=False)
class GroupShare:
    """This server's record of one of its shares of a group."""

    id: str
    feature: str
    member: ProductClaim
    """The kind of checkout that it covers."""
    used_s: float
    checkouts: dict[str, float] = field(default_factory=dict)
    """When each checkout that it covers began, by ID."""
    is_closed: bool = False
    """Whether it is about to be returned, and so covers no further checkout."""


class GroupShares:
    """Tracks this server's shares of groups, and decides when to take, use and return one."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        shares: QuotaShares,
        has_checkout: Callable[[str], bool],
    ) -> None:
        """`has_checkout` returns whether a checkout is on this server or is being acquired."""
        self._replicated = context.replicated
        self._now = context.clock.now
        self._grants = grants
        self._shares = shares
        self._has_checkout = has_checkout
        self.by_id: dict[str, GroupShare] = {}
        self.by_checkout: dict[str, GroupShare] = {}
        self._open: dict[ProductClaim, GroupShare] = {}
        self._sweeps = IntervalTimer(_SWEEP_INTERVAL_S)

    def reset(self) -> None:
        """Forget all shares, as `QuotaShares.reset_if_outdated` has just done."""
        self.by_id, self.by_checkout, self._open = {}, {}, {}

    def take_over(self, claim: QuotaClaim) -> GroupShare | None:
        """Return a new share to succeed an ended checkout's claim, or None if it gets none."""
        member, seats = claim.product, self._replicated.state.table.features.get(claim.feature)
        if (
            member is None
            or seats is None
            or not member.group
            or member.is_share
            or member.add_up is not None
            or member.feature in seats.capped_products
            or claim.all_keys
            or claim.terms
            or claim.proved
            or member in self._open
            or len(self.by_id) >= MAX_SHARES
            or not self._may_keep_shares(claim.feature)
        ):
            return None
        share = GroupShare(self._shares.make_share_id(), claim.feature, member, self._now())
        self.by_id[share.id] = self._open[member] = share
        return share

    def _may_keep_shares(self, feature: str) -> bool:
        shares = self._shares
        is_wanted = shares.is_recalled(group_shares_key(feature))
        return (
            shares.is_busy() and shares.is_current() and self._grants.may_grant() and not is_wanted
        )

    def cover(self, id: str, demand: QuotaDemand) -> bool:
        """Cover the checkout `id` with a share, and return False if there is none for it."""
        product, held = demand.product, self._replicated.state.rights.held
        share = None if product is None else self._open.get(product.claim)
        if share is None or product is None or demand.keys or product.cap is not None:
            return False
        claim = held.get(share.id)
        if claim is None or not claim.group or id in held or id in self.by_checkout:
            return False
        if not self._shares.is_current():
            return False
        share.used_s = share.checkouts[id] = self._now()
        self.by_checkout[id] = share
        return True

    def covered_units(self, id: str) -> int:
        """Return the units that a checkout accounts for: its share's, unless others use it too."""
        share = self.by_checkout.get(id)
        claim = (
            share and len(share.checkouts) == 1 and self._replicated.state.rights.held.get(share.id)
        )
        return claim.count if claim else 0

    def end_use(self, id: str) -> None:
        """Forget that a share covers the checkout `id`, if that checkout has ended."""
        if id in self.by_checkout and not self._has_checkout(id):
            del self.by_checkout.pop(id).checkouts[id]

    def close_due_shares(self) -> list[GroupShare]:
        """Close the shares that should be returned, and list all closed ones."""
        now = self._now()
        if not self.by_id or not self._sweeps.start_if_due(now):
            return []
        for id in list(self.by_checkout):
            self.end_use(id)
        keeps = {
            name: self._may_keep_shares(name) for name in {s.feature for s in self.by_id.values()}
        }
        closed = [
            share
            for share in self.by_id.values()
            if share.is_closed
            or not keeps[share.feature]
            or now > share.used_s + MAX_IDLE_S
            or now > next(iter(share.checkouts.values()), now) + MAX_IN_USE_S
        ]
        for share in closed:
            if not share.is_closed:
                share.is_closed = True
                del self._open[share.member]
        return closed

    def discard(self, share: GroupShare) -> None:
        """Forget a closed share whose checkouts have claims of their own."""
        del self.by_id[share.id]
        for id in share.checkouts:
            del self.by_checkout[id]

    def recall_for_waiting_requests(self) -> None:
        """Recall the shares of the units for which this server has searched the pool in vain."""
        for queue in self._grants.waiting.busy_queues():
            if queue.ready and not queue.is_searching_for_seats and self.exist_for(queue.feature):
                self._shares.start_recall([group_shares_key(queue.feature)])

    def exist_for(self, feature: str) -> bool:
        """Return whether any server has shares of groups that pay with `feature`."""
        return share_counter(group_shares_key(feature)) in self._replicated.state.rights.counts

    async def recall(self, feature: str) -> None:
        """Have all servers return their shares of these units, and wait until they have."""
        await self._shares.recall([group_shares_key(feature)])


def as_share(member: ProductClaim) -> ProductClaim:
    """Return the claim of a share that covers checkouts like `member`."""
    return replace(member, is_share=True)
