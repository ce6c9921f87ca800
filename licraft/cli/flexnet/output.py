"""Printing of FlexNet-compatible reports and errors, with FlexNet's exit statuses."""

import os
import sys
from collections.abc import Iterable

from licraft.cli.common.terminal.errors import OK
from licraft.cli.common.terminal.output import print_message
from licraft.cli.common.unattended_connections import describe_error
from licraft.cli.flexnet.report import NO_DATA, REFUSED
from licraft.cli.flexnet.server_option import FlexnetError
from licraft.errors import LicraftError, PoolUnavailable
from licraft.util.portable.files import is_broken_pipe


def write_lines(lines: Iterable[str]) -> int:
    """Stream `lines` to standard output and return the exit status.

    A closed pipe is not an error.
    """
    try:
        sys.stdout.writelines(f"{line}\n" for line in lines)
        sys.stdout.flush()
    except OSError as error:
        if not is_broken_pipe(error):
            raise
        # Otherwise Python reports an error when it flushes standard output at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return OK


def report_flexnet_error(exc: LicraftError) -> tuple[str, int]:
    """Print the real cause to standard error, and return FlexNet's error line and exit status."""
    print_message(describe_error(exc))
    if isinstance(exc, FlexnetError):
        text = exc.text
        error = exc.error
    elif isinstance(exc, PoolUnavailable) and exc.code == "unreachable":
        text = REFUSED
        error = -15
    else:
        text = NO_DATA
        error = -16
    return f"Error getting status: {text}", 256 + error
