"""Reading the output of `licraft license request`: as text or JSON, quoted or rewrapped."""

import json
import re

from licraft.errors import LicenseError
from licraft.licensing.pool_history import (
    PoolHistory,
    PoolRequest,
    parse_history_lines,
    validate_history,
)

REQUEST_MARKER = r"pool[\s_-]key"
_KEY_LINE = re.compile(r"(?m)^[^\w\n]*pool key  +([\w-]+) *$")
"""The line as it was printed. A key that was cut short is found too, and rejected later."""
_KEY = re.compile(r'pool[ _-]key[ ":=]+([\w-]{43})(?![\w-])')
_INSTANCE = re.compile(r"instance \w+(?:, restored \S+ from a backup of [0-9-]+)?")
_JSON_HISTORY = re.compile(r'"pool_history" ?: ?')


def parse_pool_request(text: str, source: str = "the request") -> PoolRequest:
    """Return the pool key and history in a license request. Raises LicenseError."""
    text = re.sub("[\0\u00ad\u200b\ufeff]|=\n", "", text)
    line = re.sub("[\u201c-\u201e]", '"', re.sub(r"[\s>|]+", " ", text))
    keys = set(_KEY.findall(line) or _KEY_LINE.findall(text))
    if len(keys) != 1:
        raise LicenseError(
            f"{source} has {len(keys) or 'no'} lines with a pool key: expected the output of "
            "`licraft license request`"
        )
    return PoolRequest(keys.pop(), _find_history(line, source))


def _find_history(line: str, source: str) -> PoolHistory:
    start = _JSON_HISTORY.search(line)
    if start is None:
        return parse_history_lines("\n".join(_INSTANCE.findall(line)))
    try:
        return validate_history(json.JSONDecoder().raw_decode(line, start.end())[0])
    except ValueError, RecursionError:
        raise LicenseError(f"{source} is truncated or damaged: ask for it again") from None
