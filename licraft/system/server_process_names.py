"""Naming of the servers on a machine that runs several server processes.

The first server has the machine's name, such as `alpha`. The others are `alpha.2`, `alpha.3` and so
on.
"""

import re

_NUMBERED_NAME = re.compile(r"(.+)\.([1-9][0-9]*)")


def server_name_for_process(machine: str, number: int) -> str:
    """Return the server name of a machine's additional server process, such as `alpha.2`.

    `number` must be 2 or higher, because the first process uses the machine's own name.
    """
    return f"{machine}.{number}"


def parse_machine_name(server: str) -> str:
    """Return the machine part of a server name, for example `alpha` for `alpha.2`."""
    further = _NUMBERED_NAME.fullmatch(server)
    return further[1] if further else server


def parse_process_number(server: str) -> int:
    """Return the process number in a server name: 2 for `alpha.2`, and 1 for `alpha`."""
    further = _NUMBERED_NAME.fullmatch(server)
    return int(further[2]) if further else 1
