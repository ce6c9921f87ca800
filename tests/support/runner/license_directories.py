"""Keeps the license files and trial records of programs that a test starts away from the user's."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def private_license_directories(home: Path) -> Iterator[dict[str, str]]:
    """Yield the variables that move a user's directories to `home`.

    No variable moves the machine-wide copies of trial records, so they are removed afterward.
    """
    try:
        yield {"XDG_CONFIG_HOME": str(home), "XDG_STATE_HOME": str(home)}
    finally:
        for record in home.glob("licraft/trials/*"):
            Path(f"/var/tmp/.licraft-trial-{record.name}").unlink(missing_ok=True)
