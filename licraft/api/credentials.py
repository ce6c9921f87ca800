"""Reports which access tokens and certificates a server uses, and who uses old tokens.

An old token is one that is still accepted but is being rotated out. Only requests with an old token
have their caller recorded, so the tracking does not slow down other requests.
"""

import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from licraft.api.access import AccessLevel, SharedTokens
from licraft.api.endpoint import Endpoint
from licraft.api.route_declaration import Route
from licraft.schema.config_reload import ReloadStep, failed_steps
from licraft.schema.credentials import Credentials, TokenUse, TokenView, fingerprint
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.server.license_server import LicenseServer

MAX_ADDRESSES = 4096
"""The most addresses tracked per old token. The least recently seen address is evicted first."""

EXAMPLES: dict[str, Any] = {
    "Credentials": {
        "server": "alpha",
        "tokens": [
            {
                "role": "client",
                "fingerprint": "3f2a91bc",
                "old": True,
                "since": "2026-11-20T09:00:00Z",
                "uses": [{"address": "10.0.0.7", "host": "ws12", "time": "2026-11-21T12:00:00Z"}],
                "truncated": False,
            }
        ],
        "certificates": {"peer_tls.ca": "51d09f2c", "peer_tls.cert": "884c7d65"},
        "faults": [],
        "refused_restarts": 0,
        "last_refusal": "",
        "reloads": 1,
        "last_reload": [{"name": "tokens.client", "status": "ok", "detail": ""}],
    },
}


class _OldTokenTracker:
    """Tracks the clients that still use an access token that is being rotated out."""

    def __init__(self) -> None:
        self.endpoints: dict[Endpoint, Endpoint] = {}
        """Maps each regular endpoint to the copy that records uses of this token."""
        self._since_s = time.time()
        self._uses: dict[str, tuple[str, float]] = {}
        """The host name and the time of last use for each address, most recent last."""
        self._truncated = False

    def wrap_route(self, route: Route) -> Route:
        """Return a copy of a route that records each caller as a user of the old access token."""

        def record_and_handle(
            server: LicenseServer, body: Any, parameters: Mapping[str, str]
        ) -> Any:
            self._record_use(CLIENT_ADDRESS.get(), _client_host(server, body))
            return route.handler(server, body, parameters)

        return replace(route, handler=record_and_handle)

    def _record_use(self, address: str, host: str) -> None:
        known, _ = self._uses.pop(address, ("", 0.0))
        self._uses[address] = host or known, time.time()
        if len(self._uses) > MAX_ADDRESSES:
            del self._uses[next(iter(self._uses))]
            self._truncated = True

    def describe_token_uses(self, role: str, name: str) -> TokenView:
        """Describe an old access token and the clients that still use it, most recent first.

        `name` is the token's fingerprint.
        """
        uses = [
            TokenUse(at, host, _format_utc_time(s))
            for at, (host, s) in reversed(self._uses.items())
        ]
        return TokenView(role, name, True, _format_utc_time(self._since_s), uses, self._truncated)


class CredentialsInUse:
    """The access tokens and certificates that one server has loaded.

    It also holds the results of reloading the server's configuration files.
    """

    def __init__(self) -> None:
        self.server = ""
        self.certificates: dict[str, str] = {}
        """The fingerprint of each certificate file, by configuration key."""
        self.https_pem = ""
        self.peer_ca_pem = ""
        self.client_urls: list[str] = []
        """This server's URLs for connection files, if they are not the one that the pool lists."""
        self._reloads = self._refused_restarts = 0
        self._last_refusal = ""
        self._last_reload: list[ReloadStep] = []
        self._tokens: SharedTokens | None = None
        self._old: dict[bytes, _OldTokenTracker] = {}

    @property
    def newest_client_token(self) -> str:
        """The client token that is not being rotated out, or "" in a pool without tokens."""
        return min(self._tokens.client - self._tokens.old, default="") if self._tokens else ""

    def set_tokens(self, tokens: SharedTokens | None) -> None:
        """Replace the access tokens.

        The server records which clients use each old token (one that is being rotated out). If
        `tokens` still includes an old token, its records are kept.
        """
        self._tokens = tokens
        old = (token.encode() for token in (tokens.old if tokens else ()))
        self._old = {token: self._old.get(token) or _OldTokenTracker() for token in old}

    def record_reload(self, steps: list[ReloadStep]) -> None:
        """Count a finished reload of the server's configuration files, and store its results."""
        self._reloads += 1
        self._last_reload = steps

    def update_reload_steps(self, steps: list[ReloadStep]) -> None:
        """Store the results of steps that ran because their files changed.

        This does not count as a reload, because `licraft deploy` waits for the one it requested.
        """
        self._last_reload = [*{step.name: step for step in (*self._last_reload, *steps)}.values()]

    def record_refused_restart(self, reason: str) -> None:
        """Record that a request to restart this server was rejected, and why."""
        self._refused_restarts += 1
        self._last_refusal = reason

    def select_endpoint(
        self,
        default_endpoint: Endpoint,
        authorization: bytes | None,
        make_endpoint: Callable[[Route], Endpoint],
    ) -> Endpoint:
        """Return the endpoint that should handle a caller's request.

        This is `default_endpoint`, unless the caller's access token is being rotated out. In that
        case it is a copy of `default_endpoint` that first records the caller.
        """
        if (
            not self._old
            or authorization is None
            or default_endpoint.route.access is AccessLevel.OPEN
        ):
            return default_endpoint
        old = self._old.get(authorization.strip().partition(b" ")[2].strip())
        if old is None:
            return default_endpoint
        if default_endpoint not in old.endpoints:
            old.endpoints[default_endpoint] = make_endpoint(old.wrap_route(default_endpoint.route))
        return old.endpoints[default_endpoint]

    def build_route(self) -> Route:
        """Return the route `GET /v1/credentials`, which reports these credentials."""
        return Route(
            name="credentials",
            method="GET",
            path="/v1/credentials",
            access=AccessLevel.ADMIN,
            summary="Get this server's tokens and certificates, and who still uses old tokens",
            handler=lambda *_: self._build_credentials_report(),
            responses={200: Credentials},
            problems={},
        )

    def _build_credentials_report(self) -> Credentials:
        roles = {"admin": self._tokens.admin, "client": self._tokens.client} if self._tokens else {}
        tokens = [
            old.describe_token_uses(role, fingerprint(token))
            if (old := self._old.get(token.encode()))
            else TokenView(role, fingerprint(token))
            for role, accepted in roles.items()
            for token in sorted(accepted, key=fingerprint)
        ]
        steps = self._last_reload
        faults = [step.detail for step in failed_steps(steps)]
        return Credentials(
            self.server,
            tokens,
            self.certificates,
            faults,
            self._reloads,
            steps,
            self._refused_restarts,
            self._last_refusal,
        )


def _client_host(server: LicenseServer, body: Any) -> str:
    """Return the client's host name from a request or its first checkout, or "" if unknown."""
    if tokens := getattr(body, "tokens", None):
        held = server.grants.ledger.find_by_token(tokens[0])
        return held.client.host if held else ""
    return getattr(getattr(body, "client", None), "host", "")


def _format_utc_time(wall_s: float) -> str:
    return datetime.fromtimestamp(wall_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
