"""The types that declare a route of the HTTP API. The routes themselves are in `routes`."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from licraft.api.access import AccessLevel
from licraft.api.roles import ExtraAllowedRoles
from licraft.core.command_outcomes import DenialCode
from licraft.schema.fields import MAX_BODY_BYTES, MAX_LICENSE_BYTES, MAX_POLICY_CHARS
from licraft.schema.named_users import UserListText
from licraft.schema.policies import PolicyRequest
from licraft.schema.pool import SavedPool, SavedUsage
from licraft.schema.sites import MAX_SITE_MESSAGE_BYTES, SiteMessage
from licraft.schema.statement_files import StatementFile
from licraft.server.admin.changes.backups import MAX_BACKUP_BYTES
from licraft.server.license_server import LicenseServer

_POSTS_FOR_READERS = ("preview_license", "preview_policy", "ask", "verify_statement")
_GETS_NOT_FOR_READERS = ("saved", "server_log", "connection_file", "preview_change")

RouteHandler = Callable[[LicenseServer, Any, Mapping[str, str]], Any]
"""A function that handles a request, given the server, the decoded body and the parameters.

It returns the response body, a (status, body) pair, or an awaitable of either. An awaitable may
also return a complete `Response`.
"""


@dataclass(frozen=True, slots=True)
class Parameter:
    """A path, query or header parameter. Its value is a string, constrained by the type `kind`."""

    name: str
    location: str  # path | query | header
    kind: Any
    description: str
    example: str
    is_argument: bool = True
    """Whether generated clients take it as an argument. Otherwise OpenAPI has it only as text."""


IF_MATCH = Parameter(
    "If-Match",
    "header",
    str,
    "the ETag of the response on which the change is based",
    '"3f9c0a7be214-17"',
    is_argument=False,
)
"""Makes a route's change conditional (see `api.etags`)."""


@dataclass(frozen=True, slots=True, eq=False)  # The router compares routes for each request.
class Route:
    """The declaration of one API route: method, path, access level, handler and responses."""

    name: str
    method: str
    path: str
    access: AccessLevel
    summary: str
    handler: RouteHandler
    responses: Mapping[int, Any]
    """The body type for each status, or None for no body. The default status comes first."""
    problems: Mapping[int, tuple[DenialCode, ...]]
    """The error codes for each status, except those that `openapi` adds to every route."""
    request: Any = None
    """The type of the JSON request body, `str` for plain text, or None for no body."""
    parameters: tuple[Parameter, ...] = ()
    media_type: str = "application/json"
    """The media type of the response."""
    extra_callers: ExtraAllowedRoles = ExtraAllowedRoles.NOBODY
    """Who may use the route in addition to the holders of the token that `access` requires."""
    details: str = ""
    """What the summary and the types do not say, for the OpenAPI document and the manual."""
    has_etag: bool = False
    """Whether changes are based on the response. Such a route must change nothing itself."""

    @property
    def effective_extra_callers(self) -> ExtraAllowedRoles:
        """The roles that may use this route without the pool's shared admin or client token.

        By default, read-only administrators may use a route that changes nothing. A route can
        override the default by declaring `extra_callers`.
        """
        is_read_only = (
            self.method == "GET" and self.name not in _GETS_NOT_FOR_READERS
        ) or self.name in _POSTS_FOR_READERS
        return (
            ExtraAllowedRoles.READERS
            if is_read_only and self.extra_callers is ExtraAllowedRoles.NOBODY
            else self.extra_callers
        )

    @property
    def max_body_bytes(self) -> int:
        """The maximum size of the request body."""
        if self.request is SavedPool:
            return MAX_BACKUP_BYTES
        if self.request is SiteMessage:
            return MAX_SITE_MESSAGE_BYTES
        if self.request in (PolicyRequest, SavedUsage):
            return 2 * MAX_POLICY_CHARS  # JSON escapes a line feed as two characters.
        is_file = self.request in (str, StatementFile, UserListText)
        return MAX_LICENSE_BYTES if is_file else MAX_BODY_BYTES


@dataclass(frozen=True, slots=True, eq=False)
class RouteWithBody[BodyT](Route):
    """A route with a request body. The type checker matches the handler against `request`."""

    handler: Callable[[LicenseServer, BodyT, Mapping[str, str]], object]
    request: type[BodyT] | None = None
