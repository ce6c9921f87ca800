"""Versioning of commands and replicated state, so that a pool can run mixed releases.

A pool writes the newest version that all its servers support, and never downgrades. During a
rolling upgrade, nothing is written that the remaining old servers cannot read. A new pool starts at
the newest version that its running servers support, and does not wait for the others
(`core.rules.upgrades`).

`core` keeps the rules of every version, because an old journal must replay to the same state on
every server. All other code may assume `OLDEST_SERVED_VERSION`: a server raises an older pool to it
by entering service.

When you add the first new command or field after a release, increment `LATEST_STATE_VERSION`. Mark
all additions until the next release with that version. A change in behavior must check
`state.version`, as `core.licenses.license.license_code_statuses` does. `tests/released/README.rst`
lists the compatibility guarantees.
"""

from __future__ import annotations

LATEST_STATE_VERSION = 9
"""The newest state version that this release can read. It also reads all older versions."""
OLDEST_SERVED_VERSION = 8
"""The oldest state version at which a server grants seats, and which its peers must support."""


def added_in_version(version: int) -> dict[str, int]:
    """Return the metadata for a dataclass field added in `version`. The field needs a default."""
    return {"since": version}
