"""The identity of the administrator who requested a change, for the audit log.

The API layer sets `REQUESTER` for each request that requires an admin token, and
`wrap_with_requester` wraps the command that is committed for that request. A server's own commands
have no requester and are committed unwrapped.
"""

from contextvars import ContextVar
from dataclasses import dataclass

from licraft.core.log.commands import Audited, Command


@dataclass(slots=True)
class Precondition:
    """The state on which a request is based (see `preconditions`), and how far it has got."""

    seen: int | None = None
    """The last audit record that the administrator could have seen, if the request names one."""
    is_foreign: bool = False
    """Whether the request has an entity tag that this pool has not issued."""
    committed: int | None = None
    """The audit record of the latest command that the request has committed."""
    digest: str = ""
    """What the tag of a preview says about its subject, which clients can change too."""


@dataclass(frozen=True, slots=True)
class AdminRequester:
    """The administrator behind a request, for the audit log.

    This is the admin token's role, fingerprint and name, and the request's source address.
    """

    who: str
    where: str
    precondition: Precondition | None = None


REQUESTER: ContextVar[AdminRequester | None] = ContextVar("licraft_requester", default=None)


def get_precondition() -> Precondition:
    """Return the precondition of the request that is being handled, which may be empty."""
    requester = REQUESTER.get()
    return (requester and requester.precondition) or Precondition()


def wrap_with_requester(command: Command) -> Command:
    """Wrap a Raft command in `Audited`, naming the administrator who requested it.

    If no administrator's request is being handled, return the command unchanged.
    """
    requester = REQUESTER.get()
    if requester is None:
        return command
    precondition = get_precondition()
    return Audited(requester.who, requester.where, command, precondition.seen, precondition.digest)
