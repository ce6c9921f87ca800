"""Runs the `licraft` command on a disk that a test can slow down or hang while the server runs.

Usage: `python slow_disk.py CONTROL ARGUMENTS...`. Each fsync is delayed by the number of seconds in
the file CONTROL. A change to that file also affects an fsync that is in progress.
"""

import os
import runpy
import select
import sys
import time
from pathlib import Path

HANGS = float("inf")
_POLL_S = 0.02


def command(control: Path, config: Path) -> list[str]:
    """Return the command line of a server whose fsync delay is read from the file `control`."""
    return [sys.executable, "-P", __file__, str(control), "run", "--config", str(config)]


def set_delay(control: Path, seconds: float):
    """Delay each fsync by `seconds` from now on."""
    aside = control.with_suffix(".new")
    aside.write_text(str(seconds))
    aside.replace(control)


def _delayed(sync, control: Path):
    def slow_sync(file):
        began_s = time.monotonic()
        while control.exists() and time.monotonic() - began_s < float(control.read_text()):
            select.select([], [], [], _POLL_S)  # `time.sleep` fails under libfaketime.
        sync(file)

    return slow_sync


if __name__ == "__main__":
    _control = Path(sys.argv.pop(1))
    os.fsync, os.fdatasync = _delayed(os.fsync, _control), _delayed(os.fdatasync, _control)
    runpy.run_module("licraft", run_name="__main__", alter_sys=True)
