"""Activation keys, and the secrets in tickets. Both are derived from the service's secret."""

from __future__ import annotations

import hmac
import struct
from base64 import urlsafe_b64encode
from contextlib import suppress
from hashlib import sha256

from licraft.activation.directory import ServiceDirectory
from licraft.activation.store import Sale
from licraft.errors import TextError
from licraft.offline.base32_groups import decode_groups, encode_groups, find_group_candidates
from licraft.util.base64url import decode_base64url

_KEY_BYTES = 15
_MAC_BYTES = 16
_TERMS = struct.Struct("!12sIIH4s")
"""A sale's ID, time of change, last day, machines and product."""


def derive_key(directory: ServiceDirectory, order: str) -> str:
    """Return the activation key of a first order, such as `EH2Q8-0KN4T-...`."""
    return "-".join(encode_groups(directory.derive("key", order.encode())[:_KEY_BYTES]).split())


def identify_sale(pasted: str) -> bytes:
    """Return the sale ID of a key, which may have other words around it. Raises TextError."""
    faults = []
    # Web pages and editors add invisible characters.
    visible = "".join(each for each in pasted if each.isprintable() or each.isspace())
    for candidate in (visible, *find_group_candidates(visible)):
        try:
            key = decode_groups(candidate)
        except TextError as error:
            faults.append(str(error))
        else:
            if len(key) == _KEY_BYTES:
                return sha256(key).digest()[:12]
    if not pasted.strip():
        raise TextError("it is empty")
    raise TextError(faults[0] if faults else "expected six groups of five letters and digits")


def write_ticket_secret(directory: ServiceDirectory, activation: str, sale: Sale) -> str:
    """Return the secret with which a machine renews its ticket.

    It includes the sale's terms, so that a renewal recovers what a restored backup is missing.
    """
    tag = _tag_product(sale.product)
    terms = _TERMS.pack(sale.id, sale.changed_s, sale.last_day, sale.machines, tag)
    return urlsafe_b64encode(terms + _authenticate(directory, activation, terms)).decode()


def read_ticket_secret(directory: ServiceDirectory, activation: str, secret: str) -> Sale | None:
    """Return the sale as it was when a secret was written, or None if the secret is wrong.

    The sale's product is empty if the directory does not have it.
    """
    with suppress(ValueError, struct.error):
        data = decode_base64url(secret)
        terms, mac = data[:-_MAC_BYTES], data[-_MAC_BYTES:]
        if hmac.compare_digest(mac, _authenticate(directory, activation, terms)):
            id, changed_s, last_day, machines, tag = _TERMS.unpack(terms)
            products = (name for name in directory.list_products() if _tag_product(name) == tag)
            return Sale(id, "", next(products, ""), machines, last_day, False, changed_s)
    return None


def _authenticate(directory: ServiceDirectory, activation: str, terms: bytes) -> bytes:
    return directory.derive("ticket", f"{activation}\0".encode() + terms)[:_MAC_BYTES]


def _tag_product(name: str) -> bytes:
    return sha256(name.encode()).digest()[:4]
