"""Selection of the license codes under which a checkout may get its seats.

The state machine makes the final choice, when it commits the checkout's quota claim (see
`core.licenses.license_terms`). A claim is needed only if the choice matters: for every checkout if
the feature's codes have different options, and for one with a license proof if they differ at all.
"""

import hashlib
import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from itertools import combinations
from typing import NamedTuple, Protocol

from msgspec import Struct, UnsetType, structs

from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.counting.supply import derive_terms_demand, limit_to_terms
from licraft.core.licenses.editions import SERVER_OPTIONS, edition_of
from licraft.core.licenses.license import add_code_seats
from licraft.core.licenses.license_terms import (
    SeatsByTerms,
    TermsDemand,
    choose_terms,
    free_seats_within_limits,
    parse_terms,
    signed_terms_key,
    terms_of_code,
)
from licraft.core.licenses.renewals import list_carriers
from licraft.core.product_version import covers_version
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.quota import QuotaClaim
from licraft.licensing.codes import vendor_of
from licraft.schema.checkouts import CheckoutsRequest
from licraft.schema.license_proofs import MAX_TRUSTED_KEYS, parse_vendor_fingerprints
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.license.manager import LicenseManager
from licraft.server.license.proof_signer import ProofSigner, ProvableSeats
from licraft.server.license.terms import DEFAULT_OFFLINE_S, CodeGroup
from licraft.server.seats.token_fields import TokenFields

ANY_TERMS = "*"
"""The `CodeFilter.terms` of a site's request that needs no more than a version."""
_MAX_CACHE_ENTRIES = 10_000


class CodeFilter(Struct, frozen=True, gc=False):
    """What a checkout requires of its license code."""

    version: str | None = None
    options: tuple[str, ...] = ()
    """Options as `NAME=VALUE`."""
    vendors: tuple[str, ...] | None = None
    """For a license proof: the fingerprints of the keys that the client trusts, if it named any."""
    offline_s: float = 0.0
    """For an offline checkout: the duration that the code must allow."""
    succeeds: str = ""
    """For an application that is already running: the key of the terms that it has now."""
    terms: str = ""
    """For seats that a site is about to lease: the keys of the terms that will do, one per line."""
    is_step: bool = False
    """Whether the seats are a job step's."""


class CodeRequest(Protocol):
    """The fields of a request that determine which license codes can serve it."""

    feature: str
    version: str | None
    options: list[str] | UnsetType
    nonce: str | None


def filter_for_request(request: CodeRequest | CheckoutsRequest) -> CodeFilter:
    """Return what a checkout request requires of its license code."""
    vendors = parse_vendor_fingerprints(request.nonce) if request.nonce else None
    return CodeFilter(request.version or None, tuple(request.options or ()), vendors)


def has_options(options: Mapping[str, str], required: tuple[str, ...]) -> bool:
    """Return whether `options` include each `NAME=VALUE` in `required`."""
    return not required or {f"{name}={text}" for name, text in options.items()}.issuperset(required)


class CodeChoice(NamedTuple):
    """The license code of a new checkout. Its token records the first three fields."""

    terms: str = ""
    is_proved: bool = False
    signer: str = ""
    """The fingerprint of the key whose codes give the proof, or "" if there may be several."""
    proving: CodeGroup | None = None
    """The codes that its license proof shows."""


NO_CODE = CodeChoice()
"""For seats without options or a proof, whose code does not matter."""


@dataclass(slots=True)
class CodeSelection:
    """The groups of license codes that a checkout may use, best first."""

    groups: tuple[CodeGroup, ...]
    provable: ProvableSeats | None
    """The seats that the client's vendor has licensed, if the checkout can get a license proof."""
    demand: TermsDemand | None
    """The terms for a quota claim, or None if there are none or the pool cannot count them yet."""
    needs_claim: bool
    by_key: dict[str, CodeGroup] = field(init=False)
    best: CodeChoice = field(init=False)
    """The first of `groups`, which a checkout gets unless a claim says otherwise."""

    def __post_init__(self) -> None:
        """Index the groups, which every checkout and heartbeat with a proof looks up."""
        self.by_key = {group.key: group for group in self.groups}
        self.best = CodeChoice(
            next(iter(self.by_key), ""),
            self.provable is not None,
            self.demand.signer if self.demand else "",
            self.groups[0] if self.provable is not None else None,
        )


class CodeSelector:
    """Finds the license codes that fit a checkout, and the terms that a checkout has."""

    def __init__(
        self,
        replicated: ReplicatedState,
        license_manager: LicenseManager,
        proof_signer: ProofSigner,
    ) -> None:
        self._replicated = replicated
        self._license_manager = license_manager
        self._proof_signer = proof_signer
        self._cache: dict[tuple[str, CodeFilter], CodeSelection] = {}
        self._cached_for: tuple[object, ...] = ()
        self._latest: tuple[CodeRequest, CodeSelection] | None = None

    def select(self, feature: str, code_filter: CodeFilter) -> CodeSelection:
        """Return the codes that fit. If none that fit can give a proof, return those without."""
        self._drop_outdated_selections()
        known = self._cache
        found = known.get((feature, code_filter))
        if found is None:
            if len(known) > _MAX_CACHE_ENTRIES:
                known.clear()
            found = known[feature, code_filter] = self._compute_selection(feature, code_filter)
        return found

    def select_for_request(self, request: CodeRequest) -> CodeSelection:
        """Return the codes that fit a request. Each step of one checkout asks for them again."""
        if self._latest is not None and self._latest[0] is request:
            self._drop_outdated_selections()
            if self._latest is not None:
                return self._latest[1]
        selection = self.select(request.feature, filter_for_request(request))
        self._latest = request, selection
        return selection

    def list_required_options(self, feature: str, code_filter: CodeFilter) -> tuple[str, ...]:
        """Return the options that a client needs. One that already runs keeps its edition."""
        old = code_filter.succeeds  # Its edition may have lost its version, so that is left out.
        groups = self.select(feature, CodeFilter(succeeds=old)).groups if old else ()
        if not groups:
            return code_filter.options
        first, *others = (group.code.program_options for group in groups)
        return tuple(
            f"{name}={text}"
            for name, text in first.items()
            if name not in SERVER_OPTIONS and all(each.get(name) == text for each in others)
        )

    def _drop_outdated_selections(self) -> None:
        license_manager = self._license_manager
        source = (
            license_manager.terms,
            license_manager.vendor_keys,
            self._replicated.state.members_index,
        )
        if source != self._cached_for:
            self._cached_for = source
            self._latest = None
            self._cache.clear()

    def _compute_selection(self, feature: str, code_filter: CodeFilter) -> CodeSelection:
        terms = self._license_manager.terms
        licensed = terms.groups(feature)
        provable = None
        if code_filter.vendors is not None:
            provable = self._proof_signer.provable_seats(feature, code_filter.vendors)
        offered = licensed if provable is None else provable.groups
        groups = self._keep_fitting_groups(feature, list(offered.values()), code_filter)
        if not groups and provable is not None:
            return self.select(feature, structs.replace(code_filter, vendors=None))
        needs_claim = feature in terms.different_options
        needs_claim |= provable is not None and provable.needs_counting
        needs_claim |= code_filter.terms not in ("", ANY_TERMS) and len(licensed) > 1
        # Offline seats have no token, so only a claim can record their terms.
        needs_claim |= bool(code_filter.offline_s) and (
            provable is not None or feature in terms.modes
        )
        # A recount reads a booking's claims, and not the tokens of its steps.
        needs_claim |= code_filter.is_step and feature in terms.modes
        if not groups:
            return CodeSelection(groups, provable, None, bool(provable and provable.needs_counting))
        demand = self._build_terms_demand(feature, code_filter, groups, provable)
        return CodeSelection(groups, provable, demand, needs_claim)

    def _build_terms_demand(
        self,
        feature: str,
        code_filter: CodeFilter,
        groups: Sequence[CodeGroup],
        provable: ProvableSeats | None,
    ) -> TermsDemand:
        """Return the part of a quota claim that counts seats under the terms of `groups`."""
        licensed = self._license_manager.terms.groups(feature)
        offered = licensed if provable is None else provable.groups
        demand = derive_terms_demand(
            (group.key for group in groups),
            ((key, group.seats) for key, group in licensed.items()),
            ((key, group.seats) for key, group in offered.items() if provable),
            self._list_foreign_seats(feature, provable) if provable else (),
            self._replicated.state.editions,
        )
        keys = demand.eligible
        proved = demand.provable
        # Requests that compete for the same seats have the same name, and so wait in one order.
        # An offline checkout prefers the same codes in another order.
        named = tuple(key for key in offered if key in keys)
        has_all = dict(proved) == dict(demand.licensed)
        name = hashlib.sha256(repr((named, () if has_all else proved)).encode()).hexdigest()[:16]
        # A client that names no key may be shown the codes of another one by the next server.
        signers = provable.signers if provable and code_filter.vendors else ()
        signer = signers[0] if len(signers) == 1 else ""
        name += signer if demand.foreign else ""
        return replace(demand, name=name, signer=signer, succeeds=code_filter.succeeds)

    def _list_foreign_seats(self, feature: str, provable: ProvableSeats) -> SeatsByTerms:
        """Return the bound seats of other keys, unless they have replaced any provable ones."""
        own = 0
        foreign = dict[str, int]()
        for code in self._license_manager.terms.valid_codes(feature):
            signer = vendor_of(code, self._license_manager.vendor_keys) if code.pool_key else ""
            if signer in provable.signers:
                own += code.count + code.overdraft
            elif signer:
                key = signed_terms_key(signer, terms_of_code(code).key)
                foreign[key] = add_code_seats(foreign.get(key, 0), code)
        return tuple(foreign.items()) if own == provable.seats else ()

    def _keep_fitting_groups(
        self, feature: str, groups: list[CodeGroup], code_filter: CodeFilter
    ) -> tuple[CodeGroup, ...]:
        fitting = tuple(
            group
            for group in groups
            if covers_version(group.code.version, code_filter.version)
            and has_options(group.code.program_options, code_filter.options)
            and group.max_offline_s >= code_filter.offline_s
            and (code_filter.terms in ("", ANY_TERMS) or group.key in code_filter.terms.split("\n"))
        )
        if code_filter.offline_s:
            # Prefer the codes that do not expire while the machine is away.
            days = math.ceil(max(code_filter.offline_s, DEFAULT_OFFLINE_S) / 86_400)
            back = str(self._replicated.state.pool_day + timedelta(days=days))
            fitting = tuple(sorted(fitting, key=lambda group: group.terms.expires < back))
        if not code_filter.succeeds:
            return fitting
        old = parse_terms(code_filter.succeeds)
        editions = self._replicated.state.editions
        is_expired = old.expires < self._replicated.state.pool_day.isoformat()
        keeps_edition = code_filter.vendors is not None and not is_expired
        successors = [group for group in fitting if editions.can_succeed(group.terms, old)]
        successors.sort(key=lambda group: group.terms.options != old.options)
        by_key = {group.key: group for group in fitting}
        sold = self._license_manager.terms.groups(feature)
        carriers = list_carriers(feature, old.key, sold, editions)
        if old.key not in sold and (own := [by_key[key] for key in carriers if key in by_key]):
            if keeps_edition:  # It waits for its renewal, rather than take another order's seat.
                return tuple(group for group in own if group in successors)
            return (*own, *(group for group in successors if group not in own))
        if successors:
            return tuple(successors)
        if keeps_edition:
            return ()  # The client could keep its old code while counted under another.
        heirs = editions.list_heirs(feature, old.options, (each.terms.options for each in fitting))
        return tuple(group for group in fitting if group.terms.options in heirs) or fitting

    # -- existing checkouts -------------------------------------------------------------------

    def terms_of(self, id: str, granted: str = "") -> str:
        """Return the key of the terms that a checkout has now. Its token names those `granted`."""
        claim = self._replicated.state.quotas.claims.get(id)
        seats = claim and (claim.proved_terms or claim.terms)
        return seats[0][0] if seats else granted

    def must_have_claim(self, fields: TokenFields) -> bool:
        """Return whether the grant of a token's seats needs a claim for their terms.

        That depends on the vendor keys that the client trusts. The token names at most one of them,
        and a server guesses them for a client that names none. So every set of keys that the client
        may trust must need the claim.
        """
        key_sets: Iterable[tuple[str, ...] | None] = [None]
        if fields.is_proved:
            known = (fields.signer,) if fields.signer else ()
            others = sorted(self._proof_signer.list_signers(fields.feature).difference(known))
            sizes = range(MAX_TRUSTED_KEYS + 1 - len(known))
            key_sets = (known + more for size in sizes for more in combinations(others, size))
        filters = (CodeFilter(fields.needs or None, vendors=keys) for keys in key_sets)
        return all(self.select(fields.feature, each).needs_claim for each in filters)

    def has_licensed_edition(self, id: str, fields: TokenFields) -> bool:
        """Return whether a checkout counts toward the edition that a new sharer would be given."""
        state = self._replicated.state
        claim = state.quotas.claims.get(id)
        terms = self._license_manager.terms
        for key in dict(claim.terms if claim else ()) or [fields.license_terms]:
            given = edition_of(terms.options_under(fields.feature, key))
            if given != state.editions.known.get(parse_terms(key).options, given if key else ()):
                return False
        return True

    def limit_existing(
        self, claim: ProposedClaim, demand: TermsDemand, *, moves: bool
    ) -> ProposedClaim:
        """Return the claim with which an existing checkout gets new terms, with a license proof.

        If it `moves` to other terms, the seats of all others that need to move count as free: the
        first to claim the new terms gets them.
        """
        state = self._replicated.state
        feature = claim.feature
        others = state.quotas.copy_counters(feature, (), "")
        if (own := state.quotas.claims.get(claim.id)) is not None:
            others.adjust_counters(own, -1)
        # The state machine's count of proofs can include this claim's own seats, so allow for them.
        if claim.proofs is not None:
            every, rest = (q.count_proofs(feature, demand.foreign) for q in (state.quotas, others))
            claim = replace(claim, proofs=claim.proofs + every - rest)
        held = others.terms.get(feature, {})
        proved = others.proved_terms.get(feature, {})
        if moves:
            wanted = {state.editions.of(parse_terms(key).options) for key in demand.eligible}
            for counter, seats in ((held, demand.licensed), (proved, demand.provable)):
                for key in counter.keys() - dict(seats).keys():
                    if state.editions.of(parse_terms(key).options) in wanted:
                        del counter[key]
        claim = limit_to_terms(state, claim, demand, others)
        free = free_seats_within_limits(
            claim.terms or (),
            held if demand.licensed else None,
            others.count_proved_terms(feature, demand.foreign),
        )
        return claim if choose_terms(free, claim.count, proved=True) else replace(claim, terms=())

    def find_proving_group(
        self, id: str, feature: str, code_filter: CodeFilter, granted: str = ""
    ) -> CodeGroup | None:
        """Return the codes under which a checkout can get a license proof now, or None.

        If the checkout's own code has been renewed, that is the renewal, unless the seats must
        first be counted under it.
        """
        state = self._replicated.state
        selection = self.select(feature, code_filter)
        provable = selection.provable
        claim = state.quotas.claims.get(id)
        if provable is None:
            return None
        key = self.terms_of(id, granted)
        own = selection.by_key.get(key)
        if claim is not None and is_counted_under(claim, provable, code_filter):
            return own
        if provable.needs_counting and (selection.demand or not (claim and claim.proved)):
            return None
        if own is not None:
            return own
        successors = self.select(feature, structs.replace(code_filter, succeeds=key))
        if successors.provable is None:
            return None
        group = successors.groups[0]
        return (
            group
            if not key or selection.demand is None or self._is_plain_renewal(feature, key, group)
            else None
        )

    def _is_plain_renewal(self, feature: str, key: str, group: CodeGroup) -> bool:
        """Return whether all holders under the terms `key` can move to `group` without a claim."""
        state = self._replicated.state
        old = parse_terms(key)
        seats = state.table.features.get(feature)
        is_same = old.version == group.terms.version and state.editions.can_succeed(
            group.terms, old
        )
        has_room = seats is not None and not seats.excess_seats
        return is_same and has_room and old.expires < state.pool_day.isoformat()

    def has_fitting_terms(self, id: str, feature: str, code_filter: CodeFilter) -> bool:
        """Return whether a request could take over a checkout's seats without changing terms."""
        key = self.terms_of(id)
        return not key or key in self.select(feature, code_filter).by_key

    def restrict_to_booking(self, id: str, demand: TermsDemand) -> TermsDemand:
        """Limit a job step to the options of those booked seats that no other step has proved."""
        state = self._replicated.state
        booking = state.find_lending_entry(id)
        claim = state.quotas.claims.get(booking)
        holding = state.pool_held.get(booking)
        if claim is None or holding is None or not claim.terms:
            return replace(demand, licensed=())
        left: Counter[str] = Counter()
        for key, seats in claim.terms:
            left[parse_terms(key).options] += seats
        for step in (step for step in holding.lent if step != id and step in state.quotas.claims):
            for key, seats in state.quotas.claims[step].proved_terms:
                left[parse_terms(key).options] -= seats
        eligible = tuple(key for key in demand.eligible if left[parse_terms(key).options] > 0)
        return replace(demand, eligible=eligible, licensed=())

    def may_count_terms(self, seats: FeatureSeats) -> bool:
        """Return False if `terms_to_backfill` has nothing for any checkout of a feature."""
        return (
            bool(seats.excess_seats)
            or seats.feature in self._license_manager.terms.different_options
            or self._proof_signer.counts_proved_seats(seats.feature)
        )

    def terms_to_backfill(
        self, feature: str, claim: QuotaClaim, fields: TokenFields | None
    ) -> tuple[str, bool] | None:
        """Return the terms to record for an uncounted checkout, and whether it has a proof.

        Return None if its terms are already recorded or do not matter.
        """
        state = self._replicated.state
        terms = self._license_manager.terms
        seats = state.table.features.get(feature)
        if claim.terms or seats is None:
            return None
        key, is_proved = (fields.license_terms, fields.is_proved) if fields else ("", False)
        if is_proved and (seats.excess_seats or self._proof_signer.counts_proved_seats(feature)):
            return key, True
        if feature not in terms.different_options:
            return None
        # The earlier code had no options, or the seats were granted before the pool's upgrade.
        likely = min(
            terms.groups(feature).values(),
            key=lambda group: (
                not SERVER_OPTIONS.issuperset(group.code.program_options),
                not covers_version(group.code.version, claim.version or None),
                bool(group.code.program_options),
            ),
        )
        return key or seats.plain_terms or likely.key, is_proved


def is_counted_under(claim: QuotaClaim, provable: ProvableSeats, code_filter: CodeFilter) -> bool:
    """Return whether a claim counts its seats against the codes that a client trusts."""
    if claim.signer and not claim.is_proved_for(*(code_filter.vendors or provable.signers)):
        return False
    return bool(claim.proved_terms) and all(key in provable.groups for key, _ in claim.proved_terms)
