"""Decoding and cleanup of text files that users supply.

These are configuration files, license files, keys, tokens and orders.

Editors, shells and email clients save the same text as different bytes. `read_text` and
`decode_text` accept UTF-8, UTF-16 and UTF-32. They strip a byte order mark and normalize line
endings to LF. Any other input raises `TextError`, because a guess would misread names.

`repair_pasted_text` and `extract_pem` undo the changes that email clients and word processors make.
"""

from __future__ import annotations

import json
import re
import unicodedata
from pathlib import Path

from licraft.errors import TextError

MAX_TEXT_BYTES = 64 * 1024
"""The default size limit, suitable for short files such as keys, tokens and certificates."""
_MIN_TOKEN_CHARS = 16
"""In a token file that has longer lines, a line shorter than this is treated as a heading."""
_GENERATED_TOKEN_CHARS = 32
_HEADING_PATTERN = re.compile("(?i)token|admin|client|licraft|^#|:$")
"""A matching line is a heading if it is shorter than a generated token and another line is not."""

_DASH = "[-\u2010-\u2015\u2212]"
_BLANK = "[ \t\u00a0\u2000-\u200a\u202f\u3000]"
_INVISIBLE = re.compile("[\u00ad\u200b\u2060\ufeff]")
_SPACES = re.compile("[\u00a0\u2000-\u200a\u202f\u3000]")
_BULLET = re.compile("(?m)^( *)[\u2022\u00b7\u2013\u2014](?=[ \t])")
_SIGNATURE = re.compile("(?ms)^-- ?$.*")
_FENCE = re.compile("(?m)^```.*$")
# Email clients either move a long license code to the next line or break it across lines. Other
# long words are not rejoined, because no signature would reveal a wrongly joined path. These
# patterns are compiled on use, because clients import this module only to read keys.
_MOVED_CODE = r"(?m)(:) *\n *(LIC1\.[\w.=-]++)$"
_BROKEN_CODE = r"(?m)(?<![\w.-])LIC1\.[\w.-]++(?>(?:=? *+\n *+(?![.-]+ *$)[\w.-]++(?= *+=?$))+)"
_PEM_LINE = re.compile(
    rf"{_DASH}{{2,5}}{_BLANK}?(BEGIN|END){_BLANK}([A-Z0-9 \u00a0]{{1,40}}?){_BLANK}?{_DASH}{{2,5}}"
)
_NOT_BASE64 = re.compile(r"[\s>|\u200b\ufeff\ufffd]+")
_UNSAFE_CHARACTERS = {
    **{code: 0x2400 + code for code in range(0x20)},  # Control Pictures, such as U+240A for LF
    0x7F: 0x2421,
    **dict.fromkeys((*range(0x80, 0xA0), *range(0x2028, 0x202F), *range(0x2066, 0x206A)), 0xFFFD),
}
"""Maps control characters, line separators and bidirectional overrides to visible replacements."""
_ENCODED_WORD = re.compile(r"=\?(?=[^?\s]+\?[BbQq]\?)")  # RFC 2047


def read_text(path: Path, limit: int = MAX_TEXT_BYTES) -> str:
    """Read and decode a text file of at most `limit` bytes. Raises TextError on failure."""
    return decode_text(read_bytes(path, limit), str(path), limit)


def read_bytes(path: Path, limit: int = MAX_TEXT_BYTES) -> bytes:
    """Read at most `limit` + 1 bytes of a file, enough to detect excess size. Raises TextError."""
    try:
        with path.open("rb") as file:
            return file.read(limit + 1)
    except OSError as error:
        raise TextError(f"cannot be read: {error.strerror}", str(path)) from error


def decode_text(data: bytes, name: str, limit: int = MAX_TEXT_BYTES, errors: str = "strict") -> str:
    """Decode bytes to text with normalized line endings. `name` identifies the source in errors.

    `errors` selects the handling of undecodable bytes, as in `bytes.decode`.
    """
    if len(data) > limit:
        raise TextError(f"larger than {limit // 1024} KiB", name)
    encoding = json.detect_encoding(data)
    try:
        text = _normalize_newlines(data.decode(encoding, errors))
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(encoding, "replace")
        problem = f"damaged or truncated {encoding[:6].upper()} text"
        if error.encoding == "utf-8":
            problem = (
                f"not UTF-8 text: byte {error.object[error.start]:#04x}. Save it as UTF-8 (in "
                'Excel, as "CSV UTF-8"); if it came by mail or download, get it again'
            )
        raise TextError(problem, name, _normalize_newlines(before).count("\n") + 1) from None
    if "\0" in text and errors == "strict":
        line = text.count("\n", 0, text.index("\0")) + 1
        raise TextError("the character U+0000 is not allowed: save it as UTF-8 text", name, line)
    return text


def parse_access_tokens(text: str, name: str) -> list[str]:
    """Parse a file with one access token per line.

    Lines that look like headings are treated as tokens too, but come last in the result. An invalid
    line raises TextError, which gives the line's number but never its content.
    """
    found = _tokens_by_line(text, name)
    odd = find_heading_lines(text, name)
    return [found[line] for line in sorted(found, key=lambda line: (line in odd, line))]


def find_heading_lines(text: str, name: str) -> list[int]:
    """Return the numbers of the lines in a token file that do not look like tokens.

    Such lines look like headings, comments or separators.
    """
    found = _tokens_by_line(text, name)
    longest = max(map(len, found.values()), default=0)
    return [
        number
        for number, line in found.items()
        if " " in line
        or len(line) < _MIN_TOKEN_CHARS <= longest
        or (len(line) < _GENERATED_TOKEN_CHARS <= longest and _HEADING_PATTERN.search(line))
        or (len(found) > 1 and not any(map(str.isalnum, line)))
    ]


def _tokens_by_line(text: str, name: str) -> dict[int, str]:
    """Return the access tokens in a text, keyed by line number."""
    found = {}
    for number, line in enumerate(text.split("\n"), start=1):
        token = line.strip(" \t\r\u00a0\u200b\ufeff")
        if not token.isascii() or not token.isprintable():
            raise TextError(
                "this is not a valid access token: only printable ASCII characters are allowed",
                name,
                number,
            )
        if token:
            found[number] = token
    return found


def normalize_nfc(text: str) -> str:
    """Normalize text to Unicode NFC. macOS may store a letter such as `ö` as two characters."""
    return unicodedata.normalize("NFC", text)


def repair_pasted_text(text: str) -> str:
    """Undo the changes that email clients and word processors make, preserving line numbers.

    This removes quote markers, Markdown fences and the email signature, replaces typographic spaces
    and bullets, and rejoins wrapped license codes. Use it only for text that failed to parse as it
    is.
    """
    text = _SPACES.sub(" ", _INVISIBLE.sub("", text))
    text = _FENCE.sub("", _SIGNATURE.sub("", _strip_email_quoting(text)))
    text = _BULLET.sub(r"\1-", text)
    text = re.sub(
        _BROKEN_CODE,
        lambda found: re.sub("[= \n]", "", found[0]) + "\n" * found[0].count("\n"),
        text,
    )
    return re.sub(_MOVED_CODE, r"\1 \2\n", text)


def extract_pem(text: str) -> str:
    """Extract the PEM blocks from a text in the form that OpenSSL reads. Return "" if there are
    none.

    It is safe to undo any damage from email clients and word processors here, because keys and
    certificates are validated when they are used.
    """
    blocks = []
    begin = None
    for line in _PEM_LINE.finditer(text):
        label = _SPACES.sub(" ", line[2])
        if line[1] == "BEGIN":
            begin = (label, line.end())
        elif begin and begin[0] == label:
            body = text[begin[1] : line.start()]
            if ":" not in body:  # A colon indicates PEM headers, which older encrypted keys have.
                body = re.sub("(.{1,64})", r"\n\1", _NOT_BASE64.sub("", body)) + "\n"
            blocks.append(f"-----BEGIN {label}-----{body}-----END {label}-----\n")
            begin = None
    return "".join(blocks)


def read_pem(path: Path, limit: int = MAX_TEXT_BYTES) -> str:
    """Read the PEM blocks in a file, dropping the surrounding text. Raises TextError on failure."""
    return extract_pem(decode_text(read_bytes(path, limit), str(path), limit, "replace"))


def _normalize_newlines(text: str) -> str:
    """Convert CRLF and CR line endings to LF."""
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _strip_email_quoting(text: str) -> str:
    """Remove email quote markers (`>`) if every line has them."""
    if not text.lstrip().startswith(">"):
        return text
    lines = text.split("\n")
    for mark in (">", " ") * 5:
        if all(line.startswith(mark) for line in lines if line.strip()):
            lines = [line[1:] for line in lines]
        elif mark == ">":
            break
    return "\n".join(lines)


def to_safe_line(text: str) -> str:
    """Reduce user-supplied text to one line that is safe in a terminal, log or email header."""
    return sanitize_name(" ".join("".join(c if c.isprintable() else " " for c in text).split()))


def sanitize_name(name: str) -> str:
    """Neutralize line breaks, escape sequences and RFC 2047 encoded words in a name.

    Each unsafe character is replaced by a visible one, so the length stays the same. Removing it
    instead could produce another user's name: `ann` plus a line break would become `ann`. Safe
    names are returned unchanged.
    """
    if not name.isprintable():
        name = name.translate(_UNSAFE_CHARACTERS)
    return _ENCODED_WORD.sub("=\ufffd", name) if "=?" in name else name
