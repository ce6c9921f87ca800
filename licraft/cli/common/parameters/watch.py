"""The `--watch` option, which repeats a read-only command until Ctrl-C."""

import functools
import io
import shutil
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stderr, redirect_stdout
from typing import Any

import click

from licraft.cli.common.parameters.param_types import DurationParam
from licraft.cli.common.terminal.errors import OK, print_error
from licraft.errors import PoolUnavailable
from licraft.util.portable.shells import enable_escape_sequences
from licraft.util.value_parsing import format_duration

_DEFAULT_INTERVAL = "2s"
_HOME = "\x1b[H"
_REST_OF_LINE = "\x1b[K"
_REST_OF_SCREEN = "\x1b[J"
_CUT, _WRAP = "\x1b[?7l", "\x1b[?7h"
"""Escape sequences that turn the terminal's line wrapping off and back on."""


def watch_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the `--watch` option to a command that prints output."""

    @functools.wraps(command)
    def repeated(*args: Any, watch_s: float | None, **options: Any) -> Any:
        run_once = functools.partial(command, *args, **options)
        return run_once() if watch_s is None else _repeat_until_interrupted(run_once, watch_s)

    option = click.option(
        "--watch",
        "watch_s",
        is_flag=False,
        flag_value=_DEFAULT_INTERVAL,
        type=DurationParam(0.1),
        metavar="[TIME]",
        help=f"Refresh every TIME (default: {_DEFAULT_INTERVAL}) until Ctrl-C.",
    )
    return option(repeated)


class _TerminalBuffer(io.StringIO):
    """A buffer that captures a command's output for `--watch`.

    The buffer reports that it is a terminal, so that the command formats its output for one.
    """

    def isatty(self) -> bool:
        return True


def _repeat_until_interrupted(run_once: Callable[[], Any], interval_s: float) -> int:
    """Rerun a command every `interval_s` seconds until Ctrl-C.

    On a terminal each run redraws the screen. Otherwise its output is appended.
    """
    seen = False
    enable_escape_sequences()
    try:
        while True:
            if sys.stdout.isatty():
                page = _TerminalBuffer()
                with redirect_stdout(page), redirect_stderr(page):
                    _run_tolerating_outage(run_once, has_succeeded=seen)
                sys.stdout.write(_format_screen(page.getvalue(), interval_s))
            else:
                _run_tolerating_outage(run_once, has_succeeded=seen)
            sys.stdout.flush()
            seen = True
            time.sleep(interval_s)  # The interval that the user requested.
    except KeyboardInterrupt:
        return OK


def _run_tolerating_outage(run_once: Callable[[], Any], *, has_succeeded: bool) -> None:
    """Run a command once for `--watch`, without failing if the pool is briefly unreachable.

    If an earlier run succeeded (`has_succeeded`), a PoolUnavailable error is only printed, so that
    watching can continue. On the first run, the error is raised.
    """
    try:
        run_once()
    except PoolUnavailable as error:
        if not has_succeeded:
            raise
        print_error(error)


def _format_screen(text: str, interval_s: float) -> str:
    """Return the terminal output that redraws the screen with as much of `text` as fits."""
    rows = shutil.get_terminal_size().lines
    lines = [
        f"{time.strftime('%H:%M:%S')}, refreshing every {format_duration(interval_s)} until Ctrl-C",
        *text.splitlines(),
    ]
    if len(lines) > rows - 1:
        lines[rows - 2 :] = [f"... and {len(lines) - rows + 2} more lines"]
    shown = "".join(f"{line}{_REST_OF_LINE}\n" for line in lines)
    return f"{_HOME}{_CUT}{shown}{_WRAP}{_REST_OF_SCREEN}"
