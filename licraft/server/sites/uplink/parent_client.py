"""A site's signed calls to its parent pool."""

from collections.abc import Callable
from typing import Protocol

import msgspec

from licraft.core.site_records import timeouts
from licraft.core.site_records.uplink import ParentConnection
from licraft.errors import LicraftError
from licraft.schema.problems import Problem
from licraft.schema.sites import SiteMessage, SiteReply
from licraft.server.consensus.pool_key import is_signed_by
from licraft.server.context import ServerContext
from licraft.server.license.proof_signer import ProofSigner
from licraft.server.sites.messages import (
    SiteRequest,
    WrongInstance,
    reply_text,
    request_text,
)
from licraft.util.text_input import to_safe_line

_MAX_ERROR_CHARS = 300


class ParentError(LicraftError):
    """A call to the parent had no usable answer. It may or may not have taken effect."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code
        """The denial code, if the parent refused the call."""


class ParentChanged(ParentError):
    """The parent did nothing, because the request did not name its instance. Send a new one."""


class ParentTransport(Protocol):
    """The connections to a parent pool."""

    async def post(self, url: str, path: str, body: bytes, timeout_s: float) -> tuple[int, bytes]:
        """Send a request, and return the status and body of the response. Raises ParentError."""

    async def close(self) -> None:
        """Close all connections."""


type TransportFactory = Callable[[ParentConnection], ParentTransport]


class ParentClient:
    """Sends requests to one of the parent's servers, and moves on if that fails or is slow."""

    def __init__(self, context: ServerContext, proof_signer: ProofSigner) -> None:
        self._context = context
        self._proof_signer = proof_signer
        self.connect: TransportFactory | None = None
        """Set by whoever runs the server, because tests use no sockets."""
        self._open: tuple[ParentConnection, ParentTransport] | None = None
        self._url_index = 0
        self._parent_instance = ""

    async def call[AnswerT: msgspec.Struct](
        self, kind: str, request: SiteRequest, answer_type: type[AnswerT], timeout_s: float
    ) -> AnswerT:
        """Send a request to `/v1/site/KIND`, and return the verified answer. Raises ParentError.

        `answer_type` must be a tagged struct.
        """
        state = self._context.state
        key = self._proof_signer.key
        if state.uplink is None:
            raise ParentError("this pool is not a site")
        link = state.uplink.connection
        request.instance = state.instances[-1].id
        request.parent_instance = self._parent_instance
        body = msgspec.json.encode(request).decode()
        signature = key.sign(request_text(kind, link.parent_key, link.site, body))
        message = SiteMessage(link.site, key.public, link.certificate, body, signature)
        # Sites start at different servers, which spreads their load.
        url_index = self._url_index
        sent_s = self._context.now()
        url = link.urls[(url_index + int(request.instance, 16)) % len(link.urls)]
        try:
            response = await self._get_transport(link).post(
                url, f"/v1/site/{kind}", msgspec.json.encode(message), timeout_s
            )
            reply = read_reply(*response, link.parent_key, signature, answer_type)
        except ParentError as error:
            self._url_index = url_index + 1 if url_index == self._url_index else self._url_index
            message_text = to_safe_line(f"{url}: {error}")[:_MAX_ERROR_CHARS]
            raise ParentError(message_text, error.code[:_MAX_ERROR_CHARS]) from None
        if kind == "lease" and self._context.now() - sent_s > timeouts.SLOW_RESPONSE_S:
            self._url_index = url_index + 1
        if isinstance(reply, WrongInstance):
            self._parent_instance = reply.parent_instance
            raise ParentChanged("the parent pool has been restored")
        return reply

    def open_transport(self, link: ParentConnection) -> ParentTransport:
        """Return new connections to the parent. Raises ParentError."""
        if self.connect is None:
            raise ParentError("this server cannot connect to other pools")
        return self.connect(link)

    def _get_transport(self, link: ParentConnection) -> ParentTransport:
        if self._open is not None and self._open[0] == link:
            return self._open[1]
        if self._open is not None:
            self._context.tasks.start_detached(self._open[1].close())
        self._open = None
        self._open = link, self.open_transport(link)
        return self._open[1]

    async def close(self) -> None:
        """Close the connections to the parent."""
        if self._open is not None:
            _, transport = self._open
            self._open = None
            await transport.close()


def read_reply[AnswerT: msgspec.Struct](
    status: int, body: bytes, parent_key: str, signature: str, answer_type: type[AnswerT]
) -> AnswerT | WrongInstance:
    """Verify and decode the response to the request that has `signature`. Raises ParentError."""
    try:
        if status != 200:
            problem = msgspec.json.decode(body, type=Problem)
            raise ParentError(problem.detail, problem.code)
        reply = msgspec.json.decode(body, type=SiteReply)
        if not is_signed_by(parent_key, reply_text(signature, reply.body), reply.signature):
            raise ParentError("the answer is not signed by the parent pool's key")
        response: AnswerT | WrongInstance = msgspec.json.decode(
            reply.body, type=answer_type | WrongInstance
        )
    except msgspec.DecodeError, UnicodeError, RecursionError:
        raise ParentError(
            f"the response (HTTP status {status}) is not from a parent pool"
        ) from None
    return response
