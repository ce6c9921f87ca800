"""The choice of the checkouts that a request ends in order to use their seats.

These are the checkout that it names in `instead_of`, and seats that linger for its user on any
server. A request takes over lingering seats of what it asks for until they cover it. Units that
linger for other products end only if it would not fit otherwise.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from msgspec import structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.leveling import group_charge
from licraft.core.seats.ledger import LedgerCheckout
from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.core.seats.quota import QuotaClaim
from licraft.policies.policy import QuotaDemand
from licraft.server.checkout.model.grant_plan import (
    NO_TAKEOVER,
    AdmissionOptions,
    Takeover,
    TakeoverScope,
)
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.modes.lingering import LingerManager, lingers_for
from licraft.server.checkout.modes.sharing import SharedSeatManager
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.license.code_selection import CodeSelector, filter_for_request
from licraft.server.seats.grants import GrantManager


@dataclass(frozen=True, slots=True)
class _Need:
    """A request, and the checkout that it replaces whichever lingering seats it gets."""

    request: SeatRequest
    demand: QuotaDemand | None
    scope: TakeoverScope
    predecessor: LedgerCheckout | None


@dataclass(eq=False, repr=False)
class TakeoverPlanner:
    """Decides which existing checkouts give their seats and quotas to a request."""

    _grants: GrantManager
    _lingering: LingerManager
    _sharing: SharedSeatManager
    _code_selector: CodeSelector
    _quota_claimer: QuotaClaimer

    def find_predecessor(
        self, request: SeatRequest, client: ClientIdentity, options: AdmissionOptions
    ) -> LedgerCheckout | None:
        """Return the checkout in `instead_of`, or else a lingering member of the request's group.

        A job step cannot be replaced, nor can a checkout that other clients may share.
        """
        old = self._grants.ledger.find_by_token(options.instead_of) if options.instead_of else None
        if old is None and options.former_checkout is not None:  # It may have moved here.
            old = self._sharing.find_by_old_token(options.former_checkout)
        if old and not (is_step_checkout(old.id) or self._sharing.may_have_other_clients(old)):
            return old
        own = self._list_lingering(request, client, options) if request.is_leveled else ()
        return next((seat for seat in own if _is_alike(seat, request)), None)

    def plan(
        self,
        request: SeatRequest,
        client: ClientIdentity,
        options: AdmissionOptions,
        demand: QuotaDemand | None,
    ) -> Takeover:
        """Choose what a request takes over. If nothing is enough, that is all that it may have."""
        old = self.find_predecessor(request, client, options)
        scope = options.scope
        own = [seat for seat in self._list_lingering(request, client, options) if seat is not old]
        if old is None and not (own or scope.taken_ids):
            return NO_TAKEOVER
        need = _Need(request, demand, scope, old)
        if scope.claimed_ids is not None:
            return replace(self._build(need, own), is_settled=True)
        alike = [seat for seat in own if _is_alike(seat, request)]
        singles = [[seat] for seat in alike]
        if old is not None:
            singles.insert(0 if old.feature == request.feature else len(singles), [])
        for chosen in singles:
            if self._is_enough(need, chosen, 0):
                is_here = all(self._grants.ledger.get(seat.id) for seat in (old, *chosen) if seat)
                # A free product fits anyway, but must still look for its lingering seat at peers.
                has_seats = bool(chosen) or (old is not None and old.feature == request.feature)
                return replace(self._build(need, chosen), is_settled=is_here and has_seats)
        unused = self._count_unused(request.feature, scope)
        if not self._is_enough(need, own, unused):
            return self._build(need, own)
        if self._is_enough(need, alike, 0):
            return self._build(need, self._drop_unneeded(need, [], alike, 0))
        others = [seat for seat in own if not _is_alike(seat, request)]
        return self._build(need, self._drop_unneeded(need, alike, others, unused))

    def _list_lingering(
        self, request: SeatRequest, client: ClientIdentity, options: AdmissionOptions
    ) -> list[LedgerCheckout]:
        """Return the lingering seats that a request may take over, the closest match first."""
        if not self._lingering.has_seats:
            return []
        code_filter = options.code_filter or filter_for_request(request)
        scope = options.scope
        own = [
            seat
            for seat in self._lingering.list_known(self._lingering.linger_group(request))
            if seat.id not in scope.taken_ids
            and (scope.claimed_ids is None or seat.id in scope.claimed_ids)
            and lingers_for(seat, request.feature, client)
        ]

        def rank(seat: LedgerCheckout) -> tuple[bool, bool, int]:
            surplus = (
                seat.product.seats if seat.product else seat.count
            ) - request.client_request.count
            fits = self._code_selector.has_fitting_terms(seat.id, request.feature, code_filter)
            return surplus < 0, not fits, abs(surplus)

        return sorted(own, key=rank)

    def _drop_unneeded(
        self,
        need: _Need,
        retained: list[LedgerCheckout],
        optional: list[LedgerCheckout],
        unused: int,
    ) -> list[LedgerCheckout]:
        """Return `retained`, and those of `optional` without which the request would not fit."""
        chosen = retained + optional
        for seat in reversed(optional):
            fewer = [each for each in chosen if each is not seat]
            chosen = fewer if self._is_enough(need, fewer, unused) else chosen
        return chosen

    def _is_enough(self, need: _Need, lingering: Sequence[LedgerCheckout], unused: int) -> bool:
        """Return whether a request fits, given these lingering seats and `unused` other seats."""
        takeover = self._build(need, lingering)
        request = need.request
        if request.count > takeover.seats + unused:
            return False
        if need.demand is None:
            return True
        whole = structs.replace(request, count=request.count + need.scope.unclaimed)
        quotas = self._quota_claimer.list_quotas(whole, need.demand, takeover)
        return not any(quota.is_short for quota in quotas)

    def _count_unused(self, feature: str, scope: TakeoverScope) -> int:
        """Estimate the pool's unused seats that the other parts of the request leave."""
        grants = self._grants
        state = self._grants.state
        if scope.has_searched:  # The search has brought them all to this server.
            unused = grants.allocation(feature) - grants.ledger.in_use.get(feature, 0)
        else:
            seats = state.table.features[feature]
            used = sum(grants.in_use(name).get(feature, 0) for name in state.servers)
            unused = seats.deployed - seats.pool_held - used
        return max(0, unused) + scope.spare

    def _build(self, need: _Need, lingering: Sequence[LedgerCheckout]) -> Takeover:
        request = need.request
        old = need.predecessor
        ended = list(lingering)
        group_units = self._count_group_units(need, lingering)
        seats = sum(each.count for each in lingering) + group_units
        if old is not None and old.feature == request.feature:
            ended.insert(0, old)
            # An exchange for more seats is an ordinary checkout, and a group needs unused ones.
            seats += old.count if old.count >= request.count and not request.is_leveled else 0
        excess = self._grants.state.table.features[request.feature].excess_seats
        ids = (*([old.id] if old else ()), *(each.id for each in lingering), *need.scope.taken_ids)
        claims = tuple(self._iter_group_claims(lingering, group_units))
        passed = (*need.scope.freed_claims, *self._iter_passed_claims(need, lingering, group_units))
        seats = max(0, seats - excess)
        return Takeover(tuple(ended), ids, seats, group_units, claims, passed_claims=passed)

    def _iter_passed_claims(
        self, need: _Need, lingering: Sequence[LedgerCheckout], saved: int
    ) -> Iterator[QuotaClaim]:
        """Yield what leaves the request's limits when other members inherit unsaved units."""
        quotas = self._grants.state.quotas
        ids = {each.id for each in lingering}
        for seat in lingering:
            claim = quotas.claims.get(seat.id)
            if need.demand is None or claim is None or claim.group not in quotas.groups:
                continue
            count = claim.count - saved
            saved = max(0, saved - claim.count)
            heirs = [quotas.claims[id] for id in quotas.list_members(claim.group) if id not in ids]
            freed = set(claim.keys).difference(*(successor.keys for successor in heirs))
            keys = tuple(key for key in dict(need.demand.limits) if key in freed)
            is_joining = need.request.member and need.request.member.group == claim.group
            if count > 0 and keys and not is_joining:
                yield QuotaClaim((), claim.feature, count, keys)

    def _iter_group_claims(
        self, lingering: Sequence[LedgerCheckout], units: int
    ) -> Iterator[QuotaClaim]:
        """Yield the claims of leveled lingering seats on the `units` that their groups save."""
        for seat in lingering:
            claim = self._grants.state.quotas.claims.get(seat.id)
            if claim is not None and claim.group and (count := min(units, claim.count)):
                units -= count
                yield replace(claim.shrunk_to(count), product=None)

    def _count_group_units(self, need: _Need, lingering: Sequence[LedgerCheckout]) -> int:
        """Return the units that leveled groups save if these of their members end."""
        quotas = self._grants.state.quotas
        new = need.request.member
        saved = 0
        ids = {each.id for each in lingering}
        for name in {
            each.product.group for each in lingering if each.product
        } & quotas.groups.keys():
            before = quotas.groups[name].units
            staying = quotas.list_members(name)
            if new is not None and new.group == name:
                staying.pop(need.predecessor.id if need.predecessor else "", None)
                before = before + need.request.count
                staying[need.request.id] = new
            members = [member for id, member in staying.items() if id not in ids]
            saved += max(0, before - (group_charge(members) if members else 0))
        return saved


def _is_alike(seat: LedgerCheckout, request: SeatRequest) -> bool:
    """Return whether a seat is for the feature or product that is requested, in the same group."""
    old = seat.product
    new = request.product
    if old is None or new is None:
        return old is new
    return (old.feature, old.group) == (new.feature, new.group)
