"""Entry point of the `licraft` command and of `python -m licraft`."""

from __future__ import annotations

import sys

_POSIX_ONLY_COMMANDS = ("demo", "notify", "openapi", "run", "top")
"""Commands that need the server modules or a POSIX terminal, and so cannot run on Windows."""


def main() -> None:
    """Run `licraft` with the arguments of this process."""
    command = "".join(sys.argv[1:2])
    if sys.platform == "win32" and command in _POSIX_ONLY_COMMANDS:
        _exit_with_usage_error(f"{command} does not run on Windows: run it on Linux, or in WSL")
    if command == "exec":
        import signal

        if not hasattr(signal, "sigtimedwait"):  # Windows and macOS
            _exit_with_usage_error(
                "exec needs Linux: on this system it cannot stop a command whose seats are lost. "
                "Hold the seats with `licraft checkout FEATURE` while the command runs, or check "
                "them out from the application with the licraft client"
            )
        from licraft.cli.exec.fast_args import try_fast_exec

        try_fast_exec(sys.argv[2:])
    from licraft.cli.main import main

    main()


def _exit_with_usage_error(text: str) -> None:
    from licraft.cli.common.terminal.messages import print_message
    from licraft.util.exit_statuses import USAGE

    print_message(text)
    sys.exit(USAGE)


if __name__ == "__main__":
    main()
