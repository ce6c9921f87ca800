"""Who last changed each *subject*: a part of the state that administrators edit as a whole.

Examples are the policy, the license and one feature's contact. Changes are numbered by their audit
records. A conditional command has the number of the last record that its author could have seen,
and is refused if one of its subjects has a later revision (see `core.rules.preconditions`).
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

SINCE = 9
"""The first state version that has revisions and conditional commands."""
MAX_SUBJECTS = 1000


@dataclass(frozen=True, slots=True)
class Revision:
    """A change by an administrator, with the fields of its audit record."""

    number: int
    time: str
    who: str


@dataclass(frozen=True, slots=True)
class Revisions:
    """The latest revision of each subject that has changed after audit record `since`."""

    since: int | None = None
    """None until the first audited command in a state version that has revisions."""
    latest: dict[str, Revision] = field(default_factory=dict)
    """By subject, oldest first."""

    def record(self, subjects: Iterable[str], revision: Revision) -> Revisions:
        """Return the revisions after a change of `subjects`, of which there may be none."""
        changed = dict.fromkeys(subjects, revision)
        latest = {name: each for name, each in self.latest.items() if name not in changed} | changed
        since = revision.number - 1 if self.since is None else self.since
        while len(latest) > MAX_SUBJECTS:
            since = latest.pop(next(iter(latest))).number
        return Revisions(since, latest)

    def drop_through(self, number: int) -> Revisions:
        """Return the revisions without those of the audit records up to `number`."""
        latest = {name: each for name, each in self.latest.items() if each.number > number}
        return self if len(latest) == len(self.latest) else Revisions(number, latest)
