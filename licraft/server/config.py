"""The startup configuration of one license server."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path

from licraft.core.log.commands import Member
from licraft.licensing.keys import VendorPublicKey
from licraft.system.ldap.messages import Directory
from licraft.system.notifications import NotificationChannel

UpdateSource = Callable[[str], Awaitable[str | None]]
"""Downloads the text at a URL. Returns None if there is no such file, or raises LicenseError."""


@dataclass(frozen=True, slots=True)
class ServerConfig:
    """The startup configuration of one license server. All durations are in seconds.

    `lifecycle` builds it from the settings file, and tests construct it directly. `members` lists
    the pool's servers in order of leader priority. `lease_s`, `ttl_s` and `drift` take effect only
    on the server that forms the pool.

    `listens_on_advertised_ports` means that this server itself listens on the ports in its
    `members` entry, so the pool may update its record of this server to those addresses. Behind a
    proxy or a forwarded port, the ports differ.

    If this server forms the pool, the pool's key pair is derived from `secret` (32 bytes in
    hexadecimal), or is random if `secret` is empty.

    An alert that lasts for `notify_after_s` is sent through all `channels`. With `notify_advice`,
    advice about seat shortages is sent as well.

    `public_url` is the initial value of `ServerContext.reloadable.public_url`.

    `generation` distinguishes this server from removed servers that had the same name. A `witness`
    only votes.

    After the wall clock jumps, the new time is trusted once the clock has run steadily for
    `wall_believed_after_s`.
    """

    pool: str
    server: str
    members: tuple[Member, ...]
    data_dir: Path
    lease_s: float = 3.0
    ttl_s: float = 60.0
    drift: float = 0.01
    threshold: float = 0.8
    vendor_keys: tuple[VendorPublicKey, ...] = ()
    license_file: Path | None = None
    secret: str = field(default="", repr=False)
    leader_handback: bool = True
    expiry_grace_s: float = 0.0
    usage_keep_s: float | None = None
    usage_names: bool = True
    usage_names_s: float | None = None
    audit_keep_s: float | None = None
    tick_s: float = 0.05
    listens_on_advertised_ports: bool = False
    wall_believed_after_s: float = 4 * 3600.0
    channels: tuple[NotificationChannel, ...] = ()
    notify_after_s: float = 120.0
    notify_advice: bool = True
    generation: int = 1
    witness: bool = False
    directory: Directory | None = None
    """The source of the policy's LDAP groups."""
    public_url: str = ""
    update_source: UpdateSource | None = None
    """How the server fetches the vendors' license updates, if it does."""
    manual_update_source: UpdateSource | None = None
    """How it fetches them at an administrator's request, if it has no `update_source`."""


@dataclass(slots=True)
class ReloadableConfig:
    """The settings that a reload can change while the server runs."""

    public_url: str = ""
    """The one URL at which clients reach the pool, or "" if they use each server's own."""
