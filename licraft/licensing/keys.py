"""A vendor's Ed25519 key pair, which signs and verifies license codes.

Keys are stored as PEM text (PKCS #8, RFC 5958, and SubjectPublicKeyInfo, RFC 8410), which openssl
can also read. A few lines of description precede the PEM block. Private keys never appear in a
message or a repr.
"""

import hashlib
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import date
from itertools import chain, repeat
from pathlib import Path

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from licraft.errors import LicenseError, TextError
from licraft.schema.refusal_list import ENTRY, MAX_KEY_FILE_BYTES, format_refusals, parse_refusals
from licraft.util.atomic_files import write_atomically
from licraft.util.file_kinds import FileKind, explain_wrong_file
from licraft.util.portable.durability import sync_file
from licraft.util.portable.files import create_descriptor
from licraft.util.text_input import decode_text, extract_pem, read_bytes

PRIVATE_NAME = "vendor.key"
PUBLIC_NAME = "vendor.pub"
MIN_PASSPHRASE_CHARS = 8
MAX_PASSPHRASE_CHARS = 1024

_ENCRYPTED_PEM_HEADER = "-----BEGIN ENCRYPTED PRIVATE KEY-----"
_PUBLIC_BEGIN = "-----BEGIN PUBLIC KEY-----"
_UPDATES_OR_END = re.compile(
    r"^[>#\s]*Updates:\s*<?(?P<url>[^\s<>]+)|END\s+PUBLIC\s+KEY", re.IGNORECASE | re.MULTILINE
)
_UPDATES_LINE = re.compile(r"(?im)^[>#\t ]*Updates:.*\n?")
_REFUSAL_LINE = re.compile(rf"{ENTRY.pattern}\n?", ENTRY.flags)
_BEGIN_LINE = re.compile(r"(?m)^(?=[^\w\n]*BEGIN\s+PUBLIC\s+KEY)")
_PRIVATE_NOTE = """\
licraft vendor key {fingerprint}: PRIVATE{locked}.
This key signs licenses. Keep it secret, back it up, and never copy it to a
license server.
"""
_PUBLIC_NOTE = """\
licraft vendor key {fingerprint}: public.
License servers verify codes with this key: list this file in `vendor_keys`.
"""


@dataclass(frozen=True, slots=True)
class VendorPublicKey:
    """The public key with which license servers verify a vendor's license codes.

    Two keys are equal if they have the same `fingerprint`.
    """

    fingerprint: str
    key: Ed25519PublicKey = field(repr=False, compare=False)
    updates_url: str = field(default="", repr=False, compare=False)
    """Where the vendor publishes license updates, from the key file's `Updates:` line."""

    def verifies(self, signature: bytes, message: bytes) -> bool:
        """Return whether `signature` (64 bytes) is this vendor's signature of `message`."""
        try:
            self.key.verify(signature, message)
        except InvalidSignature:
            return False
        return True


@dataclass(frozen=True, slots=True)
class VendorPrivateKey:
    """The key with which a vendor signs license codes.

    Its repr shows only the public fingerprint.

    `public` is its public key, and `public.fingerprint` is a 16-character identifier for display.
    """

    public: VendorPublicKey
    key: Ed25519PrivateKey = field(repr=False, compare=False)

    def sign(self, message: bytes) -> bytes:
        """Return the Ed25519 signature (64 bytes) of `message`."""
        return self.key.sign(message)


def generate() -> VendorPrivateKey:
    """Generate a new vendor key pair."""
    return _wrap_private_key(Ed25519PrivateKey.generate())


def write_keys(
    directory: Path, passphrase: str | None = None, *, updates_url: str = ""
) -> VendorPrivateKey:
    """Generate a key pair and write `vendor.key` (mode 0600) and `vendor.pub` into `directory`.

    The directory is created if needed. With a `passphrase`, the private key is encrypted. Raises
    LicenseError, with nothing written, if either file exists: customers' servers trust the existing
    key and would not accept codes signed with a new one.
    """
    key = generate()
    texts = {
        directory / PRIVATE_NAME: (private_text(key, passphrase), 0o600),
        directory / PUBLIC_NAME: (public_text(replace(key.public, updates_url=updates_url)), 0o644),
    }
    made: list[Path] = []
    try:
        directory.mkdir(parents=True, exist_ok=True)
        for path in texts:
            if path.exists():
                raise LicenseError(f"{path} exists and is not replaced; choose another directory")
        for path, (text, mode) in texts.items():
            _create_key_file(path, text, mode)
            made.append(path)
    except OSError as error:
        # Remove the partial key pair, or the next attempt would refuse to overwrite it.
        for path in made:
            path.unlink(missing_ok=True)
        raise LicenseError(f"cannot write keys into {directory}: {error.strerror}") from error
    return key


def private_text(key: VendorPrivateKey, passphrase: str | None = None) -> str:
    """Return a vendor's private key as the text of the file `vendor.key`.

    The key is encrypted (PBES2, AES-256) if a passphrase is given.
    """
    encryption: serialization.KeySerializationEncryption = serialization.NoEncryption()
    if passphrase is not None:
        if not MIN_PASSPHRASE_CHARS <= len(passphrase) <= MAX_PASSPHRASE_CHARS:
            raise LicenseError(
                f"the passphrase has {len(passphrase)} characters; expected"
                f" {MIN_PASSPHRASE_CHARS} to {MAX_PASSPHRASE_CHARS}"
            )
        encryption = serialization.BestAvailableEncryption(_encode_passphrase(passphrase))
    pem = key.key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption
    )
    locked = "" if passphrase is None else ", locked with a passphrase"
    note = _PRIVATE_NOTE.format(fingerprint=key.public.fingerprint, locked=locked)
    return note + pem.decode("ascii")


def public_text(key: VendorPublicKey) -> str:
    """Return a vendor's public key as the text of the file `vendor.pub`."""
    pem = key.key.public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    updates = f"Updates: {key.updates_url}\n" if key.updates_url else ""
    return _PUBLIC_NOTE.format(fingerprint=key.fingerprint) + updates + pem.decode("ascii")


def public_key_from_hex(text: str) -> VendorPublicKey:
    """Return the public key whose 32 raw bytes are given in hexadecimal. Raises ValueError."""
    return _wrap_public_key(Ed25519PublicKey.from_public_bytes(bytes.fromhex(text)))


def is_locked(path: Path) -> bool:
    """Return whether a private key file is encrypted with a passphrase.

    Raises LicenseError if the file contains no private key.
    """
    return _ENCRYPTED_PEM_HEADER in _read_private_pem(path)


def load_private_key(path: Path, passphrase: str | None = None) -> VendorPrivateKey:
    """Load a vendor's private key. Raise LicenseError if the file holds anything else.

    `passphrase` is ignored if the key is not encrypted.
    """
    text = _read_private_pem(path)
    password = None
    if _ENCRYPTED_PEM_HEADER in text:
        if not passphrase:
            raise LicenseError(f"{path} is locked with a passphrase, and none was given")
        password = _encode_passphrase(passphrase)
    try:
        key = serialization.load_pem_private_key(text.encode(), password)
    except ValueError, TypeError, UnsupportedAlgorithm:
        if password is None:
            raise LicenseError(f"{path} is damaged: its private key cannot be read") from None
        # Decryption fails in the same way for a wrong passphrase and for a damaged file.
        raise LicenseError(
            f"{path} cannot be unlocked: the passphrase is wrong, or the file is damaged"
        ) from None
    if not isinstance(key, Ed25519PrivateKey):
        problem = f"{path} is not an Ed25519 key; `licraft vendor keygen` makes one"
        reason = explain_wrong_file(path, FileKind.VENDOR_PRIVATE_KEY)
        raise LicenseError(f"{problem}; {reason}" if reason else problem)
    return _wrap_private_key(key)


def load_public_key(path: Path) -> VendorPublicKey:
    """Load a vendor's public key. Raise LicenseError if the file holds anything else."""
    return load_public_keys(path)[0]


def load_public_keys(path: Path) -> list[VendorPublicKey]:
    """Load all public keys in a file. A vendor that is rotating its key ships more than one."""
    text = _read_key_file(path, FileKind.VENDOR_PUBLIC_KEY)
    if "PRIVATE KEY-----" in text:
        raise LicenseError(
            f"{path} is a private key, which only the vendor may have: remove it from this "
            f"machine and use the public key ({PUBLIC_NAME})"
        )
    if "PUBLIC KEY-----" not in text:
        problem = f"{path} is not a vendor's public key ({PUBLIC_NAME})"
        raise _wrong_file_error(path, FileKind.VENDOR_PUBLIC_KEY, problem)
    first, *others = text.split(_PUBLIC_BEGIN)
    found = []
    for block in others or [first]:
        try:
            key = serialization.load_pem_public_key((_PUBLIC_BEGIN + block).encode())
        except ValueError, UnsupportedAlgorithm:
            raise LicenseError(f"{path} is damaged: its public key cannot be read") from None
        if not isinstance(key, Ed25519PublicKey):
            raise LicenseError(
                f"{path} is not an Ed25519 key, so it cannot be a vendor's public key"
            )
        found.append(_wrap_public_key(key))
    urls = chain(_read_update_urls(path), repeat(""))
    return [replace(key, updates_url=url) for key, url in zip(found, urls, strict=False)]


def _read_update_urls(path: Path) -> Iterator[str]:
    """Yield, for each key in a file, the address in the `Updates:` line before it, or ""."""
    url = ""
    for match in _UPDATES_OR_END.finditer(_read_whole_key_file(path, FileKind.VENDOR_PUBLIC_KEY)):
        if not match["url"]:
            yield url
        url = match["url"] or ""


def write_updates_url(path: Path, url: str) -> None:
    """Set the `Updates:` line of every key in a public key file. Raises LicenseError."""
    keys = [replace(key, updates_url=url) for key in load_public_keys(path)]
    text = _read_whole_key_file(path, FileKind.VENDOR_PUBLIC_KEY)
    parts = _BEGIN_LINE.split(_UPDATES_LINE.sub("", text))
    text = f"Updates: {url}\n".join(parts)
    if len(parts) != len(keys) + 1:  # The file has lost its line breaks.
        text = format_refusals(load_refusals(path)) + "\n".join(map(public_text, keys))
    write_public_file(path, text)


def load_refusals(path: Path) -> dict[str, date]:
    """Return the list in a public key file. Raises LicenseError."""
    load_public_keys(path)
    text = _read_whole_key_file(path, FileKind.VENDOR_PUBLIC_KEY)
    try:
        return parse_refusals(text)
    except ValueError as error:
        raise LicenseError(f"{path}: {error}") from None


def replace_refusals(path: Path, refusals: Mapping[str, date]) -> str:
    """Return the text of a public key file with another list.

    The list precedes the keys, so that a truncated file does not pass for a shorter list.
    """
    text = _REFUSAL_LINE.sub("", _read_whole_key_file(path, FileKind.VENDOR_PUBLIC_KEY))
    start = match.start() if (match := _BEGIN_LINE.search(text)) else 0
    return text[:start] + format_refusals(refusals) + text[start:]


def write_public_file(path: Path, text: str) -> None:
    """Replace a public key file. Raises LicenseError."""
    if len(text.encode()) > MAX_KEY_FILE_BYTES:
        raise LicenseError(f"{path} would exceed {MAX_KEY_FILE_BYTES >> 20} MiB: remove entries")
    try:
        write_atomically(path.resolve(), text.encode(), 0o644)
    except OSError as error:
        raise LicenseError(f"{path} cannot be written: {error.strerror}") from error


def merge_keys(keys: Iterable[VendorPublicKey]) -> tuple[VendorPublicKey, ...]:
    """Return each key once, with the last address that any of its copies has."""
    merged: dict[str, VendorPublicKey] = {}
    for key in keys:
        if key.updates_url or key.fingerprint not in merged:
            merged[key.fingerprint] = key
    return tuple(merged.values())


def load_trusted_keys(
    paths: Iterable[Path],
) -> tuple[tuple[VendorPublicKey, ...], tuple[Path, ...]]:
    """Load the public key files that the `vendor_keys` setting lists.

    Returns the keys, and the paths of the files that do not exist.

    A missing file is not an error, because a pool may start before its vendor's key has arrived.
    Raises LicenseError for a file that is unreadable or is not a public key.
    """
    present: list[VendorPublicKey] = []
    missing = []
    for path in paths:
        if path.exists():
            present += load_public_keys(path)
        else:
            missing.append(path)
    return merge_keys(present), tuple(missing)


def _read_private_pem(path: Path) -> str:
    """Read a private key file as PEM text. Raise LicenseError if it holds no private key."""
    text = _read_key_file(path, FileKind.VENDOR_PRIVATE_KEY)
    if "PRIVATE KEY-----" in text:
        return text
    problem = f"{path} is not a vendor key; `licraft vendor keygen` makes one"
    raise _wrong_file_error(path, FileKind.VENDOR_PRIVATE_KEY, problem)


def _wrong_file_error(path: Path, expected: FileKind, problem: str) -> LicenseError:
    """Build an error that says what a file is instead, or else states `problem`."""
    reason = explain_wrong_file(path, expected)
    return LicenseError(f"{path}: {reason}" if reason else problem)


def _encode_passphrase(passphrase: str) -> bytes:
    # `surrogateescape` restores the original bytes of a passphrase that is not valid UTF-8.
    return passphrase.encode("utf-8", "surrogateescape")


def _wrap_private_key(key: Ed25519PrivateKey) -> VendorPrivateKey:
    return VendorPrivateKey(public=_wrap_public_key(key.public_key()), key=key)


def _wrap_public_key(key: Ed25519PublicKey) -> VendorPublicKey:
    raw = key.public_bytes(serialization.Encoding.Raw, serialization.PublicFormat.Raw)
    return VendorPublicKey(fingerprint=hashlib.sha256(raw).hexdigest()[:16], key=key)


def _read_key_file(path: Path, expected: FileKind) -> str:
    """Read a key file as PEM text. Raise LicenseError if it is unreadable."""
    return extract_pem(_read_whole_key_file(path, expected))


def _read_whole_key_file(path: Path, expected: FileKind) -> str:
    try:
        return decode_text(
            read_bytes(path, MAX_KEY_FILE_BYTES), str(path), MAX_KEY_FILE_BYTES, "replace"
        )
    except TextError as error:
        raise _wrong_file_error(path, expected, str(error)) from error.__cause__


def _create_key_file(path: Path, text: str, mode: int) -> None:
    """Create and fsync a file that has `mode` from the start. Delete it again if writing fails."""
    descriptor = create_descriptor(path, mode)
    try:
        with os.fdopen(descriptor, "w", encoding="ascii", newline="\n") as file:
            file.write(text)
            file.flush()
            sync_file(file.fileno())
    except OSError:
        path.unlink(missing_ok=True)
        raise
