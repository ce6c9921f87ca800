"""Entry point of the `licraft` command and of `python -m licraft`."""

import sys


def main() -> None:
    """Run `licraft` with the arguments of this process."""
    # pip checks the version, but not when a source tree is updated. The ZIP file has 3.14.
    if sys.version_info < (3, 14):  # noqa: UP036
        print(
            f"licraft: this release needs Python 3.15, but {sys.executable} is older. Install "
            "Python 3.15, or use the archive, which has its own: see docs/operate/upgrading.rst",
            file=sys.stderr,
        )
        sys.exit(2)
    from licraft.cli.startup import speed_up_start

    speed_up_start(sys.argv[1:])
    if sys.platform != "win32" and sys.argv[1:2] == ["exec"]:
        from licraft.cli.exec.fast_args import try_fast_exec

        try_fast_exec(sys.argv[2:])
    from licraft.cli.main import main

    main()


if __name__ == "__main__":
    main()
