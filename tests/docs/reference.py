"""Checks that the hand-written parts of the reference pages match the code.

Each `check_*_page` function takes a page's reStructuredText source and returns a list of errors.
A *literal* is text in double backquotes, and tables must be reST simple tables. The pages must
follow these conventions:

`http.rst`
    A table with the header `Status` lists HTTP statuses and their problem codes.
`commands.rst`
    Each option on the page must exist. In a paragraph that begins with a command, the option must
    belong to a command that the paragraph names. A table with the header `Status` lists the exit
    statuses.
"""

import importlib.util
import itertools
import re
import sys
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from types import ModuleType

import click
from released import commands, http_api

REFERENCE = Path(__file__).resolve().parents[2] / "docs/reference"

_LITERAL = re.compile(r"``(.+?)``", re.DOTALL)
_RULER = re.compile(r" *=+(?: +=+)+ *")


@cache
def load_generator() -> ModuleType:
    """Import the module that generates the rest of the reference."""
    path = REFERENCE.parent / "_ext/reference_text.py"
    spec = importlib.util.spec_from_file_location(path.stem, path)
    module = sys.modules[path.stem] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def check_http_page(page: str) -> list[str]:
    """Check the page's problem codes."""
    manifest = http_api.describe()
    problems = {
        f"{status} {code}"
        for header, cells in entries(page)
        if header == "Status"
        for status in filter(str.isdigit, cells[0].split())
        for code in literals(cells[1])
    }
    codes = manifest["ProblemCode"]["values"]["codes"]
    returned = {
        f"{part.removeprefix('problem ')} {code}"
        for parts in manifest.values()
        for part, entry in parts.items()
        if part.startswith("problem ")
        for code in entry["codes"]
    }
    return [
        *(f"{problem} is in no table" for problem in sorted(returned - problems)),
        *(f"{problem} does not exist" for problem in sorted(problems) if problem[4:] not in codes),
    ]


def check_commands_page(page: str) -> list[str]:
    """Check the page's options and exit statuses."""
    manifest = commands.describe()
    statuses = {str(entry["status"]) for entry in manifest.pop("exit statuses").values()}
    rows = (cells for header, cells in entries(page) if header == "Status")
    documented = {status for cells in rows for status in cells[0].split()}
    return [
        *(f"the exit status {status} is in no table" for status in sorted(statuses - documented)),
        *(
            error
            for part in re.split(r"\n\n+(?=\S)", page)
            for error in _unknown_options(part, manifest)
        ),
    ]


def _unknown_options(paragraph: str, manifest: commands.Manifest) -> Iterator[str]:
    """Yield an error for each nonexistent option in a paragraph or the indented text below it."""
    texts = [text for text in literals(paragraph) if text.startswith(("licraft ", "-"))]
    named = [_longest_prefix(text, manifest.keys() - {"licraft"}) for text in texts]
    subject = named[0] if paragraph.startswith("``licraft ") else ""
    known = {
        option
        for command in (filter(None, named) if subject else manifest)
        for spellings, entry in manifest[command].items()
        for option in [*spellings.split(", "), entry.get("off")]
    }
    for option in re.findall(r"(?<!\S)--?[a-zA-Z][\w-]*", " ".join(texts)):
        if option not in known:
            yield f"{subject or 'licraft'} {option} does not exist"


def options_without_help(command: click.Command, path: str = "licraft") -> Iterator[str]:
    """Yield the visible options of a command and its subcommands that have no help text."""
    for option in command.params:
        if isinstance(option, click.Option) and not (option.help or option.hidden):
            yield f"{path} {option.opts[-1]}"
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from options_without_help(command.get_command(context, name), f"{path} {name}")


def _longest_prefix(text: str, names: Iterable[str]) -> str:
    """Return the longest of `names` that `text` begins with, or "" if there is none."""
    return max((name for name in names if f"{text} ".startswith(f"{name} ")), key=len, default="")


def literals(text: str) -> list[str]:
    """Return all inline literals (text in double backquotes), with whitespace collapsed."""
    return [" ".join(found.split()) for found in _LITERAL.findall(text)]


def entries(page: str) -> Iterator[tuple[str, list[str]]]:
    """Yield (first column header, cells) for each line of each simple table, including headers."""
    lines = [*page.splitlines(), ""]
    header, columns = "", []
    for line, below in itertools.pairwise(lines):
        if _RULER.fullmatch(line):
            columns = [match.start() for match in re.finditer("=+", line)] if below.strip() else []
            header = header if columns else ""
        elif columns:
            ends = [*columns[1:], len(line)]
            cells = [line[a:b].strip() for a, b in zip(columns, ends, strict=True)]
            header = header or cells[0]
            yield header, cells
