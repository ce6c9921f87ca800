"""The bodies of `POST /v1/usage/statement/verify`."""

from __future__ import annotations

from msgspec import Struct


class StatementFile(Struct, forbid_unknown_fields=True):
    """A usage statement to verify."""

    text: str
    """The content of the statement file."""


class StatementDigest(Struct):
    """Identifies a usage statement that this pool has signed."""

    month: str
    """The statement's calendar month, in UTC."""
    hash: str
    """The value of `previous` for the next month's statement."""
    is_provisional: bool
    """Whether it was written before its month had ended."""
