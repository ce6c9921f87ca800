"""Peer RPC requests and responses that concern servers' checkout ledgers.

These are wire formats. Fields are encoded by position, so new fields must be added at the end.
"""

from dataclasses import replace

import msgspec

from licraft.core.client_identity import ClientIdentity
from licraft.core.prices import Product
from licraft.server.consensus.rpc import Codec, Rpc, msgpack_codec
from licraft.util.text_input import normalize_nfc
from licraft.util.user_host_matching import is_same_host, matches_user

LIST_LIMIT = 10_000
"""The maximum number of checkouts in a listing."""


class ReportedCheckout(msgspec.Struct, array_like=True, gc=False):
    """A checkout as it is sent between servers. Times are in Unix seconds.

    For a leveled checkout, `count` is its part of its group's charge.
    """

    id: str
    feature: str
    count: int
    client: ClientIdentity
    granted_at_s: float
    heard_at_s: float
    product: Product | None = None
    idle_s: float = 0.0
    """As `AuthorizationView.idle`. Only the checkout's own server knows it."""
    sharers: tuple[ClientIdentity, ...] = ()
    """As `AuthorizationView.sharers`. Only the checkout's own server knows them."""

    @property
    def units(self) -> int:
        """The seats that it accounts for, as for a checkout in the ledger."""
        return self.count


class LedgerReport(msgspec.Struct, tag="report", array_like=True):
    """A batch of changes to a server's ledger, sent to the leader.

    The report with `number` 0 starts a full resynchronization, and later reports are numbered
    consecutively.
    """

    term: int
    incarnation: int
    number: int
    added: list[ReportedCheckout]
    removed: list[str]


class ListLedgerRequest(msgspec.Struct, tag="lines", array_like=True):
    """A request for the checkouts in the receiver's own ledger.

    An empty feature or user matches all.
    """

    feature: str
    user: str
    limit: int


class ListReportedRequest(msgspec.Struct, tag="part", array_like=True):
    """A request to the leader for the checkouts that `server` has reported to it."""

    server: str
    feature: str
    user: str
    limit: int


class CheckoutQuery(msgspec.Struct, tag="search", array_like=True):
    """A query for the checkouts of `server`, sent to that server or to the leader.

    `user` is matched in the same way as in policies. `text` is a substring of the user, host or
    application name. `feature` may also be a product. Empty fields match all.
    """

    server: str
    feature: str = ""
    user: str = ""
    text: str = ""
    id: str = ""
    limit: int = LIST_LIMIT
    silent_s: int = 0
    """Match only checkouts with no heartbeat for this long. The leader does not track
    heartbeats.
    """
    from_s: float = 0.0
    """Match only checkouts that were granted at or after this time."""

    def matches_client(self, client: ClientIdentity) -> bool:
        """Return whether the client matches the query's `user` and `text`."""
        _, user, host, _, app = client
        names = user, host, app
        known = not self.user or matches_user(self.user, user)
        return known and any(self.text in normalize_nfc(name).casefold() for name in names)


class LargestCheckoutQuery(CheckoutQuery, tag="largest"):
    """A query for only the largest matching checkout."""


class HostQuery(CheckoutQuery, tag="host"):
    """A query for the checkouts on one host, however its name is spelled."""

    host: str = ""

    def matches_client(self, client: ClientIdentity) -> bool:
        """Return whether the client matches the query's `host`, `user` and `text`."""
        return is_same_host(self.host, client.host) and super().matches_client(client)


class RevokePeerRequest(msgspec.Struct, tag="strike", array_like=True):
    """A request to revoke checkouts in the receiver's ledger."""

    ids: list[str]


class ConditionalRevokeRequest(RevokePeerRequest, tag="strike if"):
    """A request to revoke a checkout only if it is as a preview showed it."""

    digest: str


class EndedCheckoutsReport(msgspec.Struct, tag="over", array_like=True):
    """A message that tells a peer which of the sender's checkouts have ended permanently.

    The peer records them, so that their tokens cannot be used to get seats again. The response is
    an empty `RevokePeerResponse`.
    """

    ids: list[str]


class LendableSeatsRequest(msgspec.Struct, tag="unused", array_like=True):
    """A request for the number of seats of a feature that the receiver could lend right now."""

    feature: str


class CheckoutListing(msgspec.Struct, array_like=True):
    """One server's checkouts as of the time `as_of_s`.

    `as_of_s` is None if nothing is known about that server.
    """

    checkouts: list[ReportedCheckout]
    truncated: bool
    as_of_s: float | None


class CheckoutQueryResult(CheckoutListing):
    """The response to a `CheckoutQuery`.

    A plain `CheckoutListing` can also be decoded as this type.
    """

    total: int = 0
    """The total number of matches if the list is `truncated`; 0 if the server does not report
    it.
    """


class LedgerReportAck(msgspec.Struct, array_like=True):
    """The leader's response to a `LedgerReport`.

    If it was not accepted, the sender resends its whole ledger.
    """

    taken: bool


class RevokePeerResponse(msgspec.Struct, array_like=True):
    """The ids of the checkouts that were revoked."""

    revoked: list[str]


class LendableSeats(msgspec.Struct, array_like=True):
    """One server's usage of a feature.

    `lendable` is the number of seats that it could lend right now.
    """

    in_use: int
    lendable: int
    waiting: int
    """The number of requests that are waiting on that server."""
    moving: int = 0
    """The number of seats that are in transit to another server."""
    collected: int = 0
    """The unused seats that it would lend only for a request that comes before `queue_key`."""
    queue_key: int = 0
    """The key of its first request that waits for seats."""


encode = msgspec.msgpack.Encoder().encode
decode_checkout = msgspec.msgpack.Decoder(ReportedCheckout).decode


def _declare_ledger_rpc[RequestT: msgspec.Struct, ResponseT](
    request: type[RequestT], response: Codec[ResponseT]
) -> Rpc[RequestT, ResponseT]:
    """Declare a peer RPC whose requests are recognized by their type tag, not by a prefix."""
    tag = str(request.__struct_config__.tag)
    return Rpc(b"", msgpack_codec(request), response, flushes_ledger=True, tag=tag)


def _encode_plain_listing(result: CheckoutQueryResult) -> bytes:
    """Encode a `CheckoutListing` without the total or empty products."""
    rows = [
        each if each.product or each.idle_s or each.sharers else msgspec.structs.astuple(each)[:-3]
        for each in result.checkouts
    ]
    return encode((rows, result.truncated, result.as_of_s))


_WITHOUT_TOTAL = msgpack_codec(CheckoutQueryResult, _encode_plain_listing)

REPORT_RPC = _declare_ledger_rpc(LedgerReport, msgpack_codec(LedgerReportAck))
LIST_OWN_RPC = _declare_ledger_rpc(ListLedgerRequest, _WITHOUT_TOTAL)
LIST_REPORTED_RPC = _declare_ledger_rpc(ListReportedRequest, _WITHOUT_TOTAL)
SEARCH_RPC = _declare_ledger_rpc(CheckoutQuery, msgpack_codec(CheckoutQueryResult))
LARGEST_RPC = _declare_ledger_rpc(LargestCheckoutQuery, msgpack_codec(CheckoutQueryResult))
HOST_RPC = replace(_declare_ledger_rpc(HostQuery, msgpack_codec(CheckoutQueryResult)), since=9)
REVOKE_RPC = _declare_ledger_rpc(RevokePeerRequest, msgpack_codec(RevokePeerResponse))
CONDITIONAL_REVOKE_RPC = replace(
    _declare_ledger_rpc(ConditionalRevokeRequest, msgpack_codec(RevokePeerResponse)), since=9
)
TOMBSTONES_RPC = _declare_ledger_rpc(EndedCheckoutsReport, msgpack_codec(RevokePeerResponse))
UNUSED_RPC = _declare_ledger_rpc(LendableSeatsRequest, msgpack_codec(LendableSeats))
