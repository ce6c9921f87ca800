"""The made-up history of `licraft demo --simulate`, which only usage reports read.

It has the format of the usage log, but is not one of the log's files. Usage statements, backups,
the event stream and peers therefore never see it.
"""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from licraft.server.usage.log_files import line_timestamp, read_blocks

SIMULATED = "simulated"
"""The name of the file without its suffix, and of the server that its events come from."""
SIMULATED_NOTE = "licraft demo has simulated the usage before its first start"


def simulated_usage_path(directory: Path) -> Path:
    """Return the path of the simulated history that belongs to a usage log directory."""
    return directory / f"{SIMULATED}.jsonl"


def read_simulated_usage(directory: Path, begin: str, end: str = "") -> Iterator[bytes]:
    """Read the simulated events from `begin` up to `end`, in blocks of lines that are not empty."""
    begin, end = begin.rstrip("Z"), end.rstrip("Z") or "~"
    with suppress(OSError):  # Only a demo has the file.
        for block in read_blocks(simulated_usage_path(directory)):
            lines = block.splitlines(keepends=True)
            if selected := [line for line in lines if begin <= line_timestamp(line) < end]:
                yield b"".join(selected)
