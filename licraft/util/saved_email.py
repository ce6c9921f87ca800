"""Decoding of the bodies and attachments in a saved email."""

from __future__ import annotations

import re
from contextlib import suppress

from licraft.util.text_input import decode_text

_MAX_DEPTH = 3
"""How many levels of emails are decoded if each is attached to the next as an ordinary file."""
_FIRST_HEADER = re.compile(r"From |[\w-]+:")
_MAIL_HEADER = re.compile(r"(?im)^(From|Subject|Received|Content-Type): ")
_NEXT_MESSAGE = re.compile(r"\n\n(?=From .*\n[\w-]+:)")


def is_email(content: bytes) -> bool:
    """Return whether a file starts with the headers of an email."""
    headers = _decode(content).partition("\n\n")[0]
    return bool(_FIRST_HEADER.match(headers) and _MAIL_HEADER.search(headers))


def decode_email_parts(content: bytes, max_depth: int = _MAX_DEPTH) -> list[bytes]:
    """Return the decoded bodies and attachments of a saved email, or [] for any other file."""
    if not max_depth or not is_email(content):
        return []
    import email  # Short commands start faster without it.

    text = _decode(content)
    is_mailbox = text.startswith("From ")
    parts = []
    with suppress(RecursionError):
        for message in _NEXT_MESSAGE.split(text) if is_mailbox else [text]:
            for part in email.message_from_bytes(message.encode()).walk():
                if isinstance(body := part.get_payload(decode=True), bytes) and body:
                    parts += decode_email_parts(body, max_depth - 1) or [body]
    return parts


def _decode(content: bytes) -> str:
    return decode_text(content, "", len(content), "replace").lstrip()
