"""Where `licraft setup` installs a server on Windows, and who may access each directory."""

import os
import struct
from pathlib import Path

from licraft.util.portable.files import WINDOWS_SERVER_DIR

SERVICE_NAME = "licraft"
PROGRAM_DIR = Path(os.environ.get("PROGRAMFILES") or r"C:\Program Files", "licraft")
ROOT = WINDOWS_SERVER_DIR
"""Not below the clients' directory, `licraft`, which any user may have created."""
POOL_DIR = ROOT / "pool"
BACKUP_DIR = ROOT / "backups"
DAILY_LOG = ROOT / "daily.log"
CONFIG_DIR = ROOT / "config"
"""The service's copy of the pool directory, without the CA's key."""
CONFIG = CONFIG_DIR / "server.yaml"
DATA_DIR = ROOT / "data"
MARKER_DIR = ROOT / "marker"
START_RECORD = MARKER_DIR / "started.txt"
"""Has the ID of the boot during which the service last started."""
LOG_DIR = ROOT / "logs"
SERVER_LOG = LOG_DIR / "server.log"

_READ = "0x1200a9"
_MODIFY = "0x1301bf"


def compute_service_sid(name: str) -> str:
    """Return the ID of a service's virtual account, which is known before the service exists."""
    import hashlib  # It loads OpenSSL, which would delay the service's start.

    digest = hashlib.sha1(name.upper().encode("utf-16-le"), usedforsecurity=False).digest()
    return "-".join(map(str, ("S-1-5-80", *struct.unpack("<5I", digest))))


def list_access_lists() -> dict[Path, str]:
    """Return each directory's access list in SDDL, parents first.

    None inherits from %PROGRAMDATA%, where all users may read. Administrators and the system have
    full access. The service cannot change what they run or read the pool directory.
    """
    service = compute_service_sid(SERVICE_NAME)
    grants = {
        ROOT: f"(A;;{_READ};;;{service})",
        CONFIG_DIR: f"(A;OICI;{_READ};;;{service})",
        **dict.fromkeys((DATA_DIR, MARKER_DIR, LOG_DIR), f"(A;OICI;{_MODIFY};;;{service})"),
    }
    base = "O:BAD:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)"
    return {directory: base + grant for directory, grant in grants.items()}


def split_task_triggers(task: str) -> tuple[str | None, str]:
    """Return the XML in a scheduled task's `Triggers` element, if it has one, and all the rest."""
    before, tag, rest = task.replace("<Triggers />", "<Triggers></Triggers>").partition(
        "<Triggers>"
    )
    triggers, _, after = rest.partition("</Triggers>")
    return triggers if tag else None, before + after
