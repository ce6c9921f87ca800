"""Activation keys, and the secrets in tickets. Both are derived from the service's secret."""

import hmac
import html
import re
import struct
from base64 import urlsafe_b64encode
from contextlib import suppress
from hashlib import sha256

from licraft.activation.directory import ServiceDirectory
from licraft.activation.store import Sale
from licraft.errors import TextError
from licraft.offline.base32_groups import (
    MAX_CHARS,
    decode_groups,
    encode_groups,
    find_embedded_groups,
    find_group_candidates,
)
from licraft.util.base64url import decode_base64url

_KEY_BYTES = 15
_KEY_GROUPS = 6
_FULL_WIDTH = {0xFEE0 + code: code for code in range(0x21, 0x7F)}
_TAG = re.compile(r"<[^<>]*>")
_MAC_BYTES = 16
_TERMS = struct.Struct("!12sIIH4s")
"""A sale's ID, time of change, last day, machines and product."""


def derive_key(directory: ServiceDirectory, order: str) -> str:
    """Return the activation key of a first order, such as `EH2Q8-0KN4T-...`."""
    return _format_key(directory.derive("key", order.encode()))


def derive_next_key(directory: ServiceDirectory, sale: bytes) -> str:
    """Return the key that replaces the one with this sale ID."""
    return _format_key(directory.derive("replacement", sale))


def _format_key(data: bytes) -> str:
    return "-".join(encode_groups(data[:_KEY_BYTES]).split())


def identify_sale(pasted: str) -> bytes:
    """Return the sale ID of a key, which may have text around and marks in it. Raises TextError."""
    if not pasted.strip() or len(pasted) > MAX_CHARS:
        raise TextError("it is too long: paste only the key" if pasted.strip() else "it is empty")
    with suppress(TextError):  # Most pastes are only the key, and need no search.
        if len(key := decode_groups(pasted)) == _KEY_BYTES:
            return sha256(key).digest()[:12]
    text = pasted.translate(_FULL_WIDTH)
    fault = ""
    # What looks like an HTML tag may also be the key in angle brackets.
    for reading in dict.fromkeys((text, html.unescape(_TAG.sub(" ", text)))):
        groups = find_embedded_groups(reading, _KEY_GROUPS)
        if "?" in groups:
            fault = f"group {groups.index('?') + 1} is mistyped or missing"
        elif groups:
            return sha256(decode_groups(" ".join(groups))).digest()[:12]
    if not fault:  # A missing or extra character shifts the later groups, but not the words.
        decode_groups(next(find_group_candidates(re.sub(r"[\W_]", " ", text))))
    raise TextError(fault or "expected six groups of five letters and digits")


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
