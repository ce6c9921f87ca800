"""Versions of commands and state, so that servers of two releases work in one pool.

The first addition of a command or a field after a release adds 1 to `KNOWN`; all until the next one
are marked with that version. A change of meaning asks for `state.version`, as
`core.license.code_statuses` does. `tests/released/README.rst` lists the promises that a release has
to keep.

A release goes on reading and applying all that is older. A pool writes the newest version that all
its servers know, and never an older one again. So until the last server is upgraded, nothing is
written that it could not read.
"""

from __future__ import annotations

KNOWN = 4
"""The newest version that this licraft can read; it reads all older ones too."""


def since(version: int) -> dict[str, int]:
    """The metadata of a dataclass field that a version added; the field needs a default."""
    return {"since": version}
