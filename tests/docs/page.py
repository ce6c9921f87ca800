"""Reads a page: the commands, files and programs that it has its reader try, in order.

Runs nothing.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from textwrap import dedent

INSTALLS = re.compile(r"\b(?:pip|apt-get) ")
"""Commands that a page may leave untried, since they need a package index."""

_BLOCK = re.compile(r"( *)\.\. (?:code-block|code|sourcecode):: *(\S*)")
_NOT_RUN = re.compile(r" *\.\. not run: *\S")
_OPTION = re.compile(r" +:[\w-]+:")
_COMMAND = re.compile(r" *\$ ")
_NAMED = re.compile(r"\b(as|to) ``([^`]+)``:$")
_STATUS = re.compile(r"# exits with (\d+)")
_CTRL_C = re.compile(r"\bPress Ctrl-C\b(?:[^.`]*``([^`]+)``)?")
_SHELLS = {"", "sh", "bash", "shell", "shell-session"}


class PageFault(Exception):
    """A page that cannot be tried as it is written."""


@dataclass(frozen=True, slots=True)
class Command:
    """A command to type, what it prints (None if the page does not say) and how it ends."""

    line: int
    text: str
    output: str | None = None
    status: int = 0


@dataclass(frozen=True, slots=True)
class File:
    """A file to write, or to make longer."""

    line: int
    name: str
    text: str
    append: bool = False


@dataclass(frozen=True, slots=True)
class Program:
    """A Python program to run as it is."""

    line: int
    text: str


@dataclass(frozen=True, slots=True)
class CtrlC:
    """Ctrl-C in the terminal of a command that was left running; of the newest without one."""

    line: int
    command: str


Step = Command | File | Program | CtrlC


def steps(text: str) -> Iterator[Step]:
    """The steps of a page; raises PageFault for what no reader of its raw text could follow."""
    lines = text.splitlines()
    paragraph: list[str] = []
    tried = True
    at = 0
    while at < len(lines):
        line = lines[at]
        at += 1
        if block := _BLOCK.fullmatch(line):
            first, content = _content(lines, at, len(block[1]))
            yield from _block(block[2], first + 1, content, _sentence(paragraph), tried)
            at, paragraph, tried = first + len(content), [], True
        elif _NOT_RUN.match(line):
            tried = False
        elif _COMMAND.match(line):
            raise PageFault(f"line {at}: a command outside of a `code-block:: console`")
        elif line.strip():
            if at > 1 and not lines[at - 2].strip():
                paragraph = []
            paragraph.append(line.strip())
            if at == len(lines) or not lines[at].strip():
                for pressed in _CTRL_C.finditer(_sentence(paragraph)):
                    yield CtrlC(at, pressed[1] or "")


def _sentence(paragraph: list[str]) -> str:
    return " ".join(paragraph)


def _content(lines: list[str], at: int, indent: int) -> tuple[int, list[str]]:
    """Where a directive's content begins, and its lines."""
    while at < len(lines) and (_OPTION.match(lines[at]) or not lines[at].strip()):
        at += 1
    end = at
    while end < len(lines) and (
        not lines[end].strip() or len(lines[end]) - len(lines[end].lstrip()) > indent
    ):
        end += 1
    return at, dedent("\n".join(lines[at:end])).splitlines()


def _block(
    language: str, line: int, content: list[str], before: str, tried: bool
) -> Iterator[Step]:
    if language in _SHELLS:
        raise PageFault(f"line {line}: a block of commands is a `code-block:: console`")
    if language == "console":
        commands = list(_commands(line, content))
        if tried:
            yield from commands
            return
        for command in commands:
            if not INSTALLS.search(command.text):
                raise PageFault(f"line {command.line}: `{command.text}` can be run")
        return
    text = "\n".join(content).rstrip("\n") + "\n"
    if named := _NAMED.search(before):
        yield File(line, named[2], text, append=named[1] == "to")
    elif language == "python":
        yield Program(line, text)


def _commands(line: int, content: list[str]) -> Iterator[Command]:
    """The commands of a console, each with the lines below it."""
    at = 0
    while at < len(content):
        if not content[at].startswith("$ "):
            raise PageFault(f"line {line + at}: a console begins with a command, after `$ `")
        first = at
        while content[at].endswith("\\") and at + 1 < len(content):
            at += 1
        text = "\n".join(content[first : at + 1]).removeprefix("$ ")
        at += 1
        below = at
        while at < len(content) and not content[at].startswith("$ "):
            at += 1
        output = "\n".join(content[below:at]).strip("\n")
        status = _STATUS.search(text)
        yield Command(line + first, text, output or None, int(status[1]) if status else 0)
