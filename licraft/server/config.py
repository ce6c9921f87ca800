"""The values that one license server is started with."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from licraft.core.commands import Member
from licraft.licensing.keys import VendorPublicKey
from licraft.machine.notifying import Channel


@dataclass(frozen=True, slots=True)
class ServerConfig:
    """The values that one license server is started with; times are seconds.

    `lifecycle` makes them from the settings, tests by hand. `members` are in order of priority. The
    server that forms the pool gives it its `lease_s`, `ttl_s` and `drift`; for others they have no
    effect.

    With `listens_there` this server listens at the ports that `members` says of it, so the pool may
    take over its addresses: a proxy or a forwarded port has others.

    A pool that this server forms has its key pair from `secret`, 32 bytes in hexadecimal, or else a
    random one.
    People are told of trouble that lasts for `notify_after_s`, by all `channels`; with
    `notify_advice` also of seats that lacked.

    A wall clock that has jumped is believed when it has stood for `wall_believed_after_s`.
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
    tick_s: float = 0.05
    listens_there: bool = False
    wall_believed_after_s: float = 4 * 3600.0
    channels: tuple[Channel, ...] = ()
    notify_after_s: float = 120.0
    notify_advice: bool = True
