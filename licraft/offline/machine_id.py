"""The machine ID, which binds a node-locked license to one machine.

An ID lists short hashes of the machine's identifiers (see `fingerprint`). Each starts with a letter
for its kind, and a checksum at the end reveals typing errors:

    M1-S3F9A02C1-K77D0B1E4-N0C55A9D2-AFD8

Earlier releases reject an unknown letter, and count a disk that they cannot read against the
machine, but they ignore a network card that is missing. What they do not know is therefore written
as two more cards: a marker whose last digit has flags, and the hash of a virtio disk.

`docs/sell/local-licenses.rst` describes the matching rule, and
`docs/reference/license-formats.rst` the format. The C client shares both.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from functools import cache
from hashlib import sha256

from msgspec import Struct

from licraft.errors import TextError
from licraft.offline.fingerprint import (
    CONTAINER,
    GENERIC,
    SPARE,
    VIRTIO,
    hash_identifier,
    read_identifiers,
)
from licraft.offline.placeholders import is_generic_serial, is_unset

PREFIX = "M1"
MAX_ENTRIES = 8
SYSTEM = "S"
DISK = "K"
NETWORK_CARD = "N"
HOST_NAME = "H"
_LETTERS = {
    "system": SYSTEM,
    "machine": "U",
    "UUID": "U",
    "board": "P",
    "SerialNumber": "P",
    "disk": DISK,
    "card": NETWORK_CARD,
    "name": HOST_NAME,
}
_ORDER = "SUPKNH"
_MARKER = "N0000000"
_IN_CONTAINER = 1
"""A flag: the license depends on the /etc/machine-id of a container."""
_REPLACES = 2
"""A flag: the entries before the marker are only for earlier releases."""
_IS_HOST_NAME = 4
"""A flag: the hash after the marker is that of the host name, and not of a disk."""
_ID = re.compile(rf"{PREFIX}((?:[{_ORDER}][0-9A-F]{{8}}){{1,{MAX_ENTRIES}}})([0-9A-F]{{4}})")

_CREATE_SYSTEM_ID = (
    "Create /etc/machine-id with `systemd-machine-id-setup`, or mount the host's file into the "
    "container"
)
_WEAKNESSES = {
    CONTAINER: "a container's own /etc/machine-id: the license stops working when the image is "
    "rebuilt, and may work wherever the image runs. Mount the host's file into the container",
    HOST_NAME: "the host name alone: the license works on any machine with that name, and stops "
    f"working if the name changes. {_CREATE_SYSTEM_ID}",
    NETWORK_CARD: "a network card alone: the license stops working if its address changes, which "
    f"some virtual machines do at every start. {_CREATE_SYSTEM_ID}",
    DISK: f"a disk alone: the license stops working if that disk is replaced. {_CREATE_SYSTEM_ID}",
    SYSTEM: "the system's installation ID (/etc/machine-id) alone: the license works on copies of "
    "the system, and stops working after a reinstallation. If this is a virtual machine, give its "
    "disk a serial number",
}


class Machine(Struct, frozen=True):
    """A machine's ID, the ID that earlier releases compute, and every entry that matches it."""

    id: str
    legacy_id: str
    entries: frozenset[str]

    def is_licensed(self, licensed: str) -> bool:
        """Return whether an ID in standard form is for this machine."""
        return _has_majority(_decode(licensed)[0], self.entries)


@cache
def read_machine() -> Machine:
    """Describe this machine. It is read once, because that starts a process on macOS."""
    return describe_machine(read_identifiers())


def read_machine_id() -> str:
    """Return this machine's ID."""
    return read_machine().id


def format_machine_id(identifiers: Iterable[tuple[str, bytes]]) -> str:
    """Return the ID of a machine with the given (kind, value) identifiers."""
    return describe_machine(identifiers).id


def describe_machine(identifiers: Iterable[tuple[str, bytes]]) -> Machine:
    """Describe a machine with the given (kind, value) identifiers."""
    present = set()
    legacy = set()
    unique = set()
    virtio = []
    is_container = False
    for kind, value in identifiers:
        is_container |= kind == CONTAINER
        if is_unset(value):
            continue
        entry = _LETTERS[kind.split()[-1]] + hash_identifier(kind, value)[:8].upper()
        present.add(entry)
        if not kind.startswith((SPARE, VIRTIO)):
            legacy.add(entry)
        if kind.startswith((SPARE, GENERIC)) or _is_placeholder(kind, value):
            continue
        if kind.startswith(VIRTIO):
            virtio.append(entry)
        else:
            unique.add(entry)
    entries = _encode(_select(unique), _select(legacy), virtio[:1], is_container=is_container)
    return Machine(_join(entries), _join(_select(legacy)), frozenset(present))


def _is_placeholder(kind: str, value: bytes) -> bool:
    if kind == "board" and b"\0" in value.strip(b"\0"):
        return False  # These are all the strings of a board, whose serial number was checked.
    return kind not in ("name", "machine") and is_generic_serial(value)


def _select(entries: Collection[str]) -> list[str]:
    """Put entries in their standard order. The host name is used only if there is nothing else."""
    stable = [entry for entry in entries if entry[0] != HOST_NAME] or entries
    return sorted(stable, key=lambda entry: (_ORDER.index(entry[0]), entry))[:MAX_ENTRIES]


def _encode(
    entries: list[str], legacy: list[str], added: list[str], *, is_container: bool
) -> list[str]:
    """Return the entries of an ID that also matches its machine in earlier releases."""
    flags = 0
    deciding = entries + added
    if all(entry[0] == HOST_NAME for entry in entries) and deciding != legacy:
        flags = _REPLACES if added else _REPLACES | _IS_HOST_NAME
        entries, added = legacy, added or entries
    elif is_container and not _has_majority(deciding, [e for e in deciding if e[0] != SYSTEM]):
        flags = _IN_CONTAINER
    if not flags and not added:
        return entries
    extension = [f"{_MARKER}{flags}", *(NETWORK_CARD + entry[1:] for entry in added)]
    return entries[: MAX_ENTRIES - 2] + extension


def _decode(id: str) -> tuple[list[str], int]:
    """Return the entries that decide whether an ID matches, and its flags."""
    entries = id.split("-")[1:-1]
    for at, entry in enumerate(entries):
        if entry.startswith(_MARKER):
            flags = int(entry[-1], 16)
            letter = HOST_NAME if flags & _IS_HOST_NAME else DISK
            added = [letter + each[1:] for each in entries[at + 1 :]]
            return added if flags & _REPLACES else entries[:at] + added, flags
    return entries, 0


def find_weakness(id: str) -> str:
    """Return a warning if an ID is easily lost or shared with other machines, or else ""."""
    entries, flags = _decode(id)
    kinds = "".join({entry[0] for entry in entries} - {NETWORK_CARD}) or NETWORK_CARD
    weakness = _WEAKNESSES.get(CONTAINER if flags & _IN_CONTAINER else kinds)
    return f"the machine ID depends on {weakness}, and get the ID again" if weakness else ""


def is_one_machine(id: str) -> bool:
    """Return whether a single machine can have all the entries of an ID in standard form.

    One match per kind is enough, so an ID with surplus entries would license several machines.
    """
    body, _, extension = id.rpartition("-")[0].partition(f"-{_MARKER}")
    legacy = [entry[0] for entry in body.split("-")[1:]]
    deciding = [entry[0] for entry in _decode(id)[0]]
    # Only Windows reports several boards, and it always has an installation ID.
    limits = {DISK: 2, NETWORK_CARD: 2, "P": MAX_ENTRIES if SYSTEM in legacy else 1}
    return (
        all(legacy.count(kind) <= limits.get(kind, 1) for kind in legacy)
        and extension.count("-") <= 1
        and deciding.count(HOST_NAME) <= 1
    )


def parse_machine_id(text: str) -> str:
    """Return a typed or pasted machine ID in its standard form. Raises TextError.

    Case, white space, punctuation and surrounding text do not matter.
    """
    found = _ID.findall(re.sub(r"[\W_]", "", text).upper())
    if not found:
        raise TextError(
            f"not a complete machine ID: expected {PREFIX}-, groups of nine characters and a last "
            "group of four, as printed by `licraft machine-id`"
        )
    ids = {(_join(re.findall(".{9}", body)), checksum) for body, checksum in found}
    if not all(id.endswith(checksum) for id, checksum in ids):
        raise TextError("the machine ID has a typing error or is cut short: copy it again")
    if len(ids) > 1:
        raise TextError(f"expected one machine ID, found {len(ids)}: each needs its own code")
    return ids.pop()[0]


def matches_machine(licensed: str, current: str) -> bool:
    """Return whether the ID in a license and another ID, in standard form, are one machine."""
    return _has_majority(_decode(licensed)[0], {*_decode(current)[0], *current.split("-")})


def _has_majority(entries: Collection[str], present: Collection[str]) -> bool:
    """Return whether more than half of the licensed kinds of identifier are still present.

    Network cards do not count among them, because they are replaced most often, but an unchanged
    card breaks a tie.
    """
    kinds = {entry[0] for entry in entries} - {NETWORK_CARD}
    matched = {entry[0] for entry in entries if entry in present}
    return 2 * len(matched & kinds) + (NETWORK_CARD in matched) > len(kinds)


def _join(entries: Iterable[str]) -> str:
    body = "-".join([PREFIX, *entries])
    return f"{body}-{sha256(body.encode()).hexdigest()[:4].upper()}"
