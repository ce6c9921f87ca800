"""Execution of Slurm's command-line tools, such as `sacctmgr` and `squeue`."""

import os
import shlex
import subprocess
from collections.abc import Sequence

TIMEOUT_S = 30.0


class SlurmError(Exception):
    """An error raised when a Slurm command fails or gives an unusable result.

    The current state is left unchanged.
    """


def run_slurm_command(command: Sequence[str]) -> str:
    """Run a Slurm command and return its output; raise SlurmError if it fails or times out."""
    shown = shlex.join(command)
    # Variables such as SQUEUE_USERS would hide jobs.
    environ = {name: text for name, text in os.environ.items() if not name.startswith("SQUEUE_")}
    try:
        done = subprocess.run(
            command,
            env=environ,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=TIMEOUT_S,
            check=False,
        )
    except OSError as error:
        raise SlurmError(f"{command[0]} cannot be run here: {error.strerror}") from None
    except subprocess.TimeoutExpired:
        raise SlurmError(f"`{shown}` did not finish within {TIMEOUT_S:g} s") from None
    if done.returncode:
        said = " ".join((done.stderr or done.stdout).split())[:200]
        raise SlurmError(f"`{shown}` failed: {said or f'status {done.returncode}'}")
    return done.stdout
