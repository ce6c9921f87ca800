"""The reminder to make a new backup, printed after commands that change a pool.

`licraft token`, `licraft renew` and `licraft pool set --ttl` print their own reminders, which
explain what restoring an older backup would break.
"""

import sys
from collections.abc import Sequence

from licraft.cli.common.terminal.messages import is_stderr_terminal, print_message
from licraft.util.portable.shells import SUDO_PREFIX

_ALWAYS_REMIND = (
    *("server add", "server remove", "server certificate"),
    *("site add", "site set", "site revoke", "site remove"),
)
"""After these commands, an older backup would not match the machines or the sites."""

_REMIND_IF_INTERACTIVE = (
    *("deploy", "pool set", "license install", "license add-code", "policy install"),
    *("seats distribute", "seats add", "seats retire", "seats borrowing", "site join"),
)
"""These changes can be repeated after a restore, and scripts make them routinely."""


def remind_to_back_up(args: Sequence[str]) -> None:
    """Remind the user to back up the pool if a command has made the last backup stale.

    `args` is the command line of a command that has just succeeded.
    """
    commands = _ALWAYS_REMIND + _REMIND_IF_INTERACTIVE if is_stderr_terminal() else _ALWAYS_REMIND
    is_exempt = any(word.partition("=")[0] in ("--dry-run", "--ttl") for word in args)
    if not is_exempt and any(" ".join(args[:words]) in commands for words in (1, 2)):
        _print_reminder()


def remind_if_interactive() -> None:
    """Remind the user after a change by a command that can also just show a setting."""
    if is_stderr_terminal():
        _print_reminder()


def _print_reminder() -> None:
    print_message(
        f"back up the pool again with `{_find_backup_command()}`: the last backup does not "
        "include this change"
    )


def _find_backup_command() -> str:
    from licraft.cli.common.parameters.options import find_remembered_directory

    if sys.platform != "darwin" and (directory := find_remembered_directory()):
        from licraft.cli.setup.layout import SYSTEM_LAYOUT

        if directory == SYSTEM_LAYOUT.pool:
            return f"{SUDO_PREFIX}licraft setup --daily"
    return "licraft pool save"
