"""Requests and responses about the license codes that vendors publish for the pool."""

from __future__ import annotations

from msgspec import Struct

NOTHING_PUBLISHED = "the vendor has published nothing for this pool yet"
FILE_DISAPPEARED = "the vendor's file for this pool has disappeared"


class HeldUpdate(Struct, frozen=True):
    """Published codes that the pool has not installed."""

    feature: str
    """The feature of the codes."""
    codes: tuple[str, ...]
    """The IDs of the codes, which belong together."""
    reason: str
    """What the codes would take away, or why the pool rejects them."""
    rejected: bool = False
    """Whether the codes cannot be installed, even if an administrator accepts them."""


class VendorUpdates(Struct, frozen=True):
    """The result of the last check for one vendor's updates."""

    vendor: str
    """The fingerprint of the vendor's key."""
    url: str
    """The address of the vendor's file for this pool."""
    checked_at: str = ""
    """The time of the last successful check; empty if there was none."""
    failing_since: str = ""
    """When the checks began to fail; empty if the last one succeeded."""
    error: str = ""
    """Why the last check failed; empty if it succeeded."""
    note: str = ""
    """A remark about the file, such as that it is outdated; may be empty."""
    held: tuple[HeldUpdate, ...] = ()
    """Up to 20 groups of codes that wait for an administrator."""

    @property
    def was_published(self) -> bool:
        """Whether the last successful check found codes, so that a missing file is a failure."""
        return bool(self.checked_at) and self.note != NOTHING_PUBLISHED


class LicenseUpdateList(Struct):
    """`GET /v1/license/updates`: the vendors whose keys name an address for updates."""

    automatic: bool
    """Whether the responding server checks for updates by itself."""
    vendors: list[VendorUpdates]
    """The latest check for each vendor, by any server."""


class AcceptRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/license/updates/{vendor}/accept`: install the codes that are held."""

    codes: list[str]
    """The IDs of all held codes that are not `rejected`, as the administrator has reviewed them."""


class UpdateResult(Struct):
    """`POST /v1/license/updates`: what became of the codes in a vendor's published file."""

    added: list[str]
    """The IDs of the codes that were installed."""
    held: list[HeldUpdate]
    """The codes that were not installed."""
    note: str
    """A remark about the file, such as that it is outdated; may be empty."""
    sequence: int
    """The sequence number of the pool's license file."""
    index: int
    """A Raft log index at which that file is installed."""
