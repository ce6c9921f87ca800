"""Management of administrators' personal tokens.

This module creates and revokes the tokens, and passes the current access settings to the HTTP API.
"""

import asyncio
import hashlib
import math
import re
import secrets
import shlex
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from msgspec import UNSET, UnsetType

from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.log.commands import (
    AddAdministrator,
    Audited,
    RecordRefusedTokens,
    RemoveAdministrator,
)
from licraft.core.pool.administrators import ACCESS_LIMITS_SINCE, MAX_ADMINISTRATORS, Administrator
from licraft.errors import NotExecuted, OutcomeUnknown
from licraft.schema.administrators import (
    HELPDESK,
    AdministratorList,
    AdministratorRequest,
    AdministratorToken,
    AdministratorView,
)
from licraft.schema.problems import Problem
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.consensus.proposer import wait_for_outcome
from licraft.server.consensus.upgrade_hints import require_state_version
from licraft.server.context import ServerContext
from licraft.util.clock import format_timestamp
from licraft.util.text_input import normalize_nfc, sanitize_name

_MAX_NAME_CHARS = 64
_ROUNDING_S = 2
_REFUSALS_INTERVAL_S = 3600.0
"""Anyone can send wrong tokens, and must not be able to flood the audit log with them."""
_REFUSALS_RETRY_S = 60.0


@dataclass(frozen=True, slots=True)
class AccessSettings:
    """The replicated settings that grant API access, in addition to the token files."""

    administrators: Mapping[str, Administrator] = field(default_factory=dict)
    public: bool = False
    public_names: bool = False
    contact: str = ""
    client_names: bool = True


class AdministratorRegistry:
    """Handlers that list, add and remove the pool's administrators."""

    def __init__(self, context: ServerContext, change_handlers: AdminChangeHandlers) -> None:
        self._context = context
        self._change_handlers = change_handlers
        self._published = AccessSettings()
        self._subscriber: Callable[[AccessSettings], None] | None = None
        self._refused = 0
        self._last_refusal = "", ""

    def subscribe_to_access_settings(self, admit: Callable[[AccessSettings], None]) -> None:
        """Call a callback with the access settings, both now and after every change."""
        self._subscriber = admit
        admit(self._published)
        self.publish_if_changed()

    def publish_if_changed(self) -> None:
        """Pass the access settings to the subscriber if they have changed."""
        state = self._context.state
        settings = (
            state.public,
            state.guests_see_names,
            state.contact_for(""),
            state.clients_see_names,
        )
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
            [
                AdministratorView(n, a.role, format_timestamp(a.since_s), _format_end(a.expires_s))
                for n, a in known
            ]
        )

    async def add(
        self, request: AdministratorRequest, latest_s: float | None = None, subject: str = ""
    ) -> AdministratorToken | Problem:
        """Create a personal token, which expires at the Unix time `latest_s` or earlier.

        With `subject`, it is that person's own token, and replaces their earlier one.
        """
        state = self._context.state
        name = normalize_nfc(request.name).strip()
        if subject:  # The identity provider has chosen the name.
            name = re.sub(r"^\.|[/()]", "_", name)[:_MAX_NAME_CHARS]
        token = secrets.token_hex(32)
        expires_s = None if latest_s is None else math.floor(latest_s)
        if request.expires_in is not None:
            wanted_s = math.floor(self._context.clock.wall() + request.expires_in)
            if expires_s is not None and wanted_s > expires_s + _ROUNDING_S:
                detail = f"a token that you create must expire by {format_timestamp(expires_s)}"
                return Problem(400, DenialCode.INVALID_REQUEST, detail, field="expires_in")
            expires_s = min(wanted_s, expires_s or wanted_s)
        if (request.role == HELPDESK or expires_s is not None) and (
            problem := require_state_version(
                state, ACCESS_LIMITS_SINCE, "helpdesk tokens and tokens that expire"
            )
        ):
            return problem
        if fault := self._validate_name(name):
            return Problem(400, DenialCode.INVALID_REQUEST, fault, field="name")
        for known in self._matching_names(name):
            if not state.administrators[known].is_replaceable(state.median_wall_clock_s, subject):
                return _duplicate_name_error(known)
        sha256 = hashlib.sha256(token.encode()).hexdigest()
        command = AddAdministrator(name, request.role, sha256, expires_s, subject)
        outcome = await self._change_handlers.commit(command)
        if isinstance(outcome, Problem):
            return outcome
        if outcome.effect is CommandEffect.DONE:
            return AdministratorToken(name, request.role, token, _format_end(expires_s))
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

    def record_refused_token(self, reason: str, address: str) -> None:
        """Audit a refused credential: the first at once, and later ones as an hourly total."""
        self._refused += 1
        self._last_refusal = reason, address
        if not self._context.tasks.is_running(RecordRefusedTokens):
            self._context.tasks.start(self._audit_refused_tokens(), RecordRefusedTokens)

    async def _audit_refused_tokens(self) -> None:
        while count := self._refused:
            reason, address = self._last_refusal
            command = RecordRefusedTokens(self._context.name, count, reason)
            state = self._context.state
            pause_s = _REFUSALS_RETRY_S
            # A restore continues the backup's audit log only if the new pool has none of its own.
            if state.audit.count or state.license.sequence:
                with suppress(NotExecuted):
                    with suppress(OutcomeUnknown):
                        audited = Audited("anybody", address, command)
                        await wait_for_outcome(self._context.proposer.submit(audited))
                    self._refused -= count
                    pause_s = _REFUSALS_INTERVAL_S
            await asyncio.sleep(pause_s)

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


def _format_end(expires_s: int | None) -> str | UnsetType:
    return UNSET if expires_s is None else format_timestamp(expires_s)


def _normalize_name(name: str) -> str:
    return " ".join(normalize_nfc(name).casefold().split())


def _duplicate_name_error(name: str) -> Problem:
    remove = f"licraft admin remove {shlex.quote(name)}"
    return Problem(
        409,
        DenialCode.INVALID_REQUEST,
        f"{name} already has a token: to replace it, first run `{remove}`",
    )
