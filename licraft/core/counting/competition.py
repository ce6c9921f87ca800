"""Questions that views put to `core.counting.admission`: what is left, and who is in the way."""

from collections.abc import Iterable

from licraft.core.counting.admission import Quota, QuotaKind, iter_quotas
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.counting.supply import limit_to_terms
from licraft.core.licenses.license_terms import TermsDemand
from licraft.core.pool.state import PoolState
from licraft.core.seats.quota import QuotaState

_PARTS_OF_LICENSE = (QuotaKind.VERSION, QuotaKind.PROOFS, QuotaKind.TERMS)


class Competition:
    """The parts of a license that a claim needs, such as the seats of one edition."""

    def __init__(self, state: PoolState, claim: ProposedClaim, terms: TermsDemand | None) -> None:
        self._state = state
        self._claim = claim
        self._terms = terms
        self._quotas = self._list_quotas(state.quotas)

    @property
    def room(self) -> int:
        """The most seats that those parts have left."""
        return max(0, min(each.headroom for each in self._quotas))

    def is_narrow(self) -> bool:
        """Return whether the claim is short of seats that only some holders compete for."""
        return any(each.is_short for each in self._quotas)

    def has_no_seats(self) -> bool:
        """Return whether the claim would not even fit into an empty pool."""
        return any(each.is_short for each in self._list_quotas(QuotaState()))

    def select_competitors(self, ids: Iterable[str]) -> set[str]:
        """Return those checkouts whose seats would help the claim most, if it `is_narrow`."""
        kinds: dict[object, tuple[QuotaState, list[str]]] = {}
        for id in ids:
            if (own := self._state.quotas.claims.get(id)) is not None:
                kind = own.terms, own.withdrawn, own.version, own.proved, own.signer
                counters, members = kinds.get(kind) or kinds.setdefault(kind, (QuotaState(), []))
                counters.adjust_counters(own, 1)
                members.append(id)
        # Checking one in may free nothing yet if a part is exceeded. So see what they take alone.
        empty = self._list_quotas(QuotaState())
        by_effect: dict[int, set[str]] = {0: set()}
        for counters, members in kinds.values():
            rooms = zip(self._quotas, self._list_quotas(counters), empty, strict=True)
            if effect := sum(
                now.is_short and its.headroom < most.headroom for now, its, most in rooms
            ):
                by_effect.setdefault(effect, set()).update(members)
        return by_effect[max(by_effect)]

    def _list_quotas(self, others: QuotaState) -> list[Quota]:
        claim = self._claim
        if self._terms is not None:
            claim = limit_to_terms(self._state, claim, self._terms, others)
        quotas = iter_quotas(self._state, claim, others)
        return [each for each in quotas if each.kind in _PARTS_OF_LICENSE]
