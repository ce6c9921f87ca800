"""Expansion of LDAP groups to user names, through nested groups of any of the common schemas."""

import hashlib
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Protocol

from ldap3.utils.conv import escape_filter_chars

from licraft.system.ldap.messages import GroupQuery, GroupReading, check_limits
from licraft.util.text_input import normalize_nfc

_GROUP_CLASSES = ("group", "groupOfNames", "groupOfUniqueNames", "groupOfMembers", "posixGroup")
_IS_GROUP = f"(|{''.join(f'(objectClass={name})' for name in _GROUP_CLASSES)})"
_IS_USER = "(|(objectClass=person)(objectClass=account)(objectClass=posixAccount))"
_GROUP_ATTRIBUTES = (
    *("objectClass", "member", "uniqueMember", "memberUid"),
    *("gidNumber", "primaryGroupToken"),
)
_MAX_SINGLE_READS = 200
"""After this many entries, listing all users in pages is faster than reading them one by one."""
_MAX_NAME_CHARS = 128
_DN = re.compile(r"[A-Za-z][\w-]*=.+,\s*[A-Za-z][\w-]*=.+")
_DOMAIN = re.compile(r"(?<!\\),\s*((?:dc=[\w-]+,\s*)*dc=[\w-]+)\Z", re.IGNORECASE)
_RANGE = re.compile(r"member;range=(\d+)-(\d+|\*)")
_OPTIONAL_UID = re.compile(r"#'[01]*'B\Z")
"""The suffix that a `uniqueMember` value may have after the DN (RFC 4517, 3.3.21)."""


class DirectoryError(Exception):
    """An LDAP server gave no answer, or an incomplete one."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A directory entry, with its values by lowercase attribute name."""

    dn: str
    values: dict[str, list[str]]


class Session(Protocol):
    """A connection to an LDAP server."""

    def search(self, condition: str, attributes: Sequence[str], base: str = "") -> Iterator[Entry]:
        """Yield all entries that match a filter. `base` defaults to `ldap.base`."""

    def read(self, dn: str, attributes: Sequence[str]) -> Entry | None:
        """Return one entry, or None if it cannot be read."""


@dataclass(frozen=True, slots=True)
class _Group:
    """The direct members of a group: entries by DN, and users by name."""

    dns: list[str]
    names: list[str]


class GroupResolver:
    """Expands groups. Each entry is read only once, however many groups contain it."""

    def __init__(self, session: Session, user_attribute: str) -> None:
        self._session = session
        self._name_attributes = (user_attribute,) if user_attribute else ("sAMAccountName", "uid")
        self._entries: dict[str, _Group | str | None] = {}
        """By DN: a group, a user name ("" for an entry that has none), or None if unreadable."""
        self._has_listed_users = False

    def resolve(self, query: GroupQuery) -> dict[str, GroupReading]:
        """Return the members of each group. Raises DirectoryError or LimitExceeded."""
        found = {}
        members = 0
        size = 0
        subgroups = 0
        for name, known in query.groups.items():
            found[name] = group = self._read_group(name, set(known.split()))
            members += group.members.count("\n") + bool(group.members)
            size += len(group.members.encode())
            subgroups += len(group.subgroups.split())
            check_limits(members, size, subgroups)
        return found

    def _read_group(self, name: str, known_subgroups: set[str]) -> GroupReading:
        if _DN.fullmatch(name):
            dns = [name]
        else:
            value = escape_filter_chars(name)
            condition = f"(&{_IS_GROUP}(|(cn={value})(sAMAccountName={value})))"
            dns = [entry.dn for entry in self._session.search(condition, ["objectClass"])]
        if len(dns) > 1:
            return GroupReading(error=f"several groups have this name: use a DN, such as {dns[0]}")
        if not dns or not isinstance(group := self._look_up(dns[0]), _Group):
            return GroupReading(error="it does not exist, or `ldap.bind_dn` may not read it")
        return self._expand(dns[0], group, known_subgroups)

    def _expand(self, root: str, group: _Group, known_subgroups: set[str]) -> GroupReading:
        names = set[str]()
        subgroups = set[str]()
        unresolved = 0
        lost = ""
        todo = [group]
        seen = {_normalize_dn(root)}
        while todo:
            group = todo.pop()
            names.update(group.names)
            check_limits(max(len(names), len(group.dns)), 0, len(subgroups))
            self._list_users_if_faster(group.dns)
            for dn in group.dns:
                if (key := _normalize_dn(dn)) in seen:
                    continue
                seen.add(key)
                member = self._look_up(dn)
                if member and isinstance(member, str):
                    names.add(member)
                    continue
                digest = hashlib.sha256(key.encode()).hexdigest()[:10]
                if isinstance(member, _Group) and (member.dns or member.names):
                    subgroups.add(digest)
                    todo.append(member)
                    continue
                unresolved += not isinstance(member, _Group)
                lost = dn if digest in known_subgroups else lost
        return GroupReading("\n".join(sorted(names)), unresolved, " ".join(sorted(subgroups)), lost)

    def _list_users_if_faster(self, dns: list[str]) -> None:
        if not self._has_listed_users and len(self._entries) + len(dns) > _MAX_SINGLE_READS:
            self._has_listed_users = True
            for entry in self._session.search(_IS_USER, self._name_attributes):
                self._entries.setdefault(_normalize_dn(entry.dn), self._user_name(entry))

    def _look_up(self, dn: str) -> _Group | str | None:
        key = _normalize_dn(dn)
        if key not in self._entries:
            entry = self._session.read(dn, (*_GROUP_ATTRIBUTES, *self._name_attributes))
            if entry is None:
                self._entries[key] = None
            else:
                classes = {name.lower() for name in entry.values.get("objectclass", ())}
                is_group = any(name.lower() in classes for name in _GROUP_CLASSES)
                self._entries[key] = self._members(entry) if is_group else self._user_name(entry)
        return self._entries[key]

    def _user_name(self, entry: Entry) -> str:
        values = (entry.values.get(attribute.lower()) for attribute in self._name_attributes)
        return next((_normalize_name(min(names)) for names in values if names), "")

    def _members(self, group: Entry) -> _Group:
        dns = [
            *group.values.get("member", ()),
            *self._read_member_ranges(group),
            *(_OPTIONAL_UID.sub("", dn) for dn in group.values.get("uniquemember", ())),
        ]
        names = [*map(_normalize_name, group.values.get("memberuid", ()))]
        # A group does not list the users whose primary group it is, such as Domain Users.
        # A `primaryGroupID` is unique in the group's domain, whereas any branch may reuse a GID.
        domain = _DOMAIN.search(group.dn)
        for own, users, base in (
            ("primarygrouptoken", "primaryGroupID", domain[1] if domain else ""),
            ("gidnumber", "gidNumber", ""),
        ):
            for number in group.values.get(own, ()):
                condition = f"(&{_IS_USER}({users}={escape_filter_chars(number)}))"
                found = self._session.search(condition, self._name_attributes, base)
                names += map(self._user_name, found)
        return _Group([dn for dn in dns if dn], [name for name in names if name])

    def _read_member_ranges(self, group: Entry) -> Iterator[str]:
        """Yield the members of a large Active Directory group (MS-ADTS, 3.1.1.3.1.3.3)."""
        entry: Entry | None = group
        start = 0
        while True:
            values = entry.values if entry else {}
            found = next(filter(None, map(_RANGE.fullmatch, values)), None)
            if found is None and not start:
                return
            part = values[found[0]] if found else []
            end = "*", str(start + len(part) - 1)
            if found is None or int(found[1]) != start or found[2] not in end:
                raise DirectoryError(f"the members of {group.dn} are incomplete after {start:,}")
            yield from part
            if found[2] == "*":
                return
            if not part:
                raise DirectoryError(f"the members of {group.dn} are incomplete after {start:,}")
            start += len(part)
            check_limits(start, 0, 0)
            entry = self._session.read(group.dn, [f"member;range={start}-*"])


def _normalize_dn(dn: str) -> str:
    """Return a cache key for a DN. An unusual spelling only costs one more read."""
    return re.sub(r"(?<!\\),\s+", ",", dn.lower())


def _normalize_name(name: str) -> str:
    """Return a user name as policies compare it, or "" if no client could have that name."""
    name = normalize_nfc(name).strip().lower()
    return name if name.isprintable() and len(name) <= _MAX_NAME_CHARS else ""
