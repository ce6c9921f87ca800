"""Seats for a program that needs no client of its own: one `Client` serves all of it."""

from __future__ import annotations

import os
from collections.abc import Callable

from licraft.client.proof import VendorKey
from licraft.client.sync_client import Client, Seat

_VARIABLES = (
    *("LICRAFT_SERVERS", "LICRAFT_TOKEN", "LICRAFT_CA"),
    *("LICRAFT_PROJECT", "LICRAFT_DISPLAY", "LICRAFT_APP", "LICRAFT_CLIENT_ID"),
)
_clients: dict[tuple[object, ...], Client] = {}


def seat(
    feature: str,
    count: int = 1,
    wait: float = 0.0,
    version: str | None = None,
    on_lost: Callable[[Seat], object] | None = None,
    grace: float = 0.0,
    vendor_key: VendorKey = None,
) -> Seat:
    """Take a seat as `Client.checkout` does, from the servers that LICRAFT_SERVERS names.

        with licraft.client.seat("cad", wait=60, vendor_key=VENDOR_KEY):
            ...

    With `vendor_key`, the vendor's public key, the servers have to prove their license.
    All parts of the program that ask for the same use one seat, and the last of them gives it back.
    So does a notebook's cell that is run again.
    """
    site = map(os.environ.get, _VARIABLES)
    asked = (*site, str(vendor_key))
    client = _clients.get(asked) or _clients.setdefault(asked, Client(vendor_key=vendor_key))
    return client.checkout(feature, count, wait, version, on_lost=on_lost, grace=grace, shared=True)
