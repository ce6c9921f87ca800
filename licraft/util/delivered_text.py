"""Finding one command's output in the form that reaches the next: as JSON, or in a saved email."""

import html
import json
import re
from contextlib import suppress

from licraft.util.saved_email import decode_email_parts
from licraft.util.text_input import decode_text

MAX_EMAIL_BYTES = 32 * 1024 * 1024
_HTML = re.compile(r"(?i)<(html|body|div|br|p|pre)[\s/>]")
_HTML_BREAK = re.compile(r"(?i)<(br|/p|/div|/tr)\b[^<>]*>")


def unwrap_json(text: str, field: str = "text") -> str:
    """Return a string field of a command's `--json` output, or else the text itself."""
    if text.lstrip().startswith("{"):
        with suppress(ValueError, RecursionError):
            if isinstance(value := json.loads(text).get(field), str):
                return value.encode().decode()  # This rejects unpaired surrogates.
    return text


def find_email_parts(content: bytes, pattern: str) -> list[str]:
    """Return the different parts of a saved email in which `pattern` occurs.

    An HTML body usually repeats a plain one, so it is used only if nothing else matches.
    """
    parts = [decode_text(part, "", len(part), "replace") for part in decode_email_parts(content)]
    plain = (unwrap_json(part) for part in parts if not _HTML.search(part))
    for texts in (plain, map(_strip_html, filter(_HTML.search, parts))):
        if found := {"".join(text.split()): text for text in texts if re.search(pattern, text)}:
            return list(found.values())
    return []


def unwrap_email(text: str, pattern: str) -> str:
    """Return the parts of a saved email in which `pattern` occurs, or else the text itself."""
    return "\n".join(find_email_parts(text.encode(errors="replace"), pattern)) or text


def _strip_html(text: str) -> str:
    return html.unescape(re.sub("<[^<>]*>", "", _HTML_BREAK.sub("\n", text)))
