"""Reading a server's log for an administrator."""

import json
import re
from contextlib import suppress

from licraft.provisioning.formed_marker import DATA_MISSING_NOTE
from licraft.system.startup_retry import RETRY_NOTE

_STARTUP_PROBLEM = re.compile(
    f"{DATA_MISSING_NOTE}|{RETRY_NOTE}$|the server stops: |No space left on device|^licraft: "
)
"""The messages after which a server waits or exits. The last is the command's own error."""


def list_log_messages(log: str) -> list[str]:
    """Return the messages of a log as plain text, whether it is in JSON or not."""
    messages = []
    for line in log.splitlines():
        message = line
        with suppress(ValueError, LookupError, TypeError):
            message = str(json.loads(line)["message"])
        messages.append(message)
    return messages


def find_startup_problem(log: str) -> str:
    """Return why a server does not start, or "" if its log since the start does not say."""
    problems = filter(_STARTUP_PROBLEM.search, list_log_messages(log))
    return next(problems, "").removeprefix("licraft: ").removesuffix(f"; {RETRY_NOTE}")
