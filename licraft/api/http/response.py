"""The HTTP response type, and the title of each error code."""

from collections.abc import AsyncIterator

import msgspec

from licraft.core.command_outcomes import DenialCode

JSON = b"application/json"
PROBLEM_JSON = b"application/problem+json"

Header = tuple[bytes, bytes]


class Response(msgspec.Struct, frozen=True, gc=False):
    """An HTTP response: status, body, media type and extra headers.

    The media type is empty if there is no body.
    """

    status: int
    body: bytes
    media: bytes = JSON
    extra: tuple[Header, ...] = ()
    more: AsyncIterator[bytes] | None = None
    """The chunks of a streamed response, which are sent while the client stays connected."""

    def headers(self) -> list[Header]:
        """Return the headers with lowercase names, in the order in which they are sent."""
        if not self.media:
            return list(self.extra)
        if self.more is not None:
            return [(b"content-type", self.media), *self.extra]
        length = str(len(self.body)).encode("ascii")
        return [(b"content-type", self.media), *self.extra, (b"content-length", length)]


PROBLEM_TITLES: dict[str, str] = {
    DenialCode.INVALID_REQUEST: "The request is not valid",
    DenialCode.NOT_AUTHORIZED: "Not authorized",
    DenialCode.TOO_LARGE: "The request is too large",
    DenialCode.NOT_FOUND: "Not found",
    DenialCode.METHOD_NOT_ALLOWED: "The method is not allowed here",
    DenialCode.OVERLOADED: "The server is overloaded",
    DenialCode.NO_QUORUM: "The server cannot grant seats right now",
    DenialCode.RECOVERING: "The server is recovering",
    DenialCode.DRAINING: "The server is being drained",
    DenialCode.UNKNOWN_FEATURE: "There is no such feature",
    DenialCode.NOT_LICENSED: "The feature is not licensed",
    DenialCode.EXCLUDED: "The pool's policy excludes this client",
    DenialCode.LIMIT_REACHED: "A limit of the pool's policy is reached",
    DenialCode.NO_SEATS: "No seats are available",
    DenialCode.SUPERSEDED: "A retry has taken the place of this request",
    DenialCode.REMOVED: "An administrator ended the checkout",
    DenialCode.IDLE: "The seats were idle for too long",
    DenialCode.TIME_LIMIT: "The checkout has reached its time limit",
    DenialCode.RELEASED: "The user released the checkout",
    DenialCode.EXCEEDS_ENTITLEMENT: "More seats than the license grants",
    DenialCode.STALE_SEQUENCE: "The license file is not newer",
    DenialCode.INVALID_LICENSE: "The license file cannot be used",
    DenialCode.PRECONDITION_FAILED: "Someone else has changed this in the meantime",
    DenialCode.OUTCOME_UNKNOWN: "The outcome is not known",
    DenialCode.INTERNAL: "The server failed",
}
"""A short human-readable title for each error code."""
