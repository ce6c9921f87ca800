"""Parser for the groups file of a usage report, which assigns users to groups.

A line is either `user: group` or `group: ann, bob`. In a file that has lines of the second form,
`lab: carl` is ambiguous: either name could be the user. Whichever name appears as a user in the
usage log is treated as the user, and the other as the group. As in a policy, `group: {ldap: NAME}`
stands for the members of an LDAP group.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import NamedTuple
from unicodedata import normalize

from licraft.errors import TextError
from licraft.util.file_kinds import FileKind, explain_wrong_file
from licraft.util.plurals import format_count
from licraft.util.strict_yaml import YamlDocument, YamlError, read_document
from licraft.util.text_input import normalize_nfc, read_text
from licraft.util.user_host_matching import fold_name, normalize_user

_MAX_BYTES = 4 * 1024 * 1024
_MAX_WARNINGS = 10
_FORMS = "`user: group` or `group: ann, bob`"
_WORD = re.compile(r"\w(?:[\w.-]*\w)?")
_SELECTOR = re.compile(r"(?:host|address|project|app|display|group|without) |=|.*[*?]")
"""Matches group members that are valid in a policy but are not the name of a single user."""
type _FetchMembers = Callable[[], Mapping[str, list[str]]]


class _GroupsFileEntry(NamedTuple):
    number: int
    key: str
    values: list[str]
    is_list: bool


class _Membership(NamedTuple):
    group: str
    line: int


class UserGroups:
    """The user-to-group mapping from a groups file.

    It also collects warnings about lines that were probably misread.
    """

    def __init__(self, path: Path, fetch_ldap_members: _FetchMembers = dict) -> None:
        """Parse the groups file at `path`; raise TextError if it is invalid.

        `fetch_ldap_members` is called only if the file names an LDAP group.
        """
        self._path = path
        if reason := explain_wrong_file(
            path, FileKind.USER_GROUPS, FileKind.USER_LIST, FileKind.POLICY
        ):
            raise TextError(reason, str(path))
        try:
            document = read_document(read_text(path, _MAX_BYTES))
            self._lines = list(_parse_entries(document, cache(fetch_ldap_members)))
        except YamlError as error:
            raise TextError(str(error), str(path)) from None
        self._members: dict[str, _Membership] = {}
        self._spellings: dict[str, str] = {}
        """Group names are case-insensitive, as in a policy.

        The first spelling is the one displayed.
        """
        self._conflicts: dict[str, str] = {}
        """The warning for each name that is in two groups."""
        self._assigned: dict[str, str] = {}
        """The group of each user looked up so far; "" for users without a group."""
        listed = {fold_name(line.key) for line in self._lines if line.is_list}
        pairs = [line for line in self._lines if line.values and not line.is_list]
        self._ambiguous = [p for p in pairs if listed and fold_name(p.values[0]) not in listed]
        for line in self._ambiguous:  # These come first, so that unambiguous lines override them.
            self._add_member(line.values[0], line.key, line.number)
        for line in self._lines:
            for value in line.values:
                user, group = (value, line.key) if line.is_list else (line.key, value)
                self._add_member(user, group, line.number)

    def _add_member(self, member: str, group: str, line: int) -> None:
        user = member.removeprefix("user ").lower()
        group = self._spellings.setdefault(fold_name(group), group)
        before = self._members.get(user)
        if before is not None and before.group != group:
            self._conflicts[user] = (
                f"line {line}: {user} is also in {before.group} (line {before.line}), and is"
                f" counted in {group} only"
            )
        self._members[user] = _Membership(group, line)

    def group_of(self, user: str) -> str:
        """Return the group of a user in the usage log, or "" if the user has no group."""
        if user not in self._assigned:
            found = self._members.get(fold_name(user)) or self._members.get(normalize_user(user))
            self._assigned[user] = found.group if found else ""
        return self._assigned[user]

    def collect_warnings(self) -> list[str]:
        """Return warnings about lines of the groups file that were probably misread.

        The warnings depend on which users appear in the usage log, so call `group_of` for those
        users first.
        """
        found = list(self._generate_warnings())
        if len(found) > _MAX_WARNINGS:
            found[_MAX_WARNINGS:] = [format_count(len(found) - _MAX_WARNINGS, "more warning")]
        return [f"{self._path}: {note}" for note in found]

    def _generate_warnings(self) -> Iterator[str]:
        users = {
            name for user in self._assigned for name in (fold_name(user), normalize_user(user))
        }
        yield from (warning for user, warning in self._conflicts.items() if user in users)
        for line in self._ambiguous:
            if {fold_name(line.key), fold_name(line.values[0])} <= users:
                yield (
                    f"line {line.number}: both {line.key} and {line.values[0]} are users: write"
                    " `group: [user]` to say which is the group"
                )
        ungrouped = {
            normalize_user(user) for user, group in self._assigned.items() if not group
        } - {""}
        for line in self._lines:
            for name in filter(_SELECTOR.match, line.values if line.is_list else ()):
                yield f"line {line.number}: `{name}` is ignored: list users by their names"
            texts = [line.key, *line.values]
            words = [*texts, *_WORD.findall(normalize("NFKC", " ".join(texts)))]
            if user := next((word for word in words if fold_name(word) in ungrouped), ""):
                yield (
                    f"line {line.number} mentions the user {user} but puts them in no group:"
                    " write `group: [user, user]`"
                )


def _parse_entries(document: YamlDocument, fetch: _FetchMembers) -> Iterator[_GroupsFileEntry]:
    """Yield the entries of a groups file; raise a YAML error if an entry is malformed."""
    if not isinstance(document.value, dict):
        raise YamlError(f"expected lines of the form {_FORMS}", None)
    for key, value in document.value.items():
        is_list = isinstance(value, list | dict)
        if isinstance(value, list):
            values = [
                name
                for at, item in enumerate(value)
                for name in _parse_members(document, item, fetch, key, at)
            ]
        elif isinstance(value, dict):
            values = _parse_members(document, value, fetch, key)
        else:
            values = [] if value is None else _parse_name(document, value, key).split(",")
        names = [name.strip() for name in values if name.strip()]
        is_list = is_list or len(values) > 1
        name = str(key) if type(key) in (int, float) else _parse_name(document, key, key)
        yield _GroupsFileEntry(document.line_number(key), name, names, is_list)


def _parse_members(
    document: YamlDocument, value: object, fetch: _FetchMembers, *path: object
) -> list[str]:
    """Return a single name, or the members of the groups in `ldap: NAME`."""
    if not isinstance(value, dict) or list(value) != ["ldap"]:
        return [_parse_name(document, value, *path)]
    members = []
    for name in value["ldap"] if isinstance(value["ldap"], list) else [value["ldap"]]:
        found = fetch().get(normalize_nfc(str(name)).strip().lower())
        if found is None:
            detail = f"the installed policy has no LDAP group `{name}`: add it to its `groups`"
            raise YamlError(detail, document.line_number(*path))
        members += found
    return members


def _parse_name(document: YamlDocument, value: object, *path: object) -> str:
    """Return a name exactly as it was typed, even if YAML parsed it as a number."""
    if isinstance(value, dict | list):
        raise YamlError(f"expected {_FORMS}", document.line_number(*path))
    if value is None:
        detail = "a name is missing: add one, or put quotes around a name such as null"
        raise YamlError(detail, document.line_number(*path))
    if isinstance(value, bool):
        raise YamlError("put quotes around a name such as no or on", document.line_number(*path))
    return value if isinstance(value, str) else document.numbers.get(path, str(value))
