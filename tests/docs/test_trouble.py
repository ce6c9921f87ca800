"""Check that every message that the manual quotes for look-up exists in licraft's source code."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from licraft.alerts.codes import CODES

ROOT = Path(__file__).resolve().parents[2]
ALERT_TABLE = ROOT / "licraft/alerts/codes.py"
"""It contains the quotes themselves, so it cannot vouch for them."""
_TERM = re.compile(r"^(``.+)\n    \S", re.MULTILINE)
_PLACEHOLDER = "\0"
"""Stands for a value that is formatted into a message at run time, such as a name or number."""


def string_literals(source: str) -> str:
    """Return a module's string literals, one per line, excluding docstrings.

    Format fields are replaced with `_PLACEHOLDER`, and whitespace is collapsed.
    """
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    texts = (text for node in nodes if id(node) not in docstrings for text in _literal_text(node))
    return "\n".join(re.sub(r"%[sdg]|%\.\df|\s+", _normalize, text) for text in texts)


def _normalize(found: re.Match[str]) -> str:
    return " " if found[0].isspace() else _PLACEHOLDER


def _literal_text(node: ast.AST) -> Iterator[str]:
    """Yield the text of a string literal, with `_PLACEHOLDER` for each field of an f-string."""
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif isinstance(node, ast.JoinedStr):
        yield "".join(
            str(part.value) if isinstance(part, ast.Constant) else _PLACEHOLDER
            for part in node.values
        )


def quoted_messages(page: str) -> list[str]:
    """Return the messages that a page quotes: the inline literals in its definition list terms."""
    return [text for term in _TERM.findall(page) for text in re.findall(r"``(.+?)``", term)]


def contains_quote(quote: str, source_text: str) -> bool:
    """Return whether any line of `source_text` contains the quote, where `...` matches any text."""
    parts = (re.escape(part.strip()) for part in quote.split("..."))
    return re.search(".*".join(parts), source_text) is not None


def test_every_quoted_message_exists_in_the_source() -> None:
    source = sorted((ROOT / "licraft").rglob("*.py"))
    literals = (string_literals(path.read_text("utf-8")) for path in source if path != ALERT_TABLE)
    source_text = "\n".join([*literals, *(alert_type.fix for alert_type in CODES.values())])
    quoted = quoted_messages((ROOT / "docs/operate/troubleshooting.rst").read_text("utf-8"))
    quoted += [message for alert_type in CODES.values() for message in alert_type.messages]
    assert len(quoted) > 100
    assert [quote for quote in quoted if not contains_quote(quote, source_text)] == []


@pytest.mark.parametrize(
    ("quote", "found"),
    [
        ("the disk is full", True),
        ("good for ... s more", True),
        ("good for ... more ... full", False),
        ("more ... good for", False),
        ("says nothing", False),
    ],
)
def test_quote_parts_must_appear_in_order_in_one_message(quote: str, found: bool) -> None:
    source = """
def f(x):
    "A docstring says nothing."
    log.error("%s: the disk"
              " is full", x)
    raise ValueError(f"good for {x} s more")
"""
    assert contains_quote(quote, string_literals(source)) is found
