"""The record of one token in a heartbeat, which each step of the heartbeat reads and updates."""

from typing import Final

from licraft.schema.checkouts import HeartbeatResult
from licraft.server.seats.token_fields import TokenFields
from licraft.server.seats.tokens import decode_trusted_token

_UNDECIDED: Final = HeartbeatResult("", "pending")


class HeartbeatEntry:
    """A token that a client has sent, and the `result` that it will get.

    A token is decoded at most once, and only if a step needs its fields. Most need none.
    """

    def __init__(self, token: str) -> None:
        self.token = token
        self.result = _UNDECIDED
        self.verified: TokenFields | None = None
        self._other: tuple[str, TokenFields] | None = None

    @property
    def fields(self) -> TokenFields:
        """The fields of the token that was sent. It must be in the ledger, or be `verified`."""
        if self.verified is None:
            self.verified = decode_trusted_token(self.token)
        return self.verified

    @property
    def current_token(self) -> str:
        """The token that the client has after this heartbeat."""
        return self.result.token or self.token

    def read(self, token: str) -> TokenFields:
        """Return the fields of any of the checkout's tokens, such as the one that replaces this."""
        if token == self.token:
            return self.fields
        if self._other is None or self._other[0] != token:
            self._other = token, decode_trusted_token(token)
        return self._other[1]
