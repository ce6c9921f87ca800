"""The files that a vendor publishes on a web server, one for each pool, with its license codes.

    LICRAFT-UPDATE 1 NAME SIZE
    ...Base64 of the compressed and encrypted codes, SIZE bytes...

A file's name and its encryption key are two different hashes of the vendor's and the pool's public
keys, so a listing or a mirror of the directory reveals no customer and no order. The encryption
proves nothing about the author, because the pool key is no secret. Only the codes' signatures do.
"""

import base64
import hashlib
import hmac
import re
import zlib
from collections.abc import Iterable

from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from licraft.errors import LicenseError
from licraft.licensing.keys import VendorPublicKey
from licraft.schema.fields import MAX_LICENSE_BYTES

SUFFIX = ".update"
MAX_UPDATE_BYTES = MAX_LICENSE_BYTES
"""The limit for a file, and also for its codes, which must fit into a license file."""

_MAGIC = "LICRAFT-UPDATE"
_FORMAT = 1
_HEADER = re.compile(rf"{_MAGIC} (\d{{1,3}}) ([0-9a-f]{{32}}) (\d{{1,9}})\s")
_HTML = re.compile(r"<(!doctype|html|head|body|meta|script|\?xml)", re.IGNORECASE)


def name_update_file(vendor: VendorPublicKey, pool_key: str) -> str:
    """Return the name of the file in which a vendor publishes a pool's codes."""
    return _derive(b"name", vendor, pool_key)[:16].hex() + SUFFIX


def write_update_file(vendor: VendorPublicKey, pool_key: str, codes: Iterable[str]) -> str:
    """Return the text of a pool's file. The same codes always give the same text.

    Raises LicenseError if the codes are too large for a pool.
    """
    plain = "\n".join(codes).encode()
    if len(plain) > MAX_UPDATE_BYTES:
        raise LicenseError(f"the codes have more than {MAX_UPDATE_BYTES} bytes: merge some of them")
    packed = zlib.compress(plain)
    key = _derive(b"key", vendor, pool_key)
    nonce = hmac.digest(_derive(b"nonce", vendor, pool_key), packed, "sha256")
    sealed = bytes(SecretBox(key).encrypt(packed, nonce[: SecretBox.NONCE_SIZE]))
    name = name_update_file(vendor, pool_key).removesuffix(SUFFIX)
    return f"{_MAGIC} {_FORMAT} {name} {len(sealed)}\n{base64.encodebytes(sealed).decode()}"


def read_update_file(text: str, vendor: VendorPublicKey, pool_key: str) -> list[str]:
    """Return the codes in a pool's file, unverified. Raises LicenseError, which names the cause."""
    text = text.lstrip("\ufeff \t\r\n")
    header = _HEADER.match(text)
    if header is None:
        raise LicenseError(_describe_other_content(text))
    if int(header[1]) != _FORMAT:
        raise LicenseError("the file has a newer format: upgrade licraft")
    if header[2] + SUFFIX != name_update_file(vendor, pool_key):
        raise LicenseError("the file is for another pool, or from another vendor")
    body = "".join(text[header.end() :].split())
    if len(body) * 3 < int(header[3]) * 4:
        raise LicenseError("the file is incomplete, so its upload or download was cut off")
    unpacker = zlib.decompressobj()
    try:
        packed = SecretBox(_derive(b"key", vendor, pool_key)).decrypt(base64.b64decode(body))
        codes = unpacker.decompress(packed, MAX_UPDATE_BYTES + 1).decode("ascii")
    except CryptoError, ValueError, zlib.error:
        raise LicenseError("the file is damaged") from None
    if len(codes) > MAX_UPDATE_BYTES:
        raise LicenseError(f"the file's codes have more than {MAX_UPDATE_BYTES} bytes")
    return codes.split()


def _describe_other_content(text: str) -> str:
    if _HTML.search(text[:1024]):
        return "the response is a web page, such as a proxy's login page, and not a license update"
    if not text:
        return "the file is empty"
    if text.startswith(_MAGIC) or _MAGIC.startswith(text):
        return "the file is incomplete, so its upload or download was cut off"
    return "the response is not a license update"


def _derive(purpose: bytes, vendor: VendorPublicKey, pool_key: str) -> bytes:
    parts = b"licraft update", purpose, vendor.key.public_bytes_raw(), pool_key.encode()
    return hashlib.sha256(b"\0".join(parts)).digest()
