"""Running the programs that build the archive."""

import os
import platform
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
CONSTRAINTS = ROOT / ".ci/constraints.txt"


class BuildError(Exception):
    """A failed step of the build."""


def run(*command: str | Path, cwd: Path | None = None, **variables: str) -> str:
    """Run a command with additional environment variables, and return its output."""
    environ = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    try:
        done = subprocess.run(
            command, cwd=cwd, env=environ | variables, capture_output=True, text=True
        )
    except FileNotFoundError:
        raise BuildError(f"{command[0]} is missing: see docs/operate/installation.rst") from None
    if done.returncode:
        raise BuildError(f"{command[0]} failed:\n{done.stdout[-4000:]}{done.stderr[-4000:]}")
    return done.stdout


def install_wheels(python: Path, target: Path, *arguments: str | Path) -> None:
    """Install Python packages into the directory `target`, in their pinned versions."""
    run(
        *(sys.executable, "-m", "uv", "pip", "install", "--system-certs", "--link-mode=copy"),
        *("--python", python, "--target", target, *arguments),
        # uv splits these two arguments at spaces, which a whole path may have.
        *("--constraints", CONSTRAINTS.name, "--build-constraints", CONSTRAINTS.name),
        cwd=CONSTRAINTS.parent,
        LICRAFT_COMPILE="0",
    )


def name_gnu_tool(tool: str, architecture: str) -> str:
    """Return the name of the `gcc` or `strip` that handles code for `architecture`."""
    return tool if architecture == platform.machine() else f"{architecture}-linux-gnu-{tool}"
