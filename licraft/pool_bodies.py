"""The bodies of calls about a whole pool: its settings, its trouble, its logs, a saved state."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from msgspec import Meta, Struct

MAX_TTL_S = 7 * 86400.0
MAX_CONTACT = 200
MAIL_ADDRESS = r"^[A-Za-z0-9_.+'-]+@[A-Za-z0-9.-]+$(?!\n)"

Topic = Literal[
    "servers",
    "files",
    "certificates",
    "clocks",
    "notices",
    "licenses",
    "seats",
    "policy",
    "full",
    "denials",
    "overdraft",
    "offline",
]
"""The topics of trouble, and from `full` on those of advice."""

Severity = Literal["info", "warning", "critical"]
"""`info` is planned work or advice: it is shown, but it is not an alert."""

_Contact = Annotated[str, Meta(max_length=MAX_CONTACT)]
_Feature = Annotated[str, Meta(min_length=1, max_length=128)]
_Day = Annotated[str, Meta(pattern=r"^([0-9]{4}-[0-9]{2}-[0-9]{2})?$(?!\n)")]
_Address = Annotated[str, Meta(max_length=254, pattern=MAIL_ADDRESS)]


class PoolSettings(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`PUT /v1/pool`: settings to change; a setting that is left out stays.

    People see the pool as `shown_as`, or by its own name if that is empty. They are told to ask
    `contact`, or for some features those in `contacts`; an empty text removes one.
    No notices are sent on the `muted` topics, and those by mail go to `mail_to`, too.
    `old_ca_expires` is the day on which a CA certificate expires that clients may still use.
    """

    ttl: Annotated[float, Meta(gt=0, le=MAX_TTL_S)] | None = None
    shown_as: Annotated[str, Meta(max_length=64)] | None = None
    contact: _Contact | None = None
    contacts: Annotated[dict[_Feature, _Contact], Meta(max_length=100)] | None = None
    public: bool | None = None
    public_names: bool | None = None
    muted: Annotated[list[Topic], Meta(max_length=64)] | None = None
    mail_to: Annotated[list[_Address], Meta(max_length=20)] | None = None
    old_ca_expires: _Day | None = None


class Concern(Struct, frozen=True):
    """An alert or a piece of advice. Programs use its `code` and `params`; people read `text`.

    `about` is its subject, a server or a feature, and `fix` the command that resolves it. A server
    of an earlier release sends no `code`.
    """

    text: str
    topic: str
    about: str = ""
    code: str = ""
    severity: Severity = "warning"
    params: dict[str, str | int | float] = {}
    fix: str = ""


class SettingChanges(Struct):
    """The settings in which a saved pool differs from this one, a sentence each."""

    changes: list[str]
    left_out: list[str]


class LogLine(Struct, frozen=True):
    """One line of a server's own log."""

    time: str
    level: str
    text: str


class ServerLog(Struct):
    """`GET /v1/servers/NAME/log`: the last lines since the server's start, the oldest first."""

    lines: list[LogLine]


class SavedUsage(Struct, forbid_unknown_fields=True):
    """`PUT /v1/saved/usage`: a part of a usage log, numbered from 0; the last has no lines."""

    part: Annotated[int, Meta(ge=0)]
    lines: str


TIME_LIMIT = "time_limit"


class AskNote(Struct, frozen=True, omit_defaults=True):
    """A colleague asks for the seats. Several heartbeats may bring it: show each `id` once.

    With the `cause` `time_limit`, it is the warning that the checkout is about to end.
    """

    id: str
    by: str
    note: str
    cause: str = ""


class AuditValue(Struct, frozen=True, omit_defaults=True):
    """One value of the pool's state, before or after a change."""

    name: str
    value: str = ""
    feature: str = ""


class AuditChange(Struct, frozen=True, omit_defaults=True):
    """The structured form of an audit record. It is derived from the record, and is not hashed."""

    action: str = ""
    params: dict[str, str] = {}
    user: str = ""
    role: str = ""
    effect: str = ""
    code: str = ""
    before: list[AuditValue] = []
    after: list[AuditValue] = []


class AuditLine(Struct, frozen=True):
    """One change by an administrator, as `core.audit` records it.

    `time` is the median of the servers' wall clocks.
    """

    number: int
    index: int
    time: str
    who: str
    where: str
    what: str
    before: str
    after: str
    outcome: str
    previous: str
    sha256: str
    change: AuditChange | None = None


class AuditView(Struct):
    """`GET /v1/audit`: the number of records, the last one's hash, and the records asked for."""

    count: int
    sha256: str
    records: list[AuditLine]


class WaitingFor(TypedDict, total=False):
    """The numbers of waiting requests, by what they wait for; zeros are left out."""

    # Not a map, because the OpenAPI generator's C code does not compile with two maps in one body.
    seats: int
    limit: int
    reservation: int
    hours: int
    booking: int
    version: int
