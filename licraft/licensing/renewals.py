"""Makes the license code that follows an older one, so that neither adds to the other's seats."""

from __future__ import annotations

import re
from datetime import date, timedelta
from typing import Any

from licraft.core.license import OVERDRAFT, LicenseCode
from licraft.errors import LicenseError
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import VendorPrivateKey

MAX_ID_CHARS = 64
TERM = re.compile(r":[0-9]{4}-[0-9]{2}-[0-9]{2}$")
"""The end of a renewal's id."""


def renewed(text: str, key: VendorPrivateKey) -> LicenseCode:
    """Read the license code to renew; LicenseError if `key` did not sign it.

    Its terms become those of the new code, so they must not be a customer's.
    """
    old = read_code(text, [key.public])
    if not old.trusted:
        raise LicenseError(
            f"the code {old.id} was not signed by this key, so its terms are not taken over: give"
            f" all of them, with --replaces {old.id}"
        )
    return old


def first_day(old: LicenseCode) -> date | None:
    """The day after an old code ends; None if it does not end."""
    return None if old.expires in (None, date.max) else old.expires + timedelta(days=1)


def terms_of(old: LicenseCode) -> dict[str, Any]:
    """The arguments of `make_code` that a code hands on to the next one: all but id and days."""
    names = ("vendor", "feature", "count", "version", "pool", "pool_key")
    overdraft = {OVERDRAFT: str(old.overdraft)} if old.overdraft else {}
    options = {**old.program_options, **overdraft}
    return {**{name: getattr(old, name) for name in names}, "options": options}


def make_renewal(key: VendorPrivateKey, old: LicenseCode, **terms: Any) -> str:
    """Make the code that follows an old one; `terms` are arguments of `make_code`.

    Terms that are None or empty are those of the old code. The new code replaces the old one, and
    begins when that ends. Its id is made of the old id and the last day, so that a second renewal
    with the same terms is the same code.
    """
    if old.expires is not None and terms.get("expires") is None:
        raise LicenseError(f"the old code ends on {old.expires}: say when the new one does")
    if terms.get("feature") not in (None, old.feature):
        raise LicenseError(f"the old code is for {old.feature}: another feature has other codes")
    kept = {**terms_of(old), "starts": first_day(old)}
    if terms.get("expires"):
        id = f"{TERM.sub('', old.id)}:{terms['expires']}"
        kept["id"] = id if len(id) <= MAX_ID_CHARS else None
    given = {name: value for name, value in terms.items() if value}
    replaces = dict.fromkeys((old.id, *given.pop("replaces", ())))
    return make_code(key, **{**kept, **given}, replaces=replaces)
