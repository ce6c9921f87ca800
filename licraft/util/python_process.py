"""The command line of licraft's own Python subprocesses."""

import sys

CHILD_IMPORT_PATH: list[str] = []
"""Set by the launcher if an isolated interpreter would not find licraft or its dependencies."""


def python_command(module: str, *options: str) -> tuple[str, ...]:
    """Return a command that runs `module`, and ignores PYTHON* variables if this process does."""
    if sys.flags.isolated:
        options = ("-I", *(("-X", "utf8") if sys.flags.utf8_mode else ()), *options)
    if not CHILD_IMPORT_PATH:
        return (sys.executable, *options, "-m", module)
    program = (
        f"import runpy, sys; sys.path[:] = {CHILD_IMPORT_PATH!a}; "
        f"import {__name__} as process; process.CHILD_IMPORT_PATH.extend(sys.path); "
        "runpy.run_module(sys.argv.pop(1), run_name='__main__', alter_sys=True)"
    )
    return (sys.executable, *options, "-c", program, module)
