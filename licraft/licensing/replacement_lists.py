"""The room in a license code's list of the codes that it replaces.

A code must name all its unexpired predecessors, and released servers limit the option's length.
"""

from collections.abc import Sequence
from datetime import date

from licraft.core.licenses.license import LicenseCode
from licraft.errors import LicenseError
from licraft.licensing.codes import MAX_OPTION_CHARS

READABLE_IDS_CHARS = 160
"""How much of the list readable IDs may fill. Short IDs get the rest."""
SHORT_ID_CHARS = 5


def may_share_pool(code: LicenseCode, other: LicenseCode) -> bool:
    """Return whether one pool could accept both codes, so that their seats add up."""
    is_bound_apart = len({code.pool_key, other.pool_key} - {None}) > 1
    return not (is_bound_apart or code.is_local or other.is_local)


def reject_final_id(code: LicenseCode) -> None:
    """Raise LicenseError if only the length of its ID would rule out upgrades of a code."""
    room = MAX_OPTION_CHARS - len(" ".join([*(code.replaces or ()), ""]))
    if SHORT_ID_CHARS <= room < len(code.id) and not (code.expires or code.is_local):
        raise LicenseError(
            f"with the id {code.id}, a later upgrade would have no room to name all codes that it "
            f"replaces: omit the id to get a short one, or give one of at most {room} characters"
        )


def describe_unnamed_codes(unnamed: Sequence[LicenseCode]) -> str:
    """Say what follows if a code leaves these earlier codes out of its list."""
    ids = " or ".join(each.id for each in unnamed)
    return (
        "the code has no room to name all earlier codes that it replaces. A customer who installs "
        f"it with {ids}, and without the codes in between, gets the seats of both"
    )


def explain_refusal(code: LicenseCode, unnamed: Sequence[LicenseCode], *, is_merge: bool) -> str:
    """Say why a code that leaves out earlier codes is refused, and what the vendor can do."""
    remedies = ["replace fewer codes at once"] if is_merge else []
    last_day = max(each.expires or date.max for each in unnamed)
    if last_day < (code.expires or date.max):
        remedies.append(f"let the new code start after {last_day}")
    remedies.append(
        "accept that risk by signing it with `licraft vendor code --replaces ID` without the "
        "register, and add it with `licraft vendor record`"
    )
    return f"{describe_unnamed_codes(unnamed)}. You can {', or '.join(remedies)}"
