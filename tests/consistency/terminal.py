"""Runs licraft's commands on the responses of an in-process server, and reads their output."""

import re
from contextlib import nullcontext, redirect_stderr, redirect_stdout
from inspect import unwrap
from io import StringIO
from math import inf
from types import SimpleNamespace

from consistency.responses import require

_NOUNS = "seat|unit|place|request|server|day|warning|problem|alert|license|user|checkout|program"
_NUMBER = r"(?<![\w.:,=-])(?<!version )(?<!policy )(?<!line )(?<!for )(?<!to )"
_NOUN = rf"(?:(?:named|waiting|uncounted|free|more|unused) )?(?:{_NOUNS})"
_WORDING_MISTAKES = re.compile(
    r"(?P<date>1970-01|(?i:jan)-1970|1969-12)"
    rf"|(?P<plural>{_NUMBER}(?:1 {_NOUN}s"
    rf"|(?<!of )(?<!of the )(?<!and )1 (?:{_NOUN} )?(?:are|stay|expire)"
    rf"|(?:[02-9]|\d\d+) {_NOUN}(?! code)"
    rf"|(?<!of )(?<!of the )(?<!of its )[2-9] (?:{_NOUN}s )?is)\b)"
    r"|(?P<limit>\b(?:99999|10000)\d{4,5}\b(?!\), start))"
)


class Connection:
    """Stands in for a command's connection options. `requests` are the methods of its client."""

    urls, as_json = ("memory://pool",), False
    is_token_unverified = False
    ca = known = None

    def __init__(self, peers=None, **requests):
        self.client = SimpleNamespace(**{"failovers": list} | requests)
        self._peers = peers

    def create_client(self):
        return nullcontext(self.client)

    def for_server(self, _view, name):
        return self._peers[name]

    def print_result(self, _response, text):
        print(text)

    def run(self, command, **arguments):
        """Return the output of a command. Its exit status is then in `status`."""
        arguments = dict.fromkeys(_list_parameters(command)) | arguments
        _output.seek(0)
        _output.truncate()
        with redirect_stdout(_output), redirect_stderr(_output):
            self.status = unwrap(command.callback)(self, **arguments)
        return _output.getvalue()


_output = StringIO()
"""Reused, because click inspects every new stream and never forgets it."""


def _list_parameters(command):
    code = unwrap(command.callback).__code__
    return code.co_varnames[1 : code.co_argcount]


def read_table(text, first_heading):
    """Return the rows of a table, each as a dict by heading. Empty cells are empty strings."""
    table = re.search(rf"^ *{first_heading}  .*(\n.*\S  .*)*", text, re.MULTILINE)
    head, *lines = table[0].splitlines() if table else [""]
    headings, rows = list(_CELL.finditer(head)), []
    for line in lines:
        cells = list(_CELL.finditer(line))
        left, right = ({edge(c): c[0] for c in cells} for edge in (re.Match.start, re.Match.end))
        rows.append({h[0]: left.get(h.start()) or right.get(h.end(), "") for h in headings})
    return rows


_CELL = re.compile(r"\S+(?: \S+)*")


def read_number(text):
    word = text.partition(" ")[0]
    if text.startswith(("no limit", "uncounted")):
        return inf
    return 0 if word in ("", "-", "none") else int(word)


def read_parts(text, names):
    """Return the numbers in a text such as `2 booked, 1 is offline`, for a pattern of names."""
    found = re.findall(rf"(\d+) (?:is |are )?({names})(?! or)", text)
    return {name: int(number) for number, name in found}


def check_wording(view, text):
    """Reject 1970 for an unknown time, a wrong plural, and the number that stands for no limit."""
    for line in text.splitlines():
        if line not in _correct_lines:
            mistake = _WORDING_MISTAKES.search(line)
            require(not mistake, f"wrong {mistake and mistake.lastgroup} in {view}", line)
            if len(_correct_lines) < 50_000:
                _correct_lines.add(line)


_correct_lines = set()


def check_units(view, text):
    """Require that a text about units does not count them as seats."""
    mistake = re.search(r"(?<!\()\b\d+ (uncounted |free )?seats?\b", text)
    require(not mistake, f"units are called seats in {view}", text)
