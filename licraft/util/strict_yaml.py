"""A strict YAML parser for configuration and license files, with line numbers in its errors.

The result is plain data. The parser rejects duplicate keys (one would be ignored), anchors and
aliases (a few lines can expand to gigabytes), tags, directives, multiple documents, nesting deeper
than `MAX_DEPTH`, and more than `MAX_VALUES` values. Dates, and numbers that YAML parsers interpret
inconsistently (`010`, `1:30`, `0x10`, `1_000`), remain strings.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, NoReturn

import yaml

from licraft.util.text_input import repair_pasted_text

MAX_DEPTH = 12
MAX_VALUES = 100_000
MAX_NUMBER_CHARS = 4_000
_MAX_LINE = 1_000

_TOO_DEEP = f"nested deeper than {MAX_DEPTH} levels"

# Use libyaml if PyYAML was built with it: it parses 5,000 license codes in under a second.
_Loader: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

KeyPath = tuple[object, ...]

_LINE_BREAK = re.compile("\r\n|[\n\r\x85\u2028\u2029]")
_FORBIDDEN_CHARACTER = re.compile(
    "[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]"  # YAML 1.1, 5.1
)
# libyaml compares each %TAG with all before it: three megabytes of them would take minutes.
_DIRECTIVE = re.compile("(?:^\ufeff?|[\n\r\x85\u2028\u2029])%")
_WHOLE_NUMBER = re.compile(r"[-+]?(0|[1-9][0-9]*)")
_FRACTION = re.compile(r"[-+]?([0-9]+\.[0-9]*|\.[0-9]+)([eE][-+]?[0-9]+)?")

_UNICODE_SPACES = " \u00a0\u2007\u2009\u200b\u202f\u2060\u3000\ufeff"
# A typographic space that is used as indentation or follows a key.
_MISPLACED_UNICODE_SPACE = re.compile(f"(?:^|:)[{_UNICODE_SPACES[1:]}]")
_CURLY_QUOTES = "\u2018\u2019\u201a\u201c\u201d\u201e\u00ab\u00bb"

_COMMON_MISTAKES = (
    (
        re.compile(r"(>|```|--(?= *$))"),
        '"{}" begins this line: remove what an email or a chat has added to the file',
    ),
    (re.compile(" *([\u2022\u00b7\u2013\u2014])"), "`{}` begins this line: write `-` instead"),
    (
        re.compile(f"(?:[ -]*|[^#]*?: *)([{_UNICODE_SPACES[1:]}])"),
        "this line has a typographic space: replace it with a regular space",
    ),
    (re.compile(r"\s*(?:- )?([\w.-]+:)[^\s/]"), "a space is missing after `{}`"),
    (re.compile(r".*?(\[[0-9A-Fa-f:.%]+\]:\d+)"), 'put quotes around "{}"'),
    (
        re.compile(r"\s*(?:- )?([\w.-]+:) +[^\s\"'\[{|>].*?:(?: |$)"),
        "put quotes around the value of `{}`, because it contains a colon",
    ),
    (re.compile(r" *(\t)"), "a tab begins this line: indent it with spaces"),
    # Do not quote the line: the user may have passed the wrong file, which may hold a secret.
    (
        re.compile(r"\s*(\w)[^:]*$"),
        "this line is not `key: value`: was surrounding text pasted into the file?",
    ),
)
"""Patterns of common YAML syntax mistakes, each with its error message."""


class YamlError(ValueError):
    """The text is not acceptable YAML. `line` is the 1-based line number, or None if unknown."""

    def __init__(self, detail: str, line: int | None) -> None:
        self.line = line
        super().__init__(f"line {line}: {detail}" if line else detail)


@dataclass(frozen=True, slots=True)
class YamlDocument:
    """A parsed YAML document: plain data, and the line number of each key and list item.

    `value` consists of dict, list, str, int, float, bool and None. `text` is the input. `numbers`
    holds the original spelling of each number that Python would print differently, such as
    `2026.10`.
    """

    value: object
    lines: Mapping[KeyPath, int]
    text: str
    numbers: Mapping[KeyPath, str]

    def line_number(self, *path: object) -> int:
        """Return the 1-based line number of the key or list item at `path`.

        If it does not exist, return the line of its nearest existing ancestor.
        """
        while path not in self.lines and path:
            path = path[:-1]
        return self.lines.get(path, 1)


def read_yaml(text: str) -> object:
    """Parse YAML text into plain data. Raises YamlError if it is invalid."""
    return read_document(text).value


def read_document(text: str) -> YamlDocument:
    """Parse YAML text into plain data with line numbers. Raises YamlError if it is invalid.

    The caller must limit the length of the text.
    """
    _reject_forbidden_characters(text)
    try:
        return _DocumentBuilder(text).build_document()
    except yaml.MarkedYAMLError as error:
        raise _explain_syntax_error(error, text) from None
    except (yaml.YAMLError, UnicodeError) as error:
        raise YamlError(f"not readable text: {str(error).splitlines()[0]}", None) from None


def repair_yaml(text: str) -> str:
    """Undo the changes of email clients and word processors, if only that makes a text valid YAML.

    This is for licenses, and for the policies and configurations that a pool or a backup has
    stored: releases before 2.0 accepted those with such damage.
    """
    repaired = repair_pasted_text(text)
    return repaired if repaired != text and not _is_valid(text) and _is_valid(repaired) else text


def _is_valid(text: str) -> bool:
    try:
        read_document(text)
    except YamlError:
        return False
    return True


def line_number_at(text: str, offset: int) -> int:
    """Return the 1-based line number of the character at `offset` in a YAML text."""
    return 1 + sum(1 for _ in _LINE_BREAK.finditer(text, 0, offset))


def _reject_forbidden_characters(text: str) -> None:
    found = _FORBIDDEN_CHARACTER.search(text)
    if found:
        raise YamlError(
            f"not readable text: the character U+{ord(found[0]):04X} is not allowed",
            line_number_at(text, found.start()),
        )
    found = _DIRECTIVE.search(text)
    if found:
        raise YamlError(
            "directives (%NAME) are not allowed here", line_number_at(text, found.end())
        )


def _explain_syntax_error(error: yaml.MarkedYAMLError, text: str) -> YamlError:
    """Convert a PyYAML error to a hint about a common mistake, or else keep PyYAML's message."""
    if "nesting depth" in (error.problem or ""):
        # Since 6.0.4, PyYAML has its own depth limit, which it reaches first.
        return YamlError(_TOO_DEEP, error.problem_mark.line + 1 if error.problem_mark else None)
    begun = error.context_mark
    found = error.problem_mark or error.context_mark
    if not found:
        return YamlError(error.problem or error.context or "not YAML", None)
    # The parser often reports the line after the one with the mistake.
    lines = dict(enumerate(_LINE_BREAK.split(text)[: found.line + 1]))
    near = [number for number, line in lines.items() if line.strip()][-2:]
    for number in [begun.line, *near] if begun else near:
        for pattern, words in _COMMON_MISTAKES:
            if match := pattern.match(lines.get(number, "")[:_MAX_LINE]):
                return YamlError(
                    words.format(_abbreviate_for_message(match[1].strip())), number + 1
                )
    if not error.problem or not error.context:
        return YamlError(error.problem or error.context or "not YAML", found.line + 1)
    where = f" that begins in line {begun.line + 1}" if begun else ""
    return YamlError(f"{error.problem} ({error.context}{where})", found.line + 1)


class _DocumentBuilder:
    """Builds plain data from PyYAML's parser events. Recursion is limited to `MAX_DEPTH`."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._events: Iterator[Any] = yaml.parse(text, Loader=_Loader)
        self._resolve: Callable[..., str] = _Loader("").resolve
        self._lines: dict[KeyPath, int] = {}
        self._numbers: dict[KeyPath, str] = {}
        self._value_count = 0

    def build_document(self) -> YamlDocument:
        """Parse the single document in the text. Its value is None if the text has no document."""
        next(self._events)  # StreamStartEvent
        event = next(self._events)
        if isinstance(event, yaml.StreamEndEvent):
            return YamlDocument(None, {}, self._text, {})
        event = next(self._events)
        self._lines[()] = event.start_mark.line + 1
        value = self._parse_value(event, ())
        next(self._events)  # DocumentEndEvent
        event = next(self._events)
        if not isinstance(event, yaml.StreamEndEvent):
            _raise_error_at_parser_event(event, "a second document begins here; one is expected")
        return YamlDocument(value, self._lines, self._text, self._numbers)

    def _parse_value(self, event: Any, path: KeyPath) -> object:
        if isinstance(event, yaml.AliasEvent):
            _raise_error_at_parser_event(event, "aliases (*name) are not allowed here")
        if event.anchor is not None:
            _raise_error_at_parser_event(event, "anchors (&name) are not allowed here")
        if event.tag is not None:
            _raise_error_at_parser_event(event, "tags (!name) are not allowed here")
        self._value_count += 1
        if self._value_count > MAX_VALUES:
            _raise_error_at_parser_event(event, f"more than {MAX_VALUES} values, with the keys")
        if isinstance(event, yaml.ScalarEvent):
            return self._parse_scalar(event)
        if len(path) >= MAX_DEPTH:
            _raise_error_at_parser_event(event, _TOO_DEEP)
        if isinstance(event, yaml.SequenceStartEvent):
            return self._parse_list(path)
        return self._parse_mapping(path)

    def _parse_list(self, path: KeyPath) -> list[object]:
        items: list[object] = []
        while not isinstance(event := next(self._events), yaml.SequenceEndEvent):
            here = (*path, len(items))
            self._lines[here] = event.start_mark.line + 1
            items.append(self._parse_value_keeping_spelling(event, here))
        return items

    def _parse_mapping(self, path: KeyPath) -> dict[object, object]:
        pairs: dict[object, object] = {}
        while not isinstance(event := next(self._events), yaml.MappingEndEvent):
            if isinstance(event, yaml.CollectionStartEvent):
                _raise_error_at_parser_event(event, "a key is not plain text")
            key = self._parse_value(event, path)
            if key in pairs:
                _raise_error_at_parser_event(
                    event, f"the key `{_abbreviate_for_message(event.value)}` is written twice"
                )
            here = (*path, key)
            self._lines[here] = event.start_mark.line + 1
            pairs[key] = self._parse_value_keeping_spelling(next(self._events), here)
        return pairs

    def _parse_value_keeping_spelling(self, event: Any, path: KeyPath) -> object:
        """Parse the value at `path`, and remember how a number was written.

        The spelling is recorded only if Python would print the number differently, as with
        `2026.10`.
        """
        value = self._parse_value(event, path)
        if type(value) in (int, float) and str(value) != event.value:
            self._numbers[path] = event.value
        return value

    def _parse_scalar(self, event: Any) -> object:
        """Convert a scalar to a number, a boolean, None or a string."""
        text: str = event.value
        if event.implicit[0]:
            if _MISPLACED_UNICODE_SPACE.search(text):
                raise yaml.MarkedYAMLError(
                    problem="found a typographic space where a regular space is required",
                    problem_mark=event.start_mark,
                )
            # Typographic spaces and quotes around a value are not part of the value.
            text = text.rstrip(_UNICODE_SPACES)
            if len(text) > 1 and text[0] in _CURLY_QUOTES and text[-1] in _CURLY_QUOTES:
                return text[1:-1]
        begin = text[: MAX_NUMBER_CHARS + 1]  # Enough to distinguish a number from a string.
        kind = self._resolve(yaml.ScalarNode, begin, event.implicit).rpartition(":")[2]
        if kind == "null":
            return None
        if kind == "bool":
            return text.lower() in ("yes", "true", "on")
        if kind not in ("int", "float"):
            return text
        if len(begin) > MAX_NUMBER_CHARS:
            _raise_error_at_parser_event(
                event, f"a number of {len(text)} digits; at most {MAX_NUMBER_CHARS}"
            )
        if _WHOLE_NUMBER.fullmatch(text):
            return int(text)
        if _FRACTION.fullmatch(text):
            return float(text)
        if text.lower().endswith((".inf", ".nan")):
            return float(text.lower().replace(".", ""))
        return text


def _raise_error_at_parser_event(event: Any, detail: str) -> NoReturn:
    raise YamlError(detail, event.start_mark.line + 1 if event.start_mark else None)


def _abbreviate_for_message(text: str) -> str:
    return text if text.isprintable() and len(text) <= 60 else repr(text[:60])
