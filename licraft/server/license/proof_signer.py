"""Signatures that prove to a client that this server belongs to the pool that its vendor licensed.

The pool's key pair is derived from a secret in the replicated state; the private key is never
stored or shown. The vendor binds license codes to the public key, and a server signs its response
whenever a request has a nonce. A client that knows its vendor's public key can therefore
distinguish the licensed pool from a copy that does not have the secret.

A client trusts only its own vendor's codes. `ProofSigner.provable_seats` says how many seats those
codes grant.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from licraft.core.licenses.license import CodeStatus, LicenseCode, license_code_statuses
from licraft.core.licenses.licensed_prices import LicensedPrice, merge_price_codes
from licraft.core.licenses.named_places import list_classes
from licraft.core.licenses.named_users import PlaceClass
from licraft.core.pool.state import PoolState
from licraft.licensing.codes import vendor_of
from licraft.licensing.keys import VendorPublicKey
from licraft.schema.license_proofs import Proof, ProvedSeats, encode_signed_message
from licraft.schema.refusal_list import SKIP_DIGITS, hash_code
from licraft.server.consensus.pool_key import PoolKey
from licraft.server.context import ServerContext
from licraft.server.license.renewals import RenewalFinder
from licraft.server.license.shared_names import find_shared_names
from licraft.server.license.terms import CodeGroup, group_codes
from licraft.util.memoization import memoize_by

_MAX_CACHE_ENTRIES = 10_000


@dataclass(frozen=True, slots=True)
class ProvableSeats:
    """The seats of a feature for which this pool can give a client a license proof.

    `groups` are the license codes that the client's vendor has bound to this pool's key, and they
    grant `seats` seats. Other codes grant `other_seats` more.
    """

    groups: dict[str, CodeGroup]
    seats: int
    other_seats: int
    needs_counting: bool
    """Whether seats with a proof are counted, because there are other seats or several terms."""
    signers: tuple[str, ...] = ()
    """The fingerprints of the keys that signed the codes in `groups`."""
    places: tuple[PlaceClass, ...] = ()
    """The places for named users in those codes. There are none if they allow anyone."""
    is_partial: bool = False
    """Whether there are both such seats and others, even if a site has not leased them yet."""


class PartlyProvableFeature(NamedTuple):
    """A feature of which only `bound` seats can get a license proof.

    `unbound` lists the ids of the license codes that are not bound to any pool's key.
    """

    feature: str
    bound: int
    unbound: list[str]


class ProofSigner:
    """Signs license proofs, which show a client that its vendor licensed this pool.

    It also finds the license codes that back each proof.
    """

    def __init__(
        self, context: ServerContext, vendor_keys: Callable[[], Sequence[VendorPublicKey]]
    ) -> None:
        """`vendor_keys` returns the public keys with which this server verifies license codes."""
        self._context = context
        self._vendor_keys = vendor_keys
        self._server = context.name
        self._key: PoolKey | None = None
        self._key_secret = ""
        self._provable_cache = memoize_by(
            dict[tuple[str, tuple[str, ...]], ProvableSeats], key=self._cache_dependencies
        )
        self._price_cache = memoize_by(
            dict[tuple[str, tuple[str, ...]], tuple[LicensedPrice, ...]],
            key=self._cache_dependencies,
        )
        self._renewals = memoize_by(
            lambda: RenewalFinder(context.state, vendor_keys()), key=self._cache_dependencies
        )
        self._signers = memoize_by(self._find_signers, key=self._cache_dependencies)
        self.partly_provable_features = memoize_by(
            self._find_partly_provable_features, key=self._cache_dependencies
        )
        self.shared_names = memoize_by(
            lambda: list(find_shared_names(context.state, context.state.license, vendor_keys())),
            key=self._cache_dependencies,
        )

    def sign_proof(self, nonce: str, version: int, seats: Sequence[ProvedSeats]) -> Proof:
        """Sign a license proof for `seats`, in this `version` of the signed message."""
        key = self.key
        server = self._server
        uplink = self._context.replicated.state.uplink
        licensed = key.public if uplink is None else uplink.connection.parent_key
        text = encode_signed_message(version, nonce, server, licensed, seats)
        if uplink is None:
            return Proof(licensed, server, key.sign(text))
        return Proof(licensed, server, key.sign(text), site=uplink.delegation)

    def may_be_renewed(self, code: LicenseCode) -> bool:
        """Return whether the license has a renewal for the feature of a code that expires."""
        return code.expires is not None and self._renewals().is_renewed(code.feature)

    def add_renewal(self, proof: Proof, code: LicenseCode, vendors: tuple[str, ...]) -> None:
        """Add the installed renewal, if there is one, of a code that the proof shows."""
        if not self.may_be_renewed(code):
            return
        if renewal := self._renewals().find_last_renewal(code, vendors):
            proof.renewals = proof.renewals or {}
            proof.renewals[code.code.rpartition(".")[2]] = renewal.code

    @property
    def key(self) -> PoolKey:
        """The pool's key pair."""
        secret = self._context.replicated.state.secret
        if self._key is None or secret != self._key_secret:
            self._key = PoolKey(secret)
            self._key_secret = secret
        return self._key

    def counts_proved_seats(self, feature: str) -> bool:
        """Return whether the feature's seats with a proof are counted for any vendor's clients."""
        views = (self.provable_seats(feature, (key.fingerprint,)) for key in self._vendor_keys())
        return any(view.needs_counting for view in views)

    def list_signers(self, feature: str) -> set[str]:
        """Return the fingerprints of the keys that signed a feature's codes, valid or not."""
        return self._signers().get(feature, set())

    def _find_signers(self) -> dict[str, set[str]]:
        signers: dict[str, set[str]] = {}
        for code in self._context.state.license.codes:
            if signer := vendor_of(code, self._vendor_keys()):
                signers.setdefault(code.feature, set()).add(signer)
        return signers

    def provable_seats(self, feature: str, vendors: tuple[str, ...] = ()) -> ProvableSeats:
        """Return the seats of a feature that were licensed by the vendors that a client trusts.

        `vendors` holds the fingerprints of those vendors' keys. Clients of the earliest releases
        send none, so the server has to guess. If the vendor has rotated its key, different servers
        guess different keys, and a client that cannot verify one server's proof tries the next
        server.
        """
        known = self._provable_cache()
        found = known.get((feature, vendors))
        if found is None:
            if len(known) > _MAX_CACHE_ENTRIES:
                known.clear()
            found = known[feature, vendors] = self._compute_provable_seats(feature, vendors)
        return found

    def provable_prices(self, product: str, vendors: tuple[str, ...]) -> tuple[LicensedPrice, ...]:
        """Return the prices for which a client's vendors have bound both a product and units."""
        known = self._price_cache()
        found = known.get((product, vendors))
        if found is None:
            if len(known) > _MAX_CACHE_ENTRIES:
                known.clear()
            codes = [
                c for c in self._context.state.license.codes if c.feature == product and c.price
            ]
            found = known[product, vendors] = merge_price_codes(
                code
                for code in self._find_proving_codes(codes, vendors)
                if self._has_provable_units(code, vendors)
            )
        return found

    def _has_provable_units(self, code: LicenseCode, vendors: tuple[str, ...]) -> bool:
        """Return whether the vendor of a price code has also licensed the units that it costs."""
        units = self.provable_seats(code.price.paid_with if code.price else "", vendors)
        # A client sees only the price code, so it would not notice a wrong guess for the units.
        is_same_vendor = bool(vendors) or vendor_of(code, self._vendor_keys()) in units.signers
        is_leasable = self._context.state.uplink is not None and bool(units.groups)
        return (units.seats > 0 or is_leasable) and is_same_vendor

    def _cache_dependencies(self) -> tuple[object, ...]:
        """Return the values that invalidate the cached results when they change."""
        state = self._context.state
        # Comparing a license file with itself is fast.
        return (
            state.license,
            state.pool_day,
            state.version,
            state.members_index,
            self._vendor_keys(),
        )

    def _find_partly_provable_features(self) -> list[PartlyProvableFeature]:
        """Return the features of which a client that requires a proof can get only some seats."""
        state = self._context.state
        if state.uplink is not None:
            return []
        by_feature: dict[str, list[LicenseCode]] = {}
        for code in _valid_license_codes(
            _evaluate_codes_in_isolation(state, list(state.license.codes))
        ):
            by_feature.setdefault(code.feature, []).append(code)
        needed = {
            code.price.paid_with
            for codes in by_feature.values()
            for code in codes
            if code.price and code.pool_key == state.pool_key
        }
        found = (
            self._split_by_binding(name, codes, pays_for_bound=name in needed)
            for name, codes in by_feature.items()
        )
        return [each for each in found if each is not None]

    def _split_by_binding(
        self, feature: str, codes: list[LicenseCode], *, pays_for_bound: bool
    ) -> PartlyProvableFeature | None:
        """Return how many of a feature's seats are bound to this pool, unless all of them are.

        A feature without any bound seats is reported only if it `pays_for_bound` price codes, whose
        applications expect a proof.
        """
        own = self._context.state.pool_key
        bound = [code.count for code in codes if code.pool_key == own and code.price is None]
        unbound = [code.id for code in codes if code.pool_key != own]
        is_partial = unbound and (bound or pays_for_bound)
        return PartlyProvableFeature(feature, sum(bound), unbound) if is_partial else None

    def _compute_provable_seats(self, feature: str, vendors: tuple[str, ...]) -> ProvableSeats:
        """Count the seats in the license codes that were signed by the keys in `vendors`."""
        state = self._context.state
        codes = [code for code in state.license.codes if code.feature == feature and not code.price]
        proving = self._find_proving_codes(codes, vendors)
        seats = _total_seats(proving)
        valid = _valid_license_codes(_evaluate_codes_in_isolation(state, codes))
        other_seats = max(0, _total_seats(valid) - seats)
        groups = group_codes(proving, set(valid).difference(proving))
        if state.uplink is None:  # Or a small code could hide a large one that the client refuses.
            groups |= group_codes(sorted(proving, key=lambda c: (_total_seats([c]), c.named_users)))
        terms_differ = len(groups) > 1
        signers = tuple(sorted({vendor_of(code, self._vendor_keys()) for code in proving}))
        is_partial = bool(seats and other_seats)
        needs_counting = terms_differ or is_partial
        if state.uplink is not None and proving:
            # A site can lease the other seats at any moment, and would then have no counts.
            needs_counting |= proving != valid
            is_partial |= set(proving) < set(valid)
        return ProvableSeats(
            groups, seats, other_seats, needs_counting, signers, list_classes(proving), is_partial
        )

    def _find_proving_codes(
        self, codes: list[LicenseCode], vendors: tuple[str, ...]
    ) -> list[LicenseCode]:
        """Return the valid ones of `codes` that the keys in `vendors` have bound to this pool.

        When a vendor rotates its signing key, its new codes supersede the old ones. The old codes
        still count here, so that clients that know only the old key can still get license proofs.

        `vendors` may also name canceled codes that the client refuses.
        """
        state = self._context.state
        keys = self._vendor_keys()
        signers = {code.code: vendor_of(code, keys) for code in codes}
        if not vendors:
            statuses = _evaluate_codes_in_isolation(state, codes)
            bound = [pair for pair in statuses if pair[0].pool_key == state.pool_key]
            likely = _guess_vendor_keys(bound, signers)
            place = (
                list(state.servers).index(self._context.name)
                if self._context.name in state.servers
                else 0
            )
            vendors = (likely[place % len(likely)],)
        own = _valid_license_codes(
            _evaluate_codes_in_isolation(
                state, [code for code in codes if signers[code.code] in vendors]
            )
        )
        proving = [code for code in own if code.pool_key == state.pool_key]
        # A client that has no other code to use learns the reason from the canceled one.
        return [c for c in proving if hash_code(c.code)[:SKIP_DIGITS] not in vendors] or proving


type _Statuses = list[tuple[LicenseCode, CodeStatus]]


def _guess_vendor_keys(bound: _Statuses, signers: dict[str, str]) -> list[str]:
    """Guess which vendor key a client trusts, when the client does not say.

    Return one or two candidates. The first is the key that signed the last valid license code,
    which keeps a single-server pool compatible with the earliest releases. The second, if there is
    one, is a different key that signed a code that has since been superseded.
    """
    latest = next((signers[c.code] for c, its in reversed(bound) if its is CodeStatus.VALID), "")
    replaced = (signers[c.code] for c, its in bound if its is CodeStatus.SUPERSEDED)
    first = next((signer for signer in replaced if signer not in ("", latest)), None)
    return [latest or "none"] if first is None else [latest, first]


def _evaluate_codes_in_isolation(state: PoolState, codes: list[LicenseCode]) -> _Statuses:
    """Pair each license code with the status it would have in a file of only `codes`."""
    license = replace(state.license, codes=tuple(codes))
    which = (state.pool, state.pool_day, state.pool_key, state.version)
    return list(zip(codes, license_code_statuses(license, *which), strict=True))


def _valid_license_codes(statuses: _Statuses) -> list[LicenseCode]:
    return [code for code, status in statuses if status is CodeStatus.VALID]


def _total_seats(codes: Iterable[LicenseCode]) -> int:
    return sum(code.count + code.overdraft for code in codes)
