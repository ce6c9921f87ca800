"""Generation of the systemd unit for a license server.

`licraft.service`, next to this module, is the only copy of the unit. The repository's `config/`
directory has a symlink to it, and the Debian package installs it.
"""

from pathlib import Path

_UNIT = Path(__file__).with_name("licraft.service")


def render_unit(name: str) -> str:
    """Return the text of a unit that runs the server `name` from /etc/licraft/NAME.yaml."""
    return _UNIT.read_text(encoding="utf-8").replace("/server.yaml", f"/{name}.yaml")
