"""Verifies the ID tokens of the company's OpenID Connect provider, and keeps its signing keys.

Verification never waits for the provider: the keys are fetched in the background, and saved for a
restart. Only a server with an `oidc` section imports this module.
"""

import asyncio
import logging
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import msgspec
from joserfc import jws, jwt
from joserfc.errors import ClaimError, ExpiredTokenError, InvalidKeyIdError, JoseError
from joserfc.jwk import KeySet, KeySetSerialization

from licraft.alerts.alerts import make_alert
from licraft.api.roles import Caller
from licraft.api.web_ui import SignInOptions
from licraft.config.addresses import is_secure_url
from licraft.config.settings import OidcSettings
from licraft.core.command_outcomes import DenialCode
from licraft.schema.pool import Concern
from licraft.schema.problems import SIGNING_KEY_UNKNOWN, TOKEN_EXPIRED, Problem
from licraft.system.daemon_thread import run_in_daemon_thread
from licraft.system.outbound import get_route
from licraft.system.web_requests import WebRequestError, send_request
from licraft.util.atomic_files import write_atomically
from licraft.util.text_input import to_safe_line

log = logging.getLogger(__name__)

KEYS_FILE = "oidc-keys.json"
MIN_FETCH_INTERVAL_S = 10.0
"""The pause after each fetch, however many tokens name an unknown key."""
_REFETCH_S = 3600.0
_RETRY_S = 60.0
_DEADLINE_S = 20.0
_MAX_DOCUMENT_BYTES = 512 * 1024
_MAX_TOKEN_BYTES = 24 * 1024
_MAX_WANTED_KEYS = 100
_MAX_NAME_CHARS = 128
_CLOCK_SKEW_S = 300
"""How far the provider's clock may be ahead. `AccessControl` enforces `exp` without a margin."""
_REGISTRY = jws.JWSRegistry(algorithms=("RS256", "PS256", "ES256"), strict_check_header=False)
_MALFORMED = (JoseError, ValueError, TypeError, LookupError, RecursionError)
"""What joserfc raises for a token or a key that has the wrong form."""


class ProviderError(Exception):
    """The provider's keys could not be fetched. The text says what to check."""


class _Metadata(msgspec.Struct):
    issuer: str
    token_endpoint: str
    jwks_uri: str


class _PublishedKeys(msgspec.Struct):
    """What a server has fetched from the provider, and the content of `KEYS_FILE`."""

    metadata: _Metadata
    jwks: dict[str, Any]

    def import_keys(self) -> KeySet:
        return KeySet.import_key_set(cast("KeySetSerialization", self.jwks))


class IdentityProvider:
    """One server's knowledge of the provider in its `oidc` section."""

    def __init__(self, settings: OidcSettings, data_dir: Path, ca_file: Path | None) -> None:
        self._settings = settings
        self._path = data_dir / KEYS_FILE
        self._ca_file = ca_file
        self._published: _PublishedKeys | None = None
        self._keys = KeySet([])
        self._error = ""
        self._fetch_wanted = asyncio.Event()
        self._wanted_ids: set[str] = set()
        """The unknown key IDs that tokens have named since the last fetch began."""
        self._absent_ids: set[str] = set()
        """Those that the last fetch has looked for, so that a retry is pointless."""
        with suppress(OSError, *_MALFORMED):
            saved = msgspec.json.decode(self._path.read_bytes(), type=_PublishedKeys)
            if saved.metadata.issuer == settings.issuer:
                self._keys = saved.import_keys()
                self._published = saved

    def describe_sign_in(self) -> SignInOptions:
        """Return what the web UI needs to sign people in."""
        settings = self._settings
        endpoint = self._published.metadata.token_endpoint if self._published else ""
        scope = " ".join(dict.fromkeys(["openid", *settings.scopes]))
        return SignInOptions(settings.issuer, settings.client_id, scope, endpoint)

    def verify_token(self, token: bytes) -> Caller | Problem | None:
        """Return the person that an ID token names, why it is refused, or None for other text."""
        if not token.startswith(b"eyJ"):  # A JSON object in Base64.
            return None
        if len(token) > _MAX_TOKEN_BYTES:
            return _refuse(f"the ID token has more than {_MAX_TOKEN_BYTES} bytes")
        try:
            claims = jwt.decode(token, self._keys, registry=_REGISTRY).claims
            self._validate_claims(claims)
        except InvalidKeyIdError:
            return self._request_key(jws.extract_compact(token).headers().get("kid", ""))
        except ExpiredTokenError:
            return _refuse("the ID token has expired: sign in again", cause=TOKEN_EXPIRED)
        except ClaimError as error:
            return _refuse(f"the ID token's `{error.claim}` claim is missing or wrong")
        except _MALFORMED:
            return _refuse("the ID token does not have a valid signature of the identity provider")
        subject = to_safe_line(claims["sub"])
        name = to_safe_line(str(claims.get("preferred_username") or claims.get("email") or subject))
        name = name[:_MAX_NAME_CHARS]
        if role := self._find_role(claims):
            return Caller(role, name, subject=subject, expires_s=claims["exp"])
        claim = self._settings.claim
        reason = "matches no role" if claim in claims else "is missing"
        return _refuse(f"{name} has no role in this pool (the `{claim}` claim {reason})", 403)

    def _validate_claims(self, claims: jwt.Claims) -> None:
        jwt.JWTClaimsRegistry(
            leeway=_CLOCK_SKEW_S,
            iss={"essential": True, "value": self._settings.issuer},
            aud={"essential": True, "value": self._settings.client_id},
            # Keycloak can list this client as an audience in the tokens of other applications.
            azp={"value": self._settings.client_id},
            exp={"essential": True},
            sub={"essential": True},
        ).validate(claims)

    def _find_role(self, claims: jwt.Claims) -> str:
        """Return the highest role that has one of the claim's values, or ""."""
        if self._settings.claim == "email" and claims.get("email_verified") is not True:
            return ""  # At many providers, people can enter any address.
        found = claims.get(self._settings.claim)
        values = found if isinstance(found, list) else [found]
        roles = (role for role, listed in self._settings.roles if any(v in values for v in listed))
        return next(roles, "")

    def _request_key(self, key_id: str) -> Problem:
        """Ask for a fetch, since the provider may have rotated its key, and refuse for now."""
        self._fetch_wanted.set()
        if len(self._wanted_ids) < _MAX_WANTED_KEYS:
            self._wanted_ids.add(key_id)
        if key_id in self._absent_ids:
            return _refuse("the identity provider does not publish the ID token's signing key")
        state = "cannot fetch" if self._error else "is fetching"
        detail = f"this server {state} the identity provider's signing key: try again shortly"
        return _refuse(detail, 503, SIGNING_KEY_UNKNOWN)

    def list_alerts(self) -> list[Concern]:
        """Return an alert if the last fetch has failed."""
        text = f"company sign-in may not work: {self._error}"
        return [make_alert("oidc_provider_failing", text, detail=self._error)] * bool(self._error)

    async def run(self) -> None:
        """Fetch the keys now, every hour, and when a token names an unknown one."""
        while True:
            await self._refresh_keys()
            await asyncio.sleep(MIN_FETCH_INTERVAL_S)
            with suppress(TimeoutError):
                wait_s = _RETRY_S if self._error else _REFETCH_S
                await asyncio.wait_for(self._fetch_wanted.wait(), wait_s)

    async def _refresh_keys(self) -> None:
        self._fetch_wanted.clear()
        wanted, self._wanted_ids = self._wanted_ids, set()
        try:
            published = await run_in_daemon_thread(fetch_keys, self._settings.issuer, self._ca_file)
        except ProviderError as error:
            if str(error) != self._error:
                log.warning("cannot fetch the identity provider's keys: %s", error)
            self._error = str(error)
            return
        self._error = ""
        self._keys = published.import_keys()
        self._absent_ids = wanted
        self._published = published
        try:
            await run_in_daemon_thread(write_atomically, self._path, msgspec.json.encode(published))
        except OSError as error:
            log.warning("cannot save the identity provider's keys for a restart: %s", error)


def fetch_keys(issuer: str, ca_file: Path | None) -> _PublishedKeys:
    """Fetch a provider's metadata and keys. This call blocks, and raises ProviderError."""
    url = f"{issuer.rstrip('/')}/.well-known/openid-configuration"
    try:
        metadata = msgspec.json.decode(_download(url, ca_file), type=_Metadata)
        if metadata.issuer != issuer:
            own = to_safe_line(metadata.issuer)[:200]
            raise ProviderError(f"`oidc.issuer` is {issuer}, but the provider calls itself {own}")
        if not is_secure_url(metadata.jwks_uri, allow_loopback=issuer.startswith("http:")):
            raise ProviderError(f"{url} does not give an https:// address for the keys")
        url = metadata.jwks_uri
        published = _PublishedKeys(metadata, msgspec.json.decode(_download(url, ca_file)))
        published.import_keys()
    except _MALFORMED:
        raise ProviderError(f"{url} is not valid OpenID Connect: check `oidc.issuer`") from None
    return published


def _download(url: str, ca_file: Path | None) -> bytes:
    route = get_route()
    headers = {"Cache-Control": "no-cache"}
    try:
        response = send_request(
            url,
            route,
            ca_file,
            headers,
            max_bytes=_MAX_DOCUMENT_BYTES,
            deadline_s=_DEADLINE_S,
        )
    except WebRequestError as error:
        reason = to_safe_line(route.hide_password(str(error)))[:150]
        advice = route.advise_on_failure(url, reason)
        raise ProviderError(f"cannot reach {url}: {reason}{advice}") from None
    if response.status != 200:
        advice = "check `oidc.issuer`" if response.status < 500 else "the provider may be down"
        status = f"HTTP status {response.status}"
        raise ProviderError(f"{url} responds with {status}: {advice}{route.name_proxy(url)}")
    return response.body


def _refuse(detail: str, status: int = 401, cause: str | None = None) -> Problem:
    return Problem(status, DenialCode.NOT_AUTHORIZED, detail, cause=cause)
