"""Write the version resource of licraft.dll, by which installers decide whether to replace it.

Zig can compile a resource script, but first spends minutes building its resource compiler.
Microsoft documents the format as RESOURCEHEADER and VS_VERSIONINFO.
"""

import struct

_RT_VERSION = 16
_US_ENGLISH = 0x409
_UTF16 = 1200
_VOS_NT_WINDOWS32 = 0x40004
_VFT_DLL = 2


def encode_version_resource(version: str) -> bytes:
    """Return a .res file for a version such as 0.5.0-dev0."""
    major, minor, patch = map(int, version.partition("-")[0].split("."))
    numbers = major << 16 | minor, patch << 16
    fixed = struct.pack("<6I", 0xFEEF04BD, 0x10000, *numbers, *numbers)
    fixed += struct.pack("<8xII12x", _VOS_NT_WINDOWS32, _VFT_DLL)
    texts = {
        "CompanyName": "The licraft maintainers",
        "FileDescription": "licraft license client",
        "FileVersion": version,
        "InternalName": "licraft",
        "LegalCopyright": "Copyright The licraft maintainers",
        "OriginalFilename": "licraft.dll",
        "ProductName": "licraft",
        "ProductVersion": version,
    }
    table = _node(f"{_US_ENGLISH:04x}{_UTF16:04x}", "", *map(_node, texts, texts.values()))
    translation = _node("Translation", struct.pack("<HH", _US_ENGLISH, _UTF16))
    sections = _node("StringFileInfo", "", table), _node("VarFileInfo", "", translation)
    info = _node("VS_VERSION_INFO", fixed, *sections)
    # An empty resource marks the file as a 32-bit resource file.
    return _header(0, 0, 0, 0) + _header(len(info), _RT_VERSION, 1, _US_ENGLISH) + _pad(info)


def _header(size: int, kind: int, name: int, language: int) -> bytes:
    return struct.pack("<II4H6xH8x", size, 32, 0xFFFF, kind, 0xFFFF, name, language)


def _node(key: str, value: str | bytes, *children: bytes) -> bytes:
    """Encode a key with its value and children. The length of a text is in characters."""
    if isinstance(value, str):
        data = f"{value}\0".encode("utf-16-le") if value else b""
        description = struct.pack("<HH", len(data) // 2, 1)
    else:
        data = value
        description = struct.pack("<HH", len(data), 0)
    node = b"\0\0" + description + f"{key}\0".encode("utf-16-le")
    for part in data, *children:
        node = _pad(node) + part
    return struct.pack("<H", len(node)) + node[2:]


def _pad(data: bytes) -> bytes:
    return data + bytes(-len(data) % 4)
