"""Asking a pool whether it has an access token, without sending the token.

This keeps a token from reaching another pool by accident. It is no defense against a hostile
server, which could claim to have any token.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from licraft.schema.credentials import fingerprint
from licraft.schema.problems import FINGERPRINT_PREFIX, SEND_TOKEN, Problem


def format_fingerprint(token: str) -> str:
    """Return what to send instead of a token."""
    return FINGERPRINT_PREFIX + fingerprint(token)


def is_token_expected(body: bytes) -> bool:
    """Return whether the error response to a fingerprint asks for the token."""
    with suppress(msgspec.MsgspecError, ValueError, RecursionError):
        problem = msgspec.json.decode(body, type=Problem)
        return problem.code == "not_authorized" and problem.detail == SEND_TOKEN
    return False
