"""Reading of files named on the command line, where `-` means standard input."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from licraft.cli.common.terminal.errors import CommandError
from licraft.errors import InvalidRequest, LicenseError, SettingsError, TextError
from licraft.util.delivered_text import MAX_EMAIL_BYTES, find_email_parts, unwrap_json
from licraft.util.file_kinds import HEAD_BYTES, FileKind, explain_wrong_file
from licraft.util.text_input import decode_text


def read_text(path: str, limit: int, errors: str = "strict") -> str:
    """Read and decode a text file of at most `limit` bytes; raise TextError if it is invalid."""
    return decode_text(_read_up_to_limit(path, limit + 1), display_path(path), limit, errors)


def read_delivered_text(path: str, limit: int, pattern: str = r"LIC1\.") -> str:
    """Read a file that may be `--json` output or a saved email.

    Of an email, only the parts in which `pattern` occurs are returned, and only they
    count toward `limit`.
    """
    data = read_bytes(path, max(limit, MAX_EMAIL_BYTES))
    if len(data) <= MAX_EMAIL_BYTES:
        data = "\n".join(find_email_parts(data, pattern)).encode() or data
    return unwrap_json(decode_text(data, display_path(path), limit, "replace"))


def read_bytes(path: str, limit: int) -> bytes:
    """Read up to `limit` + 1 bytes of a file, so that the caller can detect an oversized file."""
    return _read_up_to_limit(path, limit + 1)


def read_license(path: str, errors: str = "strict") -> str:
    """Return the text of a license file, which may be in `--json` output or a saved email.

    Raise LicenseError if the file cannot be read as the text of a license file.
    """
    from licraft.licensing.license_file import decode_license_file, explain_wrong_license
    from licraft.licensing.pasted_text import find_mailed_license

    data = read_bytes(path, MAX_EMAIL_BYTES)
    with prefix_license_errors(path):
        if len(data) <= MAX_EMAIL_BYTES:
            data = find_mailed_license(data).encode() or data
        # With a lenient `errors`, decoding would hide the first bytes of a binary file.
        if b"LIC1" not in data.replace(b"\0", b"") and (reason := explain_wrong_license(data)):
            raise LicenseError(reason)
        return unwrap_json(decode_license_file(data, errors))


@contextmanager
def prefix_license_errors(path: str) -> Iterator[None]:
    """Prefix the message of any LicenseError raised in the `with` block with the file's name."""
    try:
        yield
    except LicenseError as error:
        raise LicenseError(f"{display_path(path)}: {error}", error.code, error.cause) from None


def reject_wrong_file(path: str | Path, *expected: FileKind) -> None:
    """Raise CommandError if a file is of another known kind. Standard input must have been read.

    This is for input whose parser would accept almost any text. Otherwise use `expect_file`.
    """
    if reason := _explain_wrong_input(str(path), expected):
        raise CommandError(reason)


@contextmanager
def expect_file(path: str | Path, *expected: FileKind) -> Iterator[None]:
    """If the `with` block rejects a file that is of another known kind, report that instead."""
    try:
        yield
    except (click.ClickException, InvalidRequest, LicenseError, SettingsError, TextError) as error:
        if reason := _explain_wrong_input(str(path), expected):
            raise (LicenseError if isinstance(error, LicenseError) else CommandError)(
                reason
            ) from None
        raise


def _explain_wrong_input(path: str, expected: tuple[FileKind, ...]) -> str:
    reason = explain_wrong_file(_get_file_heads().get(path, Path(path)), *expected)
    return reason and f"{display_path(path)}: {reason}"


def _get_file_heads() -> dict[str, bytes]:
    """Return the start of each file that this command has read. A pipe cannot be read again."""
    context = click.get_current_context(silent=True)
    heads: dict[str, bytes] = context.meta.setdefault("licraft.file_heads", {}) if context else {}
    return heads


def display_path(path: str) -> str:
    """Return the name to use for `path` in messages."""
    return "standard input" if path == "-" else path


def _read_up_to_limit(path: str, limit: int) -> bytes:
    try:
        with click.open_file(path, "rb") as stream:
            data: bytes = stream.read(limit)
    except OSError as error:
        raise CommandError(f"{display_path(path)} cannot be read: {error.strerror}") from None
    _get_file_heads()[path] = data[:HEAD_BYTES]
    return data
