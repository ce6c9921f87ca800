"""The caller of a request, and the callers that a route admits."""

from contextvars import ContextVar
from dataclasses import dataclass

from licraft.schema.administrators import ADMINISTERS, READS
from licraft.schema.problems import Problem


@dataclass(frozen=True, slots=True)
class Caller:
    """Whoever sent a request, as their credential shows it."""

    role: str
    name: str = ""
    """The person's name. It is empty for guests and for the pool's shared tokens."""
    subject: str = ""
    """The identity provider's ID for a person who has signed in there."""
    expires_s: float | None = None
    """The Unix time from which the credential is refused, if it has an end."""
    fingerprint: str = ""
    """Identifies an access token in the audit log."""
    sees_names: bool = True
    """Whether the caller may see user and host names."""

    @property
    def sees_history(self) -> bool:
        """Whether the caller may see who used seats in the past, and what administrators did."""
        return self.role in (ADMINISTERS, READS)


@dataclass(frozen=True, slots=True)
class Audience:
    """The callers that may use a route."""

    roles: frozenset[str]
    needs_names: bool = False
    """Whether the route is only for those of them who may see user and host names."""
    needs_history: bool = False
    """Whether it is only for those who may see past use by name."""
    admits_signed_in: bool = False
    """Whether it is also for anyone, of any role, who has signed in at the identity provider."""

    def admits(self, caller: Caller) -> bool:
        """Return whether a caller belongs to this audience."""
        return (
            (caller.role in self.roles or (self.admits_signed_in and bool(caller.subject)))
            and (caller.sees_names or not self.needs_names)
            and (caller.sees_history or not self.needs_history)
        )


CURRENT_CALLER: ContextVar[Caller | Problem | None] = ContextVar("licraft_caller", default=None)
"""The caller of the request that is being handled. On an open route, it can be the problem with
the caller's token. It is not set for a request whose headers were cached."""
