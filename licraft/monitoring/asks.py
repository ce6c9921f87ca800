"""Colleagues ask holders for their seats."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from licraft.wire import ClientInfo


class AskRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/asks`: a colleague asks the holder of a checkout for its seats."""

    checkout: Annotated[str, Meta(min_length=1, max_length=256)]
    by: Annotated[str, Meta(min_length=1, max_length=64)]
    note: Annotated[str, Meta(max_length=200)] = ""


class Ask(Struct, frozen=True):
    """A colleague has asked for the seats of a checkout; `client` is its holder."""

    id: str
    time: str
    checkout: str
    feature: str
    client: ClientInfo
    by: str
    note: str


class AskList(Struct):
    """`GET /v1/asks`: the asks of the last 10 minutes, the newest first."""

    asks: list[Ask]
