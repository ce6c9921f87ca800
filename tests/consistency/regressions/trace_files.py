"""Reads the traces in this directory, which do not depend on the generator.

A trace is a name in brackets, followed by calls of the classes in `vocabulary`:

    [a seat can be checked in at another server]
    Configuration(seed=7, servers=3)
    ann1 = Client(ann, ws1)
    Code(c1, cad, 2)
    InstallLicense(0, (c1,))
    Checkout(0, r1, ann1, {cad: 1})
    Checkin(1, r1)

The syntax is Python's, except that an undefined name is a string. A license lists the IDs of its
codes. The seed decides only the pool's timing and which views are read.
"""

import ast
import re
from math import inf
from pathlib import Path

from consistency import vocabulary as v
from consistency.generator import Configuration


def list_traces():
    """Yield the name and the text of each trace."""
    for path in sorted(Path(__file__).parent.glob("*.txt")):
        _, *parts = re.split(r"(?m)^\[(.+)\]$", path.read_text(encoding="utf-8"))
        yield from zip(parts[::2], parts[1::2], strict=True)


def parse_trace(text):
    """Return a trace's configuration, and whether to read all views after each step."""
    header, *statements = ast.parse(text).body
    names = {"inf": inf}
    codes = {}
    operations = []
    for statement in statements:
        value = _evaluate(statement.value, names)
        if isinstance(statement, ast.Assign):
            names[statement.targets[0].id] = value
        elif isinstance(value, v.Code):
            codes[value.id] = value
        elif isinstance(value, v.InstallLicense):
            operations.append(v.replace(value, codes=tuple(codes[id] for id in value.codes)))
        else:
            operations.append(value)
    settings = {each.arg: ast.literal_eval(each.value) for each in header.value.keywords}
    all_views = settings.pop("all_views", False)
    return Configuration(operations=tuple(operations), **settings), all_views


def _evaluate(node, names):
    def evaluate_all(nodes):
        return tuple(_evaluate(each, names) for each in nodes)

    match node:
        case ast.Name():
            return names.get(node.id, node.id)
        case ast.Tuple():
            return evaluate_all(node.elts)
        case ast.Dict():
            return dict(zip(evaluate_all(node.keys), evaluate_all(node.values), strict=True))
        case ast.Call():
            keywords = {each.arg: _evaluate(each.value, names) for each in node.keywords}
            return getattr(v, node.func.id)(*evaluate_all(node.args), **keywords)
    return ast.literal_eval(node)
