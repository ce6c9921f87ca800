"""Conversion of a command's exceptions to error messages, advice and exit statuses."""

import json
import os
import re
import sys
from typing import Any, NoReturn

import click

from licraft.cli.common.terminal.output import print_message
from licraft.errors import (
    ClientError,
    DataError,
    Denied,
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
from licraft.util.conventions import DEFAULT_URL
from licraft.util.exit_statuses import BAD_LICENSE, INTERRUPTED, NOT_AUTHORIZED
from licraft.util.exit_statuses import DENIED as DENIED
from licraft.util.exit_statuses import OK as OK
from licraft.util.exit_statuses import STOPPED as STOPPED
from licraft.util.exit_statuses import UNAVAILABLE as UNAVAILABLE
from licraft.util.exit_statuses import USAGE as USAGE
from licraft.util.portable.files import is_broken_pipe


class CommandError(click.ClickException):
    """An error raised when a command cannot do what was requested.

    The process exits with the usage error status (2).
    """

    exit_code = USAGE


_EXIT_STATUSES: tuple[tuple[type[BaseException], int], ...] = (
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

INSTALL_LICENSE_HINT = "install one with `licraft license install FILE`"
QUORUM_HINT = (
    "more than half of the pool's servers must be running and able to reach each other: "
    "start the others"
)
LOST_DATA_HINT = (
    "if the data is lost, see docs/operate/backup.rst; `licraft pool allow-empty` starts afresh"
)
_UNKNOWN_TO_SERVER = (
    "openapi.json lists the endpoints",
    "Object contains unknown field",
    "matching regex '^(reads|administers)$",
)
"""How a server of 1.2 rejects an endpoint, a field and a role that were added later."""
_REMEDIES: tuple[tuple[type[BaseException], str, str], ...] = (
    (NoSeatsAvailable, "", "`licraft holders` shows who holds them, --wait TIME waits for seats"),
    (UnknownFeature, "no_license", INSTALL_LICENSE_HINT),
    (UnknownFeature, "", "`licraft features` lists the features of the pool"),
    (PoolUnavailable, "site_unreached", "`licraft site list` shows the state of the sites"),
    (PoolUnavailable, "no_quorum", QUORUM_HINT),
    (PoolUnavailable, "data_missing", LOST_DATA_HINT),
    (
        PoolUnavailable,
        "",
        "check that the servers are running, and that your connection file (`licraft connect`), "
        "--server or LICRAFT_SERVERS points to them",
    ),
    (
        LicenseError,
        "untrusted_vendor",
        "ask the vendor to resend the code along with its vendor.pub, and list that key in "
        "`vendor_keys` on the servers",
    ),
    (NotAuthorized, "token_expired", ""),
    (NotAuthorized, "names_hidden", ""),
    (
        NotAuthorized,
        "",
        "pass client.token (admin.token for administrators) from the pool directory with "
        "--token-file, or set LICRAFT_TOKEN to its contents",
    ),
)
"""Suggested remedies by exception type and cause or code ("" matches any).

The first match applies.
"""

_NO_ARGS_IS_HELP_ERROR: Any = getattr(click.exceptions, "NoArgsIsHelpError", ())
"""Since version 8.2, click raises this to show help when a group is run without a subcommand."""


def exit_status_for(error: BaseException) -> int | None:
    """Return the exit status for `error`.

    Return None if the error is a bug, which should produce a traceback.
    """
    if isinstance(error, click.ClickException):
        return error.exit_code
    if isinstance(error, LicraftError) and error.cause == "site_unreached":
        return UNAVAILABLE
    return next((status for kind, status in _EXIT_STATUSES if isinstance(error, kind)), None)


def exit_with_error(error: BaseException) -> NoReturn:
    """Print `error` and exit with its status. Re-raise unexpected exceptions, which are bugs."""
    if isinstance(error, UnicodeEncodeError) and error.reason == "surrogates not allowed":
        # Python passes on the undecodable bytes of arguments and variables as lone surrogates.
        error = CommandError("an argument is not valid UTF-8: check your terminal's encoding")
    status = exit_status_for(error)
    if status is None and is_broken_pipe(error):  # click handles this, except on Windows.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(DENIED)
    if status is None:
        raise error
    print_error(error)
    sys.exit(status)


def print_error(error: BaseException) -> None:
    """Print `error` and its suggested remedy to standard error, one line per problem."""
    if isinstance(error, KeyboardInterrupt | click.Abort):
        print_message("interrupted")
    elif isinstance(error, _NO_ARGS_IS_HELP_ERROR):
        error.show()
    elif isinstance(error, click.UsageError):
        where = f" (see `{error.ctx.command_path} --help`)" if error.ctx else ""
        print_message(f"{error.format_message()}{_find_usage_example(error)}{where}")
    elif isinstance(error, click.ClickException):
        print_message(error.format_message())
    elif isinstance(error, ClientError) and any(each in str(error) for each in _UNKNOWN_TO_SERVER):
        print_message("the server runs an older release, which cannot do this: upgrade it first")
    elif isinstance(error, SettingsError):
        for line in str(error).splitlines():
            print_message(line)
    else:
        cause = getattr(error, "cause", "") or getattr(error, "code", "")
        steps = (s for kind, key, s in _REMEDIES if isinstance(error, kind) and key in ("", cause))
        step = next(steps, "")
        if "needs the admin token" in str(error):
            how = (
                "run as administrator" if sys.platform == "win32" else "put sudo before the command"
            )
            step = f"after `licraft setup`, {how}. Otherwise, {step}"
        elif "the connection file" in str(error) and re.search("--server|--token-file", step):
            step = ""  # The client has said what to do about the file.
        elif "--address NEW_ADDRESS" in str(error):
            step = ""  # `status` has found the cause.
        elif "`vendor_keys`" in step and "`vendor_keys`" in str(error):
            step = ""  # The server has given that advice.
        elif "--server" in step and f"{DEFAULT_URL}:" in str(error):
            step = _explain_default_server() or step
        print_message(f"{error}; {step}" if step else str(error))


def _explain_default_server() -> str:
    """Return the remedy if a command has tried the default URL for lack of a connection file."""
    from licraft.offline import connection_file
    from licraft.offline.license_files import license_directories

    if os.environ.get("LICRAFT_SERVERS") or connection_file.find_connections()[0]:
        return ""
    return connection_file.describe_stray_connection() or (
        "this account has no connection file. Unless the server should run on this machine, "
        f"{connection_file.describe_installation(license_directories()[0])}"
    )


def _find_usage_example(error: click.UsageError) -> str:
    """Return an example from the command's help, to append to a usage error message.

    Return "" unless the error is about a missing or unexpected argument or option.
    """
    unknown = isinstance(error, click.NoSuchOption) and not error.possibilities
    extra = error.message.startswith("Got unexpected extra")
    if not (unknown or extra or isinstance(error, click.MissingParameter)):
        return ""
    if error.ctx is None or isinstance(error.ctx.command, click.Group):
        return ""
    text = re.sub(r"\\\n\s*", "", error.ctx.command.help or "")
    found = re.search(
        rf"^ *(licraft (?:\S+ )?{error.ctx.info_name}\b.*?)(?:  .*)?$", text, re.MULTILINE
    )
    return f"{'.' * extra} For example: `{found[1]}`" if found else ""


_DENIAL_FIELDS = ("feature", "count", "in_use", "deployed", "waiting", "opens")


def report_checkout_failure(
    error: ClientError, *, as_json: bool, denied_status: int = DENIED
) -> int:
    """Print a checkout error to standard error, and return the exit status.

    The error is printed as text or as one line of JSON.
    """
    if as_json:
        fields = {"code": error.code, "cause": error.cause or None, "detail": str(error)}
        fields |= {name: getattr(error, name, None) for name in _DENIAL_FIELDS}
        click.echo(json.dumps(fields), err=True)
    else:
        print_error(error)
    return denied_status if isinstance(error, Denied) else exit_status_for(error) or DENIED
