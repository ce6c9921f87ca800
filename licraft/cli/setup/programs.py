"""Running the system's programs and licraft's other commands."""

import io
import os
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout

import click

from licraft.cli.deploy.root_shell import DeployError
from licraft.provisioning.archive import find_own_archive
from licraft.util.portable.accounts import Account, read_user_id
from licraft.util.portable.shells import join_command

_TIMEOUT_S = 300.0
_NOT_RUN = 127


def run_program(*words: str, user: Account | None = None) -> subprocess.CompletedProcess[str]:
    """Run a program, optionally as another user. A missing program counts as a failed one."""
    environ = dict(os.environ)
    if sys.platform != "win32":
        environ = {"XDG_RUNTIME_DIR": f"/run/user/{read_user_id()}", **environ, "LC_ALL": "C"}
        environ["PATH"] = f"{environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
    if user:
        environ.pop("DBUS_SESSION_BUS_ADDRESS", None)
        environ |= {"HOME": str(user.home), "XDG_RUNTIME_DIR": f"/run/user/{user.uid}"}
    try:
        return subprocess.run(
            words,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="oem" if sys.platform == "win32" else "utf-8",
            errors="replace",
            env=environ,
            user=user.uid if user else None,
            group=user.gid if user else None,
            extra_groups=[] if user else None,
            timeout=_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return subprocess.CompletedProcess(words, _NOT_RUN, "", str(error))


def require_success(*words: str) -> None:
    """Run a program, and raise DeployError if it fails."""
    if (result := run_program(*words)).returncode:
        raise DeployError(f"`{join_command(words)}` failed: {' '.join(result.stderr.split())}")


def run_script(script: str) -> str:
    """Run a shell script and return its output, or raise DeployError."""
    if (result := run_program("sh", "-ec", script)).returncode:
        raise DeployError(" ".join(result.stderr.split()) or f"`{script}` failed")
    return result.stdout


def run_command(command: click.Command, *arguments: object) -> None:
    """Run another licraft command in this process."""
    command.main([*map(str, arguments)], f"licraft {command.name}", standalone_mode=False)


def capture_command(command: click.Command, *arguments: object) -> str:
    """Run another licraft command, and return its output without its advice."""
    with redirect_stdout(io.StringIO()) as output, redirect_stderr(io.StringIO()):
        run_command(command, *arguments)
    return output.getvalue()


def find_own_command() -> list[str]:
    """Return the command line that runs this installation of licraft from any directory."""
    if archive := find_own_archive():
        return [str(archive / ("bin/licraft.exe" if sys.platform == "win32" else "bin/licraft"))]
    return [sys.executable, "-E", "-P", "-m", "licraft"]
