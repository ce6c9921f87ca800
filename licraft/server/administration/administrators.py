"""Makes and withdraws the tokens of administrators, and tells the API whom the pool admits."""

from __future__ import annotations

import hashlib
import secrets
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
from licraft.wire import Problem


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
        name, token = request.name, secrets.token_hex(32)
        if not name.isprintable():
            return Problem(400, Code.INVALID_REQUEST, "it has invisible letters", field="name")
        sha256 = hashlib.sha256(token.encode()).hexdigest()
        outcome = await self._changes.commit(AddAdministrator(name, request.role, sha256))
        if isinstance(outcome, Problem):
            return outcome
        if outcome.effect is Effect.DONE:
            return AdministratorToken(name, request.role, token)
        detail = f"{name} has a token: for another one, `licraft admin remove {name}` comes first"
        if outcome.code == Code.LIMIT_REACHED:
            detail = f"a pool has at most {MAX_ADMINISTRATORS} administrators"
        return Problem(409, Code.INVALID_REQUEST, detail)

    async def remove(self, name: str) -> Problem | None:
        """Withdraw a person's token; None when that is done."""
        outcome = await self._changes.commit(RemoveAdministrator(name))
        if isinstance(outcome, Problem):
            return outcome
        if outcome.effect is not Effect.DONE:
            return Problem(404, Code.NOT_FOUND, f"{name} has no token of this pool")
        return None
