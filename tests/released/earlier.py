"""`licraft run` with the clock set to an earlier time: `earlier.py SECONDS run ...`.

The server then finds seats, bookings and codes as they were when its data was recorded.
"""

import os
import sys
import time
from pathlib import Path
from unittest import mock

from licraft.cli.main import main
from licraft.util.clock import SystemClock


def command_of(wall_s: float, config: Path) -> list[str]:
    """Return the command that starts a server with its clock at the Unix time `wall_s`."""
    file = str(Path(__file__).resolve())
    return [sys.executable, file, str(wall_s), "run", "--config", str(config)]


if __name__ == "__main__":
    behind_s = time.time() - float(sys.argv.pop(1))
    SystemClock.wall = staticmethod(lambda: time.time() - behind_s)
    # Within the recording's boot, the server would count the real time since then as downtime.
    with mock.patch(
        "licraft.util.portable.uptime.read_boot_id", return_value=f"run {os.getppid()}"
    ):
        main()
