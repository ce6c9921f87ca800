"""The body of error responses (RFC 9457 problem details)."""

from __future__ import annotations

from msgspec import Struct

from licraft.schema.servers import ServerList

TIME_LIMIT = "time_limit"
SEATS_MOVING = "seats_moving"
"""The `cause` of a `no_seats` denial for a feature that is uncounted, or was until just now."""
PRODUCT_CAP = "cap"
"""The `cause` if a product has no seats left, so that more units would not help."""
NAMED_USERS = "named_users"
"""The `cause` if the user has no place among the named users of a feature."""
LICENSE_EXPIRY = "license_expiry"
SITE_EXCESS = "site_excess"
SITE_LEASE = "site_lease"
"""The `cause` if a site has no valid lease for a feature, or cannot lease it at all."""
SITE_UNREACHED = "site_unreached"
"""The `cause` if a parent could not pass a request on to one of its sites."""
SEATS_WITHHELD = "seats_withheld"
"""The `cause` of a `no_seats` denial while a restored pool waits for its sites to report."""
SERVER_DOWN = "server_down"
"""The `cause` if the missing seats are held for the clients of a down or recovering server."""
QUEUED = "queued"
"""The `cause` if enough seats are unused, but earlier requests are waiting for them."""
RESERVED = "reserved"
"""The `cause` of a `limit_reached` denial if the unused seats are reserved for others."""
OVER_LIMIT = "over_limit"
"""The `cause` of a `limit_reached` denial if the request alone exceeds the limit."""
OVER_PRICE_TABLE = "over_price_table"
"""The `cause` of a `not_licensed` denial if no price covers that many seats of a product."""
OVER_LICENSE = "over_license"
"""The `cause` if enough seats are unused, but more are in service than the license allows."""
DATA_MISSING = "data_missing"
"""The `cause` of `no_quorum`, and the state in `/readyz`, while a server waits for its data."""
FINGERPRINT_PREFIX = "fingerprint:"
"""Precedes a token's fingerprint, which a client sends to learn whether the token belongs here."""
SEND_TOKEN = "send the access token itself"
"""The `detail` of `not_authorized` if the pool has a token with that fingerprint."""
TOKEN_EXPIRED = "token_expired"
"""The `cause` of `not_authorized` if a personal token or a sign-in has reached its end."""
TOKEN_UNKNOWN = "token_unknown"
"""The `cause` of `not_authorized` if the pool has no token with that fingerprint."""
SIGNING_KEY_UNKNOWN = "signing_key_unknown"
"""The `cause` of `not_authorized` with status 503, while a server fetches an ID token's key."""
RELAY_FAILED = "relay_failed"
"""The `cause` if a request for a particular server got no response from it, and changed nothing."""

PREFER_REFERRAL = "referral"
"""The `Prefer` header of a checkout that would rather go to a site's parent than wait."""

PROBLEM_TYPE = "urn:licraft:problem:"
"""The prefix of the `type` field in a license server's error responses. The `code` follows it."""


class Problem(Struct, omit_defaults=True):
    """An error response: a problem document (RFC 9457) with a stable `code`."""

    status: int
    """The HTTP status."""
    code: str
    """The stable error code."""
    detail: str
    """A human-readable explanation, which may be reworded."""
    title: str = ""
    """A short description of the error code."""
    type: str = "about:blank"
    """A URI that identifies the error code."""
    field: str | None = None
    """The invalid field or parameter."""
    in_use: int | None = None
    """The seats that are taken: checked out, offline, booked or leased to sites. Like `deployed`,
    it may count only some of the feature's seats.
    """
    deployed: int | None = None
    """The seats in service, or only those that the request could use, such as the seats of a
    version, of a job's booking or within a product's cap.
    """
    entitled: int | None = None
    """The licensed seats; in a site's `no_seats` denial, the most that it may lease."""
    waiting: int | None = None
    """The number of requests that are waiting for the feature at the responding server."""
    sequence: int | None = None
    """The sequence number of the installed license file, if a file or code is rejected."""
    retry_after: float | None = None
    """Seconds to wait before retrying."""
    servers: ServerList | None = None
    """The pool's servers; with `use_parent`, the site's own."""
    opens: str | None = None
    """When a feature with opening hours next opens, as 2026-12-24T06:00:00Z."""
    say: str | None = None
    """The message of the policy rule that denies the checkout."""
    summary: str | None = None
    """The reason for a denial, usually without the feature's name; it may be reworded."""
    cause: str | None = None
    """A stable, more specific reason than the code; new causes may be added."""
    unit: str | None = None
    """`unit` if `in_use` and `deployed` count units, otherwise omitted."""
    use_parent: bool = False
    """Whether this pool is a site whose parent pool may grant the checkout."""
    held_for_down: int | None = None
    """The unused seats that are held for the clients of a down or recovering server."""
    reserved: int | None = None
    """The seats that must stay unused because they are reserved for other users."""
    is_recovery: bool = False
    """With `held_for_down`: whether all those servers are recovering, and none is down."""
