"""Queue order among requests that accept different, but overlapping, sets of license codes.

A waiting request registers under a name that lists the codes that it can use, and whose proof it
needs. From that name, every server can work out which free seats the request is counting on. Later
requests choose among the remaining seats.
"""

import hashlib
from collections import Counter
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache

from licraft.core.counting.admission import count_others, iter_quotas, list_free_terms
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.licenses.license_terms import (
    TermsDemand,
    choose_terms,
    count_choosable_seats,
    parse_terms,
)
from licraft.core.product_version import count_too_old_versions
from licraft.policies.policy import QuotaDemand
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.license.code_selection import CodeFilter, CodeSelection, CodeSelector
from licraft.server.seats.quota_waiters import (
    CODE_SET_INFIX,
    OVERTAKING_LANE,
    Precedence,
    QuotaWaiterRegistry,
    version_quota_name,
)
from licraft.util.memoization import memoize_by

FreeSeats = list[tuple[str, int]]
"""The free seats under each of some license terms, best first."""

_NO_PROOF = "-"
_ANY_SIGNER = "*"
_MAX_NAMED_CODES = 128
# From one request in the queue to the next, the seats that are owed change in only a few sets.
_choose_terms = lru_cache(maxsize=256)(choose_terms)


@dataclass(frozen=True, slots=True)
class _Supply:
    """The seats that a demand could get if nobody waited."""

    free: FreeSeats
    signer: str
    total: dict[str, int]
    """The free seats of the same terms for a request that needs no proof."""

    def subtract(self, taken: dict[str, Counter[str]]) -> FreeSeats:
        """Return the free seats without those that are `taken`, which are listed by signer."""
        if not taken:
            return self.free
        own = self.signer
        seats: Counter[str] = Counter()
        proofs: Counter[str] = Counter()
        for signer, its in taken.items():
            seats.update(its)
            if signer != _NO_PROOF and (signer == own or _ANY_SIGNER in (signer, own)):
                proofs.update(its)
        return [
            (key, max(0, min(count - proofs.get(key, 0), self.total[key] - seats.get(key, 0))))
            for key, count in self.free
        ]


@dataclass(frozen=True, slots=True)
class _CodeSet:
    """The codes that the requests registered under `name` can use, and whose proof they need."""

    name: str
    signer: str
    selection: CodeSelection
    supply: _Supply
    room: int
    """The most seats that one of those requests could get if nobody else waited."""


class CodeWaiters:
    """Divides the free seats of a feature's license codes between earlier and later requests."""

    def __init__(
        self,
        replicated: ReplicatedState,
        quota_waiters: QuotaWaiterRegistry,
        quota_claimer: QuotaClaimer,
        code_selector: CodeSelector,
    ) -> None:
        self._replicated = replicated
        self._quota_waiters = quota_waiters
        self._quota_claimer = quota_claimer
        self._code_selector = code_selector
        # Every request of a burst looks at the same sets, and counting one takes a pass over all
        # of the feature's codes. The counts hold until the next log entry.
        self._counted_sets = memoize_by(
            dict[Hashable, _CodeSet], key=lambda: replicated.state.index
        )

    def list_free(
        self, request: SeatRequest, demand: QuotaDemand, old_ids: Sequence[str] = ()
    ) -> FreeSeats:
        """Return the seats that a request could get in place of `old_ids` if nobody waited."""
        state = self._replicated.state
        claim = self._quota_claimer.build_claim(request, demand, old_ids)
        seats = state.table.features[request.feature]
        return list_free_terms(state, count_others(state, claim), seats, claim)

    def list_remaining(
        self,
        request: SeatRequest,
        demand: QuotaDemand,
        old_ids: Sequence[str],
        precedence: Precedence,
    ) -> FreeSeats:
        """Return the part of `list_free` that earlier requests are not counting on."""
        # Only the steps of one booking compete for the seats that they replace.
        common_ids = old_ids if precedence.lane in old_ids else ()
        taken: dict[str, Counter[str]] = {}
        rival = _build_rival_demand(demand, precedence)
        for each in self._iter_code_sets(request, rival, precedence, common_ids):
            free = each.supply.subtract(taken)
            is_proved = each.signer != _NO_PROOF
            room = each.room
            if precedence.lane == OVERTAKING_LANE:  # In other lanes, the room makes no difference.
                room = count_choosable_seats(free, proved=is_proved)
            if seats := self._quota_waiters.count_owed(each.name, precedence, room):
                chosen = _choose_terms(tuple(free), seats, proved=is_proved) or free
                taken.setdefault(each.signer, Counter()).update(dict(chosen))
        remaining = self._count_supply(request, demand, old_ids).subtract(taken)
        if demand.proofs is None:
            return remaining
        # A proof counts at its code's version, whichever version the request names.
        own: Counter[str] = Counter()
        if old_ids:
            own.update(dict(self.list_free(request, demand, old_ids)))
            own -= Counter(dict(self.list_free(request, demand)))
        left = dict(remaining)
        for keys in _group_by_version(left):
            for name, room in self._iter_version_rooms(request.feature, rival, keys[0]):
                if owed := self._quota_waiters.count_owed(name, precedence, room):
                    left |= {key: min(left[key], own[key] + max(0, room - owed)) for key in keys}
        return list(left.items())

    def is_stalled(self, request: SeatRequest, demand: QuotaDemand, precedence: Precedence) -> bool:
        """Return whether an earlier request holds up seats that it cannot take yet."""
        rival = _build_rival_demand(demand, precedence)
        for each in self._iter_code_sets(request, rival, precedence):
            if self._quota_waiters.is_stalled(each.name, precedence.order, each.room):
                return True
        return any(
            self._quota_waiters.is_stalled(name, precedence.order, room)
            for name, room in self._iter_version_rooms(request.feature, rival)
        )

    def has_waiter_ahead(self, feature: str, precedence: Precedence) -> bool:
        """Return whether an earlier request waits for particular codes or versions."""
        names = self._quota_waiters.list_code_sets(feature)
        names += (name for name, _ in self._iter_version_rooms(feature, QuotaDemand()))
        return any(self._quota_waiters.seats_ahead(name, precedence.order) for name in names)

    def name_short_versions(self, request: SeatRequest, demand: QuotaDemand) -> tuple[str, ...]:
        """Return the version quotas in which requests without terms must leave room.

        If all codes have the same options, only the seats with a proof are counted per code.
        """
        terms = demand.terms
        if terms is None or len({parse_terms(key).options for key, _ in terms.licensed}) > 1:
            return ()
        names: list[str] = []
        for key, *_ in _group_by_version(_list_usable_terms(terms, request.count)):
            rooms = self._iter_version_rooms(request.feature, demand, key)
            names += [name for name, room in rooms if room < request.count][:1]
        return tuple(names)

    def _iter_code_sets(
        self,
        request: SeatRequest,
        rival: QuotaDemand,
        precedence: Precedence,
        old_ids: Sequence[str] = (),
    ) -> Iterator[_CodeSet]:
        """Yield the sets of codes that earlier requests wait for, the smallest first."""
        feature = request.feature
        counted = {} if old_ids else self._counted_sets()
        names = self._quota_waiters.list_code_sets(feature)
        for name in sorted(names, key=lambda each: (each.count(","), each)):
            if not self._quota_waiters.seats_ahead(name, precedence.order):
                continue
            signer, _, digests = name.partition(CODE_SET_INFIX)[2].rpartition(" ")
            vendors = {_NO_PROOF: None, _ANY_SIGNER: ()}.get(signer, (signer,))
            selection = self._code_selector.select(feature, CodeFilter(vendors=vendors))
            if (terms := selection.demand) is None:
                continue
            found = counted.get((name, rival, request.count))
            if found is None or found.selection is not selection:
                usable = _select_named(terms.eligible, digests)
                proofs = selection.provable.seats if selection.provable else None
                demand = replace(rival, proofs=proofs, terms=replace(terms, eligible=usable))
                supply = self._count_supply(request, demand, old_ids)
                room = count_choosable_seats(supply.free, proved=signer != _NO_PROOF)
                found = _CodeSet(name, signer, selection, supply, room)
                counted[name, rival, request.count] = found
            yield found

    def _count_supply(
        self, request: SeatRequest, demand: QuotaDemand, old_ids: Sequence[str]
    ) -> _Supply:
        free = self.list_free(request, demand, old_ids)
        if (terms := demand.terms) is None or not terms.provable:
            return _Supply(free, _NO_PROOF, dict(free))
        unproved = replace(
            demand, proofs=None, terms=replace(terms, provable=(), signer="", foreign=())
        )
        total = dict(free + self.list_free(request, unproved, old_ids))
        return _Supply(free, _name_signer(terms), total)

    def _iter_version_rooms(
        self, feature: str, demand: QuotaDemand, terms_key: str = ""
    ) -> Iterator[tuple[str, int]]:
        """Yield the name and room of each version quota, or of those that include some terms."""
        state = self._replicated.state
        versions = state.table.features[feature].versions
        newest = len(versions) - 1
        if terms_key:
            newest = min(newest, count_too_old_versions(versions, parse_terms(terms_key).version))
        if newest <= 0:
            return
        claim = ProposedClaim(
            feature,
            1,
            keys=demand.keys,
            newer=demand.newer,
            newer_positions=demand.newer_positions,
            version=versions[newest][0],
        )
        for quota in iter_quotas(state, claim):
            yield version_quota_name(feature, quota.limit), quota.headroom


def _group_by_version(keys: Iterable[str]) -> list[list[str]]:
    groups: dict[str, list[str]] = {}
    for key in keys:
        groups.setdefault(parse_terms(key).version, []).append(key)
    return list(groups.values())


def _build_rival_demand(demand: QuotaDemand, precedence: Precedence) -> QuotaDemand:
    """Return how reserved versions apply to earlier requests: only those in a lane own any."""
    keys = demand.keys if precedence.lane else ()
    return QuotaDemand(keys, newer=demand.newer, newer_positions=demand.newer_positions)


def name_code_set(feature: str, terms: TermsDemand, count: int) -> str:
    """Return the name under which a request for `count` seats waits for its codes."""
    usable = _list_usable_terms(terms, count) or terms.eligible  # A site can lease more of them.
    digests = sorted(map(_digest, usable[:_MAX_NAMED_CODES]))
    return f"{feature}{CODE_SET_INFIX}{_name_signer(terms)} {','.join(digests)}"


def _list_usable_terms(terms: TermsDemand, count: int) -> list[str]:
    """Return the eligible terms that could ever supply some of `count` seats."""
    if count <= 1:
        return list(terms.eligible)
    eligible = set(terms.eligible)
    sold = {key: seats for key, seats in terms.provable or terms.licensed if key in eligible}
    if not terms.provable:
        return list(sold) if count <= sum(sold.values()) else []
    usable: set[str] = set()
    for first in sorted(sold, key=lambda key: parse_terms(key).sort_key):
        if first in usable:  # So are all the terms that include it.
            continue
        shown = parse_terms(first)
        combined = [key for key in sold if parse_terms(key).includes(shown)]
        if count <= sum(sold[key] for key in combined):
            usable.update(combined)
    return [key for key in sold if key in usable]


def _name_signer(terms: TermsDemand) -> str:
    return (terms.signer or _ANY_SIGNER) if terms.provable else _NO_PROOF


@lru_cache(maxsize=256)
def _select_named(keys: tuple[str, ...], digests: str) -> tuple[str, ...]:
    return tuple(key for key in keys if _digest(key) in digests)


@lru_cache(maxsize=16_384)
def _digest(key: str) -> str:
    return hashlib.sha256(key.encode()).hexdigest()[:8]
