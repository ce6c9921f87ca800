"""Code compares a state version with a `..._SINCE` constant that says what the version added."""

import ast
import re
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[2] / "licraft"
VERSION = re.compile(r"state[._]version\b")


def is_bare_comparison(node: ast.AST) -> bool:
    if not isinstance(node, ast.Compare):
        return False
    operands = [node.left, *node.comparators]
    has_number = any(type(getattr(each, "value", None)) is int for each in operands)
    return has_number and any(VERSION.search(ast.unparse(each)) for each in operands)


def test_no_state_version_is_compared_with_a_bare_number():
    found = [
        f"{path.relative_to(PACKAGE)}:{node.lineno}: {ast.unparse(node)}"
        for path in sorted(PACKAGE.rglob("*.py"))
        if VERSION.search(source := path.read_text(encoding="utf-8"))
        for node in ast.walk(ast.parse(source))
        if is_bare_comparison(node)
    ]
    assert found == []
