"""Management of administrators' personal tokens.

This module creates and revokes the tokens, and passes the current access settings to the HTTP API.
"""

import hashlib
import secrets
import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.log.commands import AddAdministrator, RemoveAdministrator
from licraft.core.pool.administrators import MAX_ADMINISTRATORS, Administrator
from licraft.schema.administrators import (
    AdministratorList,
    AdministratorRequest,
    AdministratorToken,
    AdministratorView,
)
from licraft.schema.problems import Problem
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.context import ServerContext
from licraft.util.clock import format_timestamp
from licraft.util.text_input import normalize_nfc, sanitize_name

_MAX_NAME_CHARS = 64


@dataclass(frozen=True, slots=True)
class AccessSettings:
    """The replicated settings that grant API access, in addition to the token files."""

    administrators: Mapping[str, Administrator] = field(default_factory=dict)
    public: bool = False
    public_names: bool = False
    contact: str = ""


class AdministratorRegistry:
    """Handlers that list, add and remove the pool's administrators."""

    def __init__(self, context: ServerContext, change_handlers: AdminChangeHandlers) -> None:
        self._context = context
        self._change_handlers = change_handlers
        self._published = AccessSettings()
        self._subscriber: Callable[[AccessSettings], None] | None = None

    def subscribe_to_access_settings(self, admit: Callable[[AccessSettings], None]) -> None:
        """Call a callback with the access settings, both now and after every change."""
        self._subscriber = admit
        admit(self._published)
        self.publish_if_changed()

    def publish_if_changed(self) -> None:
        """Pass the access settings to the subscriber if they have changed."""
        state = self._context.state
        settings = state.public, state.public_names, state.contact_for("")
        if (
            self._subscriber is not None
            and AccessSettings(state.administrators, *settings) != self._published
        ):
            self._published = AccessSettings(dict(state.administrators), *settings)
            self._subscriber(self._published)

    def list_administrators(self) -> AdministratorList:
        """Return all administrators who have a personal token."""
        known = sorted(self._context.state.administrators.items())
        return AdministratorList(
            [AdministratorView(n, a.role, format_timestamp(a.since_s)) for n, a in known]
        )

    async def add(self, request: AdministratorRequest) -> AdministratorToken | Problem:
        """Create a personal token for a new administrator."""
        name = normalize_nfc(request.name).strip()
        token = secrets.token_hex(32)
        if problem := self._validate_name(name):
            return Problem(400, DenialCode.INVALID_REQUEST, problem, field="name")
        if known := self._matching_names(name):
            return _duplicate_name_error(known[0])
        sha256 = hashlib.sha256(token.encode()).hexdigest()
        outcome = await self._change_handlers.commit(AddAdministrator(name, request.role, sha256))
        if isinstance(outcome, Problem):
            return outcome
        if outcome.effect is CommandEffect.DONE:
            return AdministratorToken(name, request.role, token)
        if outcome.code == DenialCode.LIMIT_REACHED:
            detail = f"a pool has at most {MAX_ADMINISTRATORS} administrators"
            return Problem(409, DenialCode.INVALID_REQUEST, detail)
        return _duplicate_name_error(name)

    async def remove(self, name: str) -> Problem | None:
        """Revoke an administrator's token, matching the name case-insensitively. Return None on
        success.
        """
        removed = False
        # An earlier release may have issued separate tokens to `erika` and `Erika`.
        for spelling in self._matching_names(name) or [name]:
            outcome = await self._change_handlers.commit(RemoveAdministrator(spelling))
            if isinstance(outcome, Problem):
                return outcome
            removed |= outcome.effect is CommandEffect.DONE
        return (
            None
            if removed
            else Problem(404, DenialCode.NOT_FOUND, f"{name} has no token in this pool")
        )

    def _matching_names(self, name: str) -> list[str]:
        """Return the names of existing administrators that match `name`, ignoring case."""
        folded = _normalize_name(name)
        return [
            known
            for known in self._context.state.administrators
            if _normalize_name(known) == folded
        ]

    def _validate_name(self, name: str) -> str:
        """Return why `name` cannot be used in a URL and in the audit log, or "" if it is valid."""
        if not 0 < len(name) <= _MAX_NAME_CHARS:
            return f"a name must have 1 to {_MAX_NAME_CHARS} characters"
        if not name.isprintable() or name != sanitize_name(name):
            return "a name cannot have line breaks, invisible characters or encoded words"
        if name.startswith(".") or any(character in name for character in "/()"):
            return "a name cannot have a slash or parentheses, or begin with a period"
        return ""


def _normalize_name(name: str) -> str:
    return " ".join(normalize_nfc(name).casefold().split())


def _duplicate_name_error(name: str) -> Problem:
    remove = f"licraft admin remove {shlex.quote(name)}"
    return Problem(
        409,
        DenialCode.INVALID_REQUEST,
        f"{name} already has a token: to replace it, first run `{remove}`",
    )
