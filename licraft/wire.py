"""The bodies of the HTTP API's requests and answers, with their limits.

Clients and servers share these classes. A request with an unknown field is refused; in answers,
unknown fields are ignored. Times are seconds. `docs/http.rst` describes the API.
"""

from __future__ import annotations

import builtins
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from licraft.pool_bodies import AskNote, Concern, WaitingFor
from licraft.pool_bodies import AuditLine as AuditLine
from licraft.pool_bodies import AuditView as AuditView
from licraft.proof_texts import Proof as Proof
from licraft.proof_texts import proof_text as proof_text

MAX_BODY_BYTES = 256 * 1024
MAX_LICENSE_BYTES = 3 * 1024 * 1024
MAX_POLICY_CHARS = 2 * 1024 * 1024
MAX_COUNT = 1_000_000
MAX_WAIT_S = 3600.0
SLICE_S = 40.0
"""A client splits a longer wait into requests of this length; servers keep its place in between."""
MAX_TOKENS = 1000
MAX_FEATURES = 100
"""How many features one call checks out."""

Name = Annotated[str, Meta(min_length=1, max_length=128)]
ShortText = Annotated[str, Meta(max_length=128)]
RequestId = Annotated[str, Meta(min_length=1, max_length=64, pattern="^[A-Za-z0-9._:-]+$(?!\n)")]
Waited = Annotated[float, Meta(ge=0, le=1e9)]
Token = Annotated[str, Meta(min_length=1, max_length=2048)]


class ClientInfo(Struct, forbid_unknown_fields=True, frozen=True, gc=False):
    """The program that sends a request, as administrators see it."""

    id: ShortText = ""
    user: ShortText = ""
    host: ShortText = ""
    pid: Annotated[int, Meta(ge=0, le=2**63 - 1)] = 0
    app: ShortText = ""
    # Servers before version 0.2 refuse a request that has one of them.
    project: ShortText | UnsetType = UNSET
    display: ShortText | UnsetType = UNSET


class CheckoutRequest(Struct, forbid_unknown_fields=True, gc=False):
    """`POST /v1/authorizations`: `count` seats of `feature`, waiting up to `wait` seconds.

    `waited` is for how many seconds the client has asked for them already, here or elsewhere: that
    is its place in the queue. `instead_of` is the token of a checkout that ends when this one is
    granted. `booking` names a job: seats that it has booked are taken from its booking.
    """

    feature: Name
    count: Annotated[int, Meta(ge=1, le=MAX_COUNT)] = 1
    wait: Annotated[float, Meta(ge=0, le=MAX_WAIT_S)] = 0.0
    version: ShortText | None = None
    nonce: ShortText | None = None
    id: RequestId | None = None
    client: ClientInfo | None = None
    # Servers before version 0.2 refuse a request that has one of these.
    waited: Waited | UnsetType = UNSET
    instead_of: Token | UnsetType = UNSET
    booking: RequestId | UnsetType = UNSET


class CheckoutsRequest(Struct, forbid_unknown_fields=True, gc=False):
    """`POST /v1/checkouts`: seats of several features, all of them or none.

    `waited` and `booking` are as for a checkout of one.
    """

    features: Annotated[
        dict[Name, Annotated[int, Meta(ge=1, le=MAX_COUNT)]],
        Meta(min_length=1, max_length=MAX_FEATURES),
    ]
    wait: Annotated[float, Meta(ge=0, le=MAX_WAIT_S)] = 0.0
    version: ShortText | None = None
    nonce: ShortText | None = None
    id: RequestId | None = None
    client: ClientInfo | None = None
    waited: Waited | UnsetType = UNSET
    booking: RequestId | UnsetType = UNSET


class HeartbeatRequest(Struct, forbid_unknown_fields=True, gc=False):
    """`POST /v1/heartbeats`: renews the checkouts of one client.

    `idle` is for how many seconds the program has not used the seats of each token.
    """

    tokens: Annotated[list[Token], Meta(max_length=MAX_TOKENS)]
    client: ShortText = ""
    servers_version: Annotated[int, Meta(ge=0)] = 0
    confirm: Annotated[dict[str, int], Meta(max_length=MAX_TOKENS)] | None = {}
    nonce: ShortText | UnsetType | None = UNSET
    # Servers before version 0.2 refuse a request that has this: see `Authorization.idle_after`.
    idle: Annotated[list[Annotated[float, Meta(ge=0)]], Meta(max_length=MAX_TOKENS)] | UnsetType = (
        UNSET
    )


class CheckinRequest(Struct, forbid_unknown_fields=True, gc=False):
    """`POST /v1/checkins`: gives seats back; safe to repeat, at any server."""

    tokens: Annotated[list[Token], Meta(max_length=MAX_TOKENS)]


class ServerEntry(Struct, frozen=True):
    """One server of the pool; role is leader|follower, state up|down|draining|new."""

    name: str
    url: str
    role: str
    state: str


class ServerList(Struct, frozen=True):
    """The pool's servers, in the order in which clients try them."""

    version: int
    list: builtins.list[ServerEntry]


class Authorization(Struct):
    """A checkout: the right to use `count` seats for `ttl` seconds after the request was sent.

    If the feature's license ends within 30 days, `expires` is its last day.
    """

    id: str
    token: str
    feature: str
    count: int
    server: str
    ttl: float
    heartbeat: float
    granted_at: str
    servers: ServerList
    # UNSET leaves the field out of answers to requests without a nonce.
    proof: Proof | UnsetType | None = UNSET
    expires: str | UnsetType = UNSET
    expires_in_days: int | UnsetType = UNSET  # by the pool clock, 0 on the last day
    # The terms of the feature's license codes beside its seats; left out if there are none.
    version: str | UnsetType | None = UNSET
    options: dict[str, str] | UnsetType = UNSET
    # After so many idle seconds the seats are taken back; left out if they are not.
    idle_after: float | UnsetType = UNSET
    ends_in: float | UnsetType = UNSET  # seconds until the time limit of the policy, if any


class CheckoutsAnswer(Struct):
    """A checkout for each feature that was asked for, by the features' names in order."""

    authorizations: list[Authorization]


class HeartbeatResult(Struct, omit_defaults=True):
    """The result for one token of a heartbeat; `status` is one of `HEARTBEAT_STATUSES`."""

    id: str
    status: str
    ttl: float | None = None
    token: str | None = None
    server: str | None = None
    retry_after: float | None = None
    down_index: int | None = None
    code: str | None = None
    ask: AskNote | None = None
    ends_in: float | None = None


HEARTBEAT_STATUSES = ("renewed", "adopted", "converted", "pending", "confirm", "lost")


class HeartbeatAnswer(Struct, omit_defaults=True):
    """Results in the order of the request's tokens, and the server list if it is newer.

    If the request has a `nonce`, `proof` signs the results that are renewed, adopted or converted.
    """

    results: list[HeartbeatResult]
    servers: ServerList | None = None
    proof: Proof | None = None


class CheckinAnswer(Struct):
    """The ids of the checkouts that this request ended, and of checkouts that had ended before."""

    released: list[str]
    unknown: list[str]


PROBLEM_TYPE = "urn:licraft:problem:"
"""How the `type` of each problem begins that a license server answers; its `code` follows."""


class Problem(Struct, omit_defaults=True):
    """The answer to a request that failed: a problem document (RFC 9457) with a stable `code`.

    `opens` is when a feature that is closed by a rule with hours can be had again, and `say` is
    the message of the rule that refuses it. `detail` and `summary` are for people and may be
    reworded; `cause` is stable, and narrows the `code`.
    """

    status: int
    code: str
    detail: str
    title: str = ""
    type: str = "about:blank"
    field: str | None = None
    in_use: int | None = None
    deployed: int | None = None
    entitled: int | None = None
    waiting: int | None = None
    sequence: int | None = None
    retry_after: float | None = None
    servers: ServerList | None = None
    opens: str | None = None
    say: str | None = None
    summary: str | None = None
    cause: str | None = None


class ServerView(Struct, omit_defaults=True):
    """One server in `GET /v1/pool`; only the answering server tells its `lease_remaining`."""

    name: str
    role: str
    state: str
    url: str
    incarnation: int
    lease_remaining: float | None
    in_use: int
    allocated: int
    peer: str = ""
    heard: bool = True
    healthy: bool = True


class LicenseView(Struct):
    """The installed license file: its number and the SHA-256 of its text; 0 and "" if none."""

    sequence: int
    sha256: str


class PoolView(Struct):
    """`GET /v1/pool`: the pool as the answering server sees it."""

    pool: str
    server: str
    # Of the answering server: serving | recovering | no_quorum | draining | starting | joining |
    # removing | removed, or refused by the others.
    state: str
    leader: str | None
    term: int
    applied_index: int
    priority: list[str]
    servers: list[ServerView]
    license: LicenseView
    trouble: list[str]
    version: str
    pool_key: str = ""
    clock: str = ""  # the time by which licenses start and expire, as 2026-12-31T23:59:59Z
    ttl: float = 0.0
    shown_as: str = ""
    advice: list[str] = []
    contact: str = ""  # whom to ask, unless `contacts` has the feature
    contacts: dict[str, str] = {}
    public: bool = False
    public_names: bool = False
    concerns: list[Concern] = []  # the lines of `trouble` and `advice`, as structured alerts
    former_ttl: float = 0.0  # a longer `ttl` that clients may still rely on; 0 if there is none


class OpenBorrow(Struct):
    """A borrow that still lacks `want` seats, `need` of them for waiting requests."""

    id: str
    server: str
    # request: takes from the free pool, down servers, the leader, the others, in this order;
    # failover: takes from the leader, the free pool, down servers, the others.
    reason: str
    want: int
    need: int
    # leader | others: the source asked for seats at the moment; null when all have been asked, and
    # the borrow waits for seats that are checked in.
    source: str | None
    # The others that the leader has asked, in this order.
    asked: list[str]
    # How many seats it has got from each source: leader | free | down | others.
    got: dict[str, int] = {}


class BorrowedView(Struct, frozen=True):
    """How many seats a server has borrowed since it was started, by their source."""

    leader: int = 0
    free: int = 0
    down: int = 0
    others: int = 0


class BorrowingView(Struct):
    """The borrowing of one feature: its limits for all servers, and the open borrows.

    `open` is in the order in which borrows are served. `sources` counts the seats that the
    answering server has borrowed.
    """

    enabled: bool
    pending: int
    open: list[OpenBorrow] = []
    sources: BorrowedView = BorrowedView()
    threshold: float | None = None
    floor: int | None = None
    cap: int | None = None


class AllocationView(Struct):
    """One server's seats of a feature, and its limits of borrowing.

    `to_give` seats are above its target, `retiring` ones are to leave service. Both go when they
    are checked in.
    """

    allocated: int
    in_use: int
    target: int | None
    threshold: float
    to_give: int = 0
    retiring: int = 0
    borrowing: bool = True
    floor: int | None = None
    cap: int | None = None


class VersionView(Struct):
    """Seats for a version and older ones; null is every version. It can get `free` seats now."""

    version: str | None
    seats: int
    free: int


class FeatureView(Struct):
    """`GET /v1/features/F`; always `free + sum(allocated) + commuters == deployed`.

    `to_give` seats are above their servers' targets, and move when they are checked in. Servers are
    `missing` seats short of their targets. `index` is the log index of this state.
    """

    feature: str
    version: str | None
    entitled: int
    deployed: int
    free: int
    in_use: int
    commuters: int
    waiting: int
    denied: int
    starts: str | None
    expires: str | None
    status: str
    borrowing: BorrowingView
    servers: dict[str, AllocationView]
    over: int = 0  # in service beyond what is licensed; falls as seats are checked in
    to_give: int = 0
    missing: int = 0
    index: int = 0
    expires_in_days: int | None = None  # by the pool clock, 0 on the last day
    warning: str | None = None
    retired: int = 0  # licensed, and taken out of service by an administrator
    booked: int = 0  # of the commuters, those that jobs have booked
    reserved: int = 0  # not in use, and kept by reservations of the policy: nobody else gets them
    overdraft: int = 0  # may be used above the licensed seats
    overdrawn: int = 0  # the seats in use above the licensed ones, by the overdraft
    versions: list[VersionView] = []  # the oldest first; empty unless there are several
    pool_waiting: int | None = None  # at all servers; None while one is of an earlier release
    waiting_for: WaitingFor = {}  # the requests that this server knows of
    wanted: int = 0  # the seats that they ask for, unless they are held back


class FeatureList(Struct):
    """`GET /v1/features`."""

    features: list[FeatureView]


class AuthorizationView(Struct):
    """One checkout in `GET /v1/authorizations`."""

    id: str
    feature: str
    count: int
    client: ClientInfo
    server: str
    granted_at: str
    last_heartbeat: str


class AuthorizationList(Struct):
    """`GET /v1/authorizations`; `as_of` is the time of each server's report, null if none came."""

    authorizations: list[AuthorizationView]
    truncated: bool
    as_of: dict[str, str | None]
    total: int | UnsetType = UNSET  # also of a truncated list, unless a server has an older release
    next: str | UnsetType = UNSET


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


class ConflictView(Struct):
    """A server that has another license file with the pool's number, and its file's SHA-256."""

    server: str
    sha256: str


class RefusedView(Struct):
    """The license file of the answering server that the pool has refused."""

    source: str
    sequence: int
    text: str


class PolicyDocument(Struct):
    """`GET /v1/policy`: the rules for the use of features; number 0 if none."""

    number: int
    text: str


class PolicyRequest(Struct, forbid_unknown_fields=True):
    """`PUT /v1/policy`: `anyway` installs a policy in which something looks like a mistake."""

    text: Annotated[str, Meta(min_length=1, max_length=MAX_POLICY_CHARS)]
    anyway: bool = False


class PolicyInstalled(Struct):
    """`PUT /v1/policy`: the number now installed and the log index of the commit."""

    number: int
    index: int


class SavedPool(Struct, forbid_unknown_fields=True):
    """`GET /v1/saved`: the settings of features, and the seats that the pool keeps.

    `time` is when it was saved. Only licraft reads `state`. It has no access tokens or keys, but it
    has the clients' secret ids and the machine hashes of offline and booked seats.
    """

    pool: str
    time: str
    state: str


class CodeRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/license/codes`: one code to add to the pool's license file.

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
    """`GET /v1/license`; `refused` is the answering server's own file if the pool refused it."""

    sequence: int
    text: str
    codes: list[CodeView]
    conflicts: list[ConflictView] = []
    refused: RefusedView | None = None


class Installed(Struct):
    """`PUT /v1/license`: the number now installed and the log index of the commit."""

    sequence: int
    index: int


class ClockAnswer(Struct):
    """`POST /v1/clock`: the pool's clock, `2026-11-21T12:00:00Z`, and the log index."""

    clock: str
    index: int
    set_back: int | None = None  # seconds; None from an earlier release
    ahead: int = 0  # seconds by which it still contradicts the server's clock


class LeaderRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/leader`: the server that shall lead."""

    server: Name


ServerName = Annotated[str, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$(?!\n)")]
SeatCount = Annotated[int, Meta(ge=0, le=MAX_COUNT)]


class DistributionRequest(Struct, forbid_unknown_fields=True):
    """`PUT /v1/features/F/distribution`: "alpha:10^beta:20" or a map; empty or null for none."""

    distribution: (
        Annotated[str, Meta(max_length=1000)]
        | Annotated[dict[ServerName, SeatCount], Meta(max_length=32)]
        | None
    )


class AllocationsRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/features/F/allocations`: puts `count` more seats in service, or retires some.

    `to` is the server that gets or loses them; without it, it is the free pool.
    """

    count: Annotated[int, Meta(ge=-MAX_COUNT, le=MAX_COUNT)]
    to: ServerName | None = None


class BorrowingRequest(Struct, forbid_unknown_fields=True):
    """`PUT /v1/features/F/borrowing`: a field left out changes nothing, null sets the default."""

    enabled: bool | UnsetType | None = UNSET
    threshold: Annotated[float, Meta(gt=0, le=1)] | UnsetType | None = UNSET
    server: ServerName | None = None
    floor: SeatCount | UnsetType | None = UNSET
    cap: SeatCount | UnsetType | None = UNSET


class ServerRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/servers`: a server that shall join, with its API's URL.

    `peer` is the `host:port` where the other servers reach it.
    """

    name: ServerName
    api: Annotated[str, Meta(max_length=300, pattern=r"^https?://[^\s/@]+$(?!\n)")]
    peer: Annotated[str, Meta(max_length=300, pattern=r"^[^\s/@]+:[0-9]{1,5}$(?!\n)")]


class ServerAnswer(Struct):
    """The state of a server after a change, and the log index of that change."""

    name: str
    state: str  # joining | removing | removed | draining | up, or what it was already
    index: int


class LeaderAnswer(Struct):
    """The server that leads now, its Raft term, and the log index of the request to transfer."""

    leader: str
    term: int
    index: int


class Readiness(Struct):
    """`GET /readyz`: 200 while `ready` (holds its lease and may grant), else 503."""

    ready: bool
    state: str
    detail: str
