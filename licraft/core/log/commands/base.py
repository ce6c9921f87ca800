"""The base classes of all commands, and the log entry that carries them."""

from dataclasses import dataclass, field
from typing import ClassVar

from licraft.core.state_version import added_in_version


class Command:
    """Base class of all changes to the replicated state."""

    __slots__ = ()

    STORED_AS: ClassVar[str] = ""
    """The name under which the command was released, if its class has been renamed since."""
    SINCE: ClassVar[int] = 1
    """The state version that introduced the command."""
    BY: ClassVar[str] = ""
    """The field that names the only server allowed to propose the command; empty if any may.

    Only the server that owns or requests seats knows which of them are in use.
    """

    @classmethod
    def stored_name(cls) -> str:
        """Return the command's name in the Raft log and in the audit log."""
        return cls.STORED_AS or cls.__name__

    @classmethod
    def audited_name(cls) -> str:
        """Return the words with which the command's audit records begin, such as `set pool`."""
        return "".join(f" {c.lower()}" if c.isupper() else c for c in cls.stored_name()).strip()


class MembershipCommand(Command):
    """Base class of the commands that change which servers belong to the pool.

    Each is proposed in a log entry of its own, and only one may be in progress at a time.
    """

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Audited(Command):
    """Apply `command`, and record in the audit log who requested it and from which address."""

    who: str
    where: str
    command: Command
    seen: int | None = field(default=None, metadata=added_in_version(9))
    """If set, `command` is refused if one of its subjects has changed after this audit record."""
    digest: str = field(default="", metadata=added_in_version(9))
    """If set, `command` is refused unless what it relies on still has this digest."""


def unwrap_audited(command: Command) -> Command:
    """Return the command inside an `Audited` wrapper, or `command` if it is not wrapped."""
    return command.command if isinstance(command, Audited) else command


@dataclass(frozen=True, slots=True)
class LogEntry:
    """A batch of commands that one server proposes as a single Raft log entry.

    `serial` numbers the server's entries, starting from 1 each time the server comes up, so that a
    retried entry is applied only once. It is 0 if the commands are idempotent.
    """

    server: str
    incarnation: int
    serial: int
    commands: tuple[Command, ...]
