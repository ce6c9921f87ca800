"""The pool's signing key pair, which every server derives from the pool's secret."""

import os
from binascii import b2a_base64
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from nacl.bindings import crypto_sign, crypto_sign_BYTES, crypto_sign_open, crypto_sign_seed_keypair
from nacl.exceptions import CryptoError

from licraft.util.base64url import decode_base64url
from licraft.util.portable.files import create_descriptor

_INFO = b"licraft pool key"
_SEED_BYTES = 32
_URL_SAFE = bytes.maketrans(b"+/", b"-_")


def extract_key_seed(secret: str) -> bytes:
    """Return the part of a pool's secret from which the pool's key pair is derived.

    A pool that is restored from a backup shares this part with the original. The rest of the secret
    is unique to each pool, so no pool accepts another pool's tokens or data.
    """
    return bytes.fromhex(secret)[:_SEED_BYTES]


def pool_fingerprint(secret: str, public_key: str) -> str:
    """Return a string that uniquely identifies a pool.

    This is normally the pool's public key. A different value is used if other pools may have the
    same key, as after a restore from a backup.
    """
    if len(secret) <= 2 * _SEED_BYTES:
        return public_key
    return _encode_base64url(sha256(f"licraft pool {secret}".encode()).digest())


def write_seed_file(path: Path, secret: str) -> None:
    """Save the seed of the pool's key pair to `path`, unless that file exists.

    This server's data directory may not have a copy of the seed yet. Write errors are ignored.
    """
    with suppress(OSError):
        descriptor = create_descriptor(path, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            file.write(f"{extract_key_seed(secret).hex()}\n".encode())


class PoolKey:
    """The Ed25519 key pair of a pool.

    Every response with a license proof needs a signature. libsodium signs in two thirds of
    OpenSSL's time, and PyNaCl's bindings avoid the copies that its `SigningKey` makes.
    """

    def __init__(self, secret: str) -> None:
        """Derive the key pair from the pool's secret, which is given in hexadecimal."""
        private = HKDF(SHA256(), length=32, salt=None, info=_INFO).derive(extract_key_seed(secret))
        public, self._key = crypto_sign_seed_keypair(private)
        self.public = _encode_base64url(public)

    def sign(self, message: bytes) -> str:
        """Sign a message, and return the signature in base64url."""
        return _encode_base64url(crypto_sign(message, self._key)[:crypto_sign_BYTES])


def is_signed_by(public_key: str, message: bytes, signature: str) -> bool:
    """Return whether `signature` is what `PoolKey.sign` returns for a message under that key."""
    try:
        key, signed = decode_base64url(public_key), decode_base64url(signature)
        if (len(key), len(signed)) != (_SEED_BYTES, crypto_sign_BYTES):
            return False
        crypto_sign_open(signed + message, key)
    except ValueError, CryptoError:
        return False
    return True


def _encode_base64url(data: bytes) -> str:
    return b2a_base64(data, newline=False).rstrip(b"=").translate(_URL_SAFE).decode("ascii")
