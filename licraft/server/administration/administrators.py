"""Makes and withdraws the tokens of administrators, and tells the API whom the pool admits."""

from __future__ import annotations

import hashlib
import secrets
import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from licraft.clock import iso
from licraft.core.administrators import MAX_ADMINISTRATORS, Administrator
from licraft.core.outcomes import Code, Effect
from licraft.core.site_commands import AddAdministrator, RemoveAdministrator
from licraft.monitoring.administrators import (
    AdministratorList,
    AdministratorRequest,
    AdministratorToken,
    AdministratorView,
)
from licraft.server.administration.changes import Changes
from licraft.server.log.here import Here
from licraft.texts import clean_name, composed
from licraft.wire import Problem

_MAX_NAME_CHARS = 64
_SPACES_SINCE = 4
"""Servers of earlier state versions could not remove a name with spaces."""


@dataclass(frozen=True, slots=True)
class Admitted:
    """The callers that the pool admits beside those with a token from its files."""

    administrators: Mapping[str, Administrator] = field(default_factory=dict)
    public: bool = False
    public_names: bool = False
    contact: str = ""


class Administrators:
    """The administrators of the pool, at one server."""

    def __init__(self, here: Here, changes: Changes) -> None:
        self._here = here
        self._changes = changes
        self._told = Admitted()
        self._admit: Callable[[Admitted], None] | None = None
        here.replicated.on_applied.append(lambda _: self._follow())
        here.replicated.on_restored.append(self._follow)

    def tell(self, admit: Callable[[Admitted], None]) -> None:
        """Have a function called with those whom the pool admits, now and after each change."""
        self._admit = admit
        admit(self._told)
        self._follow()

    def _follow(self) -> None:
        state = self._here.state
        settings = state.public, state.public_names, state.contact("")
        if self._admit is not None and Admitted(state.administrators, *settings) != self._told:
            self._told = Admitted(dict(state.administrators), *settings)
            self._admit(self._told)

    def listed(self) -> AdministratorList:
        """All who have a token of their own."""
        known = sorted(self._here.state.administrators.items())
        return AdministratorList([AdministratorView(n, a.role, iso(a.since_s)) for n, a in known])

    async def add(self, request: AdministratorRequest) -> AdministratorToken | Problem:
        """Make a token for a person."""
        name, token = composed(request.name).strip(), secrets.token_hex(32)
        if problem := self._problem_with(name):
            return Problem(400, Code.INVALID_REQUEST, problem, field="name")
        if known := self._spellings_of(name):
            return _has_token(known[0])
        sha256 = hashlib.sha256(token.encode()).hexdigest()
        outcome = await self._changes.commit(AddAdministrator(name, request.role, sha256))
        if isinstance(outcome, Problem):
            return outcome
        if outcome.effect is Effect.DONE:
            return AdministratorToken(name, request.role, token)
        if outcome.code == Code.LIMIT_REACHED:
            detail = f"a pool has at most {MAX_ADMINISTRATORS} administrators"
            return Problem(409, Code.INVALID_REQUEST, detail)
        return _has_token(name)

    async def remove(self, name: str) -> Problem | None:
        """Withdraw a person's token, however the name is capitalized; None when that is done."""
        removed = False
        # An earlier release may have given `erika` and `Erika` a token each.
        for spelling in self._spellings_of(name) or [name]:
            outcome = await self._changes.commit(RemoveAdministrator(spelling))
            if isinstance(outcome, Problem):
                return outcome
            removed |= outcome.effect is Effect.DONE
        return (
            None if removed else Problem(404, Code.NOT_FOUND, f"{name} has no token of this pool")
        )

    def _spellings_of(self, name: str) -> list[str]:
        """The administrators whose names differ from this one at most in capital letters."""
        folded = _fold(name)
        return [known for known in self._here.state.administrators if _fold(known) == folded]

    def _problem_with(self, name: str) -> str:
        """Why a name cannot stand in a URL and in the audit log; empty if it can."""
        if not 0 < len(name) <= _MAX_NAME_CHARS:
            return f"a name has 1 to {_MAX_NAME_CHARS} characters"
        if not name.isprintable() or name != clean_name(name):
            return "a name cannot have line breaks, invisible characters or encoded words"
        if name.startswith(".") or any(character in name for character in "/()"):
            return "a name cannot have a slash or parentheses, or begin with a period"
        if " " in name and self._here.state.version < _SPACES_SINCE:
            return "a name cannot have spaces until all servers are upgraded"
        return ""


def _fold(name: str) -> str:
    return " ".join(composed(name).casefold().split())


def _has_token(name: str) -> Problem:
    remove = f"licraft admin remove {shlex.quote(name)}"
    return Problem(
        409, Code.INVALID_REQUEST, f"{name} has a token: for another one, `{remove}` comes first"
    )
