"""Cancellations: signed statements that a license code must never be valid again.

A cancellation has the form of a code that expired long ago, so it grants nothing in any release. It
has no effect on a code that expires by the sale's last day anyway. If that day is still to come,
the vendor also signs an ordinary replacement that lasts until then. Pools, sites and applications
therefore need no second kind of end date.
"""

import hashlib
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import date

from licraft.core.licenses.license import CANCELLATION_EXPIRES, CANCELS, LAST_DAY, LicenseCode
from licraft.licensing.codes import make_code, read_code, vendor_of
from licraft.licensing.keys import VendorPrivateKey, VendorPublicKey

_COPIED_FIELDS = ("vendor", "feature", "pool", "pool_key", "machine", "trial_days")


def make_cancellation(
    key: VendorPrivateKey, code: LicenseCode, last_day: date | None, others: Iterable[str] = ()
) -> LicenseCode:
    """Sign the cancellation of `code`, and of the codes with the IDs `others`.

    Without a `last_day`, the sale has moved, and continues in another pool or on another machine.
    """
    subject = f"{key.public.fingerprint} {code.feature} {code.id} {last_day}"
    text = make_code(
        key,
        **{name: getattr(code, name) for name in _COPIED_FIELDS},
        id=f"cancel-{hashlib.sha256(subject.encode()).hexdigest()[:16]}",
        count=1,
        replaces=others,
        expires=CANCELLATION_EXPIRES,
        options={CANCELS: code.id} | ({LAST_DAY: str(last_day)} if last_day else {}),
    )
    return read_code(text, [key.public])


def last_day_of(cancellation: LicenseCode) -> date | None:
    """Return the last day of the sale that a cancellation ends, or None if the sale has moved."""
    with suppress(ValueError):
        return date.fromisoformat(dict(cancellation.options).get(LAST_DAY, ""))
    return None


def explain_foreign_key(
    cancellation: LicenseCode, codes: Sequence[LicenseCode], keys: Sequence[VendorPublicKey]
) -> str:
    """Return a warning if only other keys have signed the feature's `codes`, or else "".

    Such a cancellation applies, because a vendor may have lost its old key. But any vendor could
    have signed it, so an administrator can undo it.
    """
    sold = (c for c in codes if c.feature == cancellation.feature and c.trusted and not c.cancels)
    signer, *others = (code.signer or vendor_of(code, keys) for code in (cancellation, *sold))
    if not others or signer in others:
        return ""
    return (
        f"the code {cancellation.cancels} is canceled by the key {signer}, which has signed none "
        f"of the codes for {cancellation.feature}. Unless its vendor has changed its key, that is "
        "another vendor's. A rollback undoes this, and so does installing the code with --alone"
    )


class Cancellations:
    """The trusted cancellations among some codes, indexed by the codes that they name."""

    def __init__(self, codes: Iterable[LicenseCode] = ()) -> None:
        self._by_code: dict[tuple[str, str, str], list[LicenseCode]] = {}
        for code in codes:
            self.add(code)

    def add(self, code: LicenseCode) -> None:
        """Add a code if it is a trusted cancellation."""
        for id in (code.cancels, *(code.replaces or ())) if code.cancels and code.trusted else ():
            self._by_code.setdefault((code.vendor, code.feature, id), []).append(code)

    def has_cancellation(self, code: LicenseCode) -> bool:
        """Return whether `code` is one of these cancellations."""
        known = self._by_code.get((code.vendor, code.feature, code.cancels), ())
        return any(each.code == code.code for each in known)

    def list_for(self, code: LicenseCode) -> list[LicenseCode]:
        """Return the cancellations that name `code`, even if it expires by their last day."""
        return self._by_code.get((code.vendor, code.feature, code.id), [])

    def list_voiding(self, code: LicenseCode) -> list[LicenseCode]:
        """Return the cancellations that make `code` void."""
        ends = code.expires or date.max
        return [each for each in self.list_for(code) if (last_day_of(each) or date.min) < ends]

    def __contains__(self, code: LicenseCode) -> bool:
        return bool(self._by_code and self.list_voiding(code))
