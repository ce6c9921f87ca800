"""Entry point of the `lmutil` executable."""

from licraft.cli.startup import speed_up_start


def main() -> None:
    """Run `lmutil` with the arguments of this process. All its commands are as short as lmstat."""
    speed_up_start(["lmstat"])
    from licraft.cli.lmutil import main

    main()
