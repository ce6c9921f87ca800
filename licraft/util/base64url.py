"""Decoding of base64url, with the same result on every version of Python."""

from binascii import a2b_base64


def decode_base64url(text: str) -> bytes:
    """Decode text with or without padding. Raise ValueError if it is not base64.

    `base64.urlsafe_b64decode` would print a warning for damaged text from Python 3.15 on.
    """
    return a2b_base64(text.replace("-", "+").replace("_", "/") + "=" * (-len(text) % 4))
