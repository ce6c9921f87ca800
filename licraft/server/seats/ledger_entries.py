"""The line format of the ledger file `record.log`: one JSON value per line.

The first line is a `LedgerHeader`. After it, a `StoredCheckout` adds a checkout and an `EndEntry`
removes one. A `MovedIndexEntry` gives the Raft log index up to which the file reflects checkouts
moving between servers. An `IncarnationEntry` is appended when the server reenters service and keeps
using the same file. `CLEAN_SHUTDOWN_LINE` is the last line after a clean shutdown.
"""

import msgspec

from licraft.core.client_identity import ClientIdentity
from licraft.core.prices import Product
from licraft.server.seats.tokens import decode_trusted_token


class LedgerHeader(msgspec.Struct, tag="record"):
    """The first line of the ledger file, which says when the file was written.

    It holds the kernel's boot id and the number of the server's period of service (its
    incarnation).
    """

    incarnation: int
    boot: str
    moved_index: int = 0


class StoredCheckout(msgspec.Struct, tag="=", array_like=True, omit_defaults=True, gc=False):
    """A checkout in the ledger, used both in memory and as its line in the ledger file.

    A server may have a million of these. They are therefore not tracked by the garbage collector,
    and the client's fields are decoded from the token on demand instead of being stored twice.
    """

    id: str
    feature: str
    count: int
    token: str
    granted_at_s: float
    heard_s: float = 0.0
    product: Product | None = None
    leveled_units: int = 0

    @property
    def units(self) -> int:
        """The seats that it accounts for, whether this server or the pool holds them."""
        return self.count or self.leveled_units

    @property
    def client(self) -> ClientIdentity:
        """The client's identity, decoded from the token."""
        return decode_trusted_token(self.token).client


class LegacyGrantEntry(msgspec.Struct, tag="+", array_like=True, gc=False):
    """A granted checkout in a ledger file written by version 0.1."""

    id: str
    feature: str
    count: int
    token: str
    client: ClientIdentity
    granted_at_s: float


class EndEntry(msgspec.Struct, tag="-", array_like=True, gc=False):
    """A ledger file line that removes a checkout."""

    id: str


class RosterEntry(msgspec.Struct, tag="r", array_like=True, gc=False):
    """A ledger file line with the tokens of clients that joined or left a shared checkout."""

    id: str
    joined: tuple[str, ...]
    left: tuple[str, ...]
    is_complete: bool


class RenewalEntry(msgspec.Struct, tag="h", array_like=True, gc=False):
    """A ledger file line with checkouts that were renewed, and the monotonic time of that.

    `ids` is None for all checkouts so far. From such a line on, the file has every renewal.
    """

    heard_s: float
    ids: list[str] | None


class RecoveryEntry(msgspec.Struct, tag="u", array_like=True, gc=False):
    """A ledger file line about the checkouts of a lost ledger, which the file does not have.

    None of them was renewed after `renewed_s`, which is None once they have all expired.
    `unconfirmed` has the seats that they may hold, for the features in which that has changed.
    """

    renewed_s: float | None
    unconfirmed: dict[str, int]


class MovedIndexEntry(msgspec.Struct, tag="m", array_like=True, gc=False):
    """A ledger file line that holds a Raft log index.

    The file reflects all moves of checkouts between servers up to that index.
    """

    index: int


class IncarnationEntry(msgspec.Struct, tag="s", array_like=True, gc=False):
    """A ledger file line that marks a new period of service (incarnation) of this server.

    The preceding lines hold the checkouts with which that period starts.
    """

    incarnation: int
    boot: str
    moved_index: int


CLEAN_SHUTDOWN_LINE = b'{"type":"orderly"}\n'

encode_lines = msgspec.json.Encoder().encode_lines
decode_header = msgspec.json.Decoder(LedgerHeader).decode
decode_lines = msgspec.json.Decoder(
    StoredCheckout
    | LegacyGrantEntry
    | EndEntry
    | RosterEntry
    | RenewalEntry
    | RecoveryEntry
    | MovedIndexEntry
    | IncarnationEntry
).decode_lines
