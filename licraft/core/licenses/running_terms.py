"""What the holders of a seat run, whichever license code the seat is counted under."""

from collections.abc import Iterable
from typing import NamedTuple

from licraft.core.product_version import required_version_sort_key

COMBINATIONS_SINCE = 8
"""The first state version that limits combinations of terms (`core.counting.combinations`)."""
ANY_OPTIONS = "*"
"""The `RunningTerms.options` of holders that may be running every option."""


class RunningTerms(NamedTuple):
    """Options, a version and a vendor key that a program may be running together."""

    options: str
    """A digest, as in `SeatTerms`. It is empty if all codes have the same options."""
    version: str | None = None
    """None if any licensed version will do, and "" for the newest."""
    signer: str | None = None
    """The key of its proof. None if it has no proof, and "" if that may be from any key."""


Holder = tuple[RunningTerms, ...]
"""The terms of one seat, and then others that its programs may still be running.

The seat counts once toward each combination of terms that any of these includes.
"""
SeatsByHolder = tuple[tuple[Holder, int], ...]


def find_newest(versions: Iterable[str | None]) -> str | None:
    """Return the newest of some values of `RunningTerms.version`."""
    known = (each for each in versions if each is not None)
    return max(known, key=required_version_sort_key, default=None)
