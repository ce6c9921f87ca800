"""Finds out whose features a usage statement has, so that no vendor sees the figures of another."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from licraft.core.licenses.license import LicenseCode
from licraft.errors import LicenseError
from licraft.licensing.codes import read_codes_in, vendor_of
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.quoting import first_of, shown


@dataclass(frozen=True, slots=True)
class Vendor:
    """The owner of a key, and of the keys that have replaced it."""

    keys: frozenset[str]
    names: frozenset[str]
    """What its codes call it. A signer can put any text there."""
    features: frozenset[str]


def list_vendors(
    installed: Sequence[LicenseCode], past_files: Iterable[str], keys: Sequence[VendorPublicKey]
) -> list[Vendor]:
    """Return a pool's vendors. Its past license files show who licensed a removed feature."""
    current = {code.feature for code in installed}
    past = (code for text in past_files for code in read_codes_in(text))
    codes = [*installed, *(code for code in past if code.feature not in current)]
    signers = [code.signer or vendor_of(code, keys) or code.vendor for code in codes]
    signed = list(zip(codes, signers, strict=True))
    by_id = {(code.feature, code.id): signer for code, signer in signed}
    own = {(code.feature, code.id, signer) for code, signer in signed}
    rings = {signer: frozenset([signer]) for signer in signers}
    for code, signer in signed:
        for id in code.replaces or ():
            if (code.feature, id, signer) not in own:  # A reissued code replaces the old key's.
                ring = rings[signer] | rings[by_id.get((code.feature, id), signer)]
                rings |= dict.fromkeys(ring, ring)
    return [
        Vendor(
            ring,
            frozenset(code.vendor for code, signer in signed if signer in ring),
            frozenset(code.feature for code, signer in signed if signer in ring),
        )
        for ring in dict.fromkeys(rings.values())
    ]


def find_vendor(vendors: Sequence[Vendor], name: str) -> Vendor:
    """Return the vendor with this key fingerprint, or else this name. Raises LicenseError."""
    found = [each for each in vendors if name in each.keys]
    found = found or [each for each in vendors if name in each.names]
    if len(found) != 1:
        raise LicenseError(f"{shown(name)} is not exactly one of the vendors: {_describe(vendors)}")
    return found[0]


def list_readers(
    vendors: Sequence[Vendor], features: Collection[str], named: Collection[str]
) -> list[Vendor]:
    """Return the vendors that may read a statement of `features`, of which the user `named` some.

    Raises LicenseError if the statement may show one vendor the features of another.
    """
    owners = [each for each in vendors if each.features.intersection(features)]
    known = {name for name in features if any(name in each.features for each in owners)}
    if unknown := sorted(set(features) - known - set(named)):
        raise LicenseError(
            f"the pool no longer knows the vendor of {', '.join(first_of(unknown))}: choose the "
            "statement's vendor, or name its features"
        )
    readers = [each for each in owners if known <= each.features]
    if owners and (not readers or (readers != owners and not named)):
        raise LicenseError(
            "the statement would show a vendor the features of another, so choose one vendor: "
            + _describe(owners)
        )
    return readers


def _describe(vendors: Sequence[Vendor]) -> str:
    return "; ".join(
        f"{min(each.keys)} ({', '.join(first_of(sorted(each.features)))})" for each in vendors
    )
