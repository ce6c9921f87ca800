"""Signs, reads and verifies usage statements.

`docs/reference/license-formats.rst` has the format.
"""

import hashlib
import json
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import groupby
from typing import Any

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from licraft.errors import LicenseError
from licraft.schema.usage_statement import (
    MONTH_PATTERN,
    STATEMENT_VERSION,
    SignedStatement,
    UsageStatement,
    add_months,
)
from licraft.util.base64url import decode_base64url
from licraft.util.clock import format_timestamp
from licraft.util.delivered_text import unwrap_email

MAX_FILE_BYTES = 16 * 1024 * 1024

_DOMAIN = b"licraft usage statement\n"
"""The pool's key also signs proofs, which begin with `[`, and offline tickets, with `OFF1.`."""
_MAIL_ARTIFACTS = re.compile(r"=[0-9A-F]{2}|[\s>=\u00ad\u200b\u2060\ufeff]")
"""Whitespace, quote markers and quoted-printable escapes, which a statement file can do without."""
_CURLY_QUOTES = str.maketrans("\u201c\u201d\u201e", '"""')
_START = re.compile(r'\{\s*"(statement|signature)"\s*:')
_STRING = re.compile(r'"(?:[^"\\]|\\.)*"')
_ESCAPES = {ord(character): f"\\u{ord(character):04x}" for character in " >="}
_RESEND = "get the file that `licraft report statement` wrote, as an attachment"
_CLOCK_TOLERANCE = timedelta(days=1)


@dataclass(frozen=True, slots=True)
class VerifiedStatement:
    """A statement that was signed by the pool key that it names, and its SHA-256 hash."""

    statement: UsageStatement
    hash: str


def sign_statement(statement: UsageStatement, sign: Callable[[bytes], str]) -> SignedStatement:
    """Sign a statement. `sign` returns the pool's signature in base64url."""
    return SignedStatement(statement, sign(_encode_message(msgspec.to_builtins(statement))))


def format_statement_file(signed: str) -> str:
    """Return a signed statement's JSON as indented ASCII, with no `_MAIL_ARTIFACTS` in strings."""
    text = json.dumps(json.loads(signed), indent=2)
    return _STRING.sub(lambda found: found[0].translate(_ESCAPES), text) + "\n"


def read_statements(text: str) -> list[VerifiedStatement]:
    """Return the statements in a text, such as an email. Raises LicenseError.

    The caller must still check that it knows each statement's pool key.
    """
    text = unwrap_email(text, r"(statement|signature)[\"\u201c\u201d]\s*:")
    try:
        return _find_statements(_MAIL_ARTIFACTS.sub("", text).translate(_CURLY_QUOTES))
    except LicenseError:
        with suppress(LicenseError):  # A JSON formatter may have unescaped a space in a name.
            return _find_statements(text)
        raise


def _find_statements(text: str) -> list[VerifiedStatement]:
    decoder = json.JSONDecoder(object_pairs_hook=_reject_duplicate_keys)
    found = []
    end = 0
    while start := _START.search(text, end):
        try:
            document, end = decoder.raw_decode(text, start.start())
        except ValueError, RecursionError:
            raise LicenseError(f"the statement is truncated or damaged: {_RESEND}") from None
        found.append(_verify_document(document))
    if not found:
        raise LicenseError(f"no usage statement was found: {_RESEND}")
    return found


def find_chain_problems(statements: Iterable[VerifiedStatement], now: datetime) -> Iterator[str]:
    """Yield what is wrong with the sequence of one pool's statements."""
    ordered = sorted(statements, key=lambda each: (each.statement.month, each.statement.created))
    latest = format_timestamp((now + _CLOCK_TOLERANCE).timestamp())
    before: list[VerifiedStatement] = []
    for month, group in groupby(ordered, key=lambda each: each.statement.month):
        given = list(group)
        if len({each.hash for each in given}) < len(given):
            yield f"{month} is repeated: the same statement was given more than once"
        final = [each for each in given if not each.statement.is_provisional]
        if len(versions := {each.hash for each in final}) > 1:
            yield f"{month} was replaced: there are {len(versions)} different statements for it"
        if (created := given[-1].statement.created) > latest:
            yield f"{month} was signed in the future, at {created}: the server's clock is wrong"
        current = final or given[-1:]
        if before:
            yield from _check_link(before, current[-1].statement)
        before = current


def _check_link(before: list[VerifiedStatement], statement: UsageStatement) -> Iterator[str]:
    month = statement.month
    earlier = before[-1].statement.month
    first = add_months(earlier, 1)
    last = add_months(month, -1)
    if before[-1].statement.is_provisional:
        yield f"{earlier} has only a provisional statement: ask for the final one"
    if first <= last:
        yield f"{first} is missing" if first == last else f"{first} to {last} are missing"
    elif not statement.previous:
        yield f"{month} starts a new chain instead of following {earlier}"
    elif not before[-1].statement.is_provisional and all(
        statement.previous != each.hash for each in before
    ):
        yield f"{earlier} was replaced: {month} follows a different statement for that month"


def _verify_document(document: dict[str, Any]) -> VerifiedStatement:
    fields = document.get("statement")
    version = fields.get("version") if isinstance(fields, dict) else None
    if isinstance(version, int) and version > STATEMENT_VERSION:
        raise LicenseError(f"the statement has format version {version}: upgrade licraft")
    try:
        signed = msgspec.convert(document, SignedStatement)
        # The parsed JSON is verified, so that fields of later releases are covered too.
        message = _encode_message(fields)
        key = Ed25519PublicKey.from_public_bytes(decode_base64url(signed.statement.pool_key))
        key.verify(decode_base64url(signed.signature), message)
    except ValueError, msgspec.ValidationError, RecursionError, InvalidSignature:
        raise LicenseError(
            f"the signature does not match, so the statement was edited or damaged: {_RESEND}"
        ) from None
    if not re.fullmatch(MONTH_PATTERN, signed.statement.month):
        raise LicenseError(f"the statement has no valid month: {_RESEND}")
    return VerifiedStatement(signed.statement, hashlib.sha256(message).hexdigest())


def _encode_message(statement: object) -> bytes:
    text = json.dumps(_normalize_numbers(statement), sort_keys=True, separators=(",", ":"))
    return _DOMAIN + text.encode()


def _normalize_numbers(value: object) -> object:
    """Write 12.0 as 12, as the JSON formatters of many editors do."""
    if isinstance(value, dict):
        return {key: _normalize_numbers(each) for key, each in value.items()}
    if isinstance(value, list):
        return list(map(_normalize_numbers, value))
    return int(value) if isinstance(value, float) and value.is_integer() else value


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Refuse a field that is given twice, since another program might read the unsigned one."""
    if len(found := dict(pairs)) < len(pairs):
        raise ValueError("duplicate key")
    return found
