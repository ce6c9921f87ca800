"""Bodies of the routes that connect sites to their parent pool (see `docs/operate/sites.rst`)."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from licraft.schema.fields import MAX_COUNT, Name

MAX_SITE_MESSAGE_BYTES = 1024 * 1024
SITE_CHECK_S = 15.0
"""How long a site's pool has to report before another may take its place. It retries every 10 s."""
CHECKING_SITE = "the parent is checking whether another pool is connected as the site"

SITE_NAME_PATTERN = r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$(?!\n)"
SiteName = Annotated[str, Meta(pattern=SITE_NAME_PATTERN)]
_PublicKey = Annotated[str, Meta(pattern=r"^[A-Za-z0-9_-]{43}$(?!\n)")]
_Signature = Annotated[str, Meta(pattern=r"^[A-Za-z0-9_-]{86}$(?!\n)")]
_Url = Annotated[str, Meta(max_length=512, pattern=r"^https?://[!-~]+$(?!\n)")]
_Seats = Annotated[int, Meta(ge=0, le=MAX_COUNT)]


class SiteLimitsBody(Struct, forbid_unknown_fields=True):
    """A site's limits for one feature, or its defaults.

    Null stands for the site's default, or else the built-in one.
    """

    floor: _Seats | None = None
    """The seats that the site keeps even if they are unused; 0 by default."""
    cap: _Seats | None = None
    """The most seats that the site may lease; by default, there is no limit."""
    lease: Annotated[int, Meta(ge=10, le=30 * 86_400)] | None = None
    """The seconds for which the site works without its parent, unless the vendor's terms allow
    less; 72 hours by default.
    """


class SiteSettings(Struct, forbid_unknown_fields=True):
    """New limits for a site. Each of these replaces what was set for the same features."""

    defaults: SiteLimitsBody | None = None
    """The new limits for all features; null leaves them unchanged."""
    features: Annotated[dict[Name, SiteLimitsBody], Meta(max_length=5000)] = {}
    """The new limits for single features, by feature."""


class SiteFile(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Everything that a pool needs to become a site. `credential` is a secret."""

    site: SiteName
    """The site's name."""
    parent: Name
    """The name of the parent pool."""
    parent_key: _PublicKey
    """The parent pool's public key, which signs its answers."""
    credential: Annotated[str, Meta(pattern=r"^[0-9a-f]{64}$(?!\n)")]
    """The secret with which a pool proves to the parent that it is this site."""
    urls: Annotated[list[_Url], Meta(min_length=1, max_length=16)]
    """The URLs at which the site reaches the parent's servers."""
    ca: Annotated[str, Meta(max_length=65_536)] = ""
    """The CA certificates of the parent's HTTPS servers, in PEM format."""
    proxy: Annotated[str, Meta(max_length=512)] = ""
    """The URL of an HTTP proxy through which the site reaches its parent."""
    replace: bool = False
    """Whether to take the place of another pool that is this site."""
    keep: list[Literal["urls", "ca", "proxy"]] = []
    """The fields that keep their values if the pool is this site already. With a new credential,
    only `proxy` does.
    """


class SiteWriteOff(Struct, forbid_unknown_fields=True):
    """With `earlier`, only the seats of the pools that were this site before are written off."""

    earlier: bool = False
    """Whether to free only the seats of pools that were this site before."""


class SiteChange(Struct):
    """The result of a change to a site."""

    site: str
    """The site's name."""
    index: int
    """The Raft log index of the change."""
    freed: int = 0
    """The leased seats that a write-off has freed."""
    protected: list[str] = []
    """The features of which a write-off left seats, because the vendor forbids it."""


class SiteMessage(Struct, forbid_unknown_fields=True):
    """A request from a site's leader to the parent."""

    site: SiteName
    """The site's name."""
    key: _PublicKey
    """The public key of the site's pool."""
    certificate: _Signature
    """The signature of the site's credential on `key`."""
    body: str
    """The request, as JSON text."""
    signature: _Signature
    """The signature of `key` on the request."""


class SiteReply(Struct):
    """The parent's answer to a site. The parent's pool key signs `body` and the request."""

    body: str
    """The answer, as JSON text."""
    signature: str
    """The signature of the parent's pool key on the answer and the request."""
