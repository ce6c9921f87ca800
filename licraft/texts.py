"""Reads the texts that people hand over: configurations, license files, keys, tokens, orders.

Editors, shells and mail programs save the same words as different bytes. `read_text` and `decode`
give the words: without a byte order mark, also from UTF-16 and UTF-32 that have one, and with line
feeds alone at the ends of lines. They raise one `TextError` for everything else.

`mended` and `pem` undo the changes that mail programs and word processors make.
"""

from __future__ import annotations

import codecs
import re
import unicodedata
from pathlib import Path

from licraft.errors import TextError

MAX_TEXT_BYTES = 64 * 1024
"""The default limit, for texts of a few lines: keys, tokens, certificates."""
_SHORT = 16
"""A line with fewer characters, among longer ones, is taken for a heading."""
_TITLE, _LONG = re.compile("(?i)token|admin|client|licraft|^#|:$"), 32
"""So is a line like this, if it is shorter than a generated token and another line is not."""

# The mark of UTF-32 begins with that of UTF-16.
_MARKS = (
    (codecs.BOM_UTF8, "UTF-8"),
    (codecs.BOM_UTF32_LE, "UTF-32-LE"),
    (codecs.BOM_UTF32_BE, "UTF-32-BE"),
    (codecs.BOM_UTF16_LE, "UTF-16-LE"),
    (codecs.BOM_UTF16_BE, "UTF-16-BE"),
)

_DASH = "[-\u2010-\u2015\u2212]"
_BLANK = "[ \t\u00a0\u2000-\u200a\u202f\u3000]"
_INVISIBLE = re.compile("[\u00ad\u200b\u2060\ufeff]")
_SPACES = re.compile("[\u00a0\u2000-\u200a\u202f\u3000]")
_BULLET = re.compile("(?m)^( *)[\u2022\u00b7\u2013\u2014](?=[ \t])")
_SIGNATURE = re.compile("(?ms)^-- ?$.*")
_FENCE = re.compile("(?m)^```.*$")
# A license code that is too long for a line goes to the next one as a whole, or is broken. Other
# long words are left alone: no signature would tell that a path was put together wrongly.
# Compiled when they are used: Python 3.9 cannot, and client programs there read keys with this.
# No `(...)++`: before 3.11.5, as in Debian 12, Python ends such a match at the wrong place.
_MOVED_CODE = r"(?m)(:) *\n *(LIC1\.[\w.=-]++)$"
_BROKEN_CODE = r"(?m)(?<![\w.-])LIC1\.[\w.-]++(?>(?:=? *+\n *+(?![.-]+ *$)[\w.-]++(?= *+=?$))+)"
_PEM_LINE = re.compile(
    rf"{_DASH}{{2,5}}{_BLANK}?(BEGIN|END){_BLANK}([A-Z0-9 \u00a0]{{1,40}}?){_BLANK}?{_DASH}{{2,5}}"
)
_NOT_BASE64 = re.compile(r"[\s>|\u200b\ufeff\ufffd]+")
_UNSAFE = {
    **{code: 0x2400 + code for code in range(0x20)},  # Control Pictures, such as U+240A for LF
    0x7F: 0x2421,
    **dict.fromkeys((*range(0x80, 0xA0), *range(0x2028, 0x202F), *range(0x2066, 0x206A)), 0xFFFD),
}
"""Control characters, line separators and bidirectional overrides, with their visible forms."""
_ENCODED_WORD = re.compile(r"=\?(?=[^?\s]+\?[BbQq]\?)")  # RFC 2047


def read_text(path: Path, limit: int = MAX_TEXT_BYTES) -> str:
    """Read the text of a file of at most `limit` bytes; raises TextError."""
    return decode(read_bytes(path, limit), str(path), limit)


def read_bytes(path: Path, limit: int = MAX_TEXT_BYTES) -> bytes:
    """Read a file, and no more than one byte beyond `limit`; raises TextError."""
    try:
        with path.open("rb") as file:
            return file.read(limit + 1)
    except OSError as fault:
        raise TextError(f"cannot be read: {fault.strerror}", str(path)) from fault


def decode(data: bytes, name: str, limit: int = MAX_TEXT_BYTES, errors: str = "strict") -> str:
    """The text that `data` stands for; `name` tells in a TextError where it came from.

    `errors` handles bytes that are no UTF-8, as in `bytes.decode`.
    """
    if len(data) > limit:
        raise TextError(f"larger than {limit // 1024} KiB", name)
    mark, encoding = next((m for m in _MARKS if data.startswith(m[0])), (b"", "UTF-8"))
    body = data[len(mark) :]
    try:
        text = body.decode(encoding, errors)
    except UnicodeDecodeError as fault:
        line = _lines(body[: fault.start].decode(encoding, "replace")).count("\n") + 1
        if encoding != "UTF-8":
            raise TextError(f"damaged or cut short {encoding[:6]} text", name, line) from None
        raise TextError(
            f"not UTF-8 text: byte {body[fault.start]:#04x}. Save it as UTF-8; if it came by"
            " mail or download, get it again",
            name,
            line,
        ) from None
    text = _lines(text)
    if "\0" in text and errors == "strict":
        line = text.count("\n", 0, text.index("\0")) + 1
        raise TextError(
            "the character U+0000 is not allowed: if this is UTF-16 text, save it as UTF-8",
            name,
            line,
        )
    return text


def tokens(text: str, name: str) -> list[str]:
    """The access tokens in a text, one a line; a TextError names the faulty line and shows none.

    Probable headings come last.
    """
    found = _tokens(text, name)
    odd = headings(text, name)
    return [found[line] for line in sorted(found, key=lambda line: (line in odd, line))]


def headings(text: str, name: str) -> list[int]:
    """The lines of tokens that are probably a heading, a comment or an underline."""
    found = _tokens(text, name)
    longest = max(map(len, found.values()), default=0)
    return [
        number
        for number, line in found.items()
        if " " in line
        or len(line) < _SHORT <= longest
        or (len(line) < _LONG <= longest and _TITLE.search(line))
        or (len(found) > 1 and not any(map(str.isalnum, line)))
    ]


def _tokens(text: str, name: str) -> dict[int, str]:
    """The access tokens in a text by their lines."""
    found = {}
    for number, line in enumerate(text.split("\n"), start=1):
        token = line.strip(" \t\r\u00a0\u200b\ufeff")
        if not token.isascii() or not token.isprintable():
            raise TextError(
                "this is no access token, which has ASCII letters, digits and signs alone",
                name,
                number,
            )
        if token:
            found[number] = token
    return found


def composed(text: str) -> str:
    """The text with one character for each letter, as `ö`; a Mac may save it as two."""
    return unicodedata.normalize("NFC", text)


def mended(text: str) -> str:
    """Undo the changes of mail programs and word processors; each line keeps its number.

    Quoting marks, typographic spaces, bullets, fences of Markdown and a mail's signature go, and
    wrapped license codes are whole again. This is for a text that cannot be read as it is.
    """
    text = _SPACES.sub(" ", _INVISIBLE.sub("", text))
    text = _FENCE.sub("", _SIGNATURE.sub("", _unquoted(text)))
    text = _BULLET.sub(r"\1-", text)
    text = re.sub(
        _BROKEN_CODE,
        lambda found: re.sub("[= \n]", "", found[0]) + "\n" * found[0].count("\n"),
        text,
    )
    return re.sub(_MOVED_CODE, r"\1 \2\n", text)


def pem(text: str) -> str:
    """The PEM blocks in a text, as OpenSSL reads them; nothing if there is none.

    Keys and certificates are checked when they are used, so all that a word processor or a mail
    program does to them may be undone.
    """
    blocks = []
    begin = None
    for line in _PEM_LINE.finditer(text):
        label = _SPACES.sub(" ", line[2])
        if line[1] == "BEGIN":
            begin = (label, line.end())
        elif begin and begin[0] == label:
            body = text[begin[1] : line.start()]
            if ":" not in body:  # Otherwise it has headers, as older encrypted keys do.
                body = re.sub("(.{1,64})", r"\n\1", _NOT_BASE64.sub("", body)) + "\n"
            blocks.append(f"-----BEGIN {label}-----{body}-----END {label}-----\n")
            begin = None
    return "".join(blocks)


def read_pem(path: Path, limit: int = MAX_TEXT_BYTES) -> str:
    """The PEM blocks in a file, without the text around them; raises TextError."""
    return pem(decode(read_bytes(path, limit), str(path), limit, "replace"))


def _lines(text: str) -> str:
    """The text with a line feed in place of each system's line ends."""
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _unquoted(text: str) -> str:
    """The text without the quoting marks of mail, if each line has them."""
    if not text.lstrip().startswith(">"):
        return text
    lines = text.split("\n")
    for mark in (">", " ") * 5:
        if all(line.startswith(mark) for line in lines if line.strip()):
            lines = [line[1:] for line in lines]
        elif mark == ">":
            break
    return "\n".join(lines)


def one_line(text: str) -> str:
    """A person's text as one line that any terminal, log or mail header can show."""
    return clean_name(" ".join("".join(c if c.isprintable() else " " for c in text).split()))


def clean_name(name: str) -> str:
    """A name without line breaks, escape sequences and encoded words; other names are unchanged.

    Each such character is replaced by a visible one. So the length stays, and `ann` followed by a
    line break does not become the user `ann`.
    """
    if not name.isprintable():
        name = name.translate(_UNSAFE)
    return _ENCODED_WORD.sub("=\ufffd", name) if "=?" in name else name
