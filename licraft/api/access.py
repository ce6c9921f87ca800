"""Authorizes requests by their access tokens, and identifies the caller for the audit log."""

import asyncio
import hashlib
import hmac
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import Enum
from urllib.parse import unquote_to_bytes

from licraft.api.http.response import Response
from licraft.api.roles import Audience, Caller
from licraft.core.command_outcomes import DenialCode
from licraft.schema.administrators import ADMINISTERS, CLIENT, GUEST, HELPDESK, READS
from licraft.schema.problems import (
    FINGERPRINT_PREFIX,
    SEND_TOKEN,
    TOKEN_EXPIRED,
    TOKEN_UNKNOWN,
    Problem,
)
from licraft.server.admin.changes.administrators import AccessSettings
from licraft.server.consensus.admin_identity import AdminRequester
from licraft.util.clock import format_timestamp

_MAX_USER_CHARS = 128
_MAX_USER_BYTES = 1024
_FINGERPRINT_HEADER = f"Bearer {FINGERPRINT_PREFIX}".encode()
_RECHECK_S = 30.0
"""Timers follow the monotonic clock, so a long one would miss a step of the wall clock."""
_ANYBODY = Caller(ADMINISTERS)
"""Every caller of a pool that has no tokens."""
NAMES_HIDDEN = Problem(
    403,
    DenialCode.NOT_AUTHORIZED,
    "this pool shows no user or host names to the client token: use a personal token",
    cause="names_hidden",
)


class AccessLevel(Enum):
    """The kind of access token that a route requires."""

    OPEN = "open"
    """No token is required, as for health probes and the OpenAPI document."""
    ANY = "any"
    """The client token or the admin token."""
    ADMIN = "admin"


@dataclass(frozen=True, slots=True)
class SharedTokens:
    """The admin and client access tokens that the pool currently accepts.

    A role can have two valid tokens, so that a token can be rotated without downtime.
    """

    admin: frozenset[str] = field(repr=False)
    client: frozenset[str] = field(repr=False)
    old: frozenset[str] = field(default=frozenset(), repr=False)
    """The admin and client tokens that are being rotated out."""

    def __post_init__(self) -> None:
        for token in self.admin | self.client:
            if not token or not token.isascii() or token != token.strip():
                raise ValueError("an access token must be ASCII text without surrounding space")
        if not self.admin:
            raise ValueError("at least one admin token is needed")

    @classmethod
    def from_pair(cls, admin: str, client: str) -> SharedTokens:
        """Create a token set with one admin token and one client token."""
        return cls(admin=frozenset([admin]), client=frozenset([client]))


type _PendingRequest = tuple[Audience, bytes | None, Callable[[Problem], Response]]
"""A running request's audience, Authorization header and rejection response builder."""

type TokenVerifier = Callable[[bytes], Caller | Problem | None]
"""Identifies the owner of a bearer token, or returns None for a token that is not of its kind."""


class AccessControl:
    """Identifies the caller of each request by the Authorization header, and checks their role.

    If the pool has no tokens, every request is authorized.
    """

    def __init__(self, tokens: SharedTokens | None, wall: Callable[[], float] = time.time) -> None:
        self._wall = wall
        self._pending: dict[asyncio.Future[Response], _PendingRequest] = {}
        self._tokens = tokens
        self._settings = AccessSettings()
        self._shared: list[tuple[bytes, Caller]] = []
        """The Authorization header of each shared token, with its caller."""
        self._people: dict[str, Caller] = {}
        """The owner of each personal token, keyed by the token's SHA-256."""
        self._verifier: TokenVerifier | None = None
        self._update_callers()

    def set_tokens(self, tokens: SharedTokens | None) -> None:
        """Replace the access tokens that all administrators or all clients share."""
        self._tokens = tokens
        self._update_callers()

    def set_access_settings(self, settings: AccessSettings) -> None:
        """Replace the personal tokens, and the settings for who sees what."""
        self._settings = settings
        self._update_callers()

    def set_verifier(self, verifier: TokenVerifier | None) -> None:
        """Replace the function that is given every bearer token that is not the pool's own."""
        self._verifier = verifier
        self._update_callers()

    def _update_callers(self) -> None:
        """Apply changed credentials, and reject the running requests that they no longer allow."""
        self._shared = []
        if (tokens := self._tokens) is not None:
            for role, accepted in ((ADMINISTERS, tokens.admin), (CLIENT, tokens.client)):
                names = role != CLIENT or self._settings.client_names
                self._shared += [
                    (header, Caller(role, fingerprint=_token_sha256(header)[:8], sees_names=names))
                    for header in _build_bearer_headers(accepted)
                ]
        self._people = {
            each.sha256: Caller(
                each.role, name, expires_s=each.expires_s, fingerprint=each.sha256[:8]
            )
            for name, each in self._settings.administrators.items()
        }
        for future in self._pending:
            self._reject_if_unauthorized(future)

    def authenticate(self, authorization: bytes | None) -> Caller | Problem:
        """Return the caller that an Authorization header identifies, or why it is refused."""
        if self._tokens is None:
            return _ANYBODY
        if authorization is None:
            return Caller(GUEST, sees_names=self._settings.public and self._settings.public_names)
        header = _normalize_header(authorization)
        if (shared := self._find_shared_token(header)) is not None:
            return shared
        caller: Caller | Problem | None = self._people.get(_token_sha256(header))
        if caller is None and self._verifier is not None and header.startswith(b"Bearer "):
            caller = self._verifier(header.removeprefix(b"Bearer "))
        if caller is None:
            return self._reject_unknown_token(header)
        if isinstance(caller, Problem) and caller.status == 403:
            contact = self._settings.contact or "your license administrator"
            return _build_not_authorized_error(403, f"{caller.detail}: contact {contact}")
        if isinstance(caller, Problem) or caller.expires_s is None:
            return caller
        if self._wall() < caller.expires_s:
            return caller
        kind = "sign-in" if caller.subject else "token"
        advice = "sign in again" if caller.subject else "create a new one, or ask an administrator"
        detail = f"the {kind} of {caller.name} expired at {format_timestamp(caller.expires_s)}"
        return Problem(401, DenialCode.NOT_AUTHORIZED, f"{detail}: {advice}", cause=TOKEN_EXPIRED)

    def _find_shared_token(self, header: bytes) -> Caller | None:
        for expected, caller in self._shared:
            if hmac.compare_digest(header, expected):  # Constant time, against timing attacks.
                return caller
        return None

    def _reject_unknown_token(self, header: bytes) -> Problem:
        if header.startswith(_FINGERPRINT_HEADER):
            return self._check_fingerprint(header.removeprefix(_FINGERPRINT_HEADER))
        detail = "the access token is not one of this pool's: check the token file"
        if self._find_shared_token(header.translate(None, b"\"'")) is not None:
            detail = "the access token is in quotes: send it without them"
        return _build_not_authorized_error(401, detail)

    def _check_fingerprint(self, fingerprint: bytes) -> Problem:
        """Reject a request, and say whether it would succeed with the fingerprint's token."""
        known = [*(caller for _, caller in self._shared), *self._people.values()]
        if any(hmac.compare_digest(fingerprint, each.fingerprint.encode()) for each in known):
            return _build_not_authorized_error(401, SEND_TOKEN)
        detail = (
            "the given access token is not one of this pool's, so it was not sent: name the "
            "token's server by URL, or remove the token (LICRAFT_TOKEN) to use the connection file"
        )
        return Problem(401, DenialCode.NOT_AUTHORIZED, detail, cause=TOKEN_UNKNOWN)

    def check_access(self, audience: Audience, caller: Caller | Problem) -> Problem | None:
        """Return None if a result of `authenticate` is in the audience, or else the error."""
        if isinstance(caller, Problem):
            return caller
        if audience.admits(caller) and (caller.role != GUEST or self._settings.public):
            return None
        if caller.role == GUEST:
            return _build_not_authorized_error(
                401,
                "this request needs an access token: use your administrator's connection file "
                "instead of a server address, or set LICRAFT_TOKEN "
                "(HTTP: 'Authorization: Bearer TOKEN')",
            )
        if caller.role in audience.roles and not caller.sees_names:
            return NAMES_HIDDEN
        if caller.role == READS:
            return _build_not_authorized_error(403, f"the token of {caller.name} is read-only")
        if caller.role == HELPDESK:
            return refuse_helpdesk(caller)
        reader = ", or the token of a reader" if READS in audience.roles else ""
        return _build_not_authorized_error(403, f"this request needs the admin token{reader}")

    def watch_for_token_revocation(
        self,
        audience: Audience,
        authorization: bytes | None,
        reply: Callable[[Problem], Response],
    ) -> asyncio.Future[Response]:
        """Return a future that completes if a running request loses its authorization.

        That is when its credential is revoked or expires, or when the settings no longer allow it.
        The future's result is the error response that `reply` builds. Cancel the future when the
        request has finished.
        """
        future: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        self._pending[future] = audience, authorization, reply
        future.add_done_callback(self._pending.pop)
        self._recheck_until_expiry(future)
        return future

    def _recheck_until_expiry(self, future: asyncio.Future[Response]) -> None:
        if (expires_s := self._reject_if_unauthorized(future)) is not None:
            delay_s = min(expires_s - self._wall(), _RECHECK_S)
            future.get_loop().call_later(delay_s, self._recheck_until_expiry, future)

    def _reject_if_unauthorized(self, future: asyncio.Future[Response]) -> float | None:
        """Reject a running request that is no longer authorized, or return when that will be."""
        if future.done():
            return None
        audience, authorization, reply = self._pending[future]
        caller = self.authenticate(authorization)
        if (refused := self.check_access(audience, caller)) is not None:
            future.set_result(reply(refused))
        return caller.expires_s if refused is None and isinstance(caller, Caller) else None


def describe_requester(caller: Caller, user: bytes, address: str) -> AdminRequester:
    """Describe the caller of a request for the audit log.

    A shared token is followed by the user name that the caller claims. That name is not
    authenticated: `user` is just the `Licraft-User` header, in percent-encoded UTF-8.
    """
    if caller.name:
        credential = f"subject {caller.subject}" if caller.subject else caller.fingerprint
        return AdminRequester(f"{caller.name} ({caller.role} {credential})", address)
    role = "admin" if caller.role == ADMINISTERS else caller.role
    who = f"{role} {caller.fingerprint}" if caller.fingerprint else "anybody"
    name = unquote_to_bytes(user[:_MAX_USER_BYTES]).decode("utf-8", "replace")
    name = "".join(c for c in name if c.isprintable())[:_MAX_USER_CHARS]
    return AdminRequester(f"{who} ({name})" if name else who, address)


def is_refused_credential(problem: Problem) -> bool:
    """Return whether an error of `authenticate` is about a credential that was really sent."""
    is_probe = problem.cause == TOKEN_UNKNOWN or problem.detail == SEND_TOKEN
    return problem.status in (401, 403) and not is_probe


def refuse_helpdesk(caller: Caller) -> Problem:
    """Return the error for a request that the role `helpdesk` does not allow."""
    detail = (
        f"{caller.name} has the role helpdesk, which can only see current use, revoke seats, "
        "reorder the queue and assign named users"
    )
    return _build_not_authorized_error(403, detail)


def _token_sha256(header: bytes) -> str:
    """Return the SHA-256 of the bearer token in a normalized header, or "" if there is none."""
    scheme, _, token = header.partition(b" ")
    return hashlib.sha256(token).hexdigest() if scheme == b"Bearer" else ""


def _build_bearer_headers(tokens: Iterable[str]) -> tuple[bytes, ...]:
    return tuple(b"Bearer " + token.encode("ascii") for token in sorted(tokens))


def _normalize_header(authorization: bytes) -> bytes:
    """Normalize the case-insensitive scheme of an Authorization header to `Bearer`."""
    scheme, _, token = authorization.strip().partition(b" ")
    return b"Bearer " + token.strip() if scheme.lower() == b"bearer" else authorization


def _build_not_authorized_error(status: int, detail: str) -> Problem:
    return Problem(status, DenialCode.NOT_AUTHORIZED, detail)
