"""Failures of commands: the message and the exit status of each."""

from __future__ import annotations

import sys
from typing import Any, NoReturn

import click

from licraft.cli.common.output import say
from licraft.cli.common.statuses import BAD_LICENSE, INTERRUPTED, NOT_AUTHORIZED
from licraft.cli.common.statuses import DENIED as DENIED
from licraft.cli.common.statuses import OK as OK
from licraft.cli.common.statuses import STOPPED as STOPPED
from licraft.cli.common.statuses import UNAVAILABLE as UNAVAILABLE
from licraft.cli.common.statuses import USAGE as USAGE
from licraft.errors import (
    DataError,
    DiskError,
    InvalidRequest,
    InvariantBroken,
    LicenseError,
    LicraftError,
    NoSeatsAvailable,
    NotAuthorized,
    PoolUnavailable,
    SettingsError,
    TextError,
    UnknownFeature,
)


class NotPossible(click.ClickException):
    """Something that was asked for cannot be done; the exit status is that of wrong usage."""

    exit_code = USAGE


_STATUSES: tuple[tuple[type[BaseException], int], ...] = (
    (InvalidRequest, USAGE),
    (SettingsError, USAGE),
    (TextError, USAGE),
    (DiskError, STOPPED),
    (DataError, USAGE),
    (InvariantBroken, STOPPED),
    (PoolUnavailable, UNAVAILABLE),
    (LicenseError, BAD_LICENSE),
    (NotAuthorized, NOT_AUTHORIZED),
    (LicraftError, DENIED),
    (click.Abort, INTERRUPTED),
    (KeyboardInterrupt, INTERRUPTED),
)

_WHAT_TO_DO: tuple[tuple[type[BaseException], str], ...] = (
    (
        NoSeatsAvailable,
        "`licraft holders` shows who holds them, --wait TIME waits for seats",
    ),
    (UnknownFeature, "`licraft features` lists the features of the pool"),
    (
        PoolUnavailable,
        "check that the servers run, and that --server or LICRAFT_SERVERS names them",
    ),
    (
        NotAuthorized,
        "give an access token with --token-file FILE or in LICRAFT_TOKEN; commands for"
        " administrators need admin.token",
    ),
)

_NO_ARGUMENTS: Any = getattr(click.exceptions, "NoArgsIsHelpError", ())
"""From version 8.2, click raises this to show the help of a group without a command."""


def exit_status(error: BaseException) -> int | None:
    """The exit status for an error; None for a bug, which deserves a traceback."""
    if isinstance(error, click.ClickException):
        return error.exit_code
    return next((status for kind, status in _STATUSES if isinstance(error, kind)), None)


def end_with(error: BaseException) -> NoReturn:
    """End the program: print the failure, and exit with its status; raise a bug."""
    status = exit_status(error)
    if status is None:
        raise error
    explain(error)
    sys.exit(status)


def explain(error: BaseException) -> None:
    """Print the failure and its remedy on standard error; one line for each problem."""
    if isinstance(error, KeyboardInterrupt | click.Abort):
        say("interrupted")
    elif isinstance(error, _NO_ARGUMENTS):
        error.show()
    elif isinstance(error, click.UsageError):
        where = f" (see `{error.ctx.command_path} --help`)" if error.ctx else ""
        say(f"{error.format_message()}{where}")
    elif isinstance(error, click.ClickException):
        say(error.format_message())
    elif isinstance(error, SettingsError):
        for line in str(error).splitlines():
            say(line)
    else:
        step = next((text for kind, text in _WHAT_TO_DO if isinstance(error, kind)), "")
        say(f"{error}; {step}" if step else str(error))
