"""Requests and responses for checkout, heartbeat and checkin, and the list of checkouts."""

from __future__ import annotations

from typing import Annotated, TypedDict

from msgspec import UNSET, Meta, Struct, UnsetType

from licraft.schema.fields import (
    MAX_ABANDONED,
    MAX_ALTERNATIVES,
    MAX_COUNT,
    MAX_FEATURES,
    MAX_TOKENS,
    MAX_WAIT_S,
    JobName,
    Name,
    RequestId,
    RequiredOptions,
    ShortText,
    Token,
    Waited,
)
from licraft.schema.license_proofs import Proof
from licraft.schema.servers import ServerList
from licraft.schema.unreached_sites import UnreachedSite


class AskNote(Struct, frozen=True, omit_defaults=True):
    """A message to the holder of a checkout, delivered in a heartbeat response.

    Normally it is another user's request to release the seats. If `cause` is `time_limit`, it is a
    warning that the checkout is about to end. Several heartbeat responses may repeat the same
    message, so show each `id` only once.
    """

    id: str
    """The id of the release request or warning."""
    by: str
    """The user who asks for the seats, or the sender of the warning."""
    note: str
    """The message to the holder."""
    cause: str = ""
    """`time_limit` for every warning that the checkout will end, whatever ends it."""


class WaitingFor(TypedDict, total=False):
    """The number of requests waiting for seats, by the reason why they have to wait.

    Reasons with a count of zero are omitted.
    """

    # Not a map, because the OpenAPI generator's C code does not compile with two maps in one body.
    seats: int
    """Requests waiting for free seats."""
    limit: int
    """Requests waiting because a policy limit or a product's cap is reached."""
    reservation: int
    """Requests waiting for seats that are not reserved."""
    hours: int
    """Requests waiting for the feature's opening hours."""
    booking: int
    """Requests waiting for seats of their job's booking."""
    version: int
    """Requests waiting for seats of their version."""


class FeatureCount(Struct, frozen=True, gc=False):
    """A number of seats of a feature: the units that were paid, or the product that they buy."""

    feature: str
    """The name of the feature or product."""
    count: int
    """The number of seats or units."""


class ClientInfo(Struct, forbid_unknown_fields=True, frozen=True, gc=False):
    """The identity of the application that sends a request, as shown to administrators."""

    id: ShortText = ""
    """An id for this run of the application, the same in all its requests; responses show a hash.
    """
    user: ShortText = ""
    """The user who runs the application."""
    host: ShortText = ""
    """The host on which the application runs."""
    pid: Annotated[int, Meta(ge=0, le=2**63 - 1)] = 0
    """The application's process id."""
    app: ShortText = ""
    """The application's name."""
    project: ShortText | UnsetType = UNSET
    """The project for which the seats are used."""
    display: ShortText | UnsetType = UNSET
    """The display on which the application runs."""


class CheckoutRequest(Struct, forbid_unknown_fields=True, gc=False):
    """`POST /v1/authorizations`: check out seats of one feature."""

    feature: Name
    """The requested feature."""
    count: Annotated[int, Meta(ge=1, le=MAX_COUNT)] = 1
    """The requested number of seats."""
    wait: Annotated[float, Meta(ge=0, le=MAX_WAIT_S)] = 0.0
    """How many seconds to wait for seats; 0 responds immediately."""
    version: ShortText | None = None
    """The application's version, which the license must cover."""
    nonce: ShortText | None = None
    """A random string that the server signs to prove that it is licensed."""
    id: RequestId | None = None
    """An idempotency key: a retry on the same server returns the same seats."""
    client: ClientInfo | None = None
    """The client that makes the request."""
    waited: Waited | UnsetType = UNSET
    """The seconds already waited on any server; they count in the queue if the pool saw the wait.
    """
    instead_of: Token | UnsetType = UNSET
    """The token of a checkout that ends when this one is granted."""
    booking: JobName | UnsetType = UNSET
    """The job whose booked seats should be used."""
    options: RequiredOptions | UnsetType = UNSET
    """The options that the license code must have, each as NAME=VALUE."""
    retry: bool | UnsetType = UNSET
    """Whether an earlier request with this id may have reached another server."""
    alternatives: Annotated[list[Name], Meta(max_length=MAX_ALTERNATIVES)] | UnsetType = UNSET
    """Further features to try, in order of preference, if `feature` cannot be granted."""


class CheckoutsRequest(Struct, forbid_unknown_fields=True, gc=False):
    """`POST /v1/checkouts`: check out seats of several features, either all or none."""

    features: Annotated[
        dict[Name, Annotated[int, Meta(ge=1, le=MAX_COUNT)]],
        Meta(min_length=1, max_length=MAX_FEATURES),
    ]
    """The number of seats, by feature."""
    wait: Annotated[float, Meta(ge=0, le=MAX_WAIT_S)] = 0.0
    """How many seconds to wait for seats; 0 responds immediately."""
    version: ShortText | None = None
    """The application's version, which the license must cover."""
    nonce: ShortText | None = None
    """A random string that the server signs to prove that it is licensed."""
    id: RequestId | None = None
    """An idempotency key: a retry on the same server returns the same seats."""
    client: ClientInfo | None = None
    """The client that makes the request."""
    waited: Waited | UnsetType = UNSET
    """The seconds already waited on any server; they count in the queue if the pool saw the wait.
    """
    booking: JobName | UnsetType = UNSET
    """The job whose booked seats should be used."""
    options: RequiredOptions | UnsetType = UNSET
    """The options that the license code must have, each as NAME=VALUE."""
    retry: bool | UnsetType = UNSET
    """Whether an earlier request with this id may have reached another server."""


class HeartbeatRequest(Struct, forbid_unknown_fields=True, gc=False):
    """`POST /v1/heartbeats`: renew the checkouts of one client."""

    tokens: Annotated[list[Token], Meta(max_length=MAX_TOKENS)]
    """The tokens of the checkouts to renew."""
    client: ShortText = ""
    """The `id` of the client."""
    servers_version: Annotated[int, Meta(ge=0)] = 0
    """The `version` of the server list that the client has."""
    confirm: Annotated[dict[str, int], Meta(max_length=MAX_TOKENS)] | None = {}
    """The `down_index` of each result that asked for confirmation, by checkout id; send it only if
    the seats are still valid.
    """
    nonce: ShortText | UnsetType | None = UNSET
    """A random string that the server signs to prove that it is licensed."""
    idle: Annotated[list[Annotated[float, Meta(ge=0)]], Meta(max_length=MAX_TOKENS)] | UnsetType = (
        UNSET
    )
    """For each token, how many seconds the application has not used its seats; send it only if a
    checkout or its heartbeat result had `idle_after`.
    """


class CheckinRequest(Struct, forbid_unknown_fields=True, gc=False):
    """`POST /v1/checkins`: check seats in. The request is idempotent, and any server accepts it."""

    tokens: Annotated[list[Token], Meta(max_length=MAX_TOKENS)]
    """The tokens of the checkouts to check in."""
    keep: Annotated[list[Token], Meta(max_length=MAX_FEATURES)] | UnsetType = UNSET
    """The tokens that a checkout request has received. If another server has also granted that
    request, the pool ends the duplicate in the background.
    """
    abandoned: Annotated[list[RequestId], Meta(max_length=MAX_ABANDONED)] | UnsetType = UNSET
    """With `keep`: the ids under which the client sent that request, if it will never use them
    again. Their checkouts end, except for those in `keep`, even after those have been checked in.
    """
    commit: bool | UnsetType = UNSET
    """Set this if another process may still use the tokens. The pool then commits the checkin
    before it frees the seats, so that no failover can bring them back. Servers before 2.0 reject
    this field.
    """


class Authorization(Struct):
    """A granted checkout: permission to use seats for a limited time."""

    id: str
    """The id of the checkout."""
    token: str
    """The secret that proves ownership of the checkout; always keep the newest one."""
    feature: str
    """The feature's name."""
    count: int
    """The number of seats."""
    server: str
    """The server that granted the seats."""
    ttl: float
    """How many seconds the seats stay valid, counted from when the request was sent."""
    heartbeat: float
    """Seconds until the next heartbeat is due."""
    granted_at: str
    """When the seats were granted, by the server's wall clock."""
    servers: ServerList
    """The pool's servers."""
    proof: Proof | UnsetType | None = UNSET
    """Proof that the server belongs to the licensed pool; omitted without a `nonce`, or if the
    seats cannot be proved.
    """
    expires: str | UnsetType = UNSET
    """The last valid day of these seats; omitted unless it is known to be within 30 days."""
    expires_in_days: int | UnsetType = UNSET
    """Days until `expires`, by the pool clock; 0 on the last day."""
    version: str | UnsetType | None = UNSET
    """The newest version that these seats cover; omitted or null if they cover all."""
    options: dict[str, str] | UnsetType = UNSET
    """The vendor's options in the license code, by name; omitted if there are none."""
    idle_after: float | UnsetType = UNSET
    """Idle seconds after which the seats are reclaimed; omitted if never."""
    ends_in: float | UnsetType = UNSET
    """Seconds until the checkout reaches its time limit; omitted if it has none."""
    paid: FeatureCount | UnsetType = UNSET
    """The units that the seats cost; for a leveled product, their part of the group's charge."""
    grace: float | UnsetType = UNSET
    """The pool's default for `licraft exec --grace`, in seconds."""


class CheckoutsAnswer(Struct):
    """The response to a multi-feature checkout: one checkout per feature, sorted by name."""

    authorizations: list[Authorization]
    """The checkouts."""


class HeartbeatResult(Struct, omit_defaults=True):
    """The result of a heartbeat for one checkout token."""

    id: str
    """The id of the checkout, which converted may change; empty for an invalid token."""
    status: str
    """For renewed, adopted, converted: the seats are valid for `ttl`; pending: retry; confirm:
    repeat the request with `confirm`; lost: stop using the seats, and then check them in.
    """
    ttl: float | None = None
    """How many seconds the seats stay valid, counted from when the request was sent."""
    token: str | None = None
    """A new token for the checkout, which replaces the one that was sent."""
    server: str | None = None
    """The server that holds the checkout now, or will hold it."""
    retry_after: float | None = None
    """Seconds to wait before retrying."""
    down_index: int | None = None
    """The value to send back in `confirm` if the seats are still valid."""
    code: str | None = None
    """Why the seats were lost."""
    ask: AskNote | None = None
    """A colleague's release request, or a warning that the checkout will end."""
    ends_in: float | None = None
    """Seconds until the checkout ends, by its time limit or by `cause`; omitted if no end is known.
    """
    license_code: int | None = None
    """The index in the proof's `codes` of the code that the seats now run under."""
    cause: str | None = None
    """What ends the checkout after `ends_in`: site_lease, site_excess or license_expiry. Lost seats
    can also have the first two.
    """
    units_license_code: int | None = None
    """The index in the proof's `codes` of the code of a product's units."""
    idle_after: float | None = None
    """Idle seconds after which the seats are reclaimed under the current policy; if it is omitted,
    keep the earlier value.
    """


HEARTBEAT_STATUSES = ("renewed", "adopted", "converted", "pending", "confirm", "lost")


class HeartbeatAnswer(Struct, omit_defaults=True):
    """The response to a heartbeat, with one result for each checkout token in the request."""

    results: list[HeartbeatResult]
    """The result for each token, in the order of the request."""
    servers: ServerList | None = None
    """The pool's servers, if the list has changed."""
    proof: Proof | None = None
    """With a `nonce`: the pool's signature over the valid results (renewed, adopted or converted)
    that it can prove. It may be omitted if there are none.
    """
    grace: float | UnsetType = UNSET
    """The pool's default for `licraft exec --grace`, in seconds."""


class CheckinAnswer(Struct):
    """The response to a checkin."""

    released: list[str]
    """The ids of the checkouts that this request checked in. Shared or lingering seats stay taken.
    """
    unknown: list[str]
    """The ids of the checkouts that had already ended, or whose server has not confirmed the
    checkin yet; an empty string for an invalid token.
    """


class AuthorizationView(Struct):
    """One checkout in `GET /v1/authorizations`."""

    id: str
    """The id of the checkout."""
    feature: str
    """The feature's name; for a product, the feature that pays."""
    count: int
    """The number of seats or units."""
    client: ClientInfo
    """The holder."""
    server: str
    """The server that holds the checkout; SITE/NAME for a site's server."""
    granted_at: str
    """When the seats were granted. It survives a move to another server, unless that server does
    not know it: at startup, a server fetches only the 10,000 oldest of each peer. It is reset if
    the seats were lost and granted again.
    """
    last_heartbeat: str
    """The time of the holder's last heartbeat."""
    product: FeatureCount | UnsetType = UNSET
    """The product and the number of its seats that these units pay for."""
    site: str | UnsetType = UNSET
    """The site that holds the checkout; omitted in the pool that was asked."""
    ttl: float | UnsetType = UNSET
    """With `site`: that site's `ttl`, in seconds."""
    idle: float | UnsetType = UNSET
    """The idle time in the holder's last heartbeat, in seconds. Omitted if it reported none, or
    less than the minimum that the license sets.
    """
    version: str | UnsetType = UNSET
    """If the feature has seats for several versions: the one that the checkout counts toward.
    Omitted if that is a code for every version.
    """
    options: list[str] | UnsetType = UNSET
    """If the feature's codes differ in their options: those that the checkout counts toward, each
    as NAME=VALUE, without the ones that all codes have.
    """
    sharers: list[ClientInfo] | UnsetType = UNSET
    """If the seats are shared: one client for each further user and host. A filter matches any of
    them, and `client` is then one that matches. Omitted while `server` does not respond.
    """

    @property
    def clients(self) -> list[ClientInfo]:
        """The holder, and those who share its seats."""
        return [self.client, *(self.sharers or ())]


class AuthorizationList(Struct):
    """`GET /v1/authorizations`: the pool's checkouts."""

    authorizations: list[AuthorizationView]
    """The checkouts."""
    truncated: bool
    """Whether the list omits further results."""
    as_of: dict[str, str | None]
    """The time of each server's data; null if there is no data from that server."""
    total: int | UnsetType = UNSET
    """The number of checkouts before truncation, on the servers with data; omitted if unknown."""
    next: str | UnsetType = UNSET
    """With a `limit`: the value to pass as `from` for the next page."""
    unreached: list[UnreachedSite] | UnsetType = UNSET
    """With `sites=true` at a parent: the sites that are missing."""
