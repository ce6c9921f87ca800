"""The machine ID, which binds a node-locked license to one machine.

An ID lists short hashes of the machine's identifiers (see `fingerprint`). Each starts with a letter
for its kind, and a checksum at the end reveals typing errors:

    M1-S3F9A02C1-K77D0B1E4-N0C55A9D2-8E41

`docs/local-licenses.rst` describes the format and the matching rule, which the C client shares.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import cache
from hashlib import sha256

from licraft.errors import TextError
from licraft.offline.fingerprint import read_identifiers

PREFIX = "M1"
MAX_ENTRIES = 8
NETWORK_CARD, HOST_NAME = "N", "H"
_LETTERS = {
    "system": "S",
    "machine": "U",
    "UUID": "U",
    "board": "P",
    "SerialNumber": "P",
    "disk": "K",
    "card": NETWORK_CARD,
    "name": HOST_NAME,
}
_ORDER = "SUPKNH"
_PLACEHOLDERS = (
    b"uninitialized",
    b"\xff" * 16,
    bytes.fromhex("00020003000400050006000700080009").strip(b"\0"),
)
"""Values that many machines have: an unset /etc/machine-id, and firmware UUIDs never filled in."""
_ID = re.compile(rf"{PREFIX}((?:[{_ORDER}][0-9A-F]{{8}}){{1,{MAX_ENTRIES}}})([0-9A-F]{{4}})")


@cache
def read_machine_id() -> str:
    """Return this machine's ID. It is read once, because that starts a process on macOS."""
    return format_machine_id(read_identifiers())


def format_machine_id(identifiers: Iterable[tuple[str, bytes]]) -> str:
    """Return the ID of a machine with the given (kind, value) identifiers.

    The host name is used only if the machine has nothing else.
    """
    entries = {
        _LETTERS[kind] + sha256(f"licraft {kind} ".encode() + value).hexdigest()[:8].upper()
        for kind, raw in identifiers
        if (value := raw.strip(b" \0\n")) and value not in _PLACEHOLDERS
    }
    stable = {entry for entry in entries if entry[0] != HOST_NAME} or entries
    return _join(sorted(stable, key=lambda entry: (_ORDER.index(entry[0]), entry))[:MAX_ENTRIES])


def parse_machine_id(text: str) -> str:
    """Return a typed or pasted machine ID in its standard form. Raises TextError.

    Case, white space and punctuation do not matter.
    """
    found = _ID.fullmatch(re.sub(r"[\W_]", "", text[:1000]).upper())
    if found is None:
        raise TextError(
            f"not a complete machine ID: expected {PREFIX}-, groups of nine characters and a last "
            "group of four, as printed by `licraft machine-id`"
        )
    id = _join(re.findall(".{9}", found[1]))
    if not id.endswith(found[2]):
        raise TextError("the machine ID has a typing error or is cut short: copy it again")
    return id


def matches_machine(licensed: str, here: str) -> bool:
    """Return whether the ID in a license and this machine's ID, in standard form, are one machine.

    More than half of the licensed kinds of identifier must still be present. Network cards do not
    count among them, because they are replaced most often, but an unchanged card breaks a tie.
    """
    entries, present = licensed.split("-")[1:-1], here.split("-")[1:-1]
    kinds = {entry[0] for entry in entries} - {NETWORK_CARD}
    matched = {entry[0] for entry in entries if entry in present}
    return 2 * len(matched & kinds) + (NETWORK_CARD in matched) > len(kinds)


def _join(entries: Iterable[str]) -> str:
    body = "-".join([PREFIX, *entries])
    return f"{body}-{sha256(body.encode()).hexdigest()[:4].upper()}"
