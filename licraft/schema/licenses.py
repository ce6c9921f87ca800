"""Requests and responses that show, preview and install the license file."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from licraft.schema.fields import MAX_COUNT, Name


class LicensePreview(Struct):
    """What to check before installing a license file or license codes."""

    lines: list[str]
    """Reductions, later expiries and warnings, one per line; added seats are not listed."""
    fewer: bool
    """Whether any feature would lose seats, get a narrower term or a worse price, now or later, or
    lose the distribution that an administrator has set.
    """
    unusable: str = ""
    """Why the file would be refused unless it is forced; empty if it would not."""
    summary: str = ""
    """How the change relates to the installed file, as a heading for `added` and `removed`."""
    file: int = 0
    """The number of a vendor's file that replaces its earlier codes; 0 for any other change."""
    added: list[CodeView] = []
    """The codes that the pool would gain, with the status that they would have."""
    removed: list[CodeView] = []
    """The codes that the pool would no longer have."""


class RollbackPreview(Struct):
    """`GET /v1/license/rollback`: what returning to an earlier license file would change."""

    to: int
    """The sequence number that the file had in this pool."""
    available: list[int]
    """The sequence numbers of all files to which the pool can return, newest first."""
    changes: LicensePreview
    """The differences from the installed file."""


class RollbackRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/license/rollback`: return to an earlier license file."""

    to: Annotated[int, Meta(ge=1)]
    """The sequence number that the file had in this pool."""


class LicenseView(Struct):
    """The installed license file's sequence number and SHA-256, or 0 and "" if there is none."""

    sequence: int
    """The license file's sequence number; the highest takes precedence."""
    sha256: str
    """The SHA-256 of the license file, in hexadecimal."""


class CodeView(Struct):
    """One license code of the installed file, with its status."""

    id: str
    """The id of the license code."""
    vendor: str
    """The fingerprint of the vendor's key."""
    feature: str
    """The feature's name."""
    version: str | None
    """The newest licensed version; null for any."""
    count: int
    """The number of seats; 0 for a price code or an uncounted code."""
    starts: str | None
    """The first valid day, or null."""
    expires: str | None
    """The last valid day, or null."""
    pool: str | None
    """The name of the pool for which the code was issued, if any."""
    status: str
    """The state of the code, as one word."""
    options: dict[str, str] = {}
    """The vendor's options in the license code, by name."""
    pool_key: str | None = None
    """The public key of the pool to which the code is bound, if any."""
    replaces: list[str] | None = None
    """The ids of the codes that this code replaces; null means those of older versions."""
    overdraft: int = 0
    """Extra seats that may be used beyond the licensed seats."""
    max_ttl: int | None = None
    """The vendor's limit on the ttl of seats with a proof, in seconds; null for none."""
    no_write_off: bool = False
    """Whether the vendor forbids writing off offline seats that have a proof."""
    grace_days: int | None = None
    """For how many days after the code expires seats with a proof may be kept; null for 7."""
    cancels: str | UnsetType = UNSET
    """Only for a cancellation, whose `count` is 0: the id of the code that it has removed."""
    # Only a price code has these fields. Its `count` is 0, because it grants no seats.
    paid_with: str | UnsetType = UNSET
    """For a price code, the feature whose seats (units) pay for the product."""
    price: str | UnsetType = UNSET
    """The units per seat, such as 25, or steps of SEATS:UNITS, such as 1:5,4:8,9:12."""
    cap: int | UnsetType | None = UNSET
    """For a price code, the most seats that may be in use at once; null for no cap."""
    level: list[str] | UnsetType = UNSET
    """For a price code, the attributes in which leveled programs agree."""
    add_up: bool | UnsetType = UNSET
    """Whether a group's seats of the product are added up before the price is looked up."""
    order: int | UnsetType = UNSET
    """The position among the product's prices; the lowest is tried first."""
    # Only the codes of these license models have these fields. If uncounted, `count` is 0.
    uncounted: bool | UnsetType = UNSET
    """True if the code sets no limit on seats; `count` is then 0."""
    named_users: int | UnsetType = UNSET
    """How many different people may use the feature, if that is limited."""
    reassign_after: int | UnsetType = UNSET
    """Seconds from a named user's first use until the place may be reassigned."""


class ConflictView(Struct):
    """A server whose license file conflicts with the one installed in the pool.

    The two files have the same sequence number but different content.
    """

    server: str
    """The server that has the conflicting file."""
    sha256: str
    """The SHA-256 of that server's file, in hexadecimal."""


class RefusedView(Struct):
    """A license file on the responding server that conflicts with the installed one."""

    source: str
    """The location of the license file."""
    sequence: int
    """The sequence number of the rejected license file."""
    text: str
    """The text of the rejected license file."""


class CodeRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/license/codes`: one license code to add to the pool's license file."""

    code: Annotated[str, Meta(min_length=1, max_length=32 * 1024)]
    """The signed license code to add."""
    distribution: (
        Annotated[str, Meta(min_length=1, max_length=4096)]
        | Annotated[
            dict[Name, Annotated[int, Meta(ge=0, le=MAX_COUNT)]], Meta(min_length=1, max_length=64)
        ]
        | None
    ) = None
    """The target seats per server, as alpha:10^beta:20 or a map; by default, an even split unless
    an administrator has set targets.
    """
    threshold: Annotated[float, Meta(gt=0, le=1)] | None = None
    """The fraction of a server's allocation that may be in use before it borrows."""


class LicenseDocument(Struct, omit_defaults=True):
    """`GET /v1/license`: the installed license file and the license codes in it."""

    sequence: int
    """The license file's sequence number; the highest takes precedence."""
    text: str
    """The text of the license file."""
    codes: list[CodeView]
    """The license codes."""
    conflicts: list[ConflictView] = []
    """Servers that have a different license file with the same sequence number."""
    refused: RefusedView | None = None
    """The responding server's own license file, if it is one of the `conflicts`."""


class Installed(Struct):
    """Response of `PUT /v1/license`: confirms that a license file was installed."""

    sequence: int
    """The license file's sequence number; the highest takes precedence."""
    index: int
    """A Raft log index at which the license file is installed."""
