"""Entry point of the `licraft` command and of `python -m licraft`."""

import atexit
import gc
import sys

_SHORT_COMMANDS = ("exec", "status", "free")
_FIRST_COLLECTION_OBJECTS = 50_000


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
    if sys.argv[1:] and sys.argv[1] in _SHORT_COMMANDS:
        _postpone_garbage_collection()
    if sys.platform != "win32" and sys.argv[1:2] == ["exec"]:
        from licraft.cli.exec.fast_args import try_fast_exec

        try_fast_exec(sys.argv[2:])
    from licraft.cli.main import main

    main()


def _postpone_garbage_collection() -> None:
    """Skip the collections during imports and at exit, which find almost no garbage.

    A command that keeps running collects as usual after its first collection. Exit handlers still
    run, but objects in reference cycles are not finalized at exit.
    """
    usual = gc.get_threshold()
    gc.set_threshold(_FIRST_COLLECTION_OBJECTS)
    gc.callbacks.append(lambda *_: gc.set_threshold(*usual))
    atexit.register(gc.freeze)


if __name__ == "__main__":
    main()
