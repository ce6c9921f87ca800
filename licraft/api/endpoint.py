"""Request handling for a single API route.

An endpoint authorizes the request, decodes it, calls the route's handler and encodes the result.
"""

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import replace
from typing import Any, Final

from licraft.api.access import AccessControl, AccessLevel, describe_requester, is_refused_credential
from licraft.api.concurrency_limit import ConcurrencyLimit
from licraft.api.etags import wrap_with_etag
from licraft.api.http.decoding import (
    BodyDecoder,
    InvalidRequestError,
    check_parameter,
    decode_license,
    parse_query,
    sanitize_parameters,
)
from licraft.api.http.encoding import build_problem_response, build_response
from licraft.api.http.response import Response
from licraft.api.redaction import build_redacted_variants, hide_quoted_rules
from licraft.api.roles import CURRENT_CALLER, Caller
from licraft.api.route_declaration import Route, RouteHandler
from licraft.core.command_outcomes import DenialCode
from licraft.errors import InvariantBroken, NotExecuted, OutcomeUnknown, Overloaded
from licraft.schema.problems import Problem
from licraft.server.consensus.admin_identity import REQUESTER
from licraft.server.license_server import LicenseServer

log = logging.getLogger(__name__)

_NO_PARAMETERS: Final[Mapping[str, str]] = {}
_CHANGES_BY_USERS: Final = ("release", "make_release")


PendingResponse = Coroutine[Any, Any, Response]
"""A coroutine for a response that the license server cannot give immediately."""


class Endpoint:
    """A route bound to a license server and its access control, ready to handle requests."""

    def __init__(self, route: Route, server: LicenseServer, access: AccessControl) -> None:
        self.route = route
        self._server = server
        self._access = access
        self._audience = route.audience
        self._is_open = route.access is AccessLevel.OPEN
        self._is_for_clients = route.access is AccessLevel.ANY
        self._is_change = route.method != "GET" and (
            route.access is AccessLevel.ADMIN or route.name in _CHANGES_BY_USERS
        )
        handler = wrap_with_etag(route)
        self._handler: RouteHandler = (
            ConcurrencyLimit(handler) if route.method == "GET" else handler
        )
        self._success_status = next(iter(route.responses))
        self._media_type = route.media_type
        self._decode = _make_body_decoder(route.request)
        forms = (
            () if route.restricted_to else build_redacted_variants(replace(route, has_etag=False))
        )
        self._variants: list[Endpoint] = [Endpoint(form, server, access) for form in forms]
        """Redacted variants for callers who may not use this one, the least redacted first."""

    def authorize(self, authorization: bytes | None, address: str) -> Endpoint | Problem:
        """Return this endpoint or the variant of it that a caller may use, or else the error."""
        if self._is_open and self.route.name != "me":  # Signing in to the web UI uses only `me`.
            return self
        caller = self._access.authenticate(authorization)
        if isinstance(caller, Problem):
            if is_refused_credential(caller):
                self._server.admin.administrators.record_refused_token(caller.detail, address)
            return caller
        if self._is_open or (refused := self._access.check_access(self._audience, caller)) is None:
            return self
        for variant in self._variants:
            if self._access.check_access(variant._audience, caller) is None:
                return variant
        return refused

    def is_authorization_lasting(self, authorization: bytes | None) -> bool:
        """Return whether a credential stays valid until the pool's tokens or settings change."""
        caller = self._access.authenticate(authorization)
        return isinstance(caller, Caller) and caller.expires_s is None

    def too_large_response(self) -> Response:
        """Return the 413 response for a body that exceeds this route's size limit."""
        detail = f"the body may have at most {self.route.max_body_bytes} bytes"
        return build_problem_response(Problem(413, DenialCode.TOO_LARGE, detail))

    def watch_for_token_revocation(self, authorization: bytes | None) -> asyncio.Future[Response]:
        """Return a future that completes if the caller's credential ends mid-request.

        The future's result is the error response to send. Cancel the future when the request has
        finished.
        """
        # A reload may revoke its own caller's token.
        if self._is_open or self.route.name == "reload_server":
            return asyncio.get_running_loop().create_future()
        return self._access.watch_for_token_revocation(
            self._audience, authorization, self._interrupted_response
        )

    def _interrupted_response(self, refused: Problem) -> Response:
        """Return the error response for a request that was interrupted while it was running.

        The request may already have changed the pool.
        """
        if DenialCode.OUTCOME_UNKNOWN in self.route.problems.get(503, ()):
            detail = (
                "the request lost its authorization while running, and may or may not have "
                f"been executed: {refused.detail}"
            )
            refused = Problem(503, DenialCode.OUTCOME_UNKNOWN, detail)
        return build_problem_response(refused)

    def record_requester(
        self, authorization: bytes | None, user: bytes, address: str
    ) -> Response | None:
        """Store the caller's identity in the context of the current request.

        The audit log records it, and handlers use it to decide what to hide from the caller.
        Return an error response if the credential has ended while the body was arriving.
        """
        caller = self._access.authenticate(authorization)
        if not self._is_open and (refused := self._access.check_access(self._audience, caller)):
            return build_problem_response(refused)
        CURRENT_CALLER.set(caller)
        if self.route.access is AccessLevel.ADMIN and isinstance(caller, Caller):
            REQUESTER.set(describe_requester(caller, user, address))
        if self._is_change:  # For a handler that finishes at once. See `_await_response`.
            self._invalidate_shared_views()
        return None

    def _invalidate_shared_views(self) -> None:
        self._server.admin.shared_status.invalidate()
        self._server.admin.feature_changes.invalidate()

    def handle(
        self, body: bytes, path: Mapping[str, str] = _NO_PARAMETERS, query: bytes = b""
    ) -> Response | PendingResponse:
        """Handle an authorized request. Return a coroutine if the license server has to wait.

        `path` holds the path parameters. Call `LicenseServer.flush_ledger` before sending the
        response.
        """
        try:
            request = self._decode(body)
            parameters = self._parse_parameters(path, query) if path or query else _NO_PARAMETERS
        except InvalidRequestError as failure:
            status = 422 if failure.code is DenialCode.INVALID_LICENSE else 400
            return build_problem_response(
                Problem(status, failure.code, failure.detail, field=failure.field)
            )
        try:
            result = self._handler(self._server, request, parameters)
            if type(result) is tuple or not inspect.isawaitable(result):
                return self._encode(result)
        except Exception as error:  # noqa: BLE001  # one failed request must not affect others
            return self._exception_to_response(error)
        return self._await_response(result)

    def _encode(self, result: Any) -> Response:
        if type(result) is tuple:  # Always JSON, which saves a checkout the test for a stream.
            status, body = result
            media = ""
        else:
            status, body = self._success_status, result
            media = self._media_type
        # Not a redacted variant of the route, or changing the setting would abort waiting requests.
        if (
            type(body) is Problem
            and self._is_for_clients
            and not self._server.state.clients_see_names
        ):
            body = hide_quoted_rules(body)
        return build_response(status, body, media)

    def _parse_parameters(self, path: Mapping[str, str], query: bytes) -> Mapping[str, str]:
        known = self.route.parameters
        names = tuple(parameter.name for parameter in known if parameter.location == "query")
        given = {**path, **parse_query(query, names)}
        for parameter in known:
            if parameter.name in given:
                value = given[parameter.name]
                check_parameter(parameter.name, value, parameter.kind, parameter.example)
        return sanitize_parameters(given)

    async def _await_response(self, result: Awaitable[Any]) -> Response:
        try:
            done = await result
            return done if type(done) is Response else self._encode(done)
        except Exception as error:  # noqa: BLE001  # as in `handle`
            return self._exception_to_response(error)
        finally:
            if self._is_change:
                self._invalidate_shared_views()

    def _exception_to_response(self, error: Exception) -> Response:
        """Convert an exception from the route's handler to an HTTP error response.

        If the exception reports a broken internal invariant, stop the process instead, because its
        state can no longer be trusted.
        """
        if isinstance(error, InvariantBroken):
            self._server.on_fatal(error)
        elif isinstance(error, NotExecuted):
            overloaded = isinstance(error, Overloaded)
            status, code = (
                (429, DenialCode.OVERLOADED) if overloaded else (503, DenialCode.NO_QUORUM)
            )
            detail = f"the request was not executed and is safe to retry: {error}"
            return build_problem_response(Problem(status, code, detail, retry_after=1.0))
        elif isinstance(error, OutcomeUnknown):
            detail = (
                f"the request may or may not have been executed, so check before you retry: {error}"
            )
            return build_problem_response(Problem(503, DenialCode.OUTCOME_UNKNOWN, detail))
        log.error("%s %s failed", self.route.method, self.route.path, exc_info=error)
        detail = "unexpected server error: see the server's log for details"
        return build_problem_response(Problem(500, DenialCode.INTERNAL, detail))


def _make_body_decoder(request: Any) -> Callable[[bytes], Any]:
    if request is None:
        return lambda _: None
    return decode_license if request is str else BodyDecoder(request).decode
