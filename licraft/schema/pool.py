"""Requests and responses about the whole pool: its status, settings, alerts and backups."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from licraft.schema.license_updates import VendorUpdates
from licraft.schema.licenses import LicenseView
from licraft.schema.servers import ServerView

MAX_TTL_S = 7 * 86400.0
MAX_GRACE_S = 7 * 86400.0
MAX_BACKUP_INTERVAL_S = 366 * 86400.0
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
"""The topics of alerts. `full` and the topics after it are for advisories."""

Severity = Literal["info", "warning", "critical"]
"""The severity of a problem. `info` marks planned work or advice, which is shown but not
alerted.
"""

_Contact = Annotated[str, Meta(max_length=MAX_CONTACT)]
_Feature = Annotated[str, Meta(min_length=1, max_length=128)]
_Day = Annotated[str, Meta(pattern=r"^([0-9]{4}-[0-9]{2}-[0-9]{2})?$(?!\n)")]
_Address = Annotated[str, Meta(max_length=254, pattern=MAIL_ADDRESS)]


class PoolSettings(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`PUT /v1/pool`: the settings to change. Omitted settings stay unchanged."""

    ttl: Annotated[float, Meta(gt=0, le=MAX_TTL_S)] | None = None
    """How many seconds a seat stays valid without a heartbeat."""
    shown_as: Annotated[str, Meta(max_length=64)] | None = None
    """The pool's display name; empty to show the pool's own name."""
    contact: _Contact | None = None
    """Whom users should ask for help; an empty string removes the contact."""
    contacts: Annotated[dict[_Feature, _Contact], Meta(max_length=100)] | None = None
    """Contacts that override `contact`, by feature; an empty string removes one."""
    public: bool | None = None
    """Whether guests without a token may see seat usage."""
    public_names: bool | None = None
    """Whether guests may also see user and host names."""
    muted: Annotated[list[Topic], Meta(max_length=64)] | None = None
    """The alert topics for which no notifications are sent."""
    mail_to: Annotated[list[_Address], Meta(max_length=20)] | None = None
    """Email addresses to notify, in addition to those in the configuration."""
    old_ca_expires: _Day | None = None
    """The expiry date of the clients' old ca.crt; empty clears its alert."""
    grace: Annotated[float, Meta(ge=0, le=MAX_GRACE_S)] | None = None
    """How many seconds `licraft exec` keeps a command suspended without seats, by default."""
    backup_interval: Annotated[float, Meta(ge=0, le=MAX_BACKUP_INTERVAL_S)] | None = None
    """The seconds between scheduled backups, so that a missed one raises an alert; 0 for none."""
    client_names: bool | None = None
    """Whether the client token may see user and host names. If not, neither may guests."""


class Concern(Struct, frozen=True):
    """An alert or an advisory. `code` and `params` are machine-readable; `text` is for people."""

    text: str
    """The alert or advice in one sentence."""
    topic: str
    """The alert's topic, as used in `muted`; later releases may add topics."""
    about: str = ""
    """What the alert is about, such as a server, feature or site; may be empty."""
    code: str = ""
    """The kind of alert; may be empty."""
    severity: Severity = "warning"
    """How urgent the alert is; `info` means planned work or advice."""
    params: dict[str, str | int | float] = {}
    """The values that the text mentions, by name."""
    fix: str = ""
    """A command that resolves or diagnoses the alert; may be empty."""


class HealthVerdict(Struct, frozen=True):
    """The pool's health, according to its most severe alert.

    An alert that is only for administrators counts as a warning for other callers.
    """

    severity: Literal["ok", "warning", "critical"]
    """The severity of the most severe alert; ok if none is a warning or critical."""
    summary: str
    """The verdict in a few words."""
    code: str = ""
    """The code of the most severe alert if it is critical; otherwise empty."""


class SettingChanges(Struct):
    """The differences between a backup's settings and this pool's, one sentence for each."""

    changes: list[str]
    """The settings that change, one sentence each."""
    left_out: list[str]
    """The settings that cannot be applied to this pool, one sentence each."""


class SavedUsage(Struct, forbid_unknown_fields=True):
    """`PUT /v1/saved/usage`: one chunk of a seat usage log that is restored from a backup.

    Chunks are numbered from 0. An empty chunk is the last.
    """

    part: Annotated[int, Meta(ge=0)]
    """The number of this part, starting at 0."""
    lines: str
    """Events in the format of `GET /v1/usage`; empty in the last part."""


class PoolInstanceView(Struct):
    """One instance of a pool. Forming a pool, as every restore does, creates a new instance."""

    id: str
    """An id that is drawn each time that servers form a pool."""
    restored: str = ""
    """The date of the restore, as 2026-12-31; empty if there was none."""
    backup: str = ""
    """The date of the backup that was restored; may be empty."""


class SetupStep(Struct, frozen=True):
    """Something that the administrator of a new pool has yet to do."""

    code: str
    """send_request, install_license or connect_desktops; later releases may add steps."""
    text: str
    """The instruction, with its commands."""


class PoolView(Struct):
    """`GET /v1/pool`: the status of the pool, as seen by the responding server."""

    pool: str
    """The pool's name."""
    server: str
    """The responding server."""
    state: str
    """The responding server's state: starting, serving, recovering, no_quorum, draining, witness,
    joining, removing, removed or refused.
    """
    leader: str | None
    """The leader's name, or null."""
    term: int
    """The responding server's Raft term."""
    applied_index: int
    """The last log index that the server has applied."""
    priority: list[str]
    """The servers in the order in which clients try them."""
    servers: list[ServerView]
    """The pool's servers."""
    license: LicenseView
    """The installed license file."""
    trouble: list[str]
    """Alerts for an administrator, one sentence each."""
    version: str
    """The licraft version of the responding server."""
    pool_key: str = ""
    """The pool's Ed25519 public key, in base64url."""
    clock: str = ""
    """The pool clock, which decides when licenses start and expire, as 2026-12-31T23:59:59Z."""
    ttl: float = 0.0
    """How many seconds a seat stays valid without a heartbeat."""
    shown_as: str = ""
    """The pool's display name; empty to show the pool's own name."""
    advice: list[str] = []
    """Advice about recent seat shortages, overdraft use, full named-user lists and restores."""
    contact: str = ""
    """Whom users should contact, unless `contacts` has an entry for the feature."""
    contacts: dict[str, str] = {}
    """Contacts for individual features, by feature name."""
    public: bool = False
    """Whether guests without a token may see seat usage."""
    public_names: bool = False
    """Whether guests may also see user and host names."""
    concerns: list[Concern] = []
    """The lines of `trouble` and `advice` as structured alerts; empty for guests."""
    former_ttl: float = 0.0
    """The previous, longer ttl while clients may still rely on it; otherwise 0."""
    instances: list[PoolInstanceView] = []
    """Up to 20 instances that the pool was restored from, and then its own; empty for guests."""
    removed: dict[str, int] = {}
    """For each name of a removed server, the last generation that was removed."""
    public_url: str = ""
    """The one URL at which clients reach the pool, or empty. If it is set, the server lists for
    clients have it for every server, while `servers` here keeps their own.
    """
    sites: int | UnsetType = UNSET
    """The number of this pool's sites, in any state; omitted if there are none."""
    site: str | UnsetType = UNSET
    """This pool's name as a site; omitted unless it is one."""
    parent: str | UnsetType = UNSET
    """The name of this site's parent pool; omitted unless the pool is a site."""
    health: HealthVerdict | UnsetType = UNSET  # omitted by earlier releases
    """The health verdict, from the most severe alert."""
    grace: float | UnsetType = UNSET  # omitted by earlier releases
    """How many seconds `licraft exec` keeps a command suspended without seats, by default."""
    next_steps: list[SetupStep] | UnsetType = UNSET
    """The remaining steps in order, until an application has used a seat; omitted for guests."""
    leader_priority: list[str] | UnsetType = UNSET  # omitted by earlier releases
    """The configured leader priority list, highest first, without witnesses."""
    last_backup: str | UnsetType = UNSET
    """When a complete backup was last written, as 2026-12-31T23:59:59Z; empty if none is recorded.
    Omitted for guests.
    """
    backup_interval: float | UnsetType = UNSET
    """The seconds between scheduled backups, or 0; omitted if never set, and for guests."""
    license_updates: list[VendorUpdates] | UnsetType = UNSET
    """The latest check of each vendor that has been asked for updates; omitted if there is none,
    and for guests.
    """
    is_ttl_set: bool | UnsetType = UNSET  # omitted by earlier releases
    """Whether an administrator has set `ttl` since the pool was created."""
    client_names: bool | UnsetType = UNSET
    """False if the client token may see no user or host names; otherwise omitted."""


class ConnectionFile(Struct):
    """`GET /v1/connection`: the pool's addresses, client token and CA certificates as one file."""

    file_name: str
    """The name under which to save the file."""
    text: str
    """The contents of the file."""

    def __repr__(self) -> str:
        """Leave out the text, which contains the token."""
        return f"ConnectionFile({self.file_name!r})"


class SavedPool(Struct, forbid_unknown_fields=True):
    """`GET /v1/saved`: a backup of the settings, named users, sites, and offline and booked seats.

    `time` is when the backup was made. `state` is opaque to everything but licraft. It contains no
    access tokens or private keys, but it does contain the secret client IDs and machine
    fingerprints of offline and booked seats, and any password in a site's proxy URL.
    """

    pool: str
    """The pool's name."""
    time: str
    """When the backup was made."""
    state: str
    """The contents of the backup, in an internal format."""
