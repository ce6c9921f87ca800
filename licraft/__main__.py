"""Entry point of the `licraft` command and of `python -m licraft`."""

from __future__ import annotations

import sys


def main() -> None:
    """Run `licraft` with the arguments of this process."""
    if sys.platform != "win32" and sys.argv[1:2] == ["exec"]:
        from licraft.cli.exec.fast_args import try_fast_exec

        try_fast_exec(sys.argv[2:])
    from licraft.cli.main import main

    main()


if __name__ == "__main__":
    main()
