"""Comparison of a directory's answer with the stored groups, with guards against partial answers.

An LDAP server does not report what its access rules hide, so a partial answer can look like a
successful one. If a group shrinks suspiciously, its new members are added and nobody is removed.

Removing a user from a group takes their entry off its member list. An entry that is still listed
but has become unreadable is therefore suspicious, even if it is only one.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace

from licraft.core.pool.ldap_groups import LdapGroup, LdapGroupStatus
from licraft.system.ldap.messages import GroupReading, check_limits

_MAX_REMOVED_FRACTION = 0.2
_FEW_REMOVALS = 5
_MAX_PROBLEM_CHARS = 300
MAX_PART_BYTES = 64 * 1024
"""The size of the changes in one log entry."""


@dataclass(slots=True)
class LdapChanges:
    """The differences between the stored groups and the directory."""

    parts: list[tuple[tuple[str, str], ...]] = field(default_factory=list)
    """The `changes` of each `StageLdapChanges` command."""
    statuses: dict[str, LdapGroupStatus] = field(default_factory=dict)
    """The status of each group that is new, or whose status has changed."""


def compare_groups(
    stored: Mapping[str, LdapGroup],
    readings: Mapping[str, GroupReading],
    accept: Collection[str] = (),
) -> LdapChanges:
    """Return the changes that bring `stored` up to date. Raises LimitExceeded.

    The groups in `accept` are not checked for suspicious removals.
    """
    changes = LdapChanges()
    lines = {}
    members = size = subgroups = 0
    for name in {**stored, **readings}:
        group = stored.get(name, LdapGroup())
        reading = readings.get(name)
        status = group.status
        old = set(group.names)
        new = old
        if reading is not None and reading.error:
            status = replace(status, problem=reading.error[:_MAX_PROBLEM_CHARS])
        elif reading is not None:
            new = set(LdapGroup(reading.members).names)
            status = _check_removals(group, reading, len(old - new), is_accepted=name in accept)
            new |= old if status.problem else set()
        lines[name] = [f"+{n}" for n in sorted(new - old)] + [f"-{n}" for n in sorted(old - new)]
        if status != group.status or name not in stored:
            changes.statuses[name] = status
        members = members + len(new)
        size = size + len("\n".join(new).encode())
        subgroups += len(status.subgroups.split())
    check_limits(members, size, subgroups)
    changes.parts = list(_split_into_parts(lines))
    return changes


def _check_removals(
    group: LdapGroup, reading: GroupReading, removed: int, *, is_accepted: bool
) -> LdapGroupStatus:
    """Return a group's new status, which has a `problem` if nobody may be removed."""
    old = group.status
    is_many = removed > _FEW_REMOVALS
    if is_accepted or not removed:
        reason = ""
    elif not reading.members:
        reason = "the group is empty"
    elif reading.lost_subgroup:
        reason = f"the nested group {reading.lost_subgroup[:150]} is empty or unreadable"
    elif reading.unresolved > old.unresolved:
        reason = f"{reading.unresolved:,} of its entries cannot be read"
    elif removed > (_MAX_REMOVED_FRACTION if is_many else 0.5) * group.size:
        reason = "that is an unusually large change"
    elif old.pending_removals and (is_many or removed >= old.pending_removals):
        # Neither a partial recovery nor new members may make a loss look small.
        reason = "it has not recovered from an answer that looked incomplete"
    else:
        reason = ""
    if not reason:
        return LdapGroupStatus(unresolved=reading.unresolved, subgroups=reading.subgroups)
    subgroups = " ".join(sorted({*old.subgroups.split(), *reading.subgroups.split()}))
    problem = f"the directory no longer lists {removed:,} of its members, and {reason}"
    return LdapGroupStatus(problem, removed, old.unresolved, subgroups)


def _split_into_parts(lines: Mapping[str, list[str]]) -> Iterator[tuple[tuple[str, str], ...]]:
    part: dict[str, list[str]] = {}
    size = 0
    for group, changes in lines.items():
        for line in changes:
            size += len(line.encode()) + 2 + (0 if group in part else len(group.encode()) + 8)
            part.setdefault(group, []).append(line)
            if size >= MAX_PART_BYTES:
                yield tuple((name, "\n".join(some)) for name, some in part.items())
                part = {}
                size = 0
    if part:
        yield tuple((name, "\n".join(some)) for name, some in part.items())
