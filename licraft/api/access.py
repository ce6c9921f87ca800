"""Authorizes requests by their access tokens, and identifies the caller for the audit log."""

import asyncio
import hashlib
import hmac
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import Enum
from urllib.parse import unquote_to_bytes

from licraft.api.http.response import Response
from licraft.api.roles import ExtraAllowedRoles
from licraft.core.command_outcomes import DenialCode
from licraft.schema.administrators import ADMINISTERS, Me
from licraft.schema.problems import FINGERPRINT_PREFIX, SEND_TOKEN, TOKEN_UNKNOWN, Problem
from licraft.server.admin.changes.administrators import AccessSettings
from licraft.server.consensus.admin_identity import AdminRequester

_MAX_USER_CHARS = 128
_MAX_USER_BYTES = 1024
_FINGERPRINT_HEADER = f"Bearer {FINGERPRINT_PREFIX}".encode()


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


type _PendingRequest = tuple[
    AccessLevel, bytes | None, ExtraAllowedRoles, Callable[[Problem], Response]
]
"""A running request's access rules, Authorization header and rejection response builder."""


class AccessControl:
    """Checks the Authorization header of each request against the valid tokens.

    If the pool has no tokens, every request is authorized.
    """

    def __init__(self, tokens: SharedTokens | None) -> None:
        self._pending: dict[asyncio.Future[Response], _PendingRequest] = {}
        self._settings = AccessSettings()
        self._administrators: dict[str, tuple[str, str]] = {}
        """The name and role of each administrator, keyed by the SHA-256 of their token."""
        self.set_tokens(tokens)

    def set_tokens(self, tokens: SharedTokens | None) -> None:
        """Replace the access tokens that all administrators or all clients share.

        Requests in progress are rejected if their access token is no longer valid.
        """
        self._allows_all = tokens is None
        self._client_headers = _build_bearer_headers(tokens.client) if tokens else ()
        self._admin_headers = _build_bearer_headers(tokens.admin) if tokens else ()
        for future in self._pending:
            self._reject_if_unauthorized(future)

    def set_access_settings(self, settings: AccessSettings) -> None:
        """Replace the list of administrators and the settings for callers without a token.

        Requests in progress are rejected if the new settings no longer allow them.
        """
        self._settings = settings
        self._administrators = {
            a.sha256: (name, a.role) for name, a in settings.administrators.items()
        }
        for future in self._pending:
            self._reject_if_unauthorized(future)

    def watch_for_token_revocation(
        self,
        access: AccessLevel,
        authorization: bytes | None,
        reply: Callable[[Problem], Response],
        extra_roles: ExtraAllowedRoles = ExtraAllowedRoles.NOBODY,
    ) -> asyncio.Future[Response]:
        """Return a future that completes if a running request loses its authorization.

        The future's result is the error response that `reply` builds. Cancel the future when the
        request has finished.
        """
        future: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        self._pending[future] = access, authorization, extra_roles, reply
        future.add_done_callback(self._pending.pop)
        self._reject_if_unauthorized(
            future
        )  # The tokens may have changed while the body was arriving.
        return future

    def _reject_if_unauthorized(self, pending_response: asyncio.Future[Response]) -> None:
        """Complete a running request's future with an error if it is no longer authorized."""
        access, authorization, also, reply = self._pending[pending_response]
        refused = self.check_authorization(access, authorization, also)
        if refused is not None and not pending_response.done():
            pending_response.set_result(reply(refused))

    def check_authorization(
        self,
        access: AccessLevel,
        authorization: bytes | None,
        extra_roles: ExtraAllowedRoles = ExtraAllowedRoles.NOBODY,
    ) -> Problem | None:
        """Return None if an Authorization header grants access, or else a 401 or 403 error."""
        if self._allows_all or access is AccessLevel.OPEN:
            return None
        if authorization is None:
            names = (
                extra_roles is ExtraAllowedRoles.GUESTS_WITH_NAMES and self._settings.public_names
            )
            if self._settings.public and (extra_roles is ExtraAllowedRoles.GUESTS or names):
                return None
            return _build_not_authorized_error(
                401,
                "this request needs an access token: use your administrator's connection file "
                "instead of a server address, or set LICRAFT_TOKEN "
                "(HTTP: 'Authorization: Bearer TOKEN')",
            )
        if access is AccessLevel.ANY:
            # Fast path, taken by every new client connection: compare the raw header without
            # parsing.
            for expected in self._client_headers:
                if hmac.compare_digest(authorization, expected):
                    return None
        header = _normalize_header(authorization)
        if _matches_any_header(header, self._admin_headers):
            return None
        person = self._administrators.get(_token_sha256(header))
        if person is not None:
            if person[1] == ADMINISTERS or extra_roles is ExtraAllowedRoles.READERS:
                return None
            return _build_not_authorized_error(403, f"the token of {person[0]} is read-only")
        if not _matches_any_header(header, self._client_headers):
            return self._reject_unknown_token(header)
        if access is AccessLevel.ANY:
            return None
        reader = ", or the token of a reader" if extra_roles is ExtraAllowedRoles.READERS else ""
        return _build_not_authorized_error(403, f"this request needs the admin token{reader}")

    def _reject_unknown_token(self, header: bytes) -> Problem:
        if header.startswith(_FINGERPRINT_HEADER):
            return self._check_fingerprint(header.removeprefix(_FINGERPRINT_HEADER))
        detail = "the access token is not one of this pool's: check the token file"
        unquoted = header.translate(None, b"\"'")
        if _matches_any_header(unquoted, (*self._client_headers, *self._admin_headers)):
            detail = "the access token is in quotes: send it without them"
        return _build_not_authorized_error(401, detail)

    def _check_fingerprint(self, fingerprint: bytes) -> Problem:
        """Reject a request, and say whether it would succeed with the fingerprint's token."""
        shared = (*self._client_headers, *self._admin_headers)
        known = [digest[:8] for digest in (*map(_token_sha256, shared), *self._administrators)]
        if _matches_any_header(fingerprint, tuple(each.encode() for each in known)):
            return _build_not_authorized_error(401, SEND_TOKEN)
        detail = (
            "the given access token is not one of this pool's, so it was not sent: name the "
            "token's server, or remove the token (LICRAFT_TOKEN) to use the connection file"
        )
        return Problem(401, DenialCode.NOT_AUTHORIZED, detail, cause=TOKEN_UNKNOWN)

    def identify_requester(
        self, authorization: bytes | None, user: bytes, address: str
    ) -> AdminRequester:
        """Describe the caller of a request for the audit log.

        The description holds the role and fingerprint of the caller's access token, and the user
        name that the caller claims. That name is not authenticated: `user` is just the
        `Licraft-User` header, in percent-encoded UTF-8.
        """
        who = "anybody"
        if not self._allows_all:
            header = _normalize_header(authorization or b"")
            digest = _token_sha256(header)
            if (person := self._administrators.get(digest)) is not None:
                return AdminRequester(f"{person[0]} ({person[1]} {digest[:8]})", address)
            who = (
                f"{'admin' if _matches_any_header(header, self._admin_headers) else 'client'} "
                f"{digest[:8]}"
            )
        name = unquote_to_bytes(user[:_MAX_USER_BYTES]).decode("utf-8", "replace")
        name = "".join(c for c in name if c.isprintable())[:_MAX_USER_CHARS]
        return AdminRequester(f"{who} ({name})" if name else who, address)

    def describe_caller(self, authorization: bytes | None) -> Me | Problem:
        """Return the caller's role and what the caller may see.

        Return an error response instead if the caller's access token is invalid.
        """
        admitted = self._settings
        if authorization is None and not self._allows_all:
            names = admitted.public and admitted.public_names
            return Me("guest", "", admitted.public, names, admitted.contact)
        refused = self.check_authorization(
            AccessLevel.ANY, authorization, ExtraAllowedRoles.READERS
        )
        if refused is not None:
            return refused
        name = ""
        role = ADMINISTERS
        if not self._allows_all:
            header = _normalize_header(authorization or b"")
            by_file = (
                "",
                ADMINISTERS if _matches_any_header(header, self._admin_headers) else "client",
            )
            name, role = self._administrators.get(_token_sha256(header), by_file)
        return Me(role, name, True, True, admitted.contact)


def _token_sha256(header: bytes) -> str:
    """Return the SHA-256 of the bearer token in a normalized header, or "" if there is none."""
    scheme, _, token = header.partition(b" ")
    return hashlib.sha256(token).hexdigest() if scheme == b"Bearer" else ""


def _build_bearer_headers(tokens: Iterable[str]) -> tuple[bytes, ...]:
    return tuple(b"Bearer " + token.encode("ascii") for token in sorted(tokens))


def _matches_any_header(header: bytes, accepted: tuple[bytes, ...]) -> bool:
    """Compare `header` with the accepted headers in constant time, to prevent timing attacks."""
    return any(hmac.compare_digest(header, expected) for expected in accepted)


def _normalize_header(authorization: bytes) -> bytes:
    """Normalize the case-insensitive scheme of an Authorization header to `Bearer`."""
    scheme, _, token = authorization.strip().partition(b" ")
    return b"Bearer " + token.strip() if scheme.lower() == b"bearer" else authorization


def _build_not_authorized_error(status: int, detail: str) -> Problem:
    return Problem(status, DenialCode.NOT_AUTHORIZED, detail)
