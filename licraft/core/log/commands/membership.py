"""Commands that form the pool, and change its servers and their roles."""

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.log.commands.base import Command, MembershipCommand
from licraft.core.state_version import added_in_version


@dataclass(frozen=True, slots=True)
class Member:
    """A pool member: its server name, its API URL and the address of its peer port."""

    name: str
    api: str
    peer: str


@dataclass(frozen=True, slots=True)
class FormPool(Command):
    """Bootstrap the pool with its servers, its timing settings and its secret.

    The servers are listed in priority order. `pool_key` is the public key derived from the secret,
    in base64url. `version` is the pool's first state version, in which this command is encoded.
    """

    pool: str
    members: tuple[Member, ...]
    lease_s: float
    ttl_s: float
    drift: float
    secret: str = field(repr=False)
    pool_key: str = ""
    version: int = field(default=1, metadata=added_in_version(6))


@dataclass(frozen=True, slots=True)
class AddServer(MembershipCommand):
    """Add a server as a learner: it receives the log but does not vote until `PromoteServer`."""

    member: Member


@dataclass(frozen=True, slots=True)
class MoveServer(Command):
    """Update a server's API and peer addresses. Only that server may propose this."""

    SINCE: ClassVar[int] = 2
    BY: ClassVar[str] = "member.name"

    member: Member


@dataclass(frozen=True, slots=True)
class SetPublicUrl(Command):
    """Record the one URL that a server gives to clients for the whole pool; empty if none."""

    SINCE: ClassVar[int] = 4
    BY: ClassVar[str] = "server"

    server: str
    url: str


@dataclass(frozen=True, slots=True)
class BindServer(MembershipCommand):
    """Record which data directory is the joining server, if it is not its name's first generation.

    Only that directory receives the log. It can be replaced until `PromoteServer`.
    """

    SINCE: ClassVar[int] = 4

    server: str
    generation: int
    directory_id: str


@dataclass(frozen=True, slots=True)
class PromoteServer(MembershipCommand):
    """Promote a learner that has caught up with the log to a voting member."""

    server: str


@dataclass(frozen=True, slots=True)
class RemoveServer(MembershipCommand):
    """Start removing a server: it stops voting, and its lease is no longer renewed.

    Its clients may still be using its seats. The seats therefore stay allocated to the server until
    the pool has marked it down and reclaimed them, as after a server failure.
    """

    server: str


@dataclass(frozen=True, slots=True)
class DropServer(MembershipCommand):
    """Delete a server that is being removed, once no client can be using its seats."""

    server: str


@dataclass(frozen=True, slots=True)
class Drain(Command):
    """Drain a server of seats and clients or, if `on` is false, put it back into service.

    A server stays drained across restarts until draining is turned off.
    """

    server: str
    on: bool


@dataclass(frozen=True, slots=True)
class SetWitness(Command):
    """Make a server a witness, which only votes, or, if `on` is false, let it grant seats again."""

    SINCE: ClassVar[int] = 4

    server: str
    on: bool


@dataclass(frozen=True, slots=True)
class PreferLeader(Command):
    """Make `server` the preferred leader until it goes down, is drained or leaves the pool."""

    server: str


@dataclass(frozen=True, slots=True)
class SetLeaderPriority(Command):
    """Move `servers` to the front of the leader priority list. The others keep their order.

    This replaces any `PreferLeader`, and moves no seats.
    """

    SINCE: ClassVar[int] = 6

    servers: tuple[str, ...]
