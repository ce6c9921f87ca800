"""Routes each request to an endpoint or to the web UI, and rejects unauthorized callers."""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from urllib.parse import quote

import msgspec

from licraft.api.access import AccessLevel
from licraft.api.cors_compression import PREFLIGHT, ResponseOptions, accepts_gzip
from licraft.api.endpoint import Endpoint, PendingResponse
from licraft.api.http.encoding import build_problem_response
from licraft.api.http.loopback_guard import LoopbackGuard
from licraft.api.http.proxies import HEADER as FORWARDED_FOR
from licraft.api.http.proxies import Network, client_address
from licraft.api.http.request import Request
from licraft.api.http.response import Response
from licraft.api.route_declaration import IF_MATCH, Route
from licraft.api.routes import CLIENT_ROUTES
from licraft.api.web_ui import WebUi
from licraft.core.command_outcomes import DenialCode
from licraft.schema.pool import SavedPool
from licraft.schema.problems import Problem
from licraft.server.admin.process.request_relay import (
    Chunks,
    RelayedRequest,
    RelayedResponse,
    RequestRelay,
)
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS

_USER_HEADER = b"licraft-user"
_CROSS_SITE_VALUES = (b"cross-site", b"same-site")
"""The `Sec-Fetch-Site` values of requests made by other websites (W3C, Fetch Metadata)."""
_READ_METHODS = ("GET", "HEAD")
_PARAMETER = re.compile(r"\\{(\w+)\\}")
_SERVER_PREFIX = re.compile(r"/server-([^/]+)(/.*)")
"""A path that names the server that should respond, such as `/server-beta/v1/pool`."""

type _EndpointsByMethod = dict[str, Endpoint]


@dataclass(frozen=True, slots=True)
class RoutedRequest:
    """A request that has been routed and authorized, and whose body may not have arrived yet."""

    endpoint: Endpoint
    parameters: Mapping[str, str]
    query: bytes
    authorization: bytes | None
    user: bytes
    address: str
    is_cacheable: bool
    """Whether the routing result can be reused for any request with an identical header block."""
    response_options: ResponseOptions
    relay: Callable[[bytes], PendingResponse] | None = None
    """If another server should respond: a function that sends it the request, given the body."""

    def handle(self, body: bytes) -> Response | PendingResponse:
        """Handle the request. Call this in a separate `contextvars` context for each request."""
        if self.relay is not None:
            return self.response_options.apply_to_response(self.relay(body))
        refused = self.endpoint.record_requester(self.authorization, self.user, self.address)
        if refused is not None:
            return self.response_options.apply_to_response(refused)
        CLIENT_ADDRESS.set(self.address)
        return self.response_options.apply_to_response(
            self.endpoint.handle(body, self.parameters, self.query)
        )


class Router:
    """Maps requests to the API endpoints and the web UI of one license server."""

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        web_ui: WebUi,
        proxies: Sequence[Network] = (),
        loopback_guard: LoopbackGuard | None = None,
        select_endpoint: Callable[[Endpoint, bytes | None], Endpoint] = lambda endpoint, _: (
            endpoint
        ),
    ) -> None:
        """Build the routing table.

        * `proxies`: the reverse proxies that are trusted to report a client's address.
        * `loopback_guard`: rejects requests from websites if the pool has no access tokens.
        * `select_endpoint`: given a route's endpoint and a request's Authorization header,
          returns the endpoint that should handle the request.
        """
        self._web_ui = web_ui
        self._proxies = proxies
        self._loopback_guard = loopback_guard
        self._select_endpoint = select_endpoint
        self.path_prefix = ""
        """The path of the pool's public URL. Requests are accepted with or without it."""
        self._relay: RequestRelay | None = None
        self._paths: dict[str, _EndpointsByMethod] = {}
        for endpoint in endpoints:
            methods = self._paths.setdefault(endpoint.route.path, {})
            methods[endpoint.route.method] = endpoint
            if endpoint.route.method == "GET":
                methods["HEAD"] = endpoint
        self._patterns = [
            (re.compile(_PARAMETER.sub(r"(?P<\1>[^/]+)", re.escape(path))), methods)
            for path, methods in self._paths.items()
            if "{" in path
        ]

    def enable_relay(self, relay: RequestRelay) -> None:
        """Accept paths that begin with `/server-NAME`, and the requests that peers relay here."""
        self._relay = relay
        relay.serve(self._handle_relayed_request, _encode_relayed_error)

    def route_request(self, request: Request, peer: str) -> RoutedRequest | Response:
        """Find the endpoint for a request whose headers have arrived, and authorize it.

        Return a finished response instead if the request is rejected or needs no API endpoint.
        """
        headers = request.headers
        origin = headers.get(b"origin", b"")
        if origin and origin.decode("latin-1") in self._web_ui.server_origins():
            # The web UI of another server in this pool is not treated as cross-site.
            del headers[b"origin"]
            headers.pop(b"sec-fetch-site", None)
        else:
            origin = b""
        options = ResponseOptions(accepts_gzip(headers.get(b"accept-encoding", b"")), origin)
        if origin and request.method == "OPTIONS":
            return options.add_cors_headers(PREFLIGHT)
        routed = self._resolve_request(request, peer, options)
        return options.add_cors_headers(routed) if isinstance(routed, Response) else routed

    def _resolve_request(
        self, request: Request, peer: str, options: ResponseOptions
    ) -> RoutedRequest | Response:
        if self._loopback_guard is not None:
            refused = self._loopback_guard.check_request(request.method, request.headers, peer)
            if refused is not None:
                return build_problem_response(refused)
        if (prefix := self.path_prefix) and request.path == prefix:
            return _redirect_to_directory(prefix)
        if prefix and request.path.startswith(f"{prefix}/"):
            request.path = request.path[len(prefix) :]
        if self._relay is None or (named := _SERVER_PREFIX.fullmatch(request.path)) is None:
            return self._resolve_path(request, peer, options)
        server, request.path = named.groups()
        routed = self._resolve_path(request, peer, options)
        if (
            isinstance(routed, Response)
            or server == self._relay.server
            or not _is_relayed(routed.endpoint.route)
        ):
            return routed
        return replace(routed, relay=partial(_relay_request, self._relay, server, request, routed))

    async def _handle_relayed_request(
        self, relayed: RelayedRequest
    ) -> tuple[RelayedResponse, Chunks | None]:
        """Authorize and handle a request that another server has received from its caller."""
        headers = {_USER_HEADER: relayed.user}
        if relayed.authorization is not None:
            headers[b"authorization"] = relayed.authorization
        if relayed.if_match is not None:
            headers[b"if-match"] = relayed.if_match.encode("latin-1")
        request = Request(relayed.method, quote(relayed.path).encode(), headers, keep_alive=False)
        request.query = relayed.query
        routed = self._resolve_path(request, relayed.address, ResponseOptions())
        pending = routed if isinstance(routed, Response) else routed.handle(relayed.body)
        done = pending if isinstance(pending, Response) else await pending
        return RelayedResponse(done.status, done.media, done.extra, done.body), done.more

    def _resolve_path(
        self, request: Request, peer: str, options: ResponseOptions
    ) -> RoutedRequest | Response:
        methods, parameters = self._match_path(request.path)
        if methods is None:
            page = self._web_ui.serve_path(request.path, request.headers)
            if page is None:
                return _not_found_response(request.path)
            return (
                page
                if request.method in _READ_METHODS
                else _method_not_allowed_response(request, _READ_METHODS)
            )
        endpoint = methods.get(request.method)
        if endpoint is None:
            return _method_not_allowed_response(request, methods)
        return self._authorize_request(endpoint, parameters, request, peer, options)

    def _match_path(self, path: str) -> tuple[_EndpointsByMethod | None, dict[str, str]]:
        methods = self._paths.get(path)
        if methods is not None and "{" not in path:
            return methods, {}
        for pattern, methods in self._patterns:
            if match := pattern.fullmatch(path):
                return methods, match.groupdict()
        return None, {}

    def _authorize_request(
        self,
        endpoint: Endpoint,
        parameters: dict[str, str],
        request: Request,
        peer: str,
        options: ResponseOptions,
    ) -> RoutedRequest | Response:
        route = endpoint.route
        headers = request.headers
        authorization = headers.get(b"authorization")
        address = client_address(peer, headers.items(), self._proxies)
        allowed = endpoint.authorize(authorization, address)
        if isinstance(allowed, Problem):
            if allowed.status == 503 and route in CLIENT_ROUTES:
                # A load balancer would avoid this server, because of a token that anyone can forge.
                allowed = msgspec.structs.replace(allowed, status=401)
            return build_problem_response(allowed)
        is_anonymous_write = authorization is None and request.method not in _READ_METHODS
        if (route.access is AccessLevel.ADMIN or is_anonymous_write) and headers.get(
            b"sec-fetch-site"
        ) in _CROSS_SITE_VALUES:
            detail = (
                "cross-site request refused: another website tried to change the pool "
                "through this browser"
            )
            return build_problem_response(Problem(403, DenialCode.NOT_AUTHORIZED, detail))
        # llhttp has checked that Content-Length, if there is one, is a number.
        if route.request and int(headers.get(b"content-length", b"0")) > route.max_body_bytes:
            return endpoint.too_large_response()
        for parameter in route.parameters:
            if (
                parameter.location == "header"
                and (name := parameter.name.lower().encode()) in headers
            ):
                parameters[parameter.name] = headers[name].decode("latin-1")
        forwarded = bool(self._proxies) and FORWARDED_FOR in headers
        return RoutedRequest(
            self._select_endpoint(allowed, authorization),
            parameters,
            request.query,
            authorization,
            headers.get(_USER_HEADER, b""),
            address,
            is_cacheable=route in CLIENT_ROUTES
            and not (request.query or parameters or forwarded or options.origin)
            and endpoint.is_authorization_lasting(authorization),
            response_options=ResponseOptions(origin=options.origin)
            if route in CLIENT_ROUTES
            else options,
        )


def _is_relayed(route: Route) -> bool:
    """Return whether a route's requests go to the server that their path names.

    Any server handles the others equally well: requests for seats and event streams, which must end
    when their caller disconnects, and backups, which are too large to relay.
    """
    if route.method == "GET":
        return route.media_type != "text/event-stream"
    return route.access is AccessLevel.ADMIN and route.request is not SavedPool


async def _relay_request(
    relay: RequestRelay, server: str, request: Request, routed: RoutedRequest, body: bytes
) -> Response:
    caller = routed.authorization, routed.user, routed.address
    if_match = routed.parameters.get(IF_MATCH.name)
    result = await relay.send(
        server, RelayedRequest(request.method, request.path, request.query, *caller, body, if_match)
    )
    if isinstance(result, Problem):
        return build_problem_response(result)
    response, chunks = result
    return Response(response.status, response.body, response.media, response.headers, chunks)


def _encode_relayed_error(problem: Problem) -> RelayedResponse:
    error = build_problem_response(problem)
    return RelayedResponse(error.status, error.media, error.extra, error.body)


def _method_not_allowed_response(request: Request, methods: Iterable[str]) -> Response:
    allowed = ", ".join(sorted(methods))
    detail = f"{request.method} is not supported for {request.path[:200]}; allowed: {allowed}"
    problem = Problem(405, DenialCode.METHOD_NOT_ALLOWED, detail)
    return build_problem_response(problem, ((b"allow", allowed.encode("ascii")),))


def _redirect_to_directory(path: str) -> Response:
    """Redirect to `path` with a trailing slash, which the web UI's relative links need."""
    location = f"./{path.rpartition('/')[2]}/".encode("ascii")
    return Response(307, b"", b"text/plain", ((b"location", location),))


def _not_found_response(path: str) -> Response:
    detail = f"there is no {path[:200]}; /v1/openapi.json lists the endpoints"
    return build_problem_response(Problem(404, DenialCode.NOT_FOUND, detail))
