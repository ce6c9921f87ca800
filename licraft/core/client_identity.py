"""The identity of the client that holds or requests seats."""

from __future__ import annotations

from typing import NamedTuple


class ClientIdentity(NamedTuple):
    """A client's ID, user, host, process ID and application name.

    Checkout tokens, peer messages and the Raft log store these five fields as an array. `id` is a
    secret that proves ownership of a checkout. The other fields are self-reported by the client.
    """

    id: str
    user: str
    host: str
    pid: int
    app: str
