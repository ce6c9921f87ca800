"""Requests and responses that show, preview and install the license file."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from licraft.schema.fields import MAX_COUNT, Name


class LicensePreview(Struct):
    """The changes that installing a license file or license codes would make.

    There is one line per feature. `fewer` is true if the installation would reduce the number of
    seats, now or in the future.
    """

    lines: list[str]
    fewer: bool


class LicenseView(Struct):
    """The installed license file's sequence number and SHA-256, or 0 and "" if there is none."""

    sequence: int
    sha256: str


class CodeView(Struct):
    """One license code of the installed file, with its status."""

    id: str
    vendor: str
    feature: str
    version: str | None
    count: int
    starts: str | None
    expires: str | None
    pool: str | None
    status: str
    options: dict[str, str] = {}
    pool_key: str | None = None
    replaces: list[str] | None = None  # ids of codes; null if it replaces those of older versions
    overdraft: int = 0
    max_ttl: int | None = None
    no_write_off: bool = False
    grace_days: int | None = None
    # Only a price code has these fields. Its `count` is 0, because it grants no seats.
    paid_with: str | UnsetType = UNSET
    price: str | UnsetType = UNSET
    cap: int | UnsetType | None = UNSET
    level: list[str] | UnsetType = UNSET
    add_up: bool | UnsetType = UNSET
    order: int | UnsetType = UNSET
    # Only the codes of these license models have these fields. If uncounted, `count` is 0.
    uncounted: bool | UnsetType = UNSET
    named_users: int | UnsetType = UNSET
    reassign_after: int | UnsetType = UNSET


class ConflictView(Struct):
    """A server whose license file conflicts with the one installed in the pool.

    The two files have the same sequence number but different content.
    """

    server: str
    sha256: str


class RefusedView(Struct):
    """A license file on the responding server that the pool has refused to install."""

    source: str
    sequence: int
    text: str


class CodeRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/license/codes`: one license code to add to the pool's license file.

    `distribution` is "alpha:10^beta:20" or a map; without it the seats are split evenly.
    """

    code: Annotated[str, Meta(min_length=1, max_length=32 * 1024)]
    distribution: (
        Annotated[str, Meta(min_length=1, max_length=4096)]
        | Annotated[
            dict[Name, Annotated[int, Meta(ge=0, le=MAX_COUNT)]], Meta(min_length=1, max_length=64)
        ]
        | None
    ) = None
    threshold: Annotated[float, Meta(gt=0, le=1)] | None = None


class LicenseDocument(Struct, omit_defaults=True):
    """`GET /v1/license`: the installed license file and the license codes in it.

    `refused` is the responding server's own license file, if the pool rejected that file.
    """

    sequence: int
    text: str
    codes: list[CodeView]
    conflicts: list[ConflictView] = []
    refused: RefusedView | None = None


class Installed(Struct):
    """Response of `PUT /v1/license`: confirms that a license file was installed.

    It gives the file's sequence number and the log index of the commit.
    """

    sequence: int
    index: int
