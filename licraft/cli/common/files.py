"""Files that are given to commands; `-` stands for standard input."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import click

from licraft.cli.common.failures import NotPossible
from licraft.errors import LicenseError
from licraft.texts import decode


def read_text(path: str, limit: int, errors: str = "strict") -> str:
    """The text of a file of at most `limit` bytes, as `decode` gives it; raises TextError."""
    return decode(_read(path, limit + 1), shown(path), limit, errors)


def read_bytes(path: str, limit: int) -> bytes:
    """The bytes of a file, and no more than one beyond `limit`."""
    return _read(path, limit + 1)


def read_license(path: str, errors: str = "strict") -> str:
    """The text of a license file; LicenseError if it cannot be one."""
    from licraft.licensing.license_file import decode_license_file
    from licraft.wire import MAX_LICENSE_BYTES

    data = _read(path, MAX_LICENSE_BYTES + 1)
    with faults_name(path):
        return decode_license_file(data, errors)


@contextmanager
def faults_name(path: str) -> Iterator[None]:
    """Put the name of the file in front of each LicenseError."""
    try:
        yield
    except LicenseError as fault:
        raise LicenseError(f"{shown(path)}: {fault}", fault.code, fault.cause) from None


def shown(path: str) -> str:
    """The name of a file for people."""
    return "standard input" if path == "-" else path


def _read(path: str, limit: int) -> bytes:
    try:
        with click.open_file(path, "rb") as stream:
            data: bytes = stream.read(limit)
    except OSError as error:
        raise NotPossible(f"{shown(path)} cannot be read: {error.strerror}") from None
    return data
