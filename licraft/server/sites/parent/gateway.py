"""The parent's authentication of requests from sites, and the signing of its answers."""

from collections.abc import Awaitable, Callable

import msgspec

from licraft.core.command_outcomes import DenialCode
from licraft.schema.problems import Problem
from licraft.schema.sites import SiteMessage, SiteReply
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.consensus.pool_key import is_signed_by
from licraft.server.context import ServerContext
from licraft.server.license.proof_signer import ProofSigner
from licraft.server.sites.messages import (
    SiteRequest,
    WrongInstance,
    certificate_text,
    reply_text,
    request_text,
)
from licraft.server.sites.parent.identity import SiteIdentityGuard

_REQUESTS_PER_S = 30.0
_BURST = 60.0
_BYTES_PER_REQUEST = 64 * 1024
"""A larger message counts as several requests."""


class SiteGateway:
    """Lets only fresh, signed requests of known sites through, at a limited rate for each site."""

    def __init__(
        self, context: ServerContext, responses: ResponseBuilder, proof_signer: ProofSigner
    ) -> None:
        self._context = context
        self._responses = responses
        self._proof_signer = proof_signer
        self._identity = SiteIdentityGuard(context, self.check_rate)
        self._certified: dict[str, tuple[str, str, str]] = {}
        """Each site's last valid certificate, after the credential and the pool key in it."""
        self._busy_until_s: dict[str, float] = {}

    async def serve[RequestT: SiteRequest](
        self,
        kind: str,
        message: SiteMessage,
        request_type: type[RequestT],
        handle: Callable[[str, RequestT], Awaitable[msgspec.Struct | Problem]],
    ) -> SiteReply | Problem:
        """Call `handle` with the site's name and its request, and sign the result.

        `handle` must refuse replays, with `replay_error`, unless it is idempotent.
        """
        denial = self._responses.check_can_serve() or self._authenticate(kind, message)
        if denial is not None:
            return denial
        try:
            request = msgspec.json.decode(message.body, type=request_type)
        except (msgspec.DecodeError, RecursionError) as error:
            detail = f"not a valid {kind} request: {str(error)[:200]}"
            return Problem(400, DenialCode.INVALID_REQUEST, detail, field="body")
        own = self._context.state.instances[-1].id
        is_fresh = request.parent_instance == own
        if is_fresh and (denial := await self._identity.check(message.site, request)):
            return denial
        response = await handle(message.site, request) if is_fresh else WrongInstance(own)
        if isinstance(response, Problem):
            return response
        body = msgspec.json.encode(response).decode()
        return SiteReply(body, self._proof_signer.key.sign(reply_text(message.signature, body)))

    def _authenticate(self, kind: str, message: SiteMessage) -> Problem | None:
        state = self._context.state
        name = message.site
        credential = state.sites[name].credential if name in state.sites else ""
        certified = credential, message.key, message.certificate
        is_certified = self._certified.get(name) == certified or is_signed_by(
            credential, certificate_text(state.pool_key, name, message.key), message.certificate
        )
        text = request_text(kind, state.pool_key, name, message.body) if is_certified else b""
        if not (is_certified and is_signed_by(message.key, text, message.signature)):
            detail = (
                f"the pool {state.pool} has no site {name} with this credential: it was revoked, "
                "or the site file is for another pool"
            )
            return Problem(403, DenialCode.NOT_AUTHORIZED, detail)
        self._certified[name] = certified
        return None

    def check_rate(self, name: str, size: int = 0) -> Problem | None:
        """Return an error if a site sends too much. Call this once a request is known to be new.

        Otherwise anyone could use up a site's allowance by replaying one of its requests.
        """
        now = self._context.now()
        busy_until_s = max(now, self._busy_until_s.get(name, now))
        if busy_until_s > now + _BURST / _REQUESTS_PER_S:
            detail = f"the site {name} is sending too many requests"
            return self._responses.failover_error(DenialCode.OVERLOADED, detail)
        self._busy_until_s[name] = busy_until_s + (1 + size // _BYTES_PER_REQUEST) / _REQUESTS_PER_S
        return None


def replay_error() -> Problem:
    """Build the error for a request that is not the site's newest, or has been answered already."""
    detail = "this request is a replay, or a later one has overtaken it"
    return Problem(409, DenialCode.STALE_SEQUENCE, detail)
