"""The machine fingerprint, which prevents copied offline seats from working on another machine.

The fingerprint is a list of hashed traits, such as disk serial numbers, of which more than half
must match. With at least three traits, one of them can therefore change without invalidating the
seats. Only short hashes leave the machine.
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
import uuid
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from licraft.offline.placeholders import is_generic_serial

SPARE, VIRTIO, GENERIC = "spare", "virtio", "generic"
"""Words that qualify a kind of identifier, as in `spare disk`.

Earlier releases read neither virtio disks nor spare devices (those beyond the first two of a kind),
so fingerprints omit them. A generic board has no serial number.
"""
CONTAINER = "container"
"""A kind without a value. It means that /etc/machine-id belongs to a container."""
_CONTAINER_FILES = (
    *(".dockerenv", "run/.containerenv", "run/systemd/container", "run/secrets/kubernetes.io"),
    ".singularity.d",
)
MAX_TRAITS = 16
TRAIT_BYTES = 3
_MAX_TRAITS_PER_KIND = 2
"""The maximum number of disks, and of network cards, to use, so they cannot outweigh other
traits.
"""
_COMMAND_TIMEOUT_S = 5.0

RawTraits = Iterator["tuple[str, bytes]"]


def machine_fingerprint() -> list[str]:
    """Return this machine's fingerprint: the hashes of its hardware and system identifiers."""
    return hash_identifiers(read_identifiers())


def spare_traits() -> set[str]:
    """Return the hashes of the devices that newer ones may have pushed out of the fingerprint."""
    return {
        hash_identifier(kind, value)[: 2 * TRAIT_BYTES]
        for kind, value in read_identifiers()
        if kind.startswith(SPARE)
    }


def hash_identifier(kind: str, value: bytes) -> str:
    """Return the full hash of one identifier. A qualifier of its kind has no effect."""
    return sha256(f"licraft {kind.split()[-1]} ".encode() + value.strip(b" \0\n")).hexdigest()


def read_identifiers() -> list[tuple[str, bytes]]:
    """Return the kind and value of each of this machine's identifiers, including its host name."""
    found = {"win32": _read_windows_identifiers, "darwin": _read_macos_identifiers}.get(
        sys.platform, read_linux_identifiers
    )()
    name = socket.gethostname().partition(".")[0].lower().encode()
    return [("name", name), *found]


def hash_identifiers(identifiers: Iterable[tuple[str, bytes]]) -> list[str]:
    """Return a short hash of each identifier, from which the identifier cannot be recovered."""
    made = [
        hash_identifier(kind, value)[: 2 * TRAIT_BYTES]
        for kind, value in identifiers
        if value.strip(b" \0\n") and not kind.startswith((SPARE, VIRTIO))
    ]
    return list(dict.fromkeys(made))[:MAX_TRAITS]


def is_same_machine(recorded: Collection[str], current: Collection[str]) -> bool:
    """Return whether the fingerprints `recorded` and `current` identify the same machine.

    They do if more than half of the hashes in `recorded` are also in `current`.
    """
    return 2 * len({*recorded} & {*current}) > len(recorded)


def read_linux_identifiers(root: Path = Path("/")) -> RawTraits:
    """Yield the world-readable identifiers: machine ID, board, built-in disks and network cards."""
    yield "system", _read_bytes_or_empty(root / "etc/machine-id")
    yield "board", _read_bytes_or_empty(root / "proc/device-tree/serial-number")
    sys_ = root / "sys"
    serials = [
        *sys_.glob("class/nvme/nvme*/serial"),
        *sys_.glob("block/mmcblk*/device/cid"),
        *sys_.glob("block/sd*/device/vpd_pg80"),
    ]
    yield from _select_device_identifiers(
        "disk", [serial for serial in serials if _is_built_in_device(serial.parent)]
    )
    # A wireless card may use a randomized MAC address. This file has its permanent one.
    wireless = sys_.glob("class/ieee80211/*/macaddress")
    wired = [
        card / "address"
        for card in sys_.glob("class/net/*")
        if (card / "device").exists()
        and not (card / "phy80211").exists()
        and _read_bytes_or_empty(card / "addr_assign_type").strip() == b"0"
    ]
    yield from _select_device_identifiers(
        "card", [card for card in (*wireless, *wired) if _is_built_in_device(card.parent)]
    )
    for serial in sorted(sys_.glob("block/vd*/serial")):
        yield f"{VIRTIO} disk", _read_bytes_or_empty(serial)
    if any(os.path.exists(root / name) for name in _CONTAINER_FILES) and (
        b" /etc/machine-id " not in _read_bytes_or_empty(root / "proc/self/mountinfo")
    ):
        yield CONTAINER, b""


def _select_device_identifiers(kind: str, paths: Iterable[Path]) -> RawTraits:
    """Read the device identifiers of one kind from `paths`.

    All but those that sort last are spare. Renaming a device therefore does not change the result.
    """
    values = sorted({_read_bytes_or_empty(path) for path in paths})
    yield from ((kind, value) for value in values[-_MAX_TRAITS_PER_KIND:])
    yield from ((f"{SPARE} {kind}", value) for value in values[:-_MAX_TRAITS_PER_KIND])


def _is_built_in_device(device: Path) -> bool:
    """Return whether a device is built in, as opposed to a USB device such as a docking station."""
    return "/usb" not in str(device.resolve())


def _read_bytes_or_empty(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""


def _read_macos_identifiers() -> RawTraits:
    with suppress(OSError, subprocess.SubprocessError):
        command = ["/usr/sbin/ioreg", "-rd1", "-c", "IOPlatformExpertDevice"]
        text = subprocess.run(
            command, capture_output=True, timeout=_COMMAND_TIMEOUT_S, check=True
        ).stdout
        for name, value in re.findall(rb'"IOPlatform(UUID|SerialNumber)" = "([^"]+)"', text):
            yield name.decode(), value


def _read_windows_identifiers() -> RawTraits:
    card = uuid.getnode()
    if not card >> 40 & 1:  # If this bit is set, no card was found and the value is random.
        yield "card", b"%012x" % card
    if sys.platform == "win32":
        import ctypes
        import winreg

        with suppress(OSError):
            place = r"SOFTWARE\Microsoft\Cryptography"
            access = winreg.KEY_READ | winreg.KEY_WOW64_64KEY
            with winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, place, 0, access) as key:
                yield "system", str(winreg.QueryValueEx(key, "MachineGuid")[0]).encode()
        read = ctypes.windll.kernel32.GetSystemFirmwareTable
        kind = int.from_bytes(b"RSMB", "big")
        table = ctypes.create_string_buffer(read(kind, 0, None, 0))
        read(kind, 0, table, len(table))
        yield from parse_smbios_identifiers(table.raw[8:])


def parse_smbios_identifiers(table: bytes) -> RawTraits:
    """Yield the system UUID and the baseboard strings from the firmware's SMBIOS table."""
    while len(table) >= 4 and table[1] >= 4:
        kind = table[0]
        length = table[1]
        end = table.find(b"\0\0", length)
        if end < 0:
            return
        if kind == 1:
            yield "machine", table[8:24]
        elif kind == 2:
            strings = dict(enumerate(table[length:end].split(b"\0"), 1))
            serial = strings.get(table[7], b"") if length > 7 else b""
            yield f"{GENERIC} board" if is_generic_serial(serial) else "board", table[length:end]
        table = table[end + 2 :]
