"""Replacing a leaked key.

A sale's ID is a hash of its key, so the sale moves to a new ID, and the old row stays canceled.
Each key is derived from the one before it and the service's secret. A replacement that is repeated
after a restore therefore gives the same key.
"""

import struct
from base64 import b32decode
from dataclasses import replace

from licraft.activation.directory import ServiceDirectory
from licraft.activation.keys import derive_next_key, identify_sale
from licraft.activation.store import Replacement, Sale, Store
from licraft.offline.text_exchange import encode_id, generate_offline_id

_END_OF_TIME_S = 2**32 - 1
"""No ticket has a later time of change, so no release recovers the old key from a ticket."""
_ORIGIN = struct.Struct("!12sxH")
"""The ID of a sale's first key, and how often the key was replaced."""
_RANDOM_CHARS = 16
MAX_REPLACEMENTS = 1000


def replace_key(
    directory: ServiceDirectory, store: Store, sale: Sale, name: str | None, now_s: int
) -> Sale:
    """End a sale's key and its activations, and return the sale with its next key."""
    id = identify_sale(derive_next_key(directory, sale.id))
    successor = replace(sale, id=id)
    # After a restore, an earlier release may have recovered the new key as a separate sale.
    if (recovered := store.find_sale(id)) and recovered.changed_s > sale.changed_s:
        successor = replace(recovered, name=sale.name)
    store.save(successor)
    store.save(replace(sale, is_canceled=True, changed_s=_END_OF_TIME_S))
    store.move_sale(Replacement(sale.id, id, name), now_s)
    return successor


def generate_activation_id(store: Store, sale: Sale) -> str:
    """Return a random ID. That of a replaced key also says which sale the key continues.

    The ticket's secret has no room for that, because earlier releases must be able to read it.
    """
    id = generate_offline_id() + generate_offline_id()
    if replacements := store.list_replacements(sale.id):
        id += encode_id(_ORIGIN.pack(replacements[0].old, len(replacements)))
    return id


def recover_replacements(
    directory: ServiceDirectory, store: Store, activation: str, ticketed: Sale, now_s: int
) -> None:
    """Repeat the replacements that an authenticated ticket proves, and a restore has undone."""
    if not is_replacement_lost(store, activation, ticketed):
        return
    id, count = _ORIGIN.unpack(b32decode(activation[_RANDOM_CHARS:].upper()))
    for _ in range(count):
        if known := store.find_replacement(id):
            id = known.new
        else:
            sale = store.find_sale(id) or replace(ticketed, id=id)
            id = replace_key(directory, store, sale, None, now_s).id


def is_replacement_lost(store: Store, activation: str, ticketed: Sale) -> bool:
    """Return whether a ticket's key has replaced another one without the database's knowledge."""
    return len(activation) > _RANDOM_CHARS and not store.list_replacements(ticketed.id)
