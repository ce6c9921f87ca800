"""Finds the features that several vendor keys have licensed, which a pool treats as one."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from licraft.core.licenses.license import UNCOUNTED_SEATS, CodeStatus, LicenseCode, LicenseFile
from licraft.core.licenses.license_expiry import group_codes_by_feature
from licraft.core.pool.state import PoolState
from licraft.licensing.codes import vendor_of
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.price_checks import COLLISION_REMEDY
from licraft.licensing.quoting import one_line


@dataclass(frozen=True, slots=True)
class SharedName:
    """A feature with codes of several keys. `keys` lists each key's seats, for people."""

    feature: str
    keys: str

    def describe(self) -> str:
        """Return the warning for a preview or an alert."""
        return (
            f"{self.feature}: licensed by several vendor keys ({self.keys}); an application that "
            "verifies the vendor key can use only the seats licensed by its own key, and any "
            f"other can use those of all. Are these different vendors? {COLLISION_REMEDY}"
        )


def find_shared_names(
    state: PoolState, file: LicenseFile, keys: Sequence[VendorPublicKey]
) -> Iterator[SharedName]:
    """Yield the features for which several keys have signed codes that are or will be valid.

    A code that another one names in `replaces` is left out, because that is how a key is rotated.
    """
    usable = CodeStatus.VALID, CodeStatus.NOT_STARTED
    for feature, codes in group_codes_by_feature(file).items():
        replaced = {id for code in codes for id in code.replaces or () if id != code.id}
        seats = Counter[str]()
        names = {}
        for code in codes if len(codes) > 1 else ():
            status = code.status(state.pool, state.pool_day, state.pool_key)
            if status in usable and code.id not in replaced:
                signer = code.signer or vendor_of(code, keys)
                seats[signer] += code.count
                names[signer] = _name_vendor(code, signer)
        if len(seats) > 1:
            parts = (f"{_format_seats(count)} by {names[key]}" for key, count in seats.items())
            yield SharedName(feature, ", ".join(parts))


def _name_vendor(code: LicenseCode, signer: str) -> str:
    key = signer or "another"
    return key if code.vendor in ("", signer) else f"{key} ({one_line(code.vendor)})"


def _format_seats(count: int) -> str:
    return "uncounted" if count >= UNCOUNTED_SEATS else str(count or "a price")
