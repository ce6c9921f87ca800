"""How a server learns that `licraft demo` has started it.

The demo's own process kills and restarts servers. A server only tells its web UI where that process
listens, and has no such route itself.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from licraft.config.settings import Settings

DEMO_POOL = "demo"
CONTROLS_HOST = "127.0.0.1"
CONTROLS_PORT_VARIABLE = "_LICRAFT_DEMO_PORT"
"""Set by the demo for its child processes. It is not a setting."""


def is_demo_pool(settings: Settings) -> bool:
    """Return whether a server has the demo's pool name, and no access tokens."""
    return settings.pool == DEMO_POOL and settings.tokens is None


def find_controls_url(settings: Settings, environ: Mapping[str, str]) -> str:
    """Return the URL of the demo's controls, or "" if this is not a server of a running demo."""
    port = environ.get(CONTROLS_PORT_VARIABLE, "")
    is_known = is_demo_pool(settings) and port.isascii() and port.isdecimal()
    return f"http://{CONTROLS_HOST}:{port}" if is_known else ""
