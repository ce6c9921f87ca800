"""Reads the docstrings below the fields of a class, for the OpenAPI document and the manual.

Python discards such docstrings, so they come from the source file. Unlike metadata in annotations,
they cost an application nothing when it imports the client or decodes a response.
"""

import ast
import functools
import inspect
import itertools
from pathlib import Path


def read_field_docstrings(kind: type) -> dict[str, str]:
    """Return the docstring of each field that a top-level class declares itself, on one line.

    The result is empty if the source file is not installed.
    """
    return _read_classes(inspect.getsourcefile(kind) or "").get(kind.__name__, {})


@functools.cache
def _read_classes(path: str) -> dict[str, dict[str, str]]:
    try:
        module = ast.parse(Path(path).read_bytes())
    except OSError:
        return {}
    return {node.name: _read_fields(node) for node in module.body if isinstance(node, ast.ClassDef)}


def _read_fields(node: ast.ClassDef) -> dict[str, str]:
    docstrings = {}
    for pair in itertools.pairwise(node.body):
        match pair:
            case ast.AnnAssign(ast.Name(name)), ast.Expr(ast.Constant(str(text))):
                docstrings[name] = " ".join(text.split())
    return docstrings
