"""Safe quoting of values from license codes and files in error messages.

A license file is untrusted input. A message that quotes it must not contain line breaks or terminal
escape sequences, or be long enough to flood a log.
"""

import unicodedata

from licraft.util.plurals import format_count

MAX_SHOWN_CHARS = 60
MAX_FAULT_CHARS = 300
_MAX_LISTED_ERRORS = 10


def shown(value: object) -> str:
    """Return an escaped and truncated representation of a value, for use in an error message."""
    if value is None:
        return "missing"
    if isinstance(value, str):
        value = value[: MAX_SHOWN_CHARS + 1]
    text = repr(value) if not isinstance(value, dict | list) else _summarize_collection(value)
    return text if len(text) <= MAX_SHOWN_CHARS else f"{text[:MAX_SHOWN_CHARS]}..."


def one_line(text: str) -> str:
    """Replace unprintable characters, including line breaks, with `?`, and truncate long text."""
    line = "".join(c if c.isprintable() else "?" for c in text[: MAX_FAULT_CHARS + 1])
    return line if len(line) <= MAX_FAULT_CHARS else f"{line[:MAX_FAULT_CHARS]}..."


def first_of(faults: list[str]) -> list[str]:
    """Return the first ten errors, followed by "and N more" if there are more."""
    rest = len(faults) - _MAX_LISTED_ERRORS
    return [*faults[:_MAX_LISTED_ERRORS], f"and {rest} more"] if rest > 0 else faults


def character(symbol: str) -> str:
    """Quote a character for an error message, adding its code point and name if it is not ASCII."""
    if symbol.isascii():
        return repr(symbol)
    name = unicodedata.name(symbol, "")
    number = f"U+{ord(symbol):04X}"
    return f"{symbol if symbol.isprintable() else ''} ({number} {name})".replace(" )", ")").strip()


def _summarize_collection(value: dict[object, object] | list[object]) -> str:
    # The repr of a whole file could be megabytes long.
    kind, unit = ("keys", "key") if isinstance(value, dict) else ("a list", "item")
    return f"{kind} ({format_count(len(value), unit)})"
