"""The identity under which a server takes part in Raft.

A server that has lost its data has forgotten its votes and the entries that it acknowledged, so it
must not be taken for the same Raft node. It can rejoin under its name as a new *generation*, after
the old member has been removed.

The first generation's member ID is the server name alone, as in all releases. Later generations
append their number and the random ID of their data directory, as in `gamma#2#5f0c1e9a7b3d4c68`.
Two data directories are therefore never the same node, even if both claim the same generation.
Server names cannot contain the separator.
"""

import re
import secrets
from dataclasses import dataclass

_SEPARATOR = "#"
_LATER_GENERATION = re.compile(r"([^#]+)#([2-9]|[1-9][0-9]{1,8})#([0-9a-f]{0,32})")


@dataclass(frozen=True, slots=True)
class MemberId:
    """A server's name, its generation and, after the first generation, its data directory's ID."""

    name: str
    generation: int = 1
    directory_id: str = ""

    @classmethod
    def for_new_directory(cls, name: str, generation: int) -> MemberId:
        """Return the identity of a server that starts with an empty data directory."""
        return cls(name, generation, secrets.token_hex(8) if generation > 1 else "")

    @classmethod
    def parse(cls, text: str) -> MemberId:
        """Parse a member ID. Text in any other form is taken as the name of a first generation."""
        found = _LATER_GENERATION.fullmatch(text)
        return cls(found[1], int(found[2]), found[3]) if found else cls(text)

    def __str__(self) -> str:
        """Return the form that is used in the journal, in the hello frame and as the node ID."""
        if self.generation == 1:
            return self.name
        return _SEPARATOR.join((self.name, str(self.generation), self.directory_id))


def server_name_of(member_id: str) -> str:
    """Return the server name in a member ID."""
    return member_id.partition(_SEPARATOR)[0]
