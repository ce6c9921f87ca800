"""A fast parser for the common forms of `licraft exec` that avoids importing click.

A build may run hundreds of short commands, and click takes longer to import than everything else
that `exec` needs. The click command in `licraft.cli.exec.command` parses these forms and
all others.
"""

import os
import sys

from licraft.cli.common.connection.connection_settings import (
    PoolOptions,
    resolve_token,
)
from licraft.cli.common.terminal.messages import tolerate_unencodable_output
from licraft.cli.exec.runner import run_with_seats

TYPE_CHECKING = False  # Avoids importing `typing`, which is slow to load.
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

_NUMERIC_OPTIONS = {"-n": "count", "--count": "count", "--wait": "wait", "--grace": "grace"}


def try_fast_exec(args: Sequence[str]) -> None:
    """Run `licraft exec` without importing click, if `args` are simple enough.

    In that case the process exits when the command ends. Otherwise this function returns, and the
    caller must use the full click parser.
    """
    job = parse_exec_args(args)
    # The fast path trusts only the CA of a connection file.
    if job is None or os.environ.get("LICRAFT_CA"):
        return
    tolerate_unencodable_output()
    try:
        addresses = os.environ.get("LICRAFT_SERVERS", "")
        pool_options = PoolOptions(addresses, False, None, resolve_token(None))
        pool_options.features = (*job["requested_seats"], *job.get("alternatives", ()))
        pool_options.takes_seats = True
        status = run_with_seats(pool_options, **job)
    except (Exception, KeyboardInterrupt) as error:  # noqa: BLE001  # Bugs are re-raised.
        from licraft.cli.common.terminal.errors import exit_with_error

        exit_with_error(error)
    sys.exit(status)


def parse_exec_args(args: Sequence[str]) -> dict[str, Any] | None:
    """Parse `args` into keyword arguments for `run_with_seats`.

    Return None if the arguments need the full click parser.
    """
    job: dict[str, Any] = {}
    left = _consume_leading_options(args, job)
    if not left or left[0].startswith("-"):
        return None
    feature, *left = left
    left = _consume_leading_options(left, job)
    if "=" in feature or (left and "=" in left[0]):
        return None  # FEATURE=N
    job["requested_seats"] = {feature: job.pop("count", 1)}
    if left and left[0] == "--":
        left = left[1:]
    elif left and (left[0].startswith("-") or "--" in left):
        return None  # Another option, or several features
    job["command"] = tuple(left)
    return job if left else None


def _consume_leading_options(args: Sequence[str], job: dict[str, Any]) -> Sequence[str]:
    """Parse the options at the start of `args` into `job`: `--or`, and those with numbers.

    Return the remaining arguments.
    """
    while len(args) > 1:
        option, value = args[:2]
        is_number = value.isascii() and value.isdecimal()
        if _NUMERIC_OPTIONS.get(option) in job:
            break  # The full parser decides about a repeated option.
        if option == "--or" and "=" not in value and not value.startswith("-"):
            job["alternatives"] = (*job.get("alternatives", ()), value)
        elif option in _NUMERIC_OPTIONS and is_number and 0 < int(value) < 10**6:
            job[_NUMERIC_OPTIONS[option]] = int(value)
        else:
            break  # Another option, a value such as `1h30m`, or an invalid one.
        args = args[2:]
    return args
