"""The types that declare a route of the HTTP API. The routes themselves are in `routes`."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from licraft.api.access import AccessLevel
from licraft.api.roles import Audience
from licraft.core.command_outcomes import DenialCode
from licraft.schema.administrators import ADMINISTERS, CLIENT, HELPDESK, READS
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
_ADMIN_ROUTES_FOR_HELPDESK = (
    *("remove_authorization", "serve_first", "preview_change", "make_change"),
    *("add_named_user", "remove_named_user", "parse_user_list"),
)
"""The helpdesk may also use the routes that both clients and readers may use."""
_ROUTES_WITH_HISTORY = ("events", "denials", "failovers")
_CLIENT_ROUTES_WITHOUT_NAMES = (
    *("checkout", "checkout_all", "heartbeat", "checkin"),
    *("take_offline", "renew_offline", "return_offline", "book", "change_booking"),
    *("end_own_booking", "features", "feature", "feature_changes", "history", "transfers"),
    *("license", "metrics"),
)
"""Every other route is closed to a client token that may see no names, or has a redacted variant.
"""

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
    restricted_to: Audience | None = None
    """The audience of a redacted variant of a route (see `redaction`)."""
    details: str = ""
    """What the summary and the types do not say, for the OpenAPI document and the manual."""
    has_etag: bool = False
    """Whether changes are based on the response. Such a route must change nothing itself."""

    @property
    def audience(self) -> Audience:
        """The callers that may use this route, unless it is open to everyone."""
        if self.restricted_to is not None:
            return self.restricted_to
        roles = {ADMINISTERS} if self.access is AccessLevel.ADMIN else {ADMINISTERS, CLIENT}
        is_get = self.method == "GET"
        if (is_get and self.name not in _GETS_NOT_FOR_READERS) or self.name in _POSTS_FOR_READERS:
            roles.add(READS)
        if {CLIENT, READS} <= roles or self.name in _ADMIN_ROUTES_FOR_HELPDESK:
            roles.add(HELPDESK)
        return Audience(
            frozenset(roles),
            needs_names=self.name not in _CLIENT_ROUTES_WITHOUT_NAMES,
            needs_history=self.name in _ROUTES_WITH_HISTORY,
            admits_signed_in=self.name == "add_administrator",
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
